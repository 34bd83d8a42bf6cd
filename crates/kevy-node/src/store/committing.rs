//! Effects on their way from a command to the lanes, from which any shard writes them to the log (decision 0021).

use super::{BACKLOG_BYTES, Stores, key_of};
use crate::base::Env;
use crate::base::Sharing;
use kevy_log::epochs::{Closed, Lanes};
use kevy_member::group::Changed;
use kevy_proto::ids::ShardId;
use kevy_proto::log::key_of_effect;
use kevy_proto::resp::Args;

/// From this size on a lane does not wait for the end of the turn.
const EARLY_LOG_BYTES: usize = 64 * 1024;

/// What one shard keeps about its commits.
#[derive(Debug, Default)]
pub(super) struct Committing {
    /// The number of cross-store ordering points that the running unit has staged, and the process-wide number of the
    /// first once it commits.
    barriers: u64,
    first_barrier: u64,
    /// Set while a command runs on every store: the barrier under which its keyless effects are logged once.
    flush: Option<u64>,
    /// This shard has committed or unpinned an epoch since it last moved commits to the log.
    owes_collection: bool,
    /// A commit has filled a lane to [`EARLY_LOG_BYTES`].
    has_large_commits: bool,
}

impl Stores {
    /// Each lane notes the scopes that its commits have changed.
    #[inline]
    pub(crate) fn lanes(&self) -> &Lanes<Changed> {
        &self.shared.lanes
    }

    /// Stages the effects of the running command in a latched store. Long ones move there with their buffer if nobody else reads them.
    #[inline]
    pub(crate) fn stage_effects(&mut self, env: &Env, id: ShardId) {
        if let Some(barrier) = self.committing.flush {
            return self.stage_flush(id, barrier);
        }
        let (store, effects) = self.with_effects(id);
        // From this size on the effects would be written alone anyway.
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

    /// Begins or ends a command that changes whole databases in every store.
    pub(crate) fn set_flushing(&mut self, env: &Env, is_flushing: bool) {
        if is_flushing {
            self.choose_flush_form(env);
        }
        self.committing.flush = is_flushing.then(|| self.next_barrier());
    }

    /// Stages an effect that concerns every store, all of which are latched.
    pub(crate) fn stage_everywhere(&mut self, env: &Env, effect: Args<'_>) {
        let barrier = self.next_barrier();
        for id in env.all_shards() {
            self.get(id).log.staged.push_barrier(barrier, Some(effect));
        }
    }

    /// Stages an effect of a command for which `host` has borrowed entries. Returns the store of its key.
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
                self.get(id).log.staged.push_barrier(barrier, None);
            }
        }
        owner
    }

    fn next_barrier(&mut self) -> u64 {
        self.committing.barriers += 1;
        self.committing.barriers - 1
    }

    /// Gives the barriers of the running unit their place among all others. Its commits follow, under the same latches.
    #[inline]
    pub(crate) fn number_barriers(&mut self) {
        if self.committing.barriers > 0 {
            let count = std::mem::take(&mut self.committing.barriers);
            self.committing.first_barrier = self.lanes().reserve_barriers(count);
        }
    }

    /// Commits what is staged in a latched store, in the epoch that `choose` returns for the open one.
    #[inline]
    pub(crate) fn commit(&mut self, id: ShardId, choose: impl FnOnce(u64) -> u64) -> u64 {
        if self.get(id).tap.is_some() {
            self.tap_staged(id);
        }
        let (committing, shared) = (&mut self.committing, &self.shared);
        let store = self.latches[id.index()].store();
        let (staged, changed) = (&mut store.log.staged, &mut store.changed);
        let added = staged.len_bytes();
        let note = |noted: &mut Changed| {
            if !changed.is_empty() {
                noted.merge(std::mem::take(changed));
            }
        };
        let (epoch, before) =
            (shared.lanes).commit(id.index(), (staged, committing.first_barrier), choose, note);
        store.log.show(epoch);
        let after = before + added;
        shared.backpressure.note(before, after, BACKLOG_BYTES);
        committing.has_large_commits |= before < EARLY_LOG_BYTES && after >= EARLY_LOG_BYTES;
        committing.owes_collection = true;
        if before == 0 {
            // The commit has added the lane to the shared list of non-empty lanes.
            self.count(Sharing::CounterWrites);
        }
        epoch
    }

    /// Pins the open epoch until [`Stores::unpin`].
    pub(crate) fn pin(&self) -> u64 {
        self.count(Sharing::CounterWrites);
        self.lanes().pin(1)
    }

    /// As [`Lanes::unpin`].
    pub(crate) fn unpin(&mut self, epoch: u64) {
        self.lanes().unpin(epoch);
        self.count(Sharing::CounterWrites);
        self.committing.owes_collection = true;
    }

    /// Whether a lane has become large since the last call.
    #[inline]
    pub(crate) fn take_large_commits(&mut self) -> bool {
        std::mem::take(&mut self.committing.has_large_commits)
    }

    /// Whether commits may wait for this shard to write them.
    #[inline]
    pub(crate) fn owes_collection(&self) -> bool {
        self.committing.owes_collection
    }

    /// Other shards have left their commits to this one.
    pub(crate) fn owe_collection(&mut self) {
        self.committing.owes_collection = true;
    }

    /// Clears the duty to move commits to the log, because the shard is about to do so or has no log.
    #[inline]
    pub(crate) fn begin_collection(&mut self) {
        self.committing.owes_collection = false;
    }

    /// As [`Lanes::collect`], under the log's lock. `changed` gets the scopes of the commits.
    #[inline]
    pub(crate) fn collect(&self, closed: &mut Closed, changed: &mut Changed) -> bool {
        self.lanes().collect(closed, |noted, bytes| {
            self.shared.backpressure.note(bytes, 0, BACKLOG_BYTES);
            if !noted.is_empty() {
                changed.merge(std::mem::take(noted));
            }
        })
    }

    /// The log has ended: no reply waits for it any more. All stores are latched.
    pub(crate) fn forget_log(&mut self) {
        self.redis_feed().close("the log was switched off");
        let mut closed = Closed::default();
        for _ in 0..2 {
            self.collect(&mut closed, &mut Changed::default());
            closed.clear();
        }
        self.watermark().set_unstable_keys(None);
        // Every shard looks at its replies afterwards, so nobody has to be woken.
        self.watermark().settle(closed.epoch(), |_| {});
    }
}
