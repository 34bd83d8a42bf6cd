//! `INFO`: sections and field names as Redis has them, numbers added up over all shards.

mod figures;
mod persistence;
mod redis_link;
mod replication;
mod resources;
mod stats;
mod topology;

use super::{Answered, Outcome};
use crate::clients::Session;
use crate::durability::SaveReport;
use crate::exec::control::query::{Answer, Finish, Query, Reach};
use crate::exec::control::summary::Summary;
use crate::shard::Shard;
use bytes::BytesMut;
use figures::{client_stats, command_stats, error_stats, latency_stats};
use kevy_proto::REDIS_VERSION;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;
use persistence::persistence;
use replication::replication;
use resources::{cpu, memory};
use stats::stats;
use std::collections::BTreeMap;
use std::fmt::Write;

type Section = fn(&Shard, &Total) -> String;

/// The sections of `INFO`: the name, whether it is shown by default, and the function that gives its fields.
const SECTIONS: [(&str, bool, Section); 17] = [
    ("server", true, server),
    ("clients", true, clients),
    ("memory", true, memory),
    ("persistence", true, persistence),
    ("stats", true, stats),
    ("replication", true, replication),
    ("cpu", true, cpu),
    ("hotkeys", true, hot_keys),
    ("modules", true, modules),
    ("commandstats", false, command_stats),
    ("errorstats", true, error_stats),
    ("latencystats", false, latency_stats),
    ("clientstats", false, client_stats),
    ("cluster", true, cluster),
    ("keyspace", true, keyspace),
    ("shards", false, topology::shards),
    ("members", false, topology::members),
];

/// The sections of the Sentinel port.
const SENTINEL_SECTIONS: [(&str, bool, Section); 5] = [
    ("server", true, server),
    ("clients", true, clients),
    ("cpu", true, cpu),
    ("stats", true, stats),
    ("sentinel", true, |shard, _| {
        section("Sentinel", &shard.sentinel_info())
    }),
];

/// `INFO [section ...]`.
pub(super) fn info(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    let asked: Vec<String> = args
        .skip(1)
        .iter()
        .map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())
        .collect();
    let asks = |name: &str| asked.iter().any(|asked| asked == name);
    let in_detail = ["latencystats", "clientstats", "all", "everything"]
        .into_iter()
        .any(asks);
    let (is_for_sentinel, is_readonly) = (session.is_sentinel, session.client.readonly);
    let reach = reach(&asked);
    let finish = Finish::new(move |shard, _, answers, reply| {
        let mut total = Total {
            is_for_sentinel,
            ..Total::of(answers)
        };
        if !is_readonly {
            total.hide_unleased_primary(shard);
        }
        let known: &[_] = if is_for_sentinel {
            &SENTINEL_SECTIONS
        } else {
            &SECTIONS
        };
        let wanted = |(name, default, _): &&(&str, bool, Section)| {
            let plain = asked.is_empty() || asked.iter().any(|asked| asked == "default");
            let all = asked
                .iter()
                .any(|asked| asked == "all" || asked == "everything");
            (plain && *default) || all || asked.iter().any(|asked| asked == name)
        };
        let sections: Vec<String> = known
            .iter()
            .filter(wanted)
            .map(|(_, _, section)| section(shard, &total))
            .collect();
        reply.verbatim(b"txt", sections.join("\r\n").as_bytes());
    });
    Ok(Outcome::Ask(
        Query::Summary { in_detail },
        finish.reaching(reach),
    ))
}

/// Which shards these sections need. Clients and probes send `INFO` on each connection, so it should not wake idle ones.
fn reach(asked: &[String]) -> Reach {
    let all_are = |names: &str| {
        asked
            .iter()
            .all(|asked| names.split(' ').any(|name| name == asked))
    };
    if !asked.is_empty() && all_are("server replication cpu hotkeys modules cluster") {
        Reach::First
    } else if all_are(
        "server replication cpu hotkeys modules cluster default clients memory persistence stats errorstats keyspace",
    ) {
        Reach::Outdated
    } else {
        Reach::All
    }
}

impl Shard {
    /// Renders all sections from the summaries that the shards last published, or `None` until all have. The caller must hold the latch
    /// of this shard's store.
    pub(crate) fn published_info(&self) -> Option<String> {
        let summaries = (0..self.shards()).map(ShardId).map(|id| {
            if id == self.env.id() {
                Some(self.counters())
            } else {
                self.shared.summary(id).lock().clone()
            }
        });
        let mut total = Total {
            summaries: summaries.collect::<Option<_>>()?,
            is_for_sentinel: false,
        };
        total.hide_unleased_primary(self);
        let sections = SECTIONS.iter().map(|(_, _, section)| section(self, &total));
        Some(sections.collect())
    }
}

