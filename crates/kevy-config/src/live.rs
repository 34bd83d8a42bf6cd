//! `CONFIG GET` and `CONFIG SET`, driven by the settings table. Values and errors are worded as in redis-server 7.0.

use super::constants::{CONSTANTS, Constant, NO_TLS, UNSUPPORTED};
use super::directive::Live;
use super::redis::{Ignored, NO_FAILOVER, PROTECTED_MODE, UNPROTECTED, is_for_tls};
use super::save_points::REDIS_SAVE_POINTS;
use super::value::Invalid;
use crate::{Row, Settings, rows};
use kevy_proto::resp::ErrorReply;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The settings that `CONFIG GET` shows as they are in force, rather than as they were given.
const RESOLVED: [&str; 5] = [
    "appendfsync",
    "notify-keyspace-events",
    "dir",
    "replica-priority",
    "min-replicas-to-write",
];

impl Settings {
    /// The names and values that `CONFIG GET` replies with. `matches(pattern, name)` is the glob match of `KEYS`. A user name may be any bytes.
    pub fn config_get(
        &self,
        patterns: &[&[u8]],
        matches: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Vec<(String, Vec<u8>)> {
        self.config_get_resolved(patterns, &matches, &|_| {})
    }

    /// As [`Settings::config_get`]. `resolve` fills in those of the `RESOLVED` settings that depend on the state of the server.
    pub fn config_get_resolved(
        &self,
        patterns: &[&[u8]],
        matches: &dyn Fn(&[u8], &[u8]) -> bool,
        resolve: &dyn Fn(&mut Self),
    ) -> Vec<(String, Vec<u8>)> {
        let lower: Vec<_> = patterns.iter().map(|p| p.to_ascii_lowercase()).collect();
        let is_glob = |pattern: &Vec<u8>| {
            pattern
                .iter()
                .any(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'))
        };
        let first_match = |name: &str| {
            let is_match = |p| {
                if is_glob(p) {
                    matches(p, name.as_bytes())
                } else {
                    *p == name.as_bytes()
                }
            };
            lower.iter().position(is_match)
        };
        let mut wanted: Vec<_> = lower
            .iter()
            .filter_map(|name| Target::index_of(name))
            .collect();
        for glob in lower.iter().filter(|pattern| is_glob(pattern)) {
            let is_match =
                |target: &Target| matches(glob, target.name().as_bytes()) && target.is_listed();
            wanted.extend((0..TARGETS.len()).filter(|at| is_match(&TARGETS[*at])));
        }
        wanted.sort_unstable();
        wanted.dedup();
        // Copying all settings takes longer than the rest of a request for one of them.
        let in_force = LazyCell::new(|| {
            let mut all = self.clone();
            all.persistence.appendfsync = Some(self.persistence.fsync());
            let classes = &mut all.monitoring.notify_keyspace_events;
            *classes = classes.as_redis_shows();
            resolve(&mut all);
            all
        });
        let others = wanted.into_iter().map(|at| {
            let value = match TARGETS[at] {
                Target::Directive(row, name) if RESOLVED.contains(&row.name) => {
                    row.config_text(&in_force, name)
                }
                Target::Directive(row, name) => row.config_text(self, name),
                Target::Ignored(directive, _) => self.ignored.get(directive).into(),
                Target::Constant(constant) => constant.value.into(),
            };
            // As in Redis, the first pattern that matches a name decides how the reply spells it.
            let name = TARGETS[at].name();
            let written = first_match(name).filter(|first| lower[*first] == name.as_bytes());
            let name = written.map_or(name.as_bytes(), |first| patterns[first]);
            (String::from_utf8_lossy(name).into_owned(), value.into())
        });
        let secrets = self.replication.credentials.shown();
        secrets
            .filter(|(name, _)| first_match(name).is_some())
            .map(|(name, value)| (name.into(), value.into()))
            .chain(others)
            .collect()
    }

    /// Applies a `CONFIG SET` with these arguments. Returns the names of the settings that it set, except for credentials.
    ///
    /// # Errors
    /// The error reply. Nothing has changed then.
    pub fn config_set(&mut self, arguments: &[&[u8]]) -> Result<Vec<&'static str>, ErrorReply> {
        let (mut changed, mut arguments) = (self.clone(), arguments.to_vec());
        changed.replication.credentials.extract(&mut arguments)?;
        let names = changed.set_of(&arguments)?;
        if !changed.replication.replica_announced && changed.cluster.peers.is_some() {
            return Err(failed(
                "replica-announced",
                "a group offers all its members to clients",
            ));
        }
        let persistence = &mut changed.persistence;
        if names.contains(&"save") {
            changed.launch.declines_saves = persistence.save.is_empty();
        }
        // A Redis that is told to stop its log still has its default save points, so a clean stop keeps its data.
        if self.persistence.aof
            && !persistence.aof
            && persistence.save.is_empty()
            && !changed.launch.declines_saves
        {
            persistence.save.clone_from(&REDIS_SAVE_POINTS);
        }
        *self = changed;
        Ok(names)
    }

    /// Undoes the `CONFIG SET` that led from `before` to `after`. Changes that were made since stay.
    pub fn revert(&mut self, before: &Self, after: &Self) {
        // No text stands for an unset value, so this starts from `before` and repeats the later changes.
        let current = std::mem::replace(self, before.clone());
        if current.replication.credentials != after.replication.credentials {
            self.replication.credentials = current.replication.credentials.clone();
        }
        if current.ignored != after.ignored {
            self.ignored = current.ignored.clone();
        }
        for row in rows().filter(|row| matches!(row.live, Live::Yes)) {
            let text = row.config_text(&current, row.name);
            if text != row.config_text(after, row.name) {
                let repeated = Target::Directive(row, row.name).set(self, &text);
                debug_assert!(
                    repeated.is_ok(),
                    "{} takes the text that it gives",
                    row.name
                );
            }
        }
    }

    /// Keeps the value of an ignored directive. Two of them bear on kevy's own settings.
    fn set_ignored(&mut self, directive: &'static Ignored, value: &str) -> Result<(), String> {
        let was_on = self.ignored.get(directive) == "yes";
        (self.ignored.set(directive, value)).map_err(|invalid| invalid.to_string())?;
        let is_on = self.ignored.get(directive) == "yes";
        match directive.names()[0] {
            PROTECTED_MODE if is_on && self.reachable_from_outside() => {
                return Err(UNPROTECTED.into());
            }
            NO_FAILOVER if is_on != was_on => {
                self.replication.replica_priority = is_on.then_some(0);
            }
            _ => {}
        }
        Ok(())
    }

    fn set_of(&mut self, arguments: &[&[u8]]) -> Result<Vec<&'static str>, ErrorReply> {
        let (pairs, rest) = arguments.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(ErrorReply::Syntax);
        }
        let targets = targets(pairs)?;
        for (target, [_, value]) in targets.iter().zip(pairs) {
            target
                .set(self, &String::from_utf8_lossy(value))
                .map_err(|reason| failed(target.name(), &reason))?;
        }
        let forbids_failover =
            Ignored::named(NO_FAILOVER).is_some_and(|it| self.ignored.get(it) == "yes");
        if forbids_failover && self.replication.replica_priority != Some(0) {
            return Err(failed(
                "replica-priority",
                "it is 0 while cluster-replica-no-failover is on",
            ));
        }
        Ok(targets.iter().map(Target::name).collect())
    }
}

