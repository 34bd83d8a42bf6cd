//! Counters of one shard. `INFO` adds those of all shards up.

use super::Routing;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::{Instant, Now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of distinct error codes that are counted, as in Redis.
pub(crate) const MAX_ERROR_CODES: usize = 128;
/// The codes that tell an operator of trouble. They have places among those, so that the codes of scripts cannot crowd them out.
const RESERVED_CODES: [&str; 10] = [
    "BUSY",
    "CLUSTERDOWN",
    "ERR",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "TRYAGAIN",
];

/// The placeholder index of a command that is not counted.
pub(crate) const UNKNOWN_COMMAND: usize = usize::MAX;

/// Each shard copies its changed command counters to shared memory. This many commands share one dirty bit for that.
const BLOCK_COMMANDS: usize = 8;

/// The counters of one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommandStats {
    /// Calls.
    pub calls: u64,
    /// The total duration of the calls. Commands that were timed together get equal shares.
    pub nanos: u64,
    /// Requests that were refused before they ran.
    pub rejected: u64,
    /// Calls that ended with an error.
    pub failed: u64,
}

/// The stage at which a command failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The command was refused before it ran.
    Rejected,
    /// The command ran and returned an error.
    Failed,
}

/// The statistics of active defragmentation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompactionStats {
    pub(crate) is_running: bool,
    /// The allocations that compaction has moved, and those that it has examined and left in place.
    pub(crate) moved: u64,
    pub(crate) stayed: u64,
    pub(crate) time: Duration,
}

/// Counters when the last sample was taken.
#[derive(Clone, Copy, Debug, Default)]
struct Sampled {
    at: Instant,
    commands: u64,
    input_bytes: u64,
    output_bytes: u64,
    replicated_input_bytes: u64,
    replicated_output_bytes: u64,
    turns: u64,
    busy: Duration,
}

/// The per-second rates between the last two samples.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rates {
    pub(crate) replicated_input_bytes: u64,
    pub(crate) replicated_output_bytes: u64,
    pub(crate) turns: u64,
    pub(crate) busy_micros: u64,
}

/// The statistics of active expiry.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExpiryStats {
    pub(crate) time: Duration,
    /// The expiry steps that used up their budget while more keys were due.
    pub(crate) limited_turns: u64,
}

/// For how long memory has been above `maxmemory`, to the precision of a sample.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExcessTime {
    pub(crate) total: Duration,
    /// The time since memory was last within the limit.
    pub(crate) current: Duration,
}

