//! The table of directives. Each row fully describes one setting, and the rows are grouped into files by topic.
//!
//! Rows do not repeat their defaults, which come from `Settings::default()`.

mod bloom;
mod cluster;
pub(crate) mod definition;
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

use super::value::Kind;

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
const ROW: definition::Directive = definition::Directive {
    section: "",
    key: "",
    flag: None,
    env: None,
    name: "",
    alias: None,
    old_alias: None,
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
pub(crate) mod tests {
    use super::*;
    use crate::{Directive, rows};
    use std::collections::BTreeSet;

    /// A non-default value for the setting.
    pub(crate) fn other_value(row: &Directive) -> String {
        match &row.kind {
            Kind::Integer { .. } if row.name == "port" => "1".into(),
            Kind::Integer { min, .. } => {
                let default: i64 = row.default_toml().map_or(0, |text| text.parse().unwrap());
                let other = if default == *min { min + 1 } else { *min };
                other.to_string()
            }
            Kind::Memory { max, .. } => max.to_string(),
            Kind::Mode(_) => "750".into(),
            Kind::Switch(_) => (row.default_toml().as_deref() != Some("true")).to_string(),
            Kind::Choice { names, .. } => {
                let is_default = |name: &&&str| row.default_toml() == Some(format!("\"{name}\""));
                (*names.iter().find(|name| !is_default(name)).unwrap()).into()
            }
            Kind::Addresses(_) => "::1".into(),
            Kind::Text { .. } => "else \"where\"".into(),
            Kind::OutputLimits(_) => "normal 1 2 3".into(),
            Kind::Notation { .. } => match row.key {
                "notify_keyspace_events" => "KEl",
                "upstream" => "kevy.example:16004",
                "maxmemory_clients" => "5%",
                "shutdown_on_sigterm" | "shutdown_on_sigint" => "save now",
                "replica_announce_ip" => "kevy.example",
                "bf_error_rate" => "0.125",
                "listen" => "127.0.0.1:9121",
                _ => "10 20 30 40",
            }
            .into(),
        }
    }

    fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> bool {
        let mut seen = BTreeSet::new();
        names.into_iter().all(|name| seen.insert(name))
    }

    #[test]
    fn no_two_settings_share_a_name_flag_or_environment_variable() {
        let names = rows().flat_map(Directive::names);
        assert!(distinct(names));
        assert!(distinct(rows().filter_map(|row| row.flag)));
        assert!(distinct(rows().filter_map(|row| row.env)));
        for row in rows() {
            let found = rows().find(|other| (other.section, other.key) == (row.section, row.key));
            assert_eq!(found.unwrap().name, row.name);
        }
    }

    #[test]
    fn flags_and_variables_are_named_after_the_toml_key_with_listed_exceptions() {
        for row in rows() {
            assert!(TABLES.iter().any(|(section, _)| *section == row.section));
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
        for row in rows() {
            let mut settings = crate::Settings::default();
            row.kind.set(&mut settings, &other_value(row)).unwrap();
            let changed =
                |other: &&Directive| other.kind.toml_text(&settings) != other.default_toml();
            let names: Vec<&str> = rows().filter(changed).map(|other| other.name).collect();
            assert_eq!(names, [row.name]);
        }
    }
}
