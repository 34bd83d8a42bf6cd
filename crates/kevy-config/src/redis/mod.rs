//! Settings under Redis's names, from a `redis.conf`, a flag or a variable.
//!
//! A Redis directive is either in the settings table, translated, ignored, or a protection that kevy lacks. The
//! last kind prevents the server from starting.

mod file;
mod ignored;
mod rewrite;

use super::configuration::is_file_name;
use super::constants::{CONSTANTS, UNSUPPORTED};
use super::credentials;
use super::fault::{Origin, nearest, plain, quoted};
use super::replication::CLIENT_PORT_SCHEME;
use super::sources::Draft;
use super::value::Kind;
use super::{Live, RedisFileChoice, ReplicationRole};
use crate::directive::row::row_named;
use crate::rows;
pub(super) use file::{Reading, is_redis_conf, unquoted};
pub(super) use ignored::{Ignored, IgnoredValues};
pub(super) use rewrite::{has_includes, rewritten_conf, with_text};

/// The name of `[replication] single_source`, which is ignored, because a replica always reads one stream.
pub(crate) const SINGLE_SOURCE: &str = "replication-single-source";
/// The directive, and the flag, that names further files.
pub const INCLUDE: &str = "include";
/// The name that stands for standard input in place of a file.
pub const STANDARD_INPUT: &str = "-";
pub(crate) const PROTECTED_MODE: &str = "protected-mode";
/// The directive that stands for `replica-priority 0`.
pub(crate) const NO_FAILOVER: &str = "cluster-replica-no-failover";
pub(crate) const UNPROTECTED: &str = "protected-mode admits only local clients, and kevy would admit all that reach the addresses of bind";
/// Security directives that kevy cannot honour. Every `tls-*` is treated the same way.
const PROTECTIONS: [&str; 3] = ["user", "aclfile", "rename-command"];
/// The directives that name the Redis data files to import at the first start, in the order of [`DeferredDirectives::files`].
const FILE_NAMES: [&str; 3] = ["appenddirname", "appendfilename", "dbfilename"];
/// Redis's save points, on which `appendonly no` relies unless `save` is set.
pub(crate) const SAVE_POINTS: &str = "3600 1 300 100 60 10000";
/// Redis's defaults for persistence. A `redis.conf` that names one of them expects Redis's default for the other.
const PERSISTENCE_DEFAULTS: [(&str, &str); 2] = [("appendonly", "no"), ("save", SAVE_POINTS)];
/// The rules of the default user when nothing is restricted. Redis's `CONFIG REWRITE` writes such a line.
const OPEN_RULES: [&str; 10] = [
    "on",
    "alldbs",
    "nopass",
    "~*",
    "&*",
    "+@all",
    "allkeys",
    "allchannels",
    "allcommands",
    "sanitize-payload",
];

/// Directives under Redis's names that can be checked only after all inputs are read.
#[derive(Debug, Default)]
pub(super) struct DeferredDirectives {
    /// The file is a `redis.conf`, so Redis's defaults apply.
    has_redis_defaults: bool,
    /// The value and origin of the last `appendonly` directive. `aof` and `--no-aof` do not count.
    appendonly: Option<(bool, Origin)>,
    /// Where `protected-mode` was turned on, unless it was turned off later.
    protected_mode: Option<Origin>,
    /// The same for `cluster-replica-no-failover`, which overrides `replica-priority`.
    no_failover: Option<Origin>,
    /// The values of [`FILE_NAMES`].
    files: [Option<String>; 3],
    /// The distinct directives that were ignored, and the origin of the first.
    ignored: Vec<&'static str>,
    first_ignored: Option<Origin>,
}

/// The Redis directives that kevy recognizes although they are not in its table. `tls-*` is not included.
pub fn other_names() -> impl Iterator<Item = &'static str> {
    let constants = CONSTANTS.iter().chain(&UNSUPPORTED);
    (constants
        .map(|constant| constant.name)
        .filter(|name| !is_for_tls(name)))
    .chain(credentials::NAMES.into_iter().flatten())
    .chain(PROTECTIONS)
    .chain(FILE_NAMES)
    .chain(Ignored::all().flat_map(|ignored| ignored.names().iter().copied()))
    .chain([SINGLE_SOURCE])
    .filter(|name| row_named(name).is_none())
}