/// The shards' summaries, added up where adding makes sense.
pub(super) struct Total {
    summaries: Vec<Summary>,
    /// The client came through the Sentinel port.
    is_for_sentinel: bool,
}

impl Total {
    /// Collects the summaries from the answers of all shards.
    pub(super) fn of(answers: Vec<Answer>) -> Self {
        let summaries = answers.into_iter().filter_map(|answer| match answer {
            Answer::Summary(summary) => Some(*summary),
            Answer::Clients(_)
            | Answer::Count(_)
            | Answer::Counts(_)
            | Answer::Keys(_)
            | Answer::Histograms(_)
            | Answer::Failed(_)
            | Answer::Done => None,
        });
        Self {
            summaries: summaries.collect(),
            is_for_sentinel: false,
        }
    }

    fn hide_unleased_primary(&mut self, shard: &Shard) {
        if let Some(first) = self
            .summaries
            .first_mut()
            .filter(|_| shard.lacks_all_leases())
        {
            first.replication.hide_primary(&shard.env);
        }
    }

    pub(super) fn summaries(&self) -> impl Iterator<Item = &Summary> {
        self.summaries.iter()
    }

    /// Sums one figure over all shards.
    pub(super) fn sum(&self, number: impl Fn(&Summary) -> u64) -> u64 {
        self.summaries.iter().map(number).sum()
    }

    /// The shards' reports on snapshots and the log. Empty if the log is off.
    fn save_reports(&self) -> Vec<SaveReport> {
        let reports = self.summaries.iter().map(|s| s.persistence.clone());
        reports.flatten().collect()
    }

    fn max(&self, number: impl Fn(&Summary) -> usize) -> usize {
        self.summaries.iter().map(number).max().unwrap_or(0)
    }
}

fn section(title: &str, fields: &[(&str, String)]) -> String {
    lines_after(&["# ", title, "\r\n"], fields)
}

fn lines(fields: &[(&str, String)]) -> String {
    lines_after(&[], fields)
}

fn lines_after(head: &[&str], fields: &[(&str, String)]) -> String {
    let bytes = (fields.iter()).map(|(name, value)| name.len() + value.len() + 3);
    let mut text = String::with_capacity(bytes.chain(head.iter().map(|part| part.len())).sum());
    text.extend(head.iter().copied());
    for (name, value) in fields {
        text.push_str(name);
        text.push(':');
        // Line breaks are replaced, because some values contain text from users or other servers.
        if value.bytes().any(|byte| matches!(byte, b'\r' | b'\n')) {
            text.push_str(&value.replace(['\r', '\n'], " "));
        } else {
            text.push_str(value);
        }
        text.push_str("\r\n");
    }
    text
}

/// Renders a field with the value 0 for each of the space-separated `names`.
fn zeros(names: &str) -> String {
    names.replace(' ', ":0\r\n") + ":0\r\n"
}

fn server(shard: &Shard, total: &Total) -> String {
    let uptime = shard
        .env
        .now()
        .monotonic
        .saturating_since(shard.env.config().now.monotonic)
        .as_secs();
    let process = &shard.env.config().process;
    section(
        "Server",
        &[
            ("redis_version", REDIS_VERSION.to_owned()),
            ("redis_git_sha1", shard.env.commit().to_owned()),
            ("redis_git_dirty", "0".to_owned()),
            ("redis_build_id", "0".to_owned()),
            ("kevy_version", env!("CARGO_PKG_VERSION").to_owned()),
            ("redis_mode", shard.mode(total.is_for_sentinel).to_owned()),
            ("os", process.os.clone()),
            ("arch_bits", usize::BITS.to_string()),
            ("monotonic_clock", "POSIX clock_gettime".to_owned()),
            ("multiplexing_api", process.multiplexing_api.clone()),
            ("atomicvar_api", "core::sync::atomic".to_owned()),
            // Redis also reports 0.0.0 when it was not built with GCC.
            ("gcc_version", "0.0.0".to_owned()),
            ("process_id", process.id.to_string()),
            ("process_supervised", "no".to_owned()),
            ("run_id", process.run_id.clone()),
            ("tcp_port", shard.env.settings().server.port.to_string()),
            (
                "server_time_usec",
                (shard.env.now().unix.0 * 1000).to_string(),
            ),
            ("uptime_in_seconds", uptime.to_string()),
            ("uptime_in_days", (uptime / 86_400).to_string()),
            ("hz", shard.env.settings().server.hz.to_string()),
            ("configured_hz", shard.env.settings().server.hz.to_string()),
            (
                "lru_clock",
                ((shard.env.now().unix.0 / 1000) & 0x00ff_ffff).to_string(),
            ),
            ("executable", process.executable.clone()),
            ("config_file", process.config_file.clone()),
            ("io_threads_active", "0".to_owned()),
            ("shards", shard.shards().to_string()),
            (
                "accepting_shards",
                shard.env.settings().accepting_shards().to_string(),
            ),
        ],
    ) + &listeners(shard)
}

