//! Stages the effects of commands and commits them to per-store buffers (lanes), which any shard can write to the log (decision 0021).

use super::{BACKLOG_BYTES, Stores, key_of};
use crate::base::Env;
use crate::base::Sharing;
use kevy_log::commit_groups::{Closed, Lanes, Records};
use kevy_member::group::Changed;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Requests, key_of_effect};
use kevy_proto::resp::Args;

/// A store's commit buffer (lane) of this size is written to the log at once, not at the end of the event-loop iteration.
const EARLY_LOG_BYTES: usize = 64 * 1024;

/// One shard's bookkeeping for committing effects.
#[derive(Debug, Default)]
pub(super) struct Committing {
    /// A write that involves several stores leaves a numbered marker (a barrier) in each, which orders it against their other writes in
    /// the log. `barriers` counts those of the running request, and `first_barrier` is the process-wide number of its first, once it
    /// commits.
    barriers: u64,
    first_barrier: u64,
    /// Set while a command such as `FLUSHALL` runs on every store: the sequence number under which all stores record it, so that it is
    /// logged only once.
    flush: Option<u64>,
    /// Whether this shard must move buffered commits to the log: it has made one, or has finished writes that the log was waiting for.
    owes_collection: bool,
    /// A commit has filled a store's commit buffer to [`EARLY_LOG_BYTES`].
    has_large_commits: bool,
    /// The uncommitted writes change a function library.
    changes_libraries: bool,
}

impl Stores {
    /// The per-store buffers of commits that await the log. Each also records the scopes that its commits have changed.
    #[inline]
    pub(crate) fn lanes(&self) -> &Lanes<Changed> {
        &self.shared.lanes
    }

    /// Adds the running command's writes (effects) to the uncommitted writes of store `id`, whose latch the caller must hold. Large ones
    /// are moved instead of copied if nothing else needs to read them.
    #[inline]
    pub(crate) fn stage_effects(&mut self, env: &Env, id: ShardId) {
        if let Some(barrier) = self.committing.flush {
            return self.stage_flush(id, barrier);
        }
        let (store, effects) = self.with_effects(id);
        // Hand a large buffer over instead of copying it. Writes of this size would get a log write of their own anyway.
        let long_bytes = env.large_value_bytes().unwrap_or(EARLY_LOG_BYTES);
        if effects.encoded().bytes().len() >= long_bytes
            && !(store.log.has_staged() || store.is_observed())
            && !store.keyspace.has_stagings()
            && let Some(long) = effects.take_encoded()
        {
            store.log.staged.push_long(long);
        } else {
            store.log.staged.extend(effects.encoded());
        }
    }

    #[cold]
    fn stage_flush(&mut self, id: ShardId, barrier: u64) {
        let (store, effects) = self.with_effects(id);
        for effect in effects.iter() {
            match key_of_effect(effect) {
                Some(_) => store.log.staged.push(effect),
                None => store.log.staged.push_barrier(barrier, Some(effect)),
            }
        }
    }

    /// Marks the start or end of a command such as `FLUSHALL`, which runs in every store but must be logged only once.
    pub(crate) fn set_flushing(&mut self, env: &Env, is_flushing: bool) {
        if is_flushing {
            self.choose_flush_form(env);
        }
        self.committing.flush = is_flushing.then(|| self.next_barrier());
    }

    /// Adds a change of a function library to the uncommitted writes of every store. The caller must hold the latches of all stores.
    pub(crate) fn stage_everywhere(&mut self, env: &Env, effect: Args<'_>) {
        let barrier = self.next_barrier();
        self.committing.changes_libraries = true;
        for id in env.all_shards() {
            self.get(id).log.staged.push_barrier(barrier, Some(effect));
        }
    }

    /// Buffers an effect of a multi-store command in the store that owns its key, and returns that store. A
    /// keyless effect goes to `host`, the store on which the command ran.
    pub(crate) fn stage_by_key(&mut self, env: &Env, host: ShardId, effect: Args<'_>) -> ShardId {
        let owner = key_of(effect).map_or(host, |key| env.map().owner_of_key(key));
        let lenders = kevy_log::routing::lenders(env.map(), effect);
        if lenders.is_empty() {
            self.get(owner).log.staged.push(effect);
        } else {
            let barrier = self.next_barrier();
            let staged = &mut self.get(owner).log.staged;
            staged.push_barrier(barrier, Some(effect));
            for id in lenders {
                let log = &mut self.get(id).log;
                log.staged.push_barrier(barrier, None);
                log.shown.note_lent(effect);
            }
        }
        owner
    }

    /// Whether some of the uncommitted writes involve several stores.
    pub(crate) fn has_barriers(&self) -> bool {
        self.committing.barriers > 0
    }

    fn next_barrier(&mut self) -> u64 {
        self.committing.barriers += 1;
        self.committing.barriers - 1
    }

    /// Reserves process-wide sequence numbers for the uncommitted writes that involve several stores, to
    /// order them in the log. The caller must commit before it releases its latches.
    #[inline]
    pub(crate) fn number_barriers(&mut self) {
        if self.committing.barriers > 0 {
            let count = std::mem::take(&mut self.committing.barriers);
            self.committing.first_barrier = self.lanes().reserve_barriers(count);
        }
    }

    /// The first number that [`Stores::number_barriers`] has reserved.
    pub(super) fn first_barrier(&self) -> u64 {
        self.committing.first_barrier
    }