/// Whether the directive is one of those for TLS.
pub fn is_for_tls(name: &str) -> bool {
    name.starts_with("tls-")
}

/// Whether the value of a directive may have several words.
pub fn takes_several_words(name: &str) -> bool {
    // These settings have a notation of their own, but it is a single word.
    let single = [
        "dbfilename",
        "maxmemory-clients",
        "replica-announce-ip",
        crate::metrics::NAME,
    ];
    let row = row_named(&name.to_ascii_lowercase()).filter(|row| !single.contains(&row.name));
    match row.map(|row| &row.kind) {
        Some(Kind::Addresses(_) | Kind::OutputLimits(_) | Kind::Notation { .. }) => true,
        Some(_) => false,
        None => matches!(
            name,
            "replicaof"
                | "slaveof"
                | "user"
                | "rename-command"
                | "oom-score-adj-values"
                | "cluster-slot-stats-enabled"
                | "loadmodule"
        ),
    }
}

fn known_name(name: &str) -> Option<&'static str> {
    other_names().find(|known| *known == name)
}

/// Whether `name`, in lower case, is a directive under Redis's spelling.
pub(super) fn is_known(name: &str) -> bool {
    row_named(name).is_some() || is_for_tls(name) || known_name(name).is_some()
}

impl Draft {
    /// Applies one directive. `name` is in lower case, and the words of `value` are separated by spaces.
    pub(super) fn set_by_name(&mut self, name: &str, value: &str, origin: Origin) {
        if let Some(at) = FILE_NAMES.iter().position(|known| *known == name) {
            return self.name_file(at, value, origin);
        }
        if let Some(row) = row_named(name) {
            self.set_as(row, name, &row.in_own_units(value, name), origin.clone());
            if row.name == "appendonly" {
                self.deferred.appendonly = Some((self.settings.persistence.aof, origin));
            }
            return;
        }
        if self.settings.replication.credentials.set(name, value) {
            return;
        }
        if let Some(directive) = Ignored::named(name) {
            // A value that Redis would refuse is no reason to refuse the start, since it changes nothing.
            _ = self.settings.ignored.set(directive, value);
        }
        let is = |word: &str| value.eq_ignore_ascii_case(word);
        match name {
            "replicaof" | "slaveof" => self.follow(value, origin),
            "protected-mode" if is("yes") => self.deferred.protected_mode = Some(origin),
            "protected-mode" if is("no") => self.deferred.protected_mode = None,
            "cluster-replica-no-failover" | "cluster-slave-no-failover"
                if is("yes") || is("no") =>
            {
                self.deferred.no_failover = is("yes").then_some(origin);
            }
            "protected-mode" | "cluster-replica-no-failover" | "cluster-slave-no-failover" => {
                let problem = format!("{name} cannot be {}", quoted(value));
                self.fault(origin, problem, "give yes or no");
            }
            // Nothing to set: kevy notifies systemd whenever `NOTIFY_SOCKET` is set.
            "supervised" if is("systemd") || is("auto") => {}
            "requirepass" | "aclfile" if value.is_empty() => {}
            "user" if is_open_default_user(value) => {}
            "requirepass" | "aclfile" | "user" => {
                self.refuse_protection(name, "authentication", origin);
            }
            "loadmodule" => self.load_module(value, origin),
            "rename-command"
                if let [command] = value.split_ascii_whitespace().collect::<Vec<_>>()[..] =>
            {
                let all = format!(
                    "{} {command}",
                    self.settings.server.disabled_commands.join(" ")
                );
                self.set_by_name("disabled-commands", &all, origin);
            }
            "rename-command" => self.fault(
                origin,
                "rename-command promises a protection, and kevy cannot give a command another name"
                    .into(),
                "give \"\" as the new name to disable the command, or remove this setting",
            ),
            _ if (CONSTANTS.iter().chain(&UNSUPPORTED))
                .any(|it| it.name == name && is(it.value)) => {}
            _ if is_for_tls(name) => self.refuse_protection(name, "TLS", origin),
            _ if let Some(unsupported) = UNSUPPORTED.iter().find(|it| it.name == name)
                && let Live::Fixed(advice) = unsupported.live =>
            {
                let problem = format!(
                    "{name} {} promises a protection that kevy lacks",
                    quoted(value)
                );
                self.fault(origin, problem, advice);
            }
            _ => self.ignore(name, origin),
        }
    }

