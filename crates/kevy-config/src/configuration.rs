//! The resolved configuration: the settings and warnings.

use super::credentials;
use super::directive::sections;
use super::fault::{Fault, Origin};
use super::redis::is_redis_conf;
use super::sources::{ConfigFile, Draft, Inputs};
use super::value::toml_string;
use crate::{Settings, rows};
use core::fmt::Write as _;
use toml::de::DeValue;

/// The default names of Redis's data files, in order of precedence.
pub(crate) const REDIS_FILES: [&str; 3] = ["appendonlydir", "appendonly.aof", "dump.rdb"];

/// How the first start chooses between an append-only file and an RDB file of Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RedisFileChoice {
    /// The configuration names `appendonly`, so the first file that exists is loaded, as in Redis.
    First,
    /// The RDB file is loaded if it was begun after the last write to the append-only file.
    #[default]
    Newer,
    /// The same for a `redis.conf`, but an append-only file alone is left as Redis would leave it.
    NewerOrNone,
}

/// The key in `[persistence]` that lists the files of Redis to load.
const REDIS_FILES_KEY: &str = "redis_files";

/// How many databases there are unless it is set otherwise, as in Redis.
pub(crate) const DEFAULT_DATABASES: u32 = 16;

/// A callback that reads the files matching the path of an `include`, or returns an error message.
pub type Include<'a> = &'a dyn Fn(&str) -> Result<Vec<ConfigFile>, String>;

/// The resolved configuration that a server starts with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The settings.
    pub settings: Settings,
    /// Problems that do not keep the server from starting.
    pub warnings: Vec<Fault>,
    /// Whether `dir` was left unset.
    pub has_default_dir: bool,
    /// Whether a `redis.conf` left `threads` unset. The `kevy.toml` generated from it then has `threads = 0`, for one thread per core.
    pub(crate) has_threads_of_machine: bool,
}

/// Which clients may send a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// All.
    Yes,
    /// None.
    No,
    /// Clients that come from a loopback address or over the Unix socket.
    Local,
}

impl Configuration {
    /// Resolves `inputs` into a configuration for a machine with `usable_cores` cores.
    ///
    /// # Errors
    /// All problems found in the inputs.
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
            has_default_dir: draft.origin_of(&["dir"]) == Origin::Default,
            settings: draft.settings,
            warnings: draft.warnings,
        })
    }

    /// The text of a `kevy.toml` that gives the same settings.
    pub fn to_toml(&self) -> String {
        let mut shown = self.settings.clone();
        if self.has_threads_of_machine {
            shown.server.threads = 0;
        }
        let settings = &self.settings;
        let in_use = sections()
            .filter(|(section, _)| *section != "metrics" || settings.metrics.listen.is_some());
        let tables = in_use.map(|(section, _)| {
            let mut text = shown.toml_table(section, rows());
            if section == credentials::SECTION {
                text.push_str(&settings.replication.credentials.to_toml());
            }
            if section == "persistence" && settings.persistence.redis_files != REDIS_FILES {
                let names: Vec<String> = settings
                    .persistence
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

/// Whether the text is a plain file name that cannot escape its directory.
pub(super) fn is_file_name(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && !text.contains(|c: char| c == '/' || c.is_control())
}

impl Draft {
    /// Applies a TOML key that is not in the table of directives: a list or a secret. Returns false for any other key.
    pub(super) fn set_list_or_secret(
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
                    Some(names) => self.settings.persistence.redis_files = names,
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
                    Some(text) => _ = self.settings.replication.credentials.set(name, text),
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

#[cfg(test)]
impl Settings {
    /// The settings that `inputs` ask for, where no file can be included.
    pub(crate) fn resolve(inputs: &Inputs, usable_cores: usize) -> Result<Self, Vec<Fault>> {
        let include = |_: &str| Err("no file is read here".into());
        Configuration::resolve(inputs, usable_cores, &include).map(|resolved| resolved.settings)
    }
}