/// Counters of one shard since its start (or `CONFIG RESETSTAT`).
#[derive(Clone, Debug)]
pub(crate) struct Stats {
    /// Bytes sent to replicas and to the primary.
    pub replicated_output_bytes: u64,
    /// Replicas that got a snapshot.
    pub full_syncs: u64,
    /// Replicas whose partial resync was accepted.
    pub partial_syncs: u64,
    /// Replicas whose partial resync was refused.
    pub refused_partial_syncs: u64,
    /// Connections accepted.
    pub connections_received: u64,
    /// Connections refused for `maxclients`.
    pub rejected_connections: u64,
    /// Requests executed for our own sessions.
    pub commands_processed: u64,
    /// The duration of the longest event-loop iteration, for which all other clients had to wait.
    pub longest_turn: Duration,
    /// Errors replied.
    pub error_replies: u64,
    /// Error replies by their codes (`ERR`, `WRONGTYPE`).
    pub errors: BTreeMap<String, u64>,
    /// Connections closed for breaking the protocol.
    pub protocol_errors: u64,
    /// Connections closed for a query buffer above its limit.
    pub query_buffer_limit_disconnections: u64,
    /// Connections closed for replies above their limit.
    pub output_buffer_limit_disconnections: u64,
    /// Bytes received from clients and over replication links.
    pub input_bytes: u64,
    /// Bytes sent to clients.
    pub output_bytes: u64,
    /// Commands, transactions and scripts that used several stores.
    pub transactions: u64,
    /// Multi-store requests that took the global lock because a latch was contended.
    pub transactions_in_order: u64,
    /// Times that a latch was not free at once.
    pub locks_refused: u64,
    /// Times that a request waited for a store's latch, the global lock or a reload.
    pub lock_waits: u64,
    /// Blocked sessions of other shards that were served here.
    pub offers: u64,
    /// Connections closed for `maxmemory-clients`.
    pub(crate) evicted_clients: u64,
    /// Batches that were submitted.
    pub(crate) batches: u64,
    /// How often this shard has run a group of requests that another shard had queued for a store.
    pub(crate) foreign_parts: u64,
    pub(crate) routing: Routing,
    /// Connections that have left for another shard.
    pub(crate) connection_moves: u64,
    /// The core to which the shard is pinned. Set only in a `Summary`.
    pub(crate) core: Option<usize>,
    /// The counters of each command, by its index in the command table.
    pub commands: Vec<CommandStats>,
    /// Requests per second lately.
    pub ops_per_second: u64,
    /// Bytes received per second lately.
    pub input_bytes_per_second: u64,
    /// Bytes sent per second lately.
    pub output_bytes_per_second: u64,
    /// The highest sampled size of the keys and values.
    pub peak_bytes: usize,
    /// The number of keys with blocked clients, and how many of them `XREADGROUP` waits for. Set only in a `Summary`.
    pub(crate) blocking_keys: (usize, usize),
    /// The size of each database. Set only in a `Summary`.
    pub(crate) databases: Vec<kevy_engine::keyspace::DatabaseSize>,
    /// The numbers of subscribers, of sessions that watch keys, and of unchanged watched keys. Set only in a `Summary`.
    pub(crate) pubsub_clients: usize,
    pub(crate) watching_clients: usize,
    pub(crate) watched_keys: usize,
    /// The memory of the client tracking table. Set only in a `Summary`.
    pub(crate) tracking_bytes: usize,
    pub(crate) compaction: CompactionStats,
    pub(crate) expiry: ExpiryStats,
    pub(crate) excess_time: ExcessTime,
    pub(crate) rates: Rates,
    /// Bytes received from the primary and from replicas.
    pub(crate) replicated_input_bytes: u64,
    /// Times that bytes were received from a client, and sent to one.
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    /// The number of keys loaded at startup, and of consecutive failed log rewrites. Set only in a `Summary`.
    pub(crate) loaded_keys: u64,
    pub(crate) failed_rewrites: u64,
    /// The number of event-loop iterations.
    pub(crate) turns: u64,
    /// The total duration of those iterations.
    pub(crate) busy: Duration,
    /// For how long the oldest write that is not durable has waited, as of the last sample.
    pub(crate) sync_lag: Duration,
    /// The end of the log when unsynced writes were first sampled, and the time of that sample.
    unsynced: Option<(u64, Instant)>,
    sampled: Sampled,
    /// A bit for each block of `commands` that has changed since the counters were published.
    changed_blocks: u128,
    /// Something other than a counter has changed since the shard last shared its statistics with the other shards.
    is_stale: bool,
    /// In a published copy: the summary around it may have changed since it was made.
    pub(crate) is_outdated: bool,
}

impl Stats {
    /// Counters at zero.
    pub(crate) fn new(now: Now) -> Self {
        Self {
            replicated_output_bytes: 0,
            full_syncs: 0,
            partial_syncs: 0,
            refused_partial_syncs: 0,
            connections_received: 0,
            rejected_connections: 0,
            longest_turn: Duration::ZERO,
            commands_processed: 0,
            error_replies: 0,
            errors: BTreeMap::new(),
            protocol_errors: 0,
            query_buffer_limit_disconnections: 0,
            output_buffer_limit_disconnections: 0,
            input_bytes: 0,
            output_bytes: 0,
            transactions: 0,
            transactions_in_order: 0,
            locks_refused: 0,
            lock_waits: 0,
            offers: 0,
            evicted_clients: 0,
            batches: 0,
            foreign_parts: 0,
            routing: Routing::default(),
            connection_moves: 0,
            core: None,
            commands: Vec::new(),
            ops_per_second: 0,
            input_bytes_per_second: 0,
            output_bytes_per_second: 0,
            peak_bytes: 0,
            changed_blocks: 0,
            is_stale: true,
            is_outdated: false,
            blocking_keys: (0, 0),
            databases: Vec::new(),
            pubsub_clients: 0,
            watching_clients: 0,
            watched_keys: 0,
            tracking_bytes: 0,
            compaction: CompactionStats::default(),
            expiry: ExpiryStats::default(),
            excess_time: ExcessTime::default(),
            rates: Rates::default(),
            replicated_input_bytes: 0,
            reads: 0,
            writes: 0,
            loaded_keys: 0,
            failed_rewrites: 0,
            turns: 0,
            busy: Duration::ZERO,
            sync_lag: Duration::ZERO,
            unsynced: None,
            sampled: Sampled {
                at: now.monotonic,
                ..Sampled::default()
            },
        }
    }

