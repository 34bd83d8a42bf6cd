//! All of kevy's settings, as one table. The command line, the environment, `kevy.toml`, `CONFIG GET`, `CONFIG SET` and
//! the documentation all read [`rows`]; there is no second list.
//!
//! **Internal to kevy:** any item may change in any release. To check a file, run `kevy check-config`.
//!
//! Nothing here opens a file or looks at the environment: the binary hands in text ([`Inputs`]) and gets [`Settings`],
//! or every [`Fault`] at once. A setting comes from the command line, else from the environment, else from the file,
//! else it has its default.
//!
//! * `directive`: the table. A setting is added as one row there and one field in `settings.rs`.
//! * `value`: how the text of a value becomes a value, and back.
//! * `sources`: from inputs to settings; `file` reads `kevy.toml`, `redis` Redis's names and `redis.conf`,
//!   `together` judges what binds several settings.
//! * [`live`]: `CONFIG GET` and `CONFIG SET`.
//! * `rewrite`: `CONFIG REWRITE`.
//! * [`document`]: `docs/CONFIGURATION.md`, `kevy.toml.example` and the effective settings as TOML.
//!
//! ```
//! use kevy_config::{Configuration, Inputs};
//!
//! let inputs = Inputs { flags: vec![("--port", "7000".into())], ..Inputs::default() };
//! let include = |_: &str| Err("no file is read here".into());
//! let settings = Configuration::resolve(&inputs, 4, &include).expect("no faults").settings;
//! assert_eq!((settings.server.port, settings.server.threads), (7000, 4));
//! ```

#![forbid(unsafe_code)]

/// An enum whose variants have the names that a user writes.
macro_rules! named_choices {
    ($(#[$about:meta])* $choice:ident { $($(#[$meaning:meta])* $variant:ident = $name:literal,)+ }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $choice {
            $($(#[$meaning])* $variant,)+
        }

        impl $choice {
            /// Every choice, in the order of [`Self::NAMES`].
            pub(crate) const ALL: &'static [Self] = &[$(Self::$variant,)+];
            /// The names as a user writes them.
            pub(crate) const NAMES: &'static [&'static str] = &[$($name,)+];

            /// The name as a user writes it.
            pub fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }
    };
}

mod configuration;
mod constants;
pub mod credentials;
mod directive;
mod discovery;
pub mod document;
mod durability;
mod eviction;
mod fault;
mod file;
mod launch;
pub mod live;
mod membership;
mod metrics;
pub mod monitoring;
mod notification;
pub mod redis;
pub mod replication;
mod rewrite;
mod save_points;
mod settings;
mod shutdown;
mod sources;
pub mod text;
mod together;
mod value;

pub(crate) use configuration::DEFAULT_DATABASES;
pub use configuration::{Configuration, Include, Permission, RedisFileChoice};
pub use directive::Live;
pub use directive::definition::Directive;
pub use directive::row::{Row, rows};
pub use durability::Guarantee;
pub use fault::{Fault, Origin};
pub use kevy_engine::keyspace::Policy;
pub use launch::Launch;
pub use replication::ReplicationRole;
pub use save_points::SavePoint;
pub use settings::{
    Cluster, Encoding, Memory, Metrics, Monitoring, Persistence, Replication, Search, Server,
    Settings,
};
pub use shutdown::ShutdownOptions;
pub use sources::{ConfigFile, Inputs};
pub use value::{Invalid, Kind};

/// The maximum number of shards in one process.
pub const MAX_SHARDS: u16 = 1024;

/// How much may wait to be sent to a client before it is disconnected, by class of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits {
    /// Ordinary clients, `MONITOR` included.
    pub normal: OutputLimit,
    /// Replicas.
    pub replica: OutputLimit,
    /// Clients subscribed to at least one channel or pattern.
    pub pubsub: OutputLimit,
}

/// The limit of one class. 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    /// Disconnected at once above this many bytes.
    pub hard_bytes: u64,
    /// Disconnected when above this many bytes for `soft_seconds` without a pause.
    pub soft_bytes: u64,
    /// See `soft_bytes`.
    pub soft_seconds: u64,
}

impl Default for OutputLimits {
    fn default() -> Self {
        let limit = |hard_mb: u64, soft_mb: u64, soft_seconds| OutputLimit {
            hard_bytes: hard_mb << 20,
            soft_bytes: soft_mb << 20,
            soft_seconds,
        };
        Self {
            normal: limit(0, 0, 0),
            replica: limit(256, 64, 60),
            pubsub: limit(32, 8, 60),
        }
    }
}

named_choices! {
    /// What happens when the configured writer of a key prefix (scope) comes back after its fallback member has taken over and accepted
    /// writes.
    #[derive(Default)]
    HandbackChoice {
        /// The fallback keeps the scope until an operator moves it back.
        #[default]
        Manual = "manual",
        /// The fallback moves the scope back automatically.
        Auto = "auto",
    }
}

impl HandbackChoice {
    /// Converts to the equivalent type of `kevy-elect`.
    pub fn as_machine(self) -> kevy_elect::scope::Handback {
        match self {
            Self::Manual => kevy_elect::scope::Handback::Manual,
            Self::Auto => kevy_elect::scope::Handback::Auto,
        }
    }
}

named_choices! {
    /// When the log is synced to disk.
    AppendFsync {
        /// Before the reply.
        Always = "always",
        /// Every second.
        Everysec = "everysec",
        /// When the operating system decides.
        No = "no",
    }
}

named_choices! {
    /// How much is logged.
    LogLevel {
        /// Everything, for developers.
        Debug = "debug",
        /// Details that are rarely needed.
        Verbose = "verbose",
        /// What an operator wants to know.
        Notice = "notice",
        /// Only what needs attention.
        Warning = "warning",
        /// Only errors.
        Nothing = "nothing",
    }
}

named_choices! {
    /// How a log line looks.
    LogFormat {
        /// Human-readable text.
        Text = "text",
        /// One JSON object per line.
        Json = "json",
    }
}

impl LogLevel {
    /// The least important level that is still logged.
    pub fn as_tracing(self) -> tracing::Level {
        match self {
            Self::Debug => tracing::Level::TRACE,
            Self::Verbose => tracing::Level::DEBUG,
            Self::Notice => tracing::Level::INFO,
            Self::Warning => tracing::Level::WARN,
            Self::Nothing => tracing::Level::ERROR,
        }
    }
}
