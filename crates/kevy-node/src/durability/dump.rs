//! Produces a point-in-time RDB file of all keys and function libraries.
//!
//! A dump begins with every store latched. One shard then scans the stores in turn, a few keys at a time under the store's latch.

use crate::base::Env;
use crate::scripting::Scripts;
use crate::store::Stores;
use kevy_engine::keyspace::{DumpProgress, DumpReader};
use kevy_engine::rdb::file::{FileVersion, FileWriter};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The dump pauses once this many bytes are waiting to be sent.
pub(super) const WAITING_BYTES: usize = 1024 * 1024;
/// How long a dump runs in each event-loop iteration. If iterations are long anyway, it gets a bounded share of the time since its last
/// step.
const TIME_PER_TURN: Duration = Duration::from_micros(300);
const SHARE_OF_TIME: u32 = 4;
const LONGEST_TIME_PER_TURN: Duration = Duration::from_millis(3);
/// The most steps that a dump takes in one event-loop turn. Each step writes a few records.
const STEPS_PER_TURN: usize = 128;
/// How long the dump waits before it retries a store that a slow script has latched.
const REST: Duration = Duration::from_millis(5);

/// The contents and format of a dump.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DumpOptions {
    pub(crate) omits_keys: bool,
    /// If set, only this shard's keys are dumped.
    pub(crate) only_shard: Option<ShardId>,
    /// Selects an RDB version that supports hash field expiry, even if no field has a deadline.
    pub(crate) allows_field_deadlines: bool,
    /// Deadlines of hash fields are written as Valkey does it.
    pub(crate) is_for_valkey: bool,
    /// The limit, over all stores, on the buffered old values of keys that change before the dump reaches them. With 0,
    /// the limit is the memory that the keys use.
    pub(crate) backlog_bytes: u64,
}

/// Keys changed so fast that their saved old values exceeded the dump's buffer limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outrun;

/// A running dump. Dropping it cancels the dump.
#[derive(Debug)]
pub(crate) struct Dump {
    reader: DumpReader,
    /// `None` once the last byte was handed out.
    writer: Option<FileWriter>,
    unfinished: VecDeque<ShardId>,
    /// For each database that is not in the file yet: the number of keys, and the number of keys with a deadline.
    sizes: BTreeMap<u32, (u64, u64)>,
    next_walk: Instant,
    /// The stores in which the injected bug `StaggeredDump` has started the dump late.
    begun_late: BTreeSet<ShardId>,
}

impl Dump {
    /// Starts a point-in-time RDB dump. The caller must hold the latches of all stores.
    pub(crate) fn begin(
        env: &Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        options: DumpOptions,
    ) -> Self {
        let is_wanted =
            |id: &ShardId| !options.omits_keys && options.only_shard.is_none_or(|only| only == *id);
        let ids: Vec<_> = env.all_shards().filter(is_wanted).collect();
        let (mut has_field_deadlines, mut sizes) = (
            options.allows_field_deadlines,
            BTreeMap::<_, (u64, u64)>::new(),
        );
        for id in &ids {
            let keyspace = &stores.get(*id).keyspace;
            has_field_deadlines |= keyspace.has_field_deadlines();
            for size in keyspace.database_sizes(env.now()) {
                let sum = sizes.entry(size.database).or_default();
                *sum = (sum.0 + size.keys as u64, sum.1 + size.expiring as u64);
            }
        }
        let version = match (has_field_deadlines, options.is_for_valkey) {
            (false, _) => FileVersion::Redis7_0,
            (true, false) => FileVersion::Redis7_4,
            (true, true) => FileVersion::Valkey9,
        };
        let backlog_bytes = match options.backlog_bytes {
            0 => usize::MAX,
            bytes => (bytes / u64::from(env.shards())) as usize,
        };
        let reader = DumpReader::new(version, env.now().unix, backlog_bytes);
        for id in &ids {
            mutant!(env, StaggeredDump if id.0 > 0 => continue);
            let keyspace = &mut stores.get(*id).keyspace;
            keyspace.set_spill_files(env.spill_files());
            keyspace.begin_dump(&reader);
        }
        let mut writer = FileWriter::new(version);
        writer.origin(env.now().unix);
        writer.indexes(&stores.index_definitions());
        scripts.sync_libraries();
        for (_, library) in scripts.libraries().iter() {
            writer.function(&library.code);
        }
        Self {
            reader,
            writer: Some(writer),
            begun_late: BTreeSet::new(),
            unfinished: ids.into(),
            sizes,
            next_walk: env.now().monotonic,
        }
    }

    /// Adds an auxiliary field, before the first [`Dump::advance`].
    pub(crate) fn note(&mut self, name: &str, value: &str) {
        if let Some(writer) = &mut self.writer {
            writer.aux(name.as_bytes(), value.as_bytes());
        }
    }

    /// Whether the last byte was handed out.
    pub(crate) fn is_complete(&self) -> bool {
        self.writer.is_none()
    }

    /// When [`Dump::advance`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.writer.as_ref().map(|_| self.next_walk)
    }

    /// Dumps keys for one time slice, and returns the next bytes of the file. It locks and unlocks the stores itself, so the caller must
    /// hold no latch.
    pub(crate) fn advance(&mut self, env: &Env, stores: &mut Stores) -> Result<Vec<u8>, Outrun> {
        let began = env.clock();
        let Some(mut writer) = self.writer.take_if(|_| began >= self.next_walk) else {
            return Ok(Vec::new());
        };
        stores.suspend_huge_pages();
        let time = (began.saturating_since(self.next_walk) / SHARE_OF_TIME)
            .clamp(TIME_PER_TURN, LONGEST_TIME_PER_TURN);
        let mut rest = Duration::ZERO;
        // A simulation takes one step per turn, so that even a small dump spans many turns.
        for _ in 0..env.large_value_bytes().map_or(STEPS_PER_TURN, |_| 1) {
            if !self.step(env, stores, &mut writer)? {
                rest = REST;
                break;
            }
            let is_over = self.unfinished.is_empty() || writer.waiting_bytes() >= WAITING_BYTES;
            if is_over || env.clock().saturating_since(began) >= time {
                break;
            }
        }
        if self.unfinished.is_empty() {
            return Ok(writer.finish());
        }
        self.next_walk = env.clock() + rest;
        Ok(self.writer.insert(writer).take())
    }

    /// Writes a few records of the next store. Returns false if the store could not be latched.
    fn step(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        writer: &mut FileWriter,
    ) -> Result<bool, Outrun> {
        let Some(id) = self.unfinished.pop_front() else {
            return Ok(true);
        };
        let may_wait = || !env.config().process.scripts.is_busy();
        if !(stores.try_latch(id) || (may_wait() && stores.wait_for(id))) {
            // Retry the same store next time: one of its keys may be half written to the file.
            self.unfinished.push_front(id);
            return Ok(false);
        }
        let keyspace = &mut stores.get(id).keyspace;
        mutant!(env, StaggeredDump if id.0 > 0 && self.begun_late.insert(id)
            => keyspace.begin_dump(&self.reader));
        let (records, progress) = keyspace.advance_dump(&self.reader);
        stores.release();
        match progress {
            DumpProgress::Running => self.unfinished.push_back(id),
            DumpProgress::InRecord => self.unfinished.push_front(id),
            DumpProgress::Complete => {}
            DumpProgress::Outrun => return Err(Outrun),
        }
        for records in records {
            let sizes = self.sizes.remove(&records.database());
            writer.records(&records, sizes);
        }
        Ok(true)
    }
}