    /// Adds the uncommitted writes of store `id` to a group of commits that is logged as one entry, and returns the group's number.
    /// `choose` gets the current number and returns the one to use. Reads of their keys wait for the group
    /// if `is_shown`. The caller must hold the store's latch.
    #[inline]
    pub(crate) fn commit(
        &mut self,
        id: ShardId,
        is_shown: bool,
        choose: impl FnOnce(u64) -> u64,
    ) -> u64 {
        if self.get(id).tap.is_some() {
            self.tap_staged(id);
        }
        let (committing, shared) = (&mut self.committing, &self.shared);
        let store = self.latches[id.index()].store();
        let (log, changed) = (&mut store.log, &mut store.changed);
        let (added, has_barriers) = (log.staged.len_bytes(), log.staged.has_barriers());
        let note = |noted: &mut Changed| {
            if !changed.is_empty() {
                noted.merge(std::mem::take(changed));
            }
        };
        let choose = |open, staged: &Records| {
            let commit_group = choose(open);
            if is_shown {
                log.shown
                    .add(staged.requests(), commit_group, &shared.watermark);
            }
            log.expired = 0;
            commit_group
        };
        let staged = (&mut log.staged, committing.first_barrier);
        let (commit_group, before) = shared.lanes.commit_with(id.index(), staged, choose, note);
        if has_barriers && std::mem::take(&mut committing.changes_libraries) {
            shared.watermark.note_library_change(commit_group);
        }
        let after = before + added;
        shared.backpressure.note(before, after, BACKLOG_BYTES);
        committing.has_large_commits |= before < EARLY_LOG_BYTES && after >= EARLY_LOG_BYTES;
        committing.owes_collection = true;
        if before == 0 {
            // For the contention statistics of `INFO`: the first commit to an empty buffer writes to shared
            // memory, since it adds the store to the list of those with commits.
            self.count(Sharing::CounterWrites);
        }
        commit_group
    }

    /// As [`Stores::commit`], but returns the commit group only if replies must wait for it. They need not if no command `has_written`,
    /// and all effects come from expiry.
    #[inline]
    pub(crate) fn commit_awaited(
        &mut self,
        id: ShardId,
        has_written: bool,
        choose: impl FnOnce(u64) -> u64,
    ) -> Option<u64> {
        let is_awaited = has_written || !self.get(id).log.has_only_expired();
        let commit_group = self.commit(id, is_awaited, choose);
        is_awaited.then_some(commit_group)
    }

    /// Makes reads of the keys of `effects`, or else of the uncommitted writes of store `id`, wait for `commit_group`. This is for
    /// writes that are logged without a commit.
    pub(crate) fn show(&mut self, id: ShardId, effects: Option<Requests<'_>>, commit_group: u64) {
        let (log, watermark) = (
            &mut self.latches[id.index()].store().log,
            &self.shared.watermark,
        );
        match effects {
            Some(effects) => log.shown.add(effects, commit_group, watermark),
            None => log.show_staged(commit_group, watermark),
        }
    }

    /// Finds the keys of the unsettled writes in all latched stores.
    pub(crate) fn index_shown(&mut self) {
        let latched = self.latches.iter_mut();
        for store in latched.filter_map(|latch| latch.guard.as_mut()) {
            store.log.shown.index();
        }
    }

    /// Frees the memory that this shard's store has needed to track unsettled writes. The caller must hold its latch.
    pub(crate) fn shrink_shown(&mut self) {
        let store = self.latches[self.own.index()].store();
        store.log.shown.shrink(&self.shared.watermark);
    }

    /// Keeps the current commit group from being written to the log until [`Stores::unpin`]. Returns its number.
    pub(crate) fn pin(&self) -> u64 {
        self.count(Sharing::CounterWrites);
        self.lanes().pin(1)
    }

    /// Undoes one [`Stores::pin`] of `commit_group`. This shard must then try to move the commits to the log.
    pub(crate) fn unpin(&mut self, commit_group: u64) {
        self.lanes().unpin(commit_group);
        self.count(Sharing::CounterWrites);
        self.committing.owes_collection = true;
    }

    /// Whether a store's commit buffer has grown large enough to be logged at once, since the last call.
    #[inline]
    pub(crate) fn take_large_commits(&mut self) -> bool {
        std::mem::take(&mut self.committing.has_large_commits)
    }

    /// Whether there may be commits that this shard has to write to the log.
    #[inline]
    pub(crate) fn owes_collection(&self) -> bool {
        self.committing.owes_collection
    }

    /// Makes this shard responsible for logging commits that other shards made on its behalf.
    pub(crate) fn owe_collection(&mut self) {
        self.committing.owes_collection = true;
    }

    /// Clears the duty to move commits to the log, because the shard is about to do so or has no log.
    #[inline]
    pub(crate) fn begin_collection(&mut self) {
        self.committing.owes_collection = false;
    }

    /// Moves the next commit group from the stores' buffers into `closed`, and the scopes that it changes into `changed`. Returns false
    /// if it still waits for the writes of unfinished requests. The caller must hold the log's lock.
    #[inline]
    pub(crate) fn collect(&self, closed: &mut Closed, changed: &mut Changed) -> bool {
        self.lanes().collect(closed, |noted, bytes| {
            self.shared.backpressure.note(bytes, 0, BACKLOG_BYTES);
            if !noted.is_empty() {
                changed.merge(std::mem::take(noted));
            }
        })
    }

    /// Drops pending commits and releases all replies that wait for the log, after the log was switched off. The caller must hold the
    /// latches of all stores.
    pub(crate) fn forget_log(&mut self) {
        self.redis_feed().close("the log was switched off");
        let mut closed = Closed::default();
        for _ in 0..2 {
            self.collect(&mut closed, &mut Changed::default());
            closed.clear();
        }
        // Mark all commits as safe to acknowledge. The wake-up callback does nothing, because every
        // shard rechecks its waiting replies when writes resume.
        self.watermark().settle(closed.commit_group(), |_| {});
    }
}
