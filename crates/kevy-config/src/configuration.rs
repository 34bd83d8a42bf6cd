//! All that the inputs come to: the settings, in their two parts, and warnings.

use super::Settings;
use super::credentials::{self, Credentials};
use super::directive::{rows, sections};
use super::eviction::Eviction;
use super::fault::{Fault, Origin};
use super::kind::toml_string;
use super::redis::is_redis_conf;
use super::sources::{ConfigFile, Draft, Inputs};
use core::fmt::Write as _;
use core::net::{IpAddr, SocketAddr};
use toml::de::DeValue;

/// What Redis calls its files by default, in the order of their precedence.
const REDIS_FILES: [&str; 3] = ["appendonlydir", "appendonly.aof", "dump.rdb"];

/// The key of [`Startup::redis_files`] in `[persistence]`.
const REDIS_FILES_KEY: &str = "redis_files";

/// How many databases there are unless it is set otherwise, as in Redis.
pub const DEFAULT_DATABASES: u32 = 16;

/// Reads the files that the path of an `include` names, or says why not.
pub type Include<'a> = &'a dyn Fn(&str) -> Result<Vec<ConfigFile>, String>;

/// What a server is started with.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Configuration {
    /// The settings.
    pub settings: Settings,
    /// What is not among them.
    pub startup: Startup,
    /// What does not keep the server from starting.
    pub warnings: Vec<Fault>,
    /// A `redis.conf` has left `threads` to the machine, so the converted file does too.
    has_threads_of_machine: bool,
}

/// The settings that are not in [`Settings`], where a new field would break programs' struct literals.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Startup {
    /// The addresses of `bind` that were written with a `-`: the machine need not have them.
    pub optional_addresses: Vec<IpAddr>,
    /// How many databases clients may name.
    pub databases: u32,
    /// `shutdown-timeout`, in seconds.
    pub shutdown_timeout: u64,
    /// The files of Redis in `dir` that a first start loads; the first that exists counts.
    pub redis_files: Vec<String>,
    /// `masterauth` and `masteruser`.
    #[doc(hidden)]
    pub credentials: Credentials,
    /// The RDB file in `dir` that a server without a log saves.
    pub dbfilename: String,
    /// `stop-writes-on-bgsave-error`.
    pub stop_writes_on_bgsave_error: bool,
    /// `scrub-rate`, in bytes per second over all shards.
    pub scrub_rate: u64,
    /// `history-seconds`.
    pub history_seconds: u64,
    /// `history-max-size`, in bytes.
    pub history_max_size: u64,
    /// Of keys and of clients.
    pub eviction: Eviction,
    /// `replica-priority`, if it is set.
    pub replica_priority: Option<u32>,
    /// `enable-debug-command`.
    pub debug_command: Permission,
    /// `[cluster] node_local`.
    pub node_local: bool,
    /// Where metrics and probes are served over HTTP, if anywhere.
    pub metrics_listen: Option<SocketAddr>,
    /// The host says that `threads` is not the number of its cores, so a rewritten file must state it.
    pub overrides_threads: bool,
    /// `adaptive-shards`.
    pub adaptive_shards: bool,
    /// `pin-shards`.
    pub pin_shards: bool,
    /// `assumed-cores`; 0 if it is not set.
    pub assumed_cores: u16,
    /// Files were named by `--include`, which would be read again behind a rewritten file.
    pub(crate) has_include_flag: bool,
}

/// Which clients may send a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Permission {
    /// All.
    Yes,
    /// None.
    No,
    /// Those that come from a loopback address or over the Unix socket.
    Local,
}

impl Startup {
    /// The priority that Redis Sentinel is told. Unless it is set, a server that follows a Redis is not promoted.
    pub fn replica_priority(&self, follows_redis: bool) -> u32 {
        self.replica_priority
            .unwrap_or(if follows_redis { 0 } else { 100 })
    }
}

