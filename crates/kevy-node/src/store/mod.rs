//! A shard's keys with everything that must change together with them, behind one latch (decision 0004).
//!
//! Any shard may latch any [`Store`] and run commands on it. The store's *owner* alone syncs its log, replicates it, takes
//! its snapshots and expires its keys.

mod admission;
mod claims;
mod data;
mod database_key;
mod effect_forms;
mod feeding;
mod latches;
mod ledger;
pub mod lock_table;
mod log_buffer;
mod log_positions;
mod ordered_slots;
mod ranking;
mod readers;
mod reclaiming;
mod redis_feed;
mod shared;
mod waiters;
mod watches;
mod watermark;

use crate::base::{Env, ShardConfig};
pub(crate) use admission::Admission;
use admission::AdmissionView;
use claims::Claims;
pub(crate) use claims::Waiting;
pub(crate) use data::{Store, eviction_policy, key_of, track_access};
pub(crate) use database_key::{DatabaseKey, KeyRef};
use feeding::Feeding;
pub(crate) use feeding::ScopeSet;
use kevy_engine::Effects;
use kevy_proto::ids::ShardId;

use crossbeam_utils::CachePadded;
use kevy_proto::time::{Instant, UnixMillis};
use latches::Latch;
use ledger::Ledger;
pub(crate) use lock_table::{Access, Claim, Ticket};
pub(crate) use log_buffer::{Recorded, Records};
use log_positions::{LogPosition, LogPositions};
use ordered_slots::OrderedSlots;
use parking_lot::{ArcMutexGuard, RawMutex};
pub use reclaiming::{Garbage, Reclaimer};
pub(crate) use shared::BACKLOG_BYTES;
use shared::Backpressure;
pub(crate) use shared::SharedStores;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
pub(crate) use waiters::BlockedRequest;
use watermark::Watermark;
pub(crate) use watermark::{Dependencies, StreamProgress};

/// From this size on a log buffer does not wait for the end of the turn.
const EARLY_LOG_BYTES: usize = 64 * 1024;

/// One shard's access to the stores of the process.
pub(crate) struct Stores {
    own: ShardId,
    shared: Arc<SharedStores>,
    /// By shard.
    latches: Vec<Latch>,
    /// The stores that the unit at work uses, and those whose latches are to be released.
    held: Vec<ShardId>,
    locked: Vec<ShardId>,
    permit: Option<ArcMutexGuard<RawMutex, CachePadded<()>>>,
    is_exclusive: bool,
    /// Effects of the command at work.
    effects: Effects,
    /// The effects of the unit at work, for the followers of scopes.
    feeding: Feeding,
    admission: AdmissionView,
    claims: Claims,
    /// Other shards whose logs this turn has given work.
    due_logs: Vec<ShardId>,
    /// A commit has filled a log buffer to [`EARLY_LOG_BYTES`].
    has_large_commits: bool,
    /// How far eviction had come in all stores at the last cron.
    evicted_before: u64,
    /// When this shard is to take the next cut for replicas of Redis, if it is its turn.
    redis_cut_at: Option<Instant>,
    reclaimer: Option<Box<dyn Reclaimer>>,
}

impl Stores {
    /// No store can be latched before [`Stores::join`].
    pub(crate) fn new(config: &ShardConfig) -> Self {
        Self {
            own: config.id,
            shared: Arc::new(SharedStores::new(config, 0)),
            latches: Vec::new(),
            locked: Vec::new(),
            is_exclusive: false,
            held: Vec::new(),
            permit: None,
            effects: Effects::off(),
            feeding: Feeding::default(),
            admission: AdmissionView::new(config),
            claims: Claims::default(),
            due_logs: Vec::new(),
            has_large_commits: false,
            evicted_before: 0,
            redis_cut_at: None,
            reclaimer: None,
        }
    }

    pub(crate) fn join(&mut self, shared: Arc<SharedStores>) {
        self.latches = shared.progress.iter().map(|_| Latch::default()).collect();
        self.shared = shared;
    }

    /// Whether the shard has got what all shards share.
    #[inline]
    pub(crate) fn has_joined(&self) -> bool {
        !self.latches.is_empty()
    }

    #[inline]
    pub(crate) fn effects(&mut self) -> &mut Effects {
        &mut self.effects
    }

    #[inline]
    pub(crate) fn ledger(&self) -> &Ledger {
        &self.shared.ledger
    }

    #[inline]
    pub(crate) fn log_positions(&self) -> &LogPositions {
        &self.shared.log_positions
    }

    #[inline]
    pub(crate) fn ordered_slots(&self) -> &OrderedSlots {
        &self.shared.ordered_slots
    }

    #[inline]
    pub(crate) fn backpressure(&self) -> &Backpressure {
        &self.shared.backpressure
    }

    #[inline]
    pub(crate) fn watermark(&self, id: ShardId) -> &Watermark {
        &self.shared.progress[id.index()].watermark
    }