    /// No module is loaded, but before Redis 8 the Bloom module took its settings as arguments.
    fn load_module(&mut self, value: &str, origin: Origin) {
        let (words, mut is_used) = (value.split(' '), false);
        for (argument, number) in words.clone().zip(words.skip(1)) {
            let name = match argument.to_ascii_uppercase().as_str() {
                "ERROR_RATE" => "bf-error-rate",
                "INITIAL_SIZE" => "bf-initial-size",
                _ => continue,
            };
            self.set_by_name(name, number, origin.clone());
            is_used = true;
        }
        if !is_used {
            self.ignore("loadmodule", origin);
        }
    }

    /// Refuses an unsupported security directive. The message omits its value, which may be a password.
    fn refuse_protection(&mut self, name: &str, missing: &str, origin: Origin) {
        self.fault(
            origin,
            format!(
                "{} promises a protection, and kevy has no {missing}",
                plain(name)
            ),
            "restrict access with a private network or a proxy, then remove this setting",
        );
    }

    pub(crate) fn ignore(&mut self, name: &str, origin: Origin) {
        let Some(name) = known_name(name) else {
            let names = rows().map(|row| row.name).chain(other_names());
            let advice = nearest(name, names).map_or_else(
                || "remove it; docs/CONFIGURATION.md lists the settings".into(),
                |near| format!("did you mean {near}?"),
            );
            return self.fault(origin, format!("unknown directive {}", plain(name)), advice);
        };
        if !self.deferred.ignored.contains(&name) {
            self.deferred.ignored.push(name);
        }
        self.deferred.first_ignored.get_or_insert(origin);
    }

    fn name_file(&mut self, at: usize, value: &str, origin: Origin) {
        if !is_file_name(value) {
            let problem = format!("{} cannot be {}", FILE_NAMES[at], quoted(value));
            return self.fault(origin, problem, "give the name of a file in dir");
        }
        self.deferred.files[at] = Some(value.into());
    }

    /// Applies `replicaof host port`, where `port` is the primary's client port.
    fn follow(&mut self, value: &str, origin: Origin) {
        let words: Vec<&str> = value.split_ascii_whitespace().collect();
        let (role, upstream) = match words[..] {
            [] => return,
            [no, one] if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => {
                (ReplicationRole::Standalone, String::new())
            }
            [host, port] if let Ok(port @ 1..) = port.parse::<u16>() => {
                let is_ipv6 = host.contains(':');
                let host = if is_ipv6 { &format!("[{host}]") } else { host };
                (
                    ReplicationRole::Replica,
                    format!("{CLIENT_PORT_SCHEME}{host}:{port}"),
                )
            }
            _ => {
                let problem = format!("replicaof cannot be {}", quoted(value));
                return self.fault(origin, problem, "give a host and a port, or no one");
            }
        };
        self.set_by_name("replication-role", role.name(), origin.clone());
        self.set_by_name("replication-upstream", &upstream, origin);
    }