/// All names that `CONFIG` knows.
static TARGETS: LazyLock<Vec<Target>> = LazyLock::new(|| {
    let rows = rows().flat_map(|row| row.names().map(move |name| Target::Directive(row, name)));
    let constants = CONSTANTS.iter().chain(&UNSUPPORTED).map(Target::Constant);
    let ignored = Ignored::in_config().map(|(name, it)| Target::Ignored(it, name));
    rows.chain(constants).chain(ignored).collect()
});

/// The setting that a name in `CONFIG` refers to.
#[derive(Clone, Copy)]
enum Target {
    /// A directive, with the name or alias that the client used.
    Directive(Row, &'static str),
    Constant(&'static Constant),
    Ignored(&'static Ignored, &'static str),
}

/// Resolves the setting names of a `CONFIG SET`. As in Redis, all names are checked before any value.
fn targets(pairs: &[[&[u8]; 2]]) -> Result<Vec<Target>, ErrorReply> {
    let mut targets: Vec<Target> = Vec::new();
    for [name, _] in pairs {
        let target = settable(name)?;
        // Duplicates are rejected, so the number of settings bounds this linear search.
        if targets
            .iter()
            .any(|earlier| earlier.name() == target.name())
        {
            return Err(failed(target.name(), "duplicate parameter"));
        }
        targets.push(target);
    }
    Ok(targets)
}

fn settable(name: &[u8]) -> Result<Target, ErrorReply> {
    let target = Target::by_name(name).ok_or_else(|| {
        let text = String::from_utf8_lossy(name).to_ascii_lowercase();
        if is_for_tls(&text) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return failed(&text, NO_TLS);
        }
        let before = "ERR Unknown option or number of arguments for CONFIG SET - '";
        ErrorReply::quoting(before, name, "'")
    })?;
    match target.live() {
        Live::Yes | Live::Fixed(_) => Ok(target),
        Live::Immutable => Err(failed(target.name(), "can't set immutable config")),
        Live::Protected => Err(failed(target.name(), "can't set protected config")),
    }
}

impl Target {
    fn by_name(name: &[u8]) -> Option<Self> {
        Some(TARGETS[Self::index_of(&name.to_ascii_lowercase())?])
    }

