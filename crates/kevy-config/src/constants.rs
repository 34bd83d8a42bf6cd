//! Settings of Redis that have a fixed value in kevy. They exist because clients ask for them.

use super::directive::{Live, RESTART};

/// The Redis settings with fixed values.
pub(crate) const CONSTANTS: [Constant; 7] = [
    Constant {
        name: "requirepass",
        value: "",
        live: Live::Fixed("kevy has no authentication by design"),
        about: "There is no authentication, by design.",
        ..CONSTANT
    },
    Constant {
        name: "daemonize",
        value: "no",
        live: Live::Immutable,
        about: "The process stays in the foreground.",
        ..CONSTANT
    },
    Constant {
        name: "supervised",
        value: "no",
        live: Live::Immutable,
        about: "It has no effect: systemd is notified whenever it sets `NOTIFY_SOCKET`.",
        ..CONSTANT
    },
    Constant {
        name: "protected-mode",
        value: "no",
        live: Live::Fixed(RESTART),
        about: "Who may connect is what `bind` says.",
        ..CONSTANT
    },
    Constant {
        name: "replicaof",
        value: "",
        live: Live::Immutable,
        about: "Always empty; `INFO replication` names a replica's primary.",
        ..CONSTANT
    },
    Constant {
        name: "slaveof",
        value: "",
        live: Live::Immutable,
        about: "The older name of `replicaof`.",
        ..CONSTANT
    },
    Constant {
        name: "key-load-delay",
        value: "0",
        live: Live::Fixed("kevy loads without delay"),
        about: "Loading is not slowed down; shown only to who asks for this very name.",
        is_hidden: true,
    },
];

/// A setting of Redis with the only value it has in kevy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Constant {
    /// Redis's name.
    pub name: &'static str,
    /// The value.
    pub value: &'static str,
    /// How `CONFIG SET` refuses a change: [`Live::Immutable`] or [`Live::Fixed`].
    pub live: Live,
    /// What the setting means, for the user.
    pub about: &'static str,
    /// Whether `CONFIG GET` returns the setting only for its exact name and not for patterns, as in Redis.
    pub is_hidden: bool,
}

/// The default values for the entries of `CONSTANTS`.
const CONSTANT: Constant = Constant {
    name: "",
    value: "",
    live: Live::Immutable,
    about: "",
    is_hidden: false,
};