    /// Applies the Redis directives that depend on each other, once all inputs are read.
    pub(super) fn settle_redis_names(&mut self) {
        self.complete_persistence();
        let deferred = std::mem::take(&mut self.deferred);
        self.choose_redis_files(&deferred);
        let persistence = &self.settings.persistence;
        self.settings.launch.relies_on_saves = !persistence.aof && !persistence.save.is_empty();
        if let Some(origin) = deferred.no_failover {
            self.set_by_name("replica-priority", "0", origin);
        }
        // `--no-aof` or `KEVY_AOF` may have overridden `appendonly`.
        if let Some((false, origin)) = deferred.appendonly
            && self.origin_of(&["appendonly"]) == origin
            && !self.settings.persistence.save.is_empty()
            && (self.settings.replication.role != ReplicationRole::Standalone
                || self.settings.cluster.peers.is_some())
        {
            self.settings.persistence.aof = true;
            self.warn(
                origin,
                "replication needs the log, so it stays on in place of the snapshots that the save points ask for".into(),
                "set appendonly yes to silence this warning",
            );
        }
        let (persistence, origin) = (&self.settings.persistence, self.origin_of(&["save"]));
        if persistence.aof
            && persistence.save.is_empty()
            && origin != Origin::Default
            && self.origin_of(&["appendonly"]) == Origin::Default
        {
            self.warn(
                origin,
                "there are no save points, but kevy's log is on by default, so data is still written to disk".into(),
                "set appendonly no to keep it in memory only, or appendonly yes to silence this warning",
            );
        }
        match deferred.protected_mode {
            Some(origin) if self.settings.reachable_from_outside() => self.fault(
                origin,
                UNPROTECTED.into(),
                "bind loopback addresses only, or set protected-mode no",
            ),
            None if deferred.has_redis_defaults && self.origin_of(&["bind"]) == Origin::Default => {
                self.set_by_name("bind", "* -::*", Origin::Default);
            }
            Some(_) | None => {}
        }
        if let Some(origin) = deferred.first_ignored {
            let problem = format!(
                "from here on, directives that kevy does not have are ignored: {}",
                deferred.ignored.join(", ")
            );
            self.warn(origin, problem, "remove them to silence this warning");
        }
    }

    /// Applies Redis's default for `appendonly` or `save`, where the other one is given as it would be to Redis.
    fn complete_persistence(&mut self) {
        let is_unset =
            PERSISTENCE_DEFAULTS.map(|(name, _)| self.origin_of(&[name]) == Origin::Default);
        let asks_for_saves =
            self.deferred.appendonly == Some((false, self.origin_of(&["appendonly"])));
        if asks_for_saves || self.deferred.has_redis_defaults && is_unset.contains(&false) {
            for ((name, value), _) in
                (PERSISTENCE_DEFAULTS.into_iter().zip(is_unset)).filter(|it| it.1)
            {
                self.set_by_name(name, value, Origin::Default);
            }
        }
        self.settings.launch.declines_saves = self.settings.persistence.save.is_empty()
            && self.origin_of(&["save"]) != Origin::Default;
    }

    fn choose_redis_files(&mut self, deferred: &DeferredDirectives) {
        if let [.., Some(name)] = &deferred.files {
            self.settings.persistence.dbfilename.clone_from(name);
        }
        let files = &mut self.settings.persistence.redis_files;
        for (file, named) in files.iter_mut().zip(&deferred.files) {
            if let Some(named) = named {
                file.clone_from(named);
            }
        }
        // With `appendonly no`, Redis loads only the RDB file. An old AOF may be long out of date.
        let named = deferred
            .appendonly
            .as_ref()
            .filter(|(_, origin)| *origin != Origin::Default);
        if let Some((false, _)) = named {
            files.drain(..FILE_NAMES.len() - 1);
        }
        self.settings.launch.redis_file = match named {
            Some(_) => RedisFileChoice::First,
            None if deferred.has_redis_defaults => RedisFileChoice::NewerOrNone,
            None => RedisFileChoice::Newer,
        };
    }
}

fn is_open_default_user(value: &str) -> bool {
    let words: Vec<&str> = value.split_ascii_whitespace().collect();
    let has = |either: [&str; 2]| words.iter().any(|word| either.contains(word));
    words.first() == Some(&"default")
        && words[1..].iter().all(|rule| OPEN_RULES.contains(rule))
        && words.contains(&"on")
        && words.contains(&"nopass")
        && has(["~*", "allkeys"])
        && has(["&*", "allchannels"])
        && has(["+@all", "allcommands"])
}

#[cfg(test)]
mod tests;
