//! The released table of directives, derived from the server's table.

use super::{MaxmemoryPolicy, Settings};
use crate::directive::TABLES;
use crate::directive::row::row_named;
use crate::kind::{Field, Kind};
use crate::{Directive, Live, internal, value};
use std::sync::LazyLock;

/// The TOML tables of [`directives`], in the order of the documentation, and what each is about.
pub const SECTIONS: [(&str, &str); 6] = *TABLES.first_chunk().expect("no table is removed");

/// Defines the table of the settings with these names. A [`Field`] holds plain function pointers, which can know their
/// row only from a constant, so each name has a number.
macro_rules! table {
    ($($index:literal $name:literal)*) => {
        const NAMES: &[&str] = &[$($name),*];
        static DIRECTIVES: LazyLock<Vec<Directive>> =
            LazyLock::new(|| vec![$(directive(live_row($index), kind::<$index>())),*]);
    };
}

table! {
    0 "port" 1 "bind" 2 "unixsocket" 3 "unixsocketperm" 4 "threads" 5 "accept-shards" 6 "maxclients"
    7 "timeout" 8 "tcp-keepalive" 9 "tcp-backlog" 10 "proto-max-bulk-len"
    11 "client-query-buffer-limit" 12 "client-output-buffer-limit" 13 "hz" 14 "dir" 15 "loglevel"
    16 "logformat" 17 "tracking-table-max-keys" 18 "busy-reply-threshold" 19 "maxmemory"
    20 "maxmemory-policy" 21 "maxmemory-samples" 22 "maxmemory-eviction-tenacity"
    23 "active-expire-effort" 24 "lazyfree-lazy-eviction" 25 "lazyfree-lazy-expire"
    26 "lazyfree-lazy-server-del" 27 "lazyfree-lazy-user-del" 28 "lazyfree-lazy-user-flush"
    29 "hash-max-listpack-entries" 30 "hash-max-listpack-value" 31 "set-max-listpack-entries"
    32 "set-max-listpack-value" 33 "zset-max-listpack-entries" 34 "zset-max-listpack-value"
    35 "set-max-intset-entries" 36 "list-max-listpack-size" 37 "list-compress-depth"
    38 "hll-sparse-max-bytes" 39 "stream-node-max-bytes" 40 "stream-node-max-entries"
    41 "slowlog-log-slower-than" 42 "slowlog-max-len" 43 "latency-monitor-threshold"
    44 "latency-tracking" 45 "latency-tracking-info-percentiles" 46 "notify-keyspace-events"
    47 "cluster-enabled" 48 "cluster-port-base" 49 "cluster-announce-host"
    50 "cluster-announce-port-base" 51 "cluster-node-id" 52 "cluster-peers"
    53 "cluster-elect-port-base" 54 "cluster-scopes" 55 "cluster-handback" 56 "cluster-follow"
    57 "cluster-forward" 58 "cluster-local-scan" 59 "cluster-service-name"
    60 "cluster-sentinel-port" 61 "appendonly" 62 "appendfsync" 63 "auto-aof-rewrite-percentage"
    64 "auto-aof-rewrite-min-size" 65 "save" 66 "replication-role" 67 "replication-listen-port-base"
    68 "replication-upstream" 69 "replication-buffer-size" 70 "replication-reconnect-window-ms"
    71 "replica-read-only" 72 "replica-max-staleness-ms" 73 "min-replicas-to-write"
    74 "min-replicas-max-lag-ms" 75 "replication-single-source"
}

/// The rows of [`Settings`], in the order of the documentation. [`rows`] has all.
pub fn directives() -> impl Iterator<Item = &'static Directive> + Clone {
    DIRECTIVES.iter()
}

/// Every setting: [`directives`], then the others.
pub fn rows() -> impl Iterator<Item = Row> + Clone {
    let others = internal::rows().filter(|row| !NAMES.contains(&row.name));
    released_rows()
        .chain(others)
        .map(|row| Row(Part::Live(row)))
}

/// The server's rows for the fields of [`Settings`].
pub(super) fn released_rows() -> impl Iterator<Item = internal::Row> + Clone {
    (0..NAMES.len()).map(live_row)
}

fn live_row(index: usize) -> internal::Row {
    row_named(NAMES[index]).expect("a released setting keeps its row")
}

fn directive(row: internal::Row, kind: Kind) -> Directive {
    Directive {
        section: row.section,
        key: row.key,
        flag: row.flag,
        env: row.env,
        name: row.name,
        alias: row.alias,
        alias_factor: row.alias_factor,
        kind: if row.name == "maxmemory-policy" {
            POLICY
        } else {
            kind
        },
        expects: row.expects,
        live: row.live,
        about: row.about,
    }
}