    /// Counts a call of the command with this number.
    #[inline]
    pub(crate) fn count_call(&mut self, index: usize) {
        self.count_calls(index, 1);
    }

    #[inline]
    pub(crate) fn count_calls(&mut self, index: usize, calls: u64) {
        self.commands_processed += calls;
        if let Some(command) = self.command(index) {
            command.calls += calls;
        }
    }

    /// Counts how long calls of the command with this number took.
    pub(crate) fn count_time(&mut self, index: usize, nanos: u64) {
        if let Some(command) = self.command(index) {
            command.nanos += nanos;
        }
    }

    /// Counts bytes that one read has brought from a client.
    #[inline]
    pub(crate) fn count_read(&mut self, bytes: usize) {
        self.input_bytes += bytes as u64;
        self.reads += 1;
    }

    /// Counts bytes that one write has sent to a client.
    #[inline]
    pub(crate) fn count_write(&mut self, bytes: usize) {
        self.output_bytes += bytes as u64;
        self.writes += 1;
    }

    /// Counts bytes that have come over a replication link. As in Redis, the total includes them.
    pub(crate) fn count_replication_read(&mut self, bytes: usize) {
        self.input_bytes += bytes as u64;
        self.replicated_input_bytes += bytes as u64;
    }

    /// Counts bytes that were sent over a replication link. As in Redis, the total includes them.
    pub(crate) fn count_replication_write(&mut self, bytes: usize) {
        self.output_bytes += bytes as u64;
        self.replicated_output_bytes += bytes as u64;
    }

    /// Counts an error reply.
    pub(crate) fn count_error(&mut self, error: &ErrorReply) {
        self.error_replies += 1;
        let code = error.code();
        if let Some(count) = self.errors.get_mut(code) {
            *count += 1;
            return;
        }
        // A script can choose any error code. Sanitize it, since it becomes part of a field name in `INFO`.
        let code = code.replace(
            |character: char| character.is_control() || "#:".contains(character),
            "_",
        );
        let unused = RESERVED_CODES
            .iter()
            .filter(|code| !self.errors.contains_key(**code));
        if self.errors.len() + unused.count() < MAX_ERROR_CODES
            || RESERVED_CODES.contains(&&*code)
            || self.errors.contains_key(&code)
        {
            *self.errors.entry(code).or_default() += 1;
        }
    }

    /// Counts an error of the command with this number: it was refused, or it failed when it ran.
    pub(crate) fn count_command_error(&mut self, index: usize, how: Failure, error: &ErrorReply) {
        self.count_error(error);
        self.count_failure(index, how);
    }

    /// Counts a failure of the command with this index. The error reply itself is counted separately.
    pub(crate) fn count_failure(&mut self, index: usize, how: Failure) {
        let Some(command) = self.command(index) else {
            return;
        };
        match how {
            Failure::Rejected => command.rejected += 1,
            Failure::Failed => command.failed += 1,
        }
    }

    #[inline]
    fn command(&mut self, index: usize) -> Option<&mut CommandStats> {
        if self.commands.len() <= index && index != UNKNOWN_COMMAND {
            self.add_commands(index + 1);
        }
        let command = self.commands.get_mut(index)?;
        self.changed_blocks |= 1 << (index / BLOCK_COMMANDS % u128::BITS as usize);
        Some(command)
    }

    #[cold]
    fn add_commands(&mut self, count: usize) {
        self.commands.resize(count, CommandStats::default());
    }

    /// Requests that the shard's whole summary be republished at the end of this event-loop iteration.
    pub(crate) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Whether something other than a counter has changed since the last call.
    pub(crate) fn take_stale(&mut self) -> bool {
        std::mem::take(&mut self.is_stale)
    }

    /// A number that changes whenever the shard works for clients.
    pub(crate) fn activity(&self) -> u64 {
        self.reads
            + self.writes
            + self.commands_processed
            + self.foreign_parts
            + self.connections_received
    }

