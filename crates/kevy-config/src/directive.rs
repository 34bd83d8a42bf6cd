//! The table of directives. Each row fully describes one setting, and the rows are grouped into files by topic.
//!
//! Rows do not repeat their defaults, which come from `Settings::default()`.

mod cluster;
mod encoding;
mod fields;
mod memory;
mod metrics;
mod monitoring;
mod persistence;
mod replication;
pub(crate) mod row;
mod runtime;
mod search;
mod server;

pub use crate::compat::{Row, SECTIONS, directives, rows};

use super::kind::Kind;
use crate::compat::Settings;
use std::borrow::Cow;

/// One setting, whose value is kept in an `S`.
#[derive(Debug)]
pub struct Directive<S = Settings> {
    /// The TOML table that contains the setting.
    pub section: &'static str,
    /// The key in that table.
    pub key: &'static str,
    /// The flag of the command line, with its dashes. A flag that starts with `--no-` takes no value and means false.
    pub flag: Option<&'static str>,
    /// The environment variable.
    pub env: Option<&'static str>,
    /// The name in `CONFIG GET` and `CONFIG SET`: Redis's, if Redis has the setting. Unique.
    pub name: &'static str,
    /// Redis's older or near-equivalent name for the setting, if any. `CONFIG GET` shows both names, and either may be set.
    pub alias: Option<&'static str>,
    /// The factor from the alias's unit to the setting's own: 1000 where Redis counts seconds and kevy milliseconds.
    pub alias_factor: i64,
    /// How its value is written, bounded and stored.
    pub kind: Kind<S>,
    /// A description of the valid values, if the one derived from `kind` is not good enough.
    pub expects: Option<&'static str>,
    /// Whether `CONFIG SET` changes it.
    pub live: Live,
    /// What the directive means, for the user.
    pub about: &'static str,
}

/// Whether `CONFIG SET` changes a setting while the server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Live {
    /// The setting can be changed at run time.
    Yes,
    /// Changing the setting needs a restart.
    Immutable,
    /// Changing the setting needs a restart, since clients must not choose where files are written;
    /// Redis has its own error for that.
    Protected,
    /// Only the current value is accepted, because clients' test suites set it. Holds the reason
    /// for refusing others.
    Fixed(&'static str),
}

impl<S: Default> Directive<S> {
    /// The value as `CONFIG GET` shows it for one of the row's names.
    pub fn redis_text(&self, settings: &S, name: &str) -> String {
        let text = self.kind.redis_text(settings);
        match text.parse::<u64>() {
            // Round up, so that a small value does not show as 0 in the alias's larger unit.
            Ok(number) if self.is_in_other_units(name) => {
                number.div_ceil(self.alias_factor as u64).to_string()
            }
            Ok(_) | Err(_) => text,
        }
    }

    /// Converts `value` from the unit of the given name or alias to the setting's own unit.
    pub fn in_own_units<'a>(&self, value: &'a str, name: &str) -> Cow<'a, str> {
        match value.parse::<i64>() {
            // Only a canonical number is converted. The next arm passes anything else on unchanged, for the parser to report.
            Ok(number) if self.is_in_other_units(name) && number.to_string() == value => {
                number.saturating_mul(self.alias_factor).to_string().into()
            }
            Ok(_) | Err(_) => value.into(),
        }
    }

    fn is_in_other_units(&self, name: &str) -> bool {
        self.alias_factor != 1 && self.alias == Some(name)
    }

    /// The setting's names in `CONFIG`. Each is also a `redis.conf` directive, a flag and, in upper case, an environment variable.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + Clone {
        core::iter::once(self.name).chain(self.alias)
    }

    /// Describes the valid values, for messages and documentation.
    pub fn expects(&self) -> String {
        self.expects.map_or_else(|| self.kind.expects(), Into::into)
    }

    /// Its default as a TOML literal; `None` if it is unset by default.
    pub fn default_toml(&self) -> Option<String> {
        self.kind.toml_text(&S::default())
    }

    /// The value its flag stands for when no value follows; `None` if a value must follow.
    pub fn implied_value(&self) -> Option<&'static str> {
        let negated = self.flag.is_some_and(|flag| flag.starts_with("--no-"));
        matches!(self.kind, Kind::Switch(_)).then_some(if negated { "false" } else { "true" })
    }
}

