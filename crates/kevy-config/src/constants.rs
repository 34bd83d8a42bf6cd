//! Settings of Redis that have a fixed value in kevy. They exist because clients ask for them.

use super::directive::Live;

/// The Redis settings with fixed values.
pub(crate) const CONSTANTS: [Constant; 5] = [
    Constant {
        name: "requirepass",
        value: "",
        live: Live::Fixed("kevy has no authentication by design"),
        about: "There is no authentication, by design.",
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

pub(crate) const NO_TLS: &str = "kevy has no TLS by design";

/// Directives that ask for a protection that kevy lacks, unless they have the given value. Their refusals say what to do instead.
pub(crate) const UNSUPPORTED: [Constant; 7] = [
    unsupported("tls-port", "0", NO_TLS),
    unsupported("tls-replication", "no", NO_TLS),
    unsupported("tls-cluster", "no", NO_TLS),
    unsupported(
        "hide-user-data-from-log",
        "no",
        "kevy's log can name keys and commands, so restrict access to it, then remove this setting",
    ),
    unsupported(
        "import-mode",
        "no",
        "kevy expires and evicts keys during an import by clients, so use REPLICAOF or `kevy import`, and remove this setting",
    ),
    unsupported(
        "unixsocketgroup",
        "",
        "put the socket into a directory that has that group and the setgid bit, then remove this setting",
    ),
    unsupported(
        "cluster-allow-pubsubshard-when-down",
        "yes",
        "kevy serves shard channels on every running member, so remove this setting",
    ),
];

const fn unsupported(name: &'static str, value: &'static str, advice: &'static str) -> Constant {
    Constant {
        name,
        value,
        live: Live::Fixed(advice),
        ..CONSTANT
    }
}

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