/// Renders the `listenerN` fields. As in Redis, each kind of listener has a fixed number, and unused kinds are omitted.
fn listeners(shard: &Shard) -> String {
    let server = &shard.env.settings().server;
    let mut fields = Vec::new();
    if server.port != 0 {
        let addresses = server.bind.iter().map(|address| format!("bind={address},"));
        let addresses = addresses.collect::<String>();
        fields.push((
            "listener0",
            format!("name=tcp,{addresses}port={}", server.port),
        ));
    }
    if let Some(path) = &server.unixsocket {
        let path = path.replace(['\r', '\n'], " ");
        fields.push(("listener1", format!("name=unix,bind={path}")));
    }
    lines(&fields)
}

fn clients(shard: &Shard, total: &Total) -> String {
    section(
        "Clients",
        &[
            (
                "connected_clients",
                // As in Redis, replicas are not counted.
                total
                    .sum(|s| s.clients as u64)
                    .saturating_sub(shard.redis_replicas().len() as u64)
                    .to_string(),
            ),
            ("cluster_connections", "0".to_owned()),
            (
                "maxclients",
                shard.env.settings().server.maxclients.to_string(),
            ),
            (
                "client_recent_max_input_buffer",
                total.max(|s| s.largest_input_bytes).to_string(),
            ),
            (
                "client_recent_max_output_buffer",
                total.max(|s| s.largest_output_bytes).to_string(),
            ),
            (
                "blocked_clients",
                total.sum(|s| s.blocked_clients as u64).to_string(),
            ),
            (
                "tracking_clients",
                total.sum(|s| s.tracking_clients as u64).to_string(),
            ),
            (
                "pubsub_clients",
                total.sum(|s| s.stats.pubsub_clients as u64).to_string(),
            ),
            (
                "watching_clients",
                total.sum(|s| s.stats.watching_clients as u64).to_string(),
            ),
            ("clients_in_timeout_table", "0".to_owned()),
            (
                "total_watched_keys",
                total.sum(|s| s.stats.watched_keys as u64).to_string(),
            ),
            (
                "total_blocking_keys",
                total.sum(|s| s.stats.blocking_keys.0 as u64).to_string(),
            ),
            (
                "total_blocking_keys_on_nokey",
                total.sum(|s| s.stats.blocking_keys.1 as u64).to_string(),
            ),
        ],
    )
}

/// The section is empty unless `HOTKEYS` has results.
fn hot_keys(shard: &Shard, _: &Total) -> String {
    let fields = shard.survey().map(|survey| {
        let is_running = u8::from(survey.is_running(&shard.env));
        let overhead_ms = survey.totals().overhead.as_millis();
        vec![
            ("hotkeys-tracking-active", is_running.to_string()),
            ("hotkeys-cmd-cpu-time", overhead_ms.to_string()),
        ]
    });
    section("Hotkeys", &fields.unwrap_or_default())
}

fn modules(_: &Shard, _: &Total) -> String {
    let lines = kevy_engine::types::modules().map(|known| {
        let (name, version) = (known.name, known.version);
        (
            "module",
            format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"),
        )
    });
    section("Modules", &lines.collect::<Vec<_>>())
}

fn cluster(shard: &Shard, _: &Total) -> String {
    section(
        "Cluster",
        &[(
            "cluster_enabled",
            u8::from(shard.env.settings().cluster.enabled).to_string(),
        )],
    )
}

fn keyspace(_: &Shard, total: &Total) -> String {
    let mut sums: BTreeMap<u32, (usize, u128, u128, usize)> = BTreeMap::new();
    for size in total
        .summaries
        .iter()
        .flat_map(|summary| &summary.stats.databases)
    {
        let (keys, expires, ttl, hashes) = sums.entry(size.database).or_default();
        *keys += size.keys;
        *hashes += size.with_expiring_fields;
        *expires += size.expiring as u128;
        *ttl += size.average_ttl_ms.max(0) as u128 * size.expiring as u128;
    }
    let mut text = section("Keyspace", &[]);
    for (database, (keys, expires, ttl, hashes)) in sums {
        let average = ttl.checked_div(expires).unwrap_or(0);
        let _ = write!(
            text,
            "db{database}:keys={keys},expires={expires},avg_ttl={average},subexpiry={hashes}\r\n"
        );
    }
    text
}
