//! Settings of Redis that have a fixed value in kevy. They exist because clients ask for them.

use super::directive::{Live, RESTART};

/// The Redis settings with fixed values.
pub const CONSTANTS: [Constant; 12] = [
    Constant {
        name: "databases",
        value: "16",
        live: Live::Immutable,
        about: "The default. In a server, the row of this name takes its place.",
        ..CONSTANT
    },
    Constant {
        name: "activedefrag",
        value: "no",
        live: Live::Fixed("Active defragmentation cannot be enabled: kevy has no such setting"),
        about: "In a server, the row of this name takes its place.",
        ..CONSTANT
    },
    Constant {
        name: "lfu-log-factor",
        value: "10",
        live: Live::Fixed("kevy supports only the default factor"),
        about: "The default. In a server, the row of this name takes its place.",
        ..CONSTANT
    },
    Constant {
        name: "lfu-decay-time",
        value: "1",
        live: Live::Fixed("kevy supports only the default decay time"),
        about: "The default. In a server, the row of this name takes its place.",
        ..CONSTANT
    },
    Constant {
        name: "maxmemory-clients",
        value: "0",
        live: Live::Fixed("kevy does not evict clients"),
        about: "The default. In a server, the row of this name takes its place.",
        is_percentage: true,
        ..CONSTANT
    },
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
        ..CONSTANT
    },
];

/// A setting of Redis with the only value it has in kevy.
#[derive(Clone, Copy, Debug)]
pub struct Constant {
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
    /// Whether the value may be a percentage of `maxmemory`.
    pub is_percentage: bool,
}

/// The default values for the entries of `CONSTANTS`.
const CONSTANT: Constant = Constant {
    name: "",
    value: "",
    live: Live::Immutable,
    about: "",
    is_hidden: false,
    is_percentage: false,
};

impl Constant {
    /// Checks whether Redis would accept the value.
    ///
    /// # Errors
    /// Redis's error text for the value.
    pub fn judge(&self, value: &str) -> Result<(), String> {
        match value.strip_suffix('%').map(str::parse::<u64>) {
            Some(Ok(101..)) if self.is_percentage => {
                Err("percentage argument must be less or equal to 100".into())
            }
            Some(_) | None => Ok(()),
        }
    }
}
