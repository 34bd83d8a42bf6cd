//! The table of all settings, and how a row reads and writes its value.

use super::definition::Directive;
use super::{
    bloom, cluster, encoding, memory, metrics, monitoring, persistence, replication, runtime,
    search, server,
};
use crate::Settings;
use crate::value::{Invalid, Kind, optional_addresses};

/// One row of the table.
pub type Row = &'static Directive;

/// Every setting, in the order of the documentation.
pub fn rows() -> impl Iterator<Item = Row> + Clone {
    let tables = [
        server::ROWS,
        memory::ROWS,
        runtime::ROWS,
        search::ROWS,
        bloom::ROWS,
        encoding::ROWS,
        monitoring::ROWS,
        cluster::ROWS,
        persistence::ROWS,
        replication::ROWS,
        metrics::ROWS,
    ];
    tables.into_iter().flatten()
}

/// Finds a setting by its lower-case name or alias.
pub(crate) fn row_named(name: &str) -> Option<Row> {
    rows().find(|row| row.names().any(|own| own == name))
}

const MIN_REPLICAS: &str = "min-replicas-to-write";
/// The value of [`MIN_REPLICAS`] that stands for its default, which follows from the group.
const AUTO: &str = "auto";

impl Directive {
    pub(crate) fn is_switch(&self) -> bool {
        matches!(self.kind, Kind::Switch(_))
    }

    pub(crate) fn is_size(&self) -> bool {
        matches!(self.kind, Kind::Memory { .. })
    }

    /// Whether `text` restores this setting's default, for which no number stands.
    pub(crate) fn is_auto(&self, text: &str) -> bool {
        self.name == MIN_REPLICAS && text.eq_ignore_ascii_case(AUTO)
    }

    fn is_addresses(&self) -> bool {
        matches!(self.kind, Kind::Addresses(_))
    }

    pub(crate) fn set(&self, settings: &mut Settings, text: &str) -> Result<(), Invalid> {
        match self.name {
            "pidfile" if text.is_empty() => settings.server.pidfile = None,
            "logfile" if text.is_empty() => settings.server.logfile = None,
            "unixsocket" if text.is_empty() => settings.server.unixsocket = None,
            _ if self.is_auto(text) => settings.replication.min_replicas_to_write = None,
            _ => self.kind.set(settings, text)?,
        }
        if self.is_addresses() {
            settings.server.optional_addresses = optional_addresses(text);
        }
        Ok(())
    }

    /// The value as `CONFIG GET` and a `redis.conf` have it under one of the row's names.
    pub(crate) fn config_text(&self, settings: &Settings, name: &str) -> String {
        if self.name == MIN_REPLICAS && settings.replication.min_replicas_to_write.is_none() {
            return AUTO.into();
        }
        if self.name == "maxmemory" {
            // Clients are told the limit in force, also if nobody has set it.
            return settings.server.maxmemory.to_string();
        }
        self.mark_optional(self.redis_text(settings, name), " ", settings)
    }

    /// The value as a TOML literal; `None` if it is not set.
    pub(crate) fn toml_text(&self, settings: &Settings) -> Option<String> {
        Some(self.mark_optional(self.kind.toml_text(settings)?, "\"", settings))
    }

    /// Prefixes `-` to each optional `bind` address, which is skipped if the host does not have it.
    fn mark_optional(&self, text: String, delimiter: &str, settings: &Settings) -> String {
        if !self.is_addresses() {
            return text;
        }
        let mark = |word: &str| match word.parse() {
            Ok(address) if settings.server.optional_addresses.contains(&address) => {
                format!("-{word}")
            }
            Ok(_) | Err(_) => word.to_owned(),
        };
        text.split(delimiter)
            .map(mark)
            .collect::<Vec<_>>()
            .join(delimiter)
    }
}
