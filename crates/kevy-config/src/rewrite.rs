//! `CONFIG REWRITE`: writes the current settings into the existing configuration file. Comments, order and unchanged values are preserved.

use super::{ConfigFile, Inputs, redis};
use crate::{Configuration, Row, Settings, rows};
use toml_edit::{DocumentMut, Item, Table, Value};

impl Settings {
    /// Returns the text of a configuration file, updated so that it yields these settings.
    ///
    /// Only settings that differ from the file are written. An equal value in another notation stays, and an omitted
    /// default stays omitted. `threads = 0` stays too, since it resolves to the number of cores.
    ///
    /// # Errors
    /// If the text is no longer a valid configuration file, or the new text would not yield these settings.
    pub fn rewritten(&self, text: &str) -> Result<String, String> {
        if self.launch.has_include_flag {
            return Err(
                "--include names further files; convert all with `kevy check-config`".into(),
            );
        }
        let text = if redis::is_redis_conf(&file_of(text)) {
            redis::rewritten_conf(text, self)?
        } else {
            rewritten_toml(text, self)?
        };
        let text = self.replication.credentials.rewritten(&text)?;
        let mut after = resolved(&text, self)?;
        let differing = rows().find(|row| row.toml_text(&after) != row.toml_text(self));
        // These fields are not in the settings table, so they are excluded from the comparison.
        (after.launch, after.ignored) = (self.launch, self.ignored.clone());
        after.default_maxmemory_to(self.server.maxmemory);
        (after.server.optional_addresses).clone_from(&self.server.optional_addresses);
        (after.persistence.redis_files).clone_from(&self.persistence.redis_files);
        (after.replication.credentials).clone_from(&self.replication.credentials);
        if differing.is_none() && after == *self {
            return Ok(text);
        }
        let name = differing.map_or("settings", |row| row.name);
        Err(format!(
            "the rewritten file would not load with the same {name}"
        ))
    }
}

/// Whether a setting has to be written. `before` holds the file's current settings, with `threads = 0` resolved to the
/// running thread count.
pub(super) fn must_write(row: Row, wanted: &Settings, before: &Settings) -> bool {
    row.toml_text(wanted) != row.toml_text(before)
        || (row.name == "threads" && wanted.launch.overrides_threads)
}

fn rewritten_toml(text: &str, wanted: &Settings) -> Result<String, String> {
    let before = resolved(text, wanted)?;
    let mut document: DocumentMut = text.parse().map_err(|_| "not TOML".to_owned())?;
    for row in rows() {
        let value = row.toml_text(wanted);
        if must_write(row, wanted, &before) {
            // An empty text that is also the default means "not set".
            let is_unset = value.as_deref() == Some("\"\"") && value == row.default_toml();
            put(&mut document, row, value.filter(|_| !is_unset))?;
        }
    }
    Ok(document.to_string())
}

/// Sets a key whose value is text. A missing key stands for the empty text.
pub(super) fn with_toml_key(
    text: &str,
    (section, key): (&str, &str),
    value: &str,
) -> Result<String, String> {
    let mut document: DocumentMut = text.parse().map_err(|_| "not TOML".to_owned())?;
    let old = document.get(section).and_then(|section| section.get(key));
    if old.and_then(Item::as_str) == Some(value).filter(|value| !value.is_empty()) {
        return Ok(text.to_owned());
    }
    let table = document.entry(section).or_insert(Item::Table(Table::new()));
    let table = table.as_table_like_mut();
    let table = table.ok_or_else(|| format!("{section} is not a section"))?;
    if value.is_empty() {
        table.remove(key);
    } else {
        table.insert(key, Item::Value(value.into()));
    }
    Ok(document.to_string())
}

pub(super) fn file_of(text: &str) -> ConfigFile {
    ConfigFile {
        name: "line".to_owned(),
        text: text.to_owned(),
    }
}

/// Resolves a file's text into settings, using the current thread count as the number of cores.
pub(super) fn resolved(text: &str, settings: &Settings) -> Result<Settings, String> {
    if redis::has_includes(text) {
        return Err("the file includes others; convert it with `kevy check-config`".into());
    }
    let inputs = Inputs {
        file: Some(file_of(text)),
        ..Inputs::default()
    };
    Configuration::resolve(&inputs, usize::from(settings.server.threads), &|_| {
        Err("no file is read here".into())
    })
    .map(|resolved| resolved.settings)
    .map_err(|faults| faults.first().map(ToString::to_string).unwrap_or_default())
}