impl Default for Startup {
    fn default() -> Self {
        Self {
            optional_addresses: Vec::new(),
            databases: DEFAULT_DATABASES,
            shutdown_timeout: 10,
            redis_files: REDIS_FILES.map(String::from).into(),
            credentials: Credentials::default(),
            dbfilename: "dump.rdb".into(),
            stop_writes_on_bgsave_error: true,
            scrub_rate: 1024 * 1024,
            history_seconds: 3600,
            history_max_size: 0,
            eviction: Eviction::default(),
            replica_priority: None,
            debug_command: Permission::Yes,
            node_local: false,
            metrics_listen: None,
            overrides_threads: false,
            adaptive_shards: true,
            pin_shards: true,
            assumed_cores: 0,
            has_include_flag: false,
        }
    }
}

impl Configuration {
    /// The configuration of a running server.
    pub fn new(settings: Settings, startup: Startup) -> Self {
        Self {
            settings,
            startup,
            warnings: Vec::new(),
            has_threads_of_machine: false,
        }
    }

    /// As [`Settings::resolve`], with the files that a `redis.conf` includes.
    ///
    /// # Errors
    /// Every fault of the inputs.
    pub fn resolve(
        inputs: &Inputs,
        usable_cores: usize,
        include: Include<'_>,
    ) -> Result<Self, Vec<Fault>> {
        let draft = Draft::of(inputs, usable_cores, include);
        if !draft.faults.is_empty() {
            return Err(draft.faults);
        }
        Ok(Self {
            has_threads_of_machine: inputs.file.as_ref().is_some_and(is_redis_conf)
                && draft.origin_of(&["threads"]) == Origin::Default,
            settings: draft.settings,
            startup: draft.startup,
            warnings: draft.warnings,
        })
    }

    /// The text of a `kevy.toml` that gives the same settings.
    pub fn to_toml(&self) -> String {
        let mut shown = self.clone();
        if self.has_threads_of_machine {
            shown.settings.server.threads = 0;
        }
        let startup = &self.startup;
        let in_use = sections()
            .filter(|(section, _)| *section != "metrics" || startup.metrics_listen.is_some());
        let tables = in_use.map(|(section, _)| {
            let mut text = shown.toml_table(section, rows());
            if section == credentials::SECTION {
                text.push_str(&startup.credentials.to_toml());
            }
            if section == "persistence" && startup.redis_files != REDIS_FILES {
                let names: Vec<String> = startup
                    .redis_files
                    .iter()
                    .map(|name| toml_string(name))
                    .collect();
                let _ = writeln!(text, "{REDIS_FILES_KEY} = [{}]", names.join(", "));
            }
            text
        });
        tables.collect::<Vec<_>>().join("\n")
    }
}

impl From<Settings> for Configuration {
    fn from(settings: Settings) -> Self {
        Self::new(settings, Startup::default())
    }
}

/// Whether the text names a file in a directory, and nothing outside of it.
pub(super) fn is_file_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains(|c: char| c == '/' || c.is_control())
}

impl Draft {
    /// Takes over a key of the TOML file that is no row: a list or a secret. False if it is none.
    pub(super) fn set_startup_key(
        &mut self,
        key: (&str, &str),
        value: &DeValue<'_>,
        origin: Origin,
    ) -> bool {
        match key {
            ("persistence", REDIS_FILES_KEY) => {
                let names = value.as_array().and_then(|items| {
                    let names = items.iter().map(|item| item.get_ref().as_str());
                    names
                        .map(|name| name.filter(|name| is_file_name(name)).map(String::from))
                        .collect()
                });
                match names {
                    Some(names) => self.startup.redis_files = names,
                    None => self.fault(
                        origin,
                        format!(
                            "[persistence] {REDIS_FILES_KEY} is not a list of names of files in dir"
                        ),
                        "give a list such as [\"dump.rdb\"]",
                    ),
                }
            }
            (credentials::SECTION, name) if credentials::NAMES.as_flattened().contains(&name) => {
                match value.as_str() {
                    Some(text) => _ = self.startup.credentials.set(name, text),
                    None => self.fault(
                        origin,
                        format!("[replication] {name} is not a string"),
                        "put it in quotes",
                    ),
                }
            }
            _ => return false,
        }
        true
    }
}