    /// Updates `copy`, the version of these counters that other shards read for `INFO`.
    pub(crate) fn publish_to(&mut self, copy: &mut Self) {
        if copy.commands.len() != self.commands.len() {
            copy.commands
                .resize(self.commands.len(), CommandStats::default());
        }
        while self.changed_blocks != 0 {
            let start = self.changed_blocks.trailing_zeros() as usize * BLOCK_COMMANDS;
            let block = start..self.commands.len().min(start + BLOCK_COMMANDS);
            copy.commands[block.clone()].copy_from_slice(&self.commands[block]);
            self.changed_blocks &= self.changed_blocks - 1;
        }
        if copy.error_replies != self.error_replies {
            copy.errors.clone_from(&self.errors);
        }
        *copy = Self {
            commands: std::mem::take(&mut copy.commands),
            errors: std::mem::take(&mut copy.errors),
            is_outdated: copy.is_outdated || copy.activity() != self.activity(),
            blocking_keys: copy.blocking_keys,
            tracking_bytes: copy.tracking_bytes,
            core: copy.core,
            loaded_keys: copy.loaded_keys,
            failed_rewrites: copy.failed_rewrites,
            pubsub_clients: copy.pubsub_clients,
            watching_clients: copy.watching_clients,
            watched_keys: copy.watched_keys,
            databases: std::mem::take(&mut copy.databases),
            ..*self
        };
    }

    /// Updates `sync_lag` for a log that is durable up to `stable` and ends at `end`. The cron calls this.
    pub(crate) fn sample_log(&mut self, now: Instant, stable: u64, end: u64) {
        self.unsynced
            .take_if(|(position, _)| *position <= stable || *position > end);
        if stable < end {
            self.unsynced.get_or_insert((end, now));
        }
        let since = self.unsynced.map_or(now, |(_, since)| since);
        self.sync_lag = now.saturating_since(since);
    }

    /// Counts the time since the last sample if memory is above `maxmemory`. [`Stats::sample`] must follow.
    pub(crate) fn sample_excess(&mut self, now: Instant, exceeds_maxmemory: bool) {
        let (time, elapsed) = (&mut self.excess_time, now.saturating_since(self.sampled.at));
        if exceeds_maxmemory {
            time.total += elapsed;
            time.current += elapsed;
        } else {
            time.current = Duration::ZERO;
        }
    }

    /// Updates the per-second rates and the memory peak for `INFO`. The cron calls this.
    pub(crate) fn sample(&mut self, now: Now, used_bytes: usize) {
        self.peak_bytes = self.peak_bytes.max(used_bytes);
        let before = self.sampled;
        let elapsed_ms = now.monotonic.saturating_since(before.at).as_millis() as u64;
        if elapsed_ms == 0 {
            return;
        }
        let rate = |now: u64, before: u64| now.saturating_sub(before) * 1000 / elapsed_ms;
        self.ops_per_second = rate(self.commands_processed, before.commands);
        self.input_bytes_per_second = rate(self.input_bytes, before.input_bytes);
        self.output_bytes_per_second = rate(self.output_bytes, before.output_bytes);
        self.rates = Rates {
            replicated_input_bytes: rate(
                self.replicated_input_bytes,
                before.replicated_input_bytes,
            ),
            replicated_output_bytes: rate(
                self.replicated_output_bytes,
                before.replicated_output_bytes,
            ),
            turns: rate(self.turns, before.turns),
            busy_micros: rate(self.busy.as_micros() as u64, before.busy.as_micros() as u64),
        };
        self.sampled = Sampled {
            at: now.monotonic,
            replicated_input_bytes: self.replicated_input_bytes,
            replicated_output_bytes: self.replicated_output_bytes,
            turns: self.turns,
            busy: self.busy,
            commands: self.commands_processed,
            input_bytes: self.input_bytes,
            output_bytes: self.output_bytes,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updating_the_shared_copy_of_the_counters_does_not_reset_its_tracking_table_size() {
        let mut published = Stats::new(Now::default());
        published.tracking_bytes = 7;
        Stats::new(Now::default()).publish_to(&mut published);
        assert_eq!(published.tracking_bytes, 7);
    }

    #[test]
    fn the_sync_lag_grows_until_the_oldest_write_is_durable() {
        let mut stats = Stats::new(Now::default());
        let samples = [
            (0, 0, 0),
            (0, 5, 0),
            (0, 9, 1),
            (4, 9, 2),
            (5, 9, 0),
            (5, 9, 1),
            (9, 9, 0),
        ];
        for (second, (stable, end, lag)) in (0..).zip(samples) {
            let now = Instant::default() + Duration::from_secs(second);
            stats.sample_log(now, stable, end);
            assert_eq!(stats.sync_lag, Duration::from_secs(lag), "second {second}");
        }
    }
}