/// Sets or removes one key, preserving the comments and whitespace around a replaced value.
fn put(document: &mut DocumentMut, row: Row, value: Option<String>) -> Result<(), String> {
    let section = document
        .entry(row.section)
        .or_insert(Item::Table(Table::new()))
        .as_table_like_mut()
        .ok_or_else(|| format!("{} is not a section", row.section))?;
    let Some(literal) = value else {
        section.remove(row.key);
        return Ok(());
    };
    let mut value: Value = literal
        .parse()
        .map_err(|_| format!("{literal} is not a TOML value"))?;
    match section.get_mut(row.key).and_then(Item::as_value_mut) {
        Some(old) => {
            *value.decor_mut() = old.decor().clone();
            *old = value;
        }
        None => {
            section.insert(row.key, Item::Value(value));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directive::tests::other_value;

    fn base() -> Settings {
        let mut settings = Settings::default();
        settings.server.threads = 4;
        settings
    }

    #[test]
    fn a_maxmemory_that_was_fitted_to_a_container_is_shown_but_not_written() {
        for text in ["", "port 7000\n"] {
            let mut settings = resolved(text, &base()).unwrap();
            assert!(settings.default_maxmemory_to(5000));
            let shown = settings.config_get(&[b"maxmemory"], |a, b| a == b);
            assert_eq!(shown, [("maxmemory".into(), b"5000".into())]);
            assert_eq!(settings.rewritten(text).unwrap(), text);

            settings.config_set(&[b"maxmemory", b"0"]).unwrap();
            let mut next = resolved(&settings.rewritten(text).unwrap(), &base()).unwrap();
            assert!(!next.default_maxmemory_to(5000));
            assert_eq!(next.server.maxmemory, 0);
        }
    }

    #[test]
    fn every_directive_round_trips_through_a_rewrite() {
        let mut all = base();
        for row in rows() {
            // Skip the settings whose test value is unsupported, or is not valid without other settings.
            if matches!(
                row.name,
                "appendonly"
                    | "threads"
                    | "replica-read-only"
                    | "replication-upstream"
                    | "cluster-node-id"
                    | "cluster-peers"
                    | "cluster-scopes"
                    | "cluster-follow"
                    | "cluster-forward"
                    | "cluster-service-name"
                    | "cluster-sentinel-port"
            ) {
                continue;
            }
            let mut settings = base();
            row.kind.set(&mut settings, &other_value(row)).unwrap();
            let text = settings
                .rewritten("")
                .unwrap_or_else(|e| panic!("{}: {e}", row.name));
            assert!(text.contains(row.key), "{text}");
            assert_eq!(resolved(&text, &settings).unwrap(), settings, "{text}");
            row.kind.set(&mut all, &other_value(row)).unwrap();
        }
        (all.cluster.enabled, all.replication.replica_announced) = (false, true);
        all.replication.listen_port_base = 7000;
        all.cluster.elect_port_base = 7100;
        all.cluster.node_id = Some("a".into());
        all.cluster.peers = Some("a@host:1:2,b@host:3:4".into());
        all.cluster.scopes = Some("p:=a, q:=b".into());
        all.cluster.follow = Some("q:".into());
        (all.cluster.forward, all.cluster.sentinel_port) = (true, 7200);
        all.cluster.service_name = "orders".into();
        all.cluster.announce_host = Some("host".into());
        let text = all.rewritten("").unwrap();
        assert_eq!(resolved(&text, &all).unwrap(), all, "{text}");
        assert_eq!(
            base().rewritten(&text).map(|t| resolved(&t, &base())),
            Ok(Ok(base()))
        );
    }

    #[test]
    fn a_rewrite_preserves_comments_order_and_notation() {
        let before = "# mine\n[monitoring]\nslowlog_max_len = 5 # few\n\n[server]\n# much\nmaxmemory = \"1024mb\"\nhz = 20\n";
        let mut settings = base();
        settings.config_set(&[b"maxmemory", b"1gb"]).unwrap();
        settings.server.hz = 30;
        settings.server.timeout = 9;
        settings.monitoring.slowlog_max_len = 6;
        settings.encoding.limits.hash_max_listpack_entries = 7;
        assert_eq!(
            settings.rewritten(before).unwrap(),
            "# mine\n[monitoring]\nslowlog_max_len = 6 # few\n\n[server]\n# much\nmaxmemory = \"1024mb\"\nhz = 30\ntimeout = 9\n\n\
             [encoding]\nhash_max_listpack_entries = 7\n"
        );
        assert_eq!(
            resolved(before, &base())
                .unwrap()
                .rewritten(before)
                .unwrap(),
            before
        );
        let inline = "server = { hz = 20 }";
        settings = base();
        settings.server.hz = 30;
        assert_eq!(
            settings.rewritten(inline).unwrap().trim_end(),
            "server = { hz = 30 }"
        );
    }

    #[test]
    fn a_rewrite_removes_a_cleared_setting_from_the_file() {
        let before = "[replication]\nrole = \"replica\"\nupstream = \"a:1\"\n";
        assert_eq!(
            base().rewritten(before).unwrap(),
            "[replication]\nrole = \"standalone\"\n"
        );
    }

    #[test]
    fn rewriting_an_invalid_file_fails() {
        assert!(base().rewritten("[server\n").is_err());
        assert!(base().rewritten("[server]\nprot = 1\n").is_err());
    }

    #[test]
    fn a_rewrite_saves_the_settings_from_both_flags_and_config_set() {
        let flags = [
            ("databases", "3"),
            ("enable-debug-command", "local"),
            ("replica-priority", "7"),
            ("cluster-node-local", "yes"),
            ("dbfilename", "a b.rdb"),
            ("metrics-listen", "[::1]:9121"),
            ("bind", "127.0.0.1 -::1"),
            ("adaptive-shards", "no"),
            ("pin-shards", "no"),
            ("assumed-cores", "16"),
            ("job-slower-than", "-1"),
            ("bf-error-rate", "1e-7"),
            ("bf-initial-size", "9"),
            ("bf-expansion-factor", "0"),
            ("search-timeout", "5"),
            ("search-default-dialect", "2"),
            ("search-default-scorer", "TFIDF"),
            ("search-max-search-results", "-1"),
            ("search-max-aggregate-results", "5"),
            ("search-max-query-memory", "5mb"),
            ("history-seconds", "60"),
            ("history-max-size", "5mb"),
            ("history-pinned", "yes"),
            ("shutdown-on-sigterm", "save force"),
            ("shutdown-on-sigint", "now"),
            ("aof-load-truncated", "no"),
            ("replica-serve-stale-data", "no"),
            ("replica-announced", "no"),
            ("value-compression", "yes"),
            ("value-compression-eager", "yes"),
        ];
        for text in [
            "hz 5\n",
            "[server]\nhz = 5\n",
            "[replication]\nprimaryauth = \"old\"\n",
        ] {
            let inputs = Inputs {
                file: Some(file_of(text)),
                flags: flags.map(|(name, value)| (name, value.into())).into(),
                ..Inputs::default()
            };
            let mut wanted = Configuration::resolve(&inputs, 2, &|_| Ok(Vec::new()))
                .unwrap()
                .settings;
            let changes = "shutdown-timeout 7 stop-writes-on-bgsave-error no masterauth secret scrub-rate 2mb \
                lfu-log-factor 3 lfu-decay-time 0 maxmemory-clients 5% activedefrag no maxmemory-policy allkeys-tinylfu";
            wanted
                .config_set(&changes.split(' ').map(str::as_bytes).collect::<Vec<_>>())
                .unwrap();
            let after = resolved(&wanted.rewritten(text).unwrap(), &wanted).unwrap();
            let all = |settings: &Settings| settings.config_get(&[b"*"], |_, _| true);
            assert_eq!(all(&after), all(&wanted));
            assert_eq!(
                after.config_get(&[b"bind"], |pattern, name| pattern == name)[0].1,
                b"127.0.0.1 -::1"
            );
            assert_eq!(after.replication.credentials.password(), b"secret");
            for row in rows().filter(|row| {
                flags.iter().any(|(name, _)| *name == row.name)
                    || changes.split(' ').any(|word| word == row.name)
            }) {
                assert_ne!(row.toml_text(&after), row.default_toml(), "{}", row.name);
            }
        }
    }
}
