//! All that the inputs come to: the settings, what only the start of a server needs, and warnings.

use super::fault::{Fault, Origin, quoted};
use super::sources::{ConfigFile, Draft, Inputs};
use super::{Settings, shutdown_timeout};
use core::fmt::Write as _;
use core::net::IpAddr;

/// What Redis calls its files by default, in the order of their precedence.
const REDIS_FILES: [&str; 3] = ["appendonlydir", "appendonly.aof", "dump.rdb"];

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
}

/// What only the start needs. It is kept beside [`Settings`], where a new field would break programs' struct literals.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Startup {
    /// The addresses of `bind` that were written with a `-`: the machine need not have them.
    pub optional_addresses: Vec<IpAddr>,
    /// The first value of `shutdown-timeout`, in seconds.
    pub shutdown_timeout: u64,
    /// The files of Redis in `dir` that a first start loads; the first that exists counts.
    pub redis_files: Vec<String>,
}

impl Default for Startup {
    fn default() -> Self {
        Self {
            optional_addresses: Vec::new(),
            shutdown_timeout: shutdown_timeout::DEFAULT_SECONDS,
            redis_files: REDIS_FILES.map(String::from).into(),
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
            settings: draft.settings,
            startup: draft.startup,
            warnings: draft.warnings,
        })
    }

    /// The text of a `kevy.toml` that gives the same settings.
    pub fn to_toml(&self) -> String {
        let mut text = String::new();
        let files = &self.startup.redis_files;
        if *files != REDIS_FILES {
            let names: Vec<String> = files.iter().map(|name| quoted(name)).collect();
            let _ = writeln!(
                text,
                "# The first start was to load {}. With this file it loads the first of {} that is in dir.",
                names.join(" or "),
                REDIS_FILES.join(", ")
            );
        }
        for line in self.settings.to_toml().lines() {
            if line.starts_with("bind = ") {
                text.push_str(&self.with_optional_marks(line));
                if self.startup.shutdown_timeout != shutdown_timeout::DEFAULT_SECONDS {
                    let _ = write!(
                        text,
                        "\n{} = {}",
                        shutdown_timeout::KEY,
                        self.startup.shutdown_timeout
                    );
                }
            } else {
                text.push_str(line);
            }
            text.push('\n');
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

impl Draft {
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