    /// The index in [`TARGETS`] of a name in lower case.
    fn index_of(name: &[u8]) -> Option<usize> {
        static INDEXES: LazyLock<BTreeMap<&[u8], usize>> = LazyLock::new(|| {
            let names = TARGETS.iter().map(|target| target.name().as_bytes());
            names.zip(0..).collect()
        });
        INDEXES.get(name).copied()
    }

    /// Whether a pattern with wildcards finds the setting.
    fn is_listed(&self) -> bool {
        match self {
            Self::Directive(..) => true,
            Self::Constant(constant) => !constant.is_hidden,
            // Tools write back what a pattern has given them, except for the immutable settings that their version of Redis has.
            Self::Ignored(directive, _) => directive.live() == Live::Yes,
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Directive(_, name) | Self::Ignored(_, name) => name,
            Self::Constant(constant) => constant.name,
        }
    }

    fn live(&self) -> Live {
        match self {
            Self::Directive(row, _) => row.live,
            Self::Constant(constant) => constant.live,
            Self::Ignored(directive, _) => directive.live(),
        }
    }

    fn set(&self, all: &mut Settings, value: &str) -> Result<(), String> {
        let same = match self {
            Self::Directive(row, name) => {
                let before = row.config_text(all, row.name);
                if matches!(row.live, Live::Fixed(_)) && before == value {
                    return Ok(());
                }
                if row.is_switch() && !is_yes_or_no(value) {
                    return Err(Invalid::NotASwitch.to_string());
                }
                let is_empty_size = row.is_size() && value.is_empty();
                let value = row.in_own_units(if is_empty_size { "0" } else { value }, name);
                let set = row.set(all, &value);
                set.map_err(|invalid| invalid.to_string())?;
                before == row.config_text(all, row.name)
            }
            Self::Constant(constant) => constant.value.eq_ignore_ascii_case(value),
            Self::Ignored(directive, _) => return all.set_ignored(directive, value),
        };
        match self.live() {
            Live::Fixed(reason) if !same => Err(reason.into()),
            Live::Fixed(_) | Live::Yes | Live::Immutable | Live::Protected => Ok(()),
        }
    }
}

/// `CONFIG SET` accepts only `yes` and `no`, as in Redis. Files and flags accept more words.
fn is_yes_or_no(value: &str) -> bool {
    ["yes", "no"]
        .iter()
        .any(|word| word.eq_ignore_ascii_case(value))
}

/// Redis's error for a `CONFIG SET` that fails because of the setting `name`.
pub fn failed(name: &str, reason: &str) -> ErrorReply {
    let text = format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}");
    ErrorReply::Other(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(arguments: &[&str]) -> Result<Settings, ErrorReply> {
        let arguments: Vec<&[u8]> = arguments.iter().map(|a| a.as_bytes()).collect();
        let mut settings = Settings::default();
        settings.config_set(&arguments).map(|_| settings)
    }

    #[test]
    fn an_rdb_file_beside_the_log_has_the_save_points_of_redis_unless_save_is_set() {
        let counts = [&["hz", "10"], &["save", "5 1"], &["save", ""]]
            .map(|arguments| set(arguments).unwrap().dump_save_points().len());
        assert_eq!(counts, [3, 1, 0]);
        let mut without_log = Settings::default();
        without_log.persistence.aof = false;
        assert!(without_log.dump_save_points().is_empty());
    }

    fn get(settings: &Settings, patterns: &[&str]) -> Vec<(String, String)> {
        let patterns: Vec<&[u8]> = patterns.iter().map(|p| p.as_bytes()).collect();
        let prefix = |pattern: &[u8], name: &[u8]| match pattern.strip_suffix(b"*") {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        let pairs = settings.config_get(&patterns, prefix).into_iter();
        pairs
            .map(|(name, value)| (name, String::from_utf8(value).unwrap()))
            .collect()
    }

    fn value(settings: &Settings, name: &str) -> String {
        get(settings, &[name]).remove(0).1
    }

    #[test]
    fn config_get_formats_values_as_redis_does() {
        let settings = Settings::default();
        for (name, shown) in [
            ("maxclients", "10000"),
            ("timeout", "0"),
            ("tcp-keepalive", "300"),
            ("tcp-backlog", "511"),
            ("proto-max-bulk-len", "536870912"),
            ("client-query-buffer-limit", "1073741824"),
            (
                "client-output-buffer-limit",
                "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
            ),
            ("maxmemory", "0"),
            ("maxmemory-policy", "noeviction"),
            ("hz", "10"),
            ("loglevel", "notice"),
            ("bind", "127.0.0.1"),
            ("port", "6004"),
            ("unixsocket", ""),
            ("unixsocketperm", "0"),
            ("cluster-enabled", "no"),
            ("appendonly", "yes"),
            ("appendfsync", "always"),
            ("auto-aof-rewrite-min-size", "67108864"),
            ("save", ""),
            ("databases", "16"),
            ("repl-backlog-size", "268435456"),
            ("replica-read-only", "yes"),
            ("min-replicas-to-write", "auto"),
            ("min-replicas-max-lag-ms", "10000"),
            ("min-replicas-max-lag", "10"),
        ] {
            assert_eq!(value(&settings, name), shown, "{name}");
        }
    }

    #[test]
    fn several_patterns_show_each_setting_once_and_ignore_case() {
        let settings = Settings::default();
        let names = |patterns: &[&str]| -> Vec<String> {
            get(&settings, patterns)
                .into_iter()
                .map(|(name, _)| name)
                .collect()
        };
        assert_eq!(
            names(&["maxmemory-p*", "MAXMEMORY-Policy"]),
            ["maxmemory-policy"]
        );
        assert_eq!(
            names(&["MAXMEMORY-Policy", "maxmemory-p*"]),
            ["MAXMEMORY-Policy"]
        );
        assert_eq!(
            names(&["hash-max-ziplist-v*", "hash-max-listpack-v*"]),
            ["hash-max-listpack-value", "hash-max-ziplist-value"]
        );
        assert_eq!(names(&["nope", "hash-see?"]), Vec::<String>::new());
        assert_eq!(names(&["hash-seed"]), ["hash-seed"]);
        let constants = CONSTANTS.iter().filter(|constant| !constant.is_hidden);
        assert_eq!(
            names(&["*"]).len(),
            rows().flat_map(crate::Directive::names).count()
                + UNSUPPORTED.len()
                + (Ignored::in_config().filter(|(_, it)| it.live() == Live::Yes)).count()
                + constants.count()
                + crate::credentials::NAMES.as_flattened().len()
        );
    }

    #[test]
    fn config_get_returns_the_normalized_value_after_config_set() {
        for (name, written, shown) in [
            ("maxmemory", "10mb", "10485760"),
            ("MAXMEMORY", "1K", "1000"),
            ("maxmemory-policy", "allkeys-LRU", "allkeys-lru"),
            ("hz", "0", "1"),
            ("hz", "1000", "500"),
            ("loglevel", "DEBUG", "debug"),
            ("timeout", "1000", "1000"),
            (
                "client-output-buffer-limit",
                "slave 4 5 6",
                "normal 0 0 0 slave 4 5 6 pubsub 33554432 8388608 60",
            ),
            ("save", "", ""),
            ("appendonly", "yes", "yes"),
            ("appendfsync", "EVERYSEC", "everysec"),
            ("repl-backlog-size", "1mb", "1048576"),
            ("replica-max-staleness-ms", "5", "5"),
            ("min-replicas-to-write", "2", "2"),
            ("min-replicas-max-lag-ms", "250", "250"),
            ("min-replicas-max-lag", "3", "3"),
            ("replica-read-only", "yes", "yes"),
        ] {
            let mut settings = Settings::default();
            let names = settings.config_set(&[name.as_bytes(), written.as_bytes()]);
            let lower = name.to_lowercase();
            assert_eq!(value(&settings, &lower), shown, "{name} {written}");
            assert_eq!(names.unwrap(), [lower]);
        }
    }

    /// The error texts are those of redis-server 7.0.15, except for the last seven, which refuse things that Redis supports.
    const REFUSALS: [(&[&str], &str, &str); 26] = [
        (
            &["maxmemory", "abc"],
            "maxmemory",
            "argument must be a memory value",
        ),
        (
            &["maxmemory", "-1"],
            "maxmemory",
            "argument must be a memory value",
        ),
        (
            &["maxclients", "0"],
            "maxclients",
            "argument must be between 1 and 4294967295 inclusive",
        ),
        (
            &["maxclients", "abc"],
            "maxclients",
            "argument couldn't be parsed into an integer",
        ),
        (
            &["timeout", "-1"],
            "timeout",
            "argument must be between 0 and 2147483647 inclusive",
        ),
        (
            &["hz", "-3"],
            "hz",
            "argument must be between 0 and 2147483647 inclusive",
        ),
        (
            &["proto-max-bulk-len", "1"],
            "proto-max-bulk-len",
            "argument must be between 1048576 and 9223372036854775807 inclusive",
        ),
        (&["maxmemory-policy", "foo"], "maxmemory-policy", POLICIES),
        (
            &["loglevel", "foo"],
            "loglevel",
            "argument(s) must be one of the following: debug, verbose, notice, warning, nothing",
        ),
        (
            &["client-output-buffer-limit", "normal 0 0"],
            "client-output-buffer-limit",
            "Wrong number of arguments in buffer limit configuration.",
        ),
        (
            &["client-output-buffer-limit", "foo 0 0 0"],
            "client-output-buffer-limit",
            "Invalid client class specified in buffer limit configuration.",
        ),
        (
            &["client-output-buffer-limit", "normal 0 0 -1"],
            "client-output-buffer-limit",
            "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
        ),
        (
            &["appendonly", "maybe"],
            "appendonly",
            "argument must be 'yes' or 'no'",
        ),
        (
            &["tcp-backlog", "5"],
            "tcp-backlog",
            "can't set immutable config",
        ),
        (
            &["databases", "1"],
            "databases",
            "can't set immutable config",
        ),
        (&["dir", "."], "dir", "can't set protected config"),
        (
            &["maxmemory", "abc", "maxmemory", "3"],
            "maxmemory",
            "duplicate parameter",
        ),
        (
            &["maxmemory", "abc", "databases", "3"],
            "databases",
            "can't set immutable config",
        ),
        (
            &["MAXMEMORY", "1mb", "maxmemory-policy", "foo"],
            "maxmemory-policy",
            POLICIES,
        ),
        (&["save", "900 1 5"], "save", "Invalid save parameters"),
        (
            &["maxmemory-clients", "200%"],
            "maxmemory-clients",
            "percentage argument must be less or equal to 100",
        ),
        (
            &["daemonize", "yes"],
            "daemonize",
            "can't set immutable config",
        ),
        (&["bind", "127.0.0.2"], "bind", "can't set immutable config"),
        (
            &["port", "7000"],
            "port",
            "Unable to listen on this port before a restart",
        ),
        (
            &["replica-read-only", "no"],
            "replica-read-only",
            "kevy's replicas are always read-only",
        ),
        (
            &["replication-role", "primary"],
            "replication-role",
            "can't set immutable config",
        ),
    ];

    const POLICIES: &str = "argument(s) must be one of the following: volatile-lru, volatile-lfu, volatile-random, \
                            volatile-ttl, volatile-lrm, allkeys-lru, allkeys-lfu, allkeys-random, allkeys-lrm, noeviction, allkeys-tinylfu";

    #[test]
    fn config_set_errors_are_worded_as_in_redis() {
        for (arguments, name, reason) in REFUSALS {
            assert_eq!(set(arguments), Err(failed(name, reason)), "{arguments:?}");
        }
    }

    #[test]
    fn config_set_reports_unknown_names_and_a_missing_value_before_it_validates_values() {
        let unknown = "ERR Unknown option or number of arguments for CONFIG SET - 'FoO'";
        assert_eq!(
            set(&["maxmemory", "abc", "FoO", "1"]),
            Err(ErrorReply::Quoting(unknown.into()))
        );
        assert_eq!(set(&["maxmemory", "1mb", "hz"]), Err(ErrorReply::Syntax));
    }

    #[test]
    fn config_set_of_an_immutable_setting_to_its_current_value_succeeds() {
        for (name, value) in [
            ("port", "6004"),
            ("bind", "127.0.0.1"),
            ("threads", "0"),
            ("accept-shards", ""),
            ("maxmemory-clients", "0"),
        ] {
            assert!(set(&[name, value]).is_ok(), "{name}");
        }
    }

    #[test]
    fn config_get_shows_hidden_settings_only_by_exact_name() {
        let settings = Settings::default();
        assert_eq!(value(&settings, "key-load-delay"), "0");
        assert_eq!(get(&settings, &["key-load*"]), []);
    }

    #[test]
    fn the_replica_lag_is_in_seconds_under_its_redis_name() {
        let lag = |arguments: &[&str]| {
            let settings = set(arguments).unwrap();
            let millis = settings.replication.min_replicas_max_lag_ms;
            (millis, value(&settings, "min-replicas-max-lag"))
        };
        assert_eq!(lag(&["min-replicas-max-lag", "3"]), (3000, "3".into()));
        assert_eq!(lag(&["min-replicas-max-lag-ms", "250"]), (250, "1".into()));
        assert_eq!(lag(&["MIN-REPLICAS-MAX-LAG", "0"]), (0, "0".into()));
        for value in ["-1", "9223372036854775807", "03", "x", ""] {
            assert!(set(&["min-replicas-max-lag", value]).is_err(), "{value}");
        }
    }

    #[test]
    fn a_directive_without_meaning_is_checked_and_read_back_under_all_its_names() {
        for (name, written, read, shown) in [
            ("repl-timeout", "120", "repl-timeout", "120"),
            ("slave-lazy-flush", "YES", "replica-lazy-flush", "yes"),
            (
                "active-defrag-ignore-bytes",
                "1mb",
                "active-defrag-ignore-bytes",
                "1048576",
            ),
            ("search-on-timeout", "RETURN", "search-on-timeout", "return"),
            ("min-slaves-max-lag", "3", "min-replicas-max-lag-ms", "3000"),
            ("protected-mode", "yes", "protected-mode", "yes"),
            ("cluster-slave-no-failover", "yes", "replica-priority", "0"),
        ] {
            assert_eq!(value(&set(&[name, written]).unwrap(), read), shown);
        }
        assert!(set(&[NO_FAILOVER, "yes", "replica-priority", "50"]).is_err());
        for (name, written, reason) in [
            (
                "repl-timeout",
                "0",
                "argument must be between 1 and 2147483647 inclusive",
            ),
            ("dynamic-hz", "1", "argument must be 'yes' or 'no'"),
            ("io-threads", "1", "can't set immutable config"),
            ("logfile", "x", "can't set immutable config"),
            ("tls-port", "1", NO_TLS),
            ("tls-cert-file", "x", NO_TLS),
        ] {
            assert_eq!(set(&[name, written]), Err(failed(name, reason)));
        }
    }

    #[test]
    fn protected_mode_is_refused_where_other_machines_can_connect() {
        let mut settings = Settings::default();
        settings.server.bind = vec![[0, 0, 0, 0].into()];
        let refused = settings.config_set(&[b"protected-mode", b"yes"]);
        assert_eq!(refused, Err(failed(PROTECTED_MODE, UNPROTECTED)));
        assert_eq!(value(&settings, PROTECTED_MODE), "no");
    }

    #[test]
    fn one_config_set_changes_several_settings() {
        let mut settings = Settings::default();
        let names = settings.config_set(&[b"maxmemory", b"1mb", b"timeout", b"5"]);
        let server = &settings.server;
        assert_eq!((server.maxmemory, server.timeout), (1 << 20, 5));
        assert_eq!(names.unwrap(), ["maxmemory", "timeout"]);
    }
}