/// The TOML tables, in the order of the documentation, and what each is about.
pub(crate) const TABLES: &[(&str, &str)] = &[
    (
        "server",
        "Sockets, shards, limits on clients and memory, logs.",
    ),
    (
        "encoding",
        "Up to which sizes collections are kept compactly.",
    ),
    (
        "monitoring",
        "Slow commands, latencies, notifications about keys.",
    ),
    (
        "cluster",
        "The shards as Redis Cluster nodes, each on a port of its own.",
    ),
    ("persistence", "What survives a restart."),
    (
        "replication",
        "Primary and replicas: other servers that hold the same keys.",
    ),
    ("metrics", "Prometheus metrics and probes."),
];

pub(super) fn sections() -> impl Iterator<Item = (&'static str, &'static str)> + Clone {
    TABLES.iter().copied()
}

/// The error for an attempt to change a fixed setting.
pub(super) const RESTART: &str = "can't set immutable config";

/// The default values for the rows of the settings table.
const ROW: Directive<crate::internal::Settings> = Directive {
    section: "",
    key: "",
    flag: None,
    env: None,
    name: "",
    alias: None,
    alias_factor: 1,
    kind: Kind::Notation {
        parse: |_, _| Ok(()),
        show: |_| String::new(),
        expects: "",
    },
    expects: None,
    live: Live::Yes,
    about: "",
};

const I32_MAX: i64 = i32::MAX as i64;
const I64_MAX: i64 = i64::MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> bool {
        let mut seen = BTreeSet::new();
        names.into_iter().all(|name| seen.insert(name))
    }

    #[test]
    fn no_two_settings_share_a_name_flag_or_environment_variable() {
        let names = rows().flat_map(Row::names);
        assert!(distinct(names));
        assert!(distinct(rows().filter_map(Row::flag)));
        assert!(distinct(rows().filter_map(Row::env)));
        for row in directives() {
            let found = Directive::by_key(row.section, row.key).unwrap();
            assert_eq!(found.name, row.name);
        }
    }

    #[test]
    fn flags_and_variables_are_named_after_the_toml_key_with_listed_exceptions() {
        for row in directives() {
            assert!(SECTIONS.iter().any(|(section, _)| *section == row.section));
            let kebab = format!("--{}", row.key.replace('_', "-"));
            let flags = [kebab.as_str(), "--cluster", "--no-aof"];
            assert!(
                row.flag.is_none_or(|flag| flags.contains(&flag)),
                "{:?}",
                row.flag
            );
            let shout = row.key.to_uppercase();
            let variables = [
                format!("KEVY_{shout}"),
                format!("KEVY_CLUSTER_{shout}"),
                "KEVY_CLUSTER".into(),
            ];
            assert!(
                row.env.is_none_or(|env| variables.iter().any(|v| v == env)),
                "{:?}",
                row.env
            );
        }
    }

    #[test]
    fn changing_one_setting_leaves_all_others_at_their_defaults() {
        let other_value = |row: &Directive| match row.kind {
            Kind::Integer { max: 10, .. } => "7",
            Kind::Integer { .. } => "77",
            Kind::Memory { .. } => "77mb",
            Kind::Mode(_) => "750",
            Kind::Switch(_) if row.default_toml().as_deref() == Some("true") => "false",
            Kind::Switch(_) => "true",
            Kind::Choice { names, .. } => {
                if row.default_toml() == Some(format!("\"{}\"", names[0])) {
                    names[1]
                } else {
                    names[0]
                }
            }
            Kind::Addresses(_) => "::1",
            Kind::Text { .. } => "elsewhere",
            Kind::OutputLimits(_) => "normal 1 2 3",
            Kind::Notation { .. } if row.name == "notify-keyspace-events" => "KEl",
            Kind::Notation { .. } if row.key == "upstream" => "kevy.example:16004",
            Kind::Notation { .. } => "10 20",
        };
        for row in directives() {
            let mut settings = Settings::default();
            row.kind.set(&mut settings, other_value(row)).unwrap();
            let changed =
                |other: &&Directive| other.kind.toml_text(&settings) != other.default_toml();
            let names: Vec<&str> = directives()
                .filter(changed)
                .map(|other| other.name)
                .collect();
            assert_eq!(names, [row.name]);
        }
    }
}