    /// Takes this shard's new reading of the wall clock, and the one before.
    pub(crate) fn note_time(&self, before: UnixMillis, now: UnixMillis) {
        self.shared.clock.note(before, now);
    }

    /// Stages the effects of the command at work in a latched store. Long ones move there with their buffer if nobody else reads them.
    #[inline]
    pub(crate) fn stage_effects(&mut self, env: &Env, id: ShardId) {
        let (store, effects) = self.with_effects(id);
        // From this size on they would be written alone anyway.
        let long_bytes = env.large_value_bytes().unwrap_or(EARLY_LOG_BYTES);
        if effects.encoded().bytes().len() >= long_bytes
            && !(store.log.has_staged() || store.is_observed())
            && !(store.keyspace.has_stagings() || env.has_scopes())
            && let Some(long) = effects.take_encoded()
        {
            store.log.stage_long(long);
        } else {
            store.log.stage_all(effects.encoded());
        }
    }

    /// Commits what is staged in a latched store, as part of `group` if there is one.
    #[inline]
    pub(crate) fn commit(&mut self, id: ShardId, group: Option<u64>) {
        if self.get(id).tap.is_some() {
            self.tap_staged(id);
        }
        let buffer = &mut self.get(id).log;
        let (was_empty, before) = (buffer.is_empty(), buffer.len_bytes());
        buffer.commit(group);
        let after = buffer.len_bytes();
        self.shared.backpressure.note(before, after, BACKLOG_BYTES);
        self.has_large_commits |= before < EARLY_LOG_BYTES && after >= EARLY_LOG_BYTES;
        if was_empty {
            self.note_unlogged(id);
        }
    }

    /// A cut lies behind the commits of a latched store.
    pub(crate) fn commit_cut(&mut self, id: ShardId, number: u64) {
        self.get(id).log.cut(number);
        self.note_unlogged(id);
    }

    #[inline]
    fn note_unlogged(&mut self, id: ShardId) {
        self.shared.progress[id.index()]
            .has_unlogged
            .store(true, Ordering::Release);
        self.ask_to_log(id);
    }

    /// The stores in which `dependencies` has commits that no client may have heard of yet.
    #[inline]
    pub(crate) fn unsettled(&self, dependencies: &Dependencies) -> impl Iterator<Item = ShardId> {
        dependencies
            .iter()
            .filter(|(id, _, last)| !self.watermark(*id).is_settled(*last))
            .map(|(id, ..)| id)
    }

    /// Whether a log buffer has become large since the last call.
    #[inline]
    pub(crate) fn take_large_commits(&mut self) -> bool {
        std::mem::take(&mut self.has_large_commits)
    }

    /// Whether this shard's log buffer has commits.
    pub(crate) fn has_unlogged(&self) -> bool {
        self.shared.progress[self.own.index()]
            .has_unlogged
            .load(Ordering::Acquire)
    }

    /// Exchanges the commits of a latched store for an empty buffer. Returns the number of the last one.
    pub(crate) fn take_commits(&mut self, id: ShardId, records: &mut Records) -> u64 {
        self.get(id).log.swap(records);
        self.shared.progress[id.index()]
            .has_unlogged
            .store(false, Ordering::Release);
        self.shared
            .backpressure
            .note(records.len_bytes(), 0, BACKLOG_BYTES);
        self.get(id).log.sequence()
    }

    /// All logs have ended: no reply and no commit group waits for them. All stores are latched.
    pub(crate) fn forget_logs(&mut self, ids: impl Iterator<Item = ShardId>) {
        self.redis_feed().close("the log was switched off");
        for id in ids {
            let sequence = self.take_commits(id, &mut Records::default());
            self.get(id).log.set_unstable_keys(None);
            // Every shard looks at its replies afterwards, so nobody has to be woken.
            self.watermark(id).settle(sequence);
        }
        self.ledger().settle_all();
        self.log_positions().lock().fill(LogPosition::default());
    }

    /// The log of `owner` has something to write or to acknowledge.
    pub(crate) fn ask_to_log(&mut self, owner: ShardId) {
        if owner != self.own && !self.due_logs.contains(&owner) {
            self.due_logs.push(owner);
        }
    }

    pub(crate) fn due_logs(&self) -> &[ShardId] {
        &self.due_logs
    }

    pub(crate) fn retain_due_logs(&mut self, is_kept: impl FnMut(&ShardId) -> bool) {
        self.due_logs.retain(is_kept);
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(
            self.held.is_empty() && self.locked.is_empty() && self.permit.is_none(),
            "no latch is held across a turn"
        );
        assert!(
            self.effects.is_empty(),
            "effects are recorded under their latch"
        );
        assert!(!self.due_logs.contains(&self.own));
        self.claims.check();
    }
}

impl fmt::Debug for Stores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stores")
            .field("held", &self.held)
            .field("has_permit", &self.has_permit())
            .field("claims", &self.claims)
            .finish_non_exhaustive()
    }
}
