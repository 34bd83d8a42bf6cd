//! All that the inputs come to: the settings, what only the start of a server needs, and warnings.

use super::credentials::{self, Credentials};
use super::fault::{Fault, Origin, quoted};
use super::file::integer_text;
use super::kind::toml_string;
use super::redis::is_redis_conf;
use super::sources::{ConfigFile, Draft, Inputs};
use super::{Settings, metrics, saving, shutdown_timeout};
use core::fmt::Write as _;
use core::net::{IpAddr, SocketAddr};
use kevy_proto::log::MAX_DATABASES;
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

/// What only the start needs. It is kept beside [`Settings`], where a new field would break programs' struct literals.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Startup {
    /// The addresses of `bind` that were written with a `-`: the machine need not have them.
    pub optional_addresses: Vec<IpAddr>,
    /// How many databases clients may name.
    pub databases: u32,
    /// The first value of `shutdown-timeout`, in seconds.
    pub shutdown_timeout: u64,
    /// The files of Redis in `dir` that a first start loads; the first that exists counts.
    pub redis_files: Vec<String>,
    /// The first values of `masterauth` and `masteruser`.
    #[doc(hidden)]
    pub credentials: Credentials,
    /// The RDB file in `dir` that a server without a log saves.
    pub dbfilename: String,
    /// The first value of `stop-writes-on-bgsave-error`.
    pub stop_writes_on_bgsave_error: bool,
    /// Where metrics and probes are served over HTTP, if anywhere.
    pub metrics_listen: Option<SocketAddr>,
}

impl Default for Startup {
    fn default() -> Self {
        Self {
            optional_addresses: Vec::new(),
            databases: DEFAULT_DATABASES,
            shutdown_timeout: shutdown_timeout::DEFAULT_SECONDS,
            redis_files: REDIS_FILES.map(String::from).into(),
            credentials: Credentials::default(),
            dbfilename: saving::DEFAULT_FILE.into(),
            stop_writes_on_bgsave_error: true,
            metrics_listen: None,
        }
    }
}

impl Configuration {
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
        let mut settings = self.settings.clone();
        if self.has_threads_of_machine {
            settings.server.threads = 0;
        }
        let (mut text, startup) = (String::new(), &self.startup);
        for line in settings.to_toml().lines() {
            if line.starts_with("bind = ") {
                text.push_str(&self.with_optional_marks(line));
            } else {
                text.push_str(line);
            }
            text.push('\n');
            if line == "[server]" && startup.shutdown_timeout != shutdown_timeout::DEFAULT_SECONDS {
                let _ = writeln!(
                    text,
                    "{} = {}",
                    shutdown_timeout::KEY,
                    startup.shutdown_timeout
                );
            }
            if line == "[server]" && startup.databases != DEFAULT_DATABASES {
                let _ = writeln!(text, "databases = {}", startup.databases);
            }
            if line == "[replication]" {
                text.push_str(&startup.credentials.to_toml());
            }
            if line == "[persistence]" && startup.dbfilename != saving::DEFAULT_FILE {
                let _ = writeln!(
                    text,
                    "{} = {}",
                    saving::FILE_NAME,
                    toml_string(&startup.dbfilename)
                );
            }
            if line == "[persistence]" && !startup.stop_writes_on_bgsave_error {
                let _ = writeln!(text, "{} = false", saving::STOP_WRITES_KEY);
            }
            if line == "[persistence]" && startup.redis_files != REDIS_FILES {
                let names: Vec<String> = startup
                    .redis_files
                    .iter()
                    .map(|name| toml_string(name))
                    .collect();
                let _ = writeln!(text, "{REDIS_FILES_KEY} = [{}]", names.join(", "));
            }
        }
        if let Some(address) = startup.metrics_listen {
            let (section, key) = (metrics::SECTION, metrics::KEY);
            let _ = writeln!(text, "\n[{section}]\n{key} = \"{address}\"");
        }
        text
    }

    fn with_optional_marks(&self, line: &str) -> String {
        let optional = self.startup.optional_addresses.iter();
        optional.fold(line.into(), |line: String, address| {
            line.replace(&format!("\"{address}\""), &format!("\"-{address}\""))
        })
    }
}

/// Whether the text names a file in a directory, and nothing outside of it.
pub(super) fn is_file_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains(|c: char| c == '/' || c.is_control())
}

impl Draft {
    /// Takes over a key of the TOML file that belongs to [`Startup`]; false if it is none.
    pub(super) fn set_startup_key(
        &mut self,
        key: (&str, &str),
        value: &DeValue<'_>,
        origin: Origin,
    ) -> bool {
        match key {
            ("server", shutdown_timeout::KEY) => {
                let text = integer_text(value);
                self.set_shutdown_timeout(text.as_deref().unwrap_or(value.type_str()), origin);
            }
            (metrics::SECTION, metrics::KEY) => {
                let number = integer_text(value);
                let text = value.as_str().or(number.as_deref());
                self.set_metrics_listen(text.unwrap_or(value.type_str()), origin);
            }
            ("server", "databases") => {
                let text = integer_text(value);
                self.set_databases(text.as_deref().unwrap_or(value.type_str()), origin);
            }
            ("persistence", saving::FILE_NAME) => {
                match value.as_str().filter(|name| is_file_name(name)) {
                    Some(name) => self.startup.dbfilename = name.into(),
                    None => self.fault(
                        origin,
                        "[persistence] dbfilename is not the name of a file in dir".into(),
                        "give a name such as \"dump.rdb\"",
                    ),
                }
            }
            ("persistence", saving::STOP_WRITES_KEY) => match value.as_bool() {
                Some(stops) => self.startup.stop_writes_on_bgsave_error = stops,
                None => self.fault(
                    origin,
                    format!("[persistence] {} is not a switch", saving::STOP_WRITES_KEY),
                    "give true or false",
                ),
            },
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
            (credentials::SECTION, name @ ("masterauth" | "masteruser")) => match value.as_str() {
                Some(text) => _ = self.startup.credentials.set(name, text),
                None => self.fault(
                    origin,
                    format!("[replication] {name} is not a string"),
                    "put it in quotes",
                ),
            },
            _ => return false,
        }
        true
    }

    pub(super) fn set_databases(&mut self, value: &str, origin: Origin) {
        match value.parse() {
            Ok(count @ 1..=MAX_DATABASES) => self.startup.databases = count,
            Ok(_) | Err(_) => self.fault(
                origin,
                format!("databases cannot be {}", quoted(value)),
                format!("give an integer from 1 to {MAX_DATABASES}"),
            ),
        }
    }

    pub(super) fn set_shutdown_timeout(&mut self, value: &str, origin: Origin) {
        match value
            .parse::<i32>()
            .ok()
            .and_then(|n| u64::try_from(n).ok())
        {
            Some(seconds) => self.startup.shutdown_timeout = seconds,
            None => self.fault(
                origin,
                format!("{} cannot be {}", shutdown_timeout::NAME, quoted(value)),
                format!("give seconds, an integer from 0 to {}", i32::MAX),
            ),
        }
    }
}