const POLICY: Kind = Kind::Choice {
    names: MaxmemoryPolicy::NAMES,
    field: Field {
        read: |settings| Some(settings.server.maxmemory_policy as usize),
        write: |settings, at| settings.server.maxmemory_policy = MaxmemoryPolicy::ALL[at],
    },
};

/// The kind of a row, with accessors that convert the settings and call those of the server's row.
fn kind<const INDEX: usize>() -> Kind {
    macro_rules! field {
        ($kind:ident.$member:tt) => {
            Field {
                read: |settings: &Settings| {
                    let value::Kind::$kind { $member: live, .. } = &live_row(INDEX).kind else {
                        return None;
                    };
                    (live.read)(&settings.to_live())
                },
                write: |settings, value| {
                    if let value::Kind::$kind { $member: live, .. } = &live_row(INDEX).kind {
                        write(settings, live, value);
                    }
                },
            }
        };
    }
    match live_row(INDEX).kind {
        value::Kind::Integer { min, max, unit, .. } => Kind::Integer {
            min,
            max,
            unit,
            field: field!(Integer.field),
        },
        value::Kind::Memory { min, max, .. } => Kind::Memory {
            min,
            max,
            field: field!(Memory.field),
        },
        value::Kind::Choice { names, .. } => Kind::Choice {
            names,
            field: field!(Choice.field),
        },
        value::Kind::Text {
            max_bytes, what, ..
        } => Kind::Text {
            max_bytes,
            what,
            field: field!(Text.field),
        },
        value::Kind::Mode(_) => Kind::Mode(field!(Mode.0)),
        value::Kind::Switch(_) => Kind::Switch(field!(Switch.0)),
        value::Kind::Addresses(_) => Kind::Addresses(field!(Addresses.0)),
        value::Kind::OutputLimits(_) => Kind::OutputLimits(field!(OutputLimits.0)),
        value::Kind::Notation { expects, .. } => Kind::Notation {
            parse: |settings, text| {
                let mut live = settings.to_live();
                live_row(INDEX).kind.set(&mut live, text)?;
                *settings = Settings::from(&live);
                Ok(())
            },
            show: |settings| live_row(INDEX).kind.redis_text(&settings.to_live()),
            expects,
        },
    }
}

fn write<T>(settings: &mut Settings, field: &value::Field<T, internal::Settings>, value: T) {
    let mut live = settings.to_live();
    (field.write)(&mut live, value);
    *settings = Settings::from(&live);
}

impl Directive {
    /// The directive that `CONFIG GET` and `CONFIG SET` call `name`, in either case.
    pub fn by_name(name: &[u8]) -> Option<&'static Self> {
        let is_named = |own: &str| own.as_bytes().eq_ignore_ascii_case(name);
        directives().find(|row| is_named(row.name) || row.alias.is_some_and(is_named))
    }

    /// The directive that stands in the file as `[section] key`.
    pub fn by_key(section: &str, key: &str) -> Option<&'static Self> {
        directives().find(|row| row.section == section && row.key == key)
    }
}

/// Any setting.
#[derive(Clone, Copy, Debug)]
pub struct Row(Part);

#[derive(Clone, Copy, Debug)]
enum Part {
    Released(&'static Directive),
    Live(internal::Row),
}

impl From<&'static Directive> for Row {
    fn from(row: &'static Directive) -> Self {
        Self(Part::Released(row))
    }
}

macro_rules! of_directive {
    ($self:ident, |$row:ident| $value:expr) => {
        match $self.0 {
            Part::Released($row) => $value,
            Part::Live($row) => $value,
        }
    };
}

macro_rules! columns {
    ($($column:ident: $type:ty),*) => {$(
        #[doc = concat!("[`Directive::", stringify!($column), "`].")]
        pub fn $column(self) -> $type {
            of_directive!(self, |row| row.$column)
        }
    )*};
}

impl Row {
    columns!(section: &'static str, key: &'static str, name: &'static str, about: &'static str, live: Live);
    columns!(alias: Option<&'static str>, flag: Option<&'static str>, env: Option<&'static str>);

    /// Its names in `CONFIG`.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        core::iter::once(self.name()).chain(self.alias())
    }

    /// Its default as a TOML literal; `None` if it is unset by default.
    pub fn default_toml(self) -> Option<String> {
        of_directive!(self, |row| row.default_toml())
    }
}
