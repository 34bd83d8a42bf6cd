//! What follows when a log is written or synced further: commit groups settle, and replies may leave.

use crate::base::{Caller, Env, Mutation, Reply};
use crate::durability::Event;
use crate::durability::log::Log;
use crate::durability::replicated::Replicated;
use crate::store::Stores;
use kevy_proto::ids::ShardId;

impl Log {
    /// Tells the ledger which parts are written, and learns which groups are written everywhere.
    pub(crate) fn advance_written(&mut self, env: &Env, stores: &mut Stores) {
        self.publish_shown(env, stores);
        let is_mutant = env.is_mutant(Mutation::IgnoredLedger);
        let (end, unsettled) = (self.journal.written(), &mut self.unsettled);
        let written = unsettled.parts.partition_point(|part| part.end <= end);
        let mut concerned = Vec::new();
        if written > unsettled.written_parts {
            let parts = unsettled.parts.range(unsettled.written_parts..written);
            concerned = stores.ledger().note_written(parts.map(|part| part.group));
            unsettled.written_parts = written;
        }
        unsettled.written_below = if is_mutant {
            u64::MAX
        } else {
            stores.ledger().written_below()
        };
        if !self.is_always() {
            concerned
                .into_iter()
                .for_each(|shard| stores.ask_to_log(shard));
        }
    }

    /// Tells the ledger which parts are durable, and learns which groups are settled.
    pub(crate) fn advance_stable(&mut self, env: &mut Env, stores: &mut Stores) {
        self.exchange_syncs(env, stores);
        self.advance_written(env, stores);
        let is_mutant = env.is_mutant(Mutation::IgnoredLedger);
        let (synced, unsettled) = (self.durable(), &mut self.unsettled);

        let durable = unsettled.parts.partition_point(|part| part.end <= synced);
        if durable > unsettled.durable_parts {
            let groups = unsettled
                .parts
                .range(unsettled.durable_parts..durable)
                .map(|part| part.group);
            for shard in stores.ledger().note_durable(groups) {
                env.wake(shard);
            }
            unsettled.durable_parts = durable;
        }
        while unsettled.durable_parts > 0
            && (is_mutant || unsettled.parts[0].group < stores.ledger().settled_below())
        {
            unsettled.parts.pop_front();
            unsettled.durable_parts -= 1;
            unsettled.written_parts -= 1;
        }
        let stable = self.stable();
        self.unsettled.forget_ages(stable);
        self.settle_snapshot();
        while let Some((_, caller)) = self.unsettled.callers.pop_front_if(|(at, _)| *at <= stable) {
            self.events.push(Event::Reply(caller, Reply::Done));
        }
    }

    /// Answers `caller` once everything that is logged so far is stable.
    pub(crate) fn tell_once_stable(&mut self, env: &mut Env, stores: &mut Stores, caller: Caller) {
        self.request_sync();
        self.unsettled.callers.push_back((self.end(), caller));
        self.advance_stable(env, stores);
    }

    /// The log has ended: nobody waits for it to become stable.
    pub(in crate::durability) fn answer_all_callers(&mut self) {
        let callers = self.unsettled.callers.drain(..);
        self.events
            .extend(callers.map(|(_, caller)| Event::Reply(caller, Reply::Done)));
    }

    /// Whether the watermark may stand for long, because a log fails or replicas are missing.
    pub(crate) fn is_stalled(&self, stores: &Stores) -> bool {
        self.replicated
            .as_ref()
            .is_some_and(Replicated::has_abandoned)
            || self.fault().is_some()
            || stores.admission_elsewhere().has_log_fault
    }

    /// A full disk may stay full for hours. Only under `always` do clients wait for it; otherwise they are disconnected.
    pub(crate) fn abandon_unwritten(&self, env: &mut Env, stores: &Stores) {
        let watermark = stores.watermark(env.id());
        if stores.full_disk().is_some()
            && !self.is_always()
            && let Some(&(sequence, _)) = self.unsettled.commits.back()
            && !watermark.is_given_up(sequence)
        {
            let waiting = watermark.give_up(sequence);
            for shard in waiting.into_iter().chain([env.id()]) {
                env.wake(shard);
            }
        }
    }

    /// Moves the watermark of `owner`'s store, whose log this is, as far as the log and the replicas allow.
    pub(crate) fn settle_commits(&mut self, env: &mut Env, stores: &Stores, owner: ShardId) {
        let is_mutant = env.is_mutant(Mutation::ReplyBeforeWrite);
        let mut settled = self.settled();
        if is_mutant && !self.is_always() && self.replicated.is_none() {
            settled = u64::MAX;
        }
        if self.is_sync_overdue(env.now().monotonic) {
            settled = settled.min(self.stable());
        }

        let unsettled = &mut self.unsettled;
        while let Some((_, changed)) = unsettled.keys.pop_front_if(|(end, _)| *end <= settled) {
            unsettled.spare = changed.unread;
            unsettled.spare.clear();
        }
        let commits =
            std::iter::from_fn(|| unsettled.commits.pop_front_if(|(_, end)| *end <= settled));
        if let Some((sequence, _)) = commits.last() {
            self.publish_shown(env, stores);
            let waiting = stores.watermark(owner).settle(sequence);
            for shard in waiting.into_iter().chain([env.id()]) {
                env.wake(shard);
            }
        }
    }

    /// While the log is stalled: lets reads of the keys that are not concerned go on. This shard's store is latched.
    pub(crate) fn tell_unstable_keys(&mut self, stores: &mut Stores) {
        let state = Some((self.settled(), self.journal.end()));
        if std::mem::replace(&mut self.unsettled.told_keys, state) != state {
            self.unsettled
                .keys
                .iter_mut()
                .for_each(|(_, changed)| changed.read_all());
            let changed = || self.unsettled.keys.iter().map(|(_, changed)| changed);
            let keys = changed()
                .flat_map(|changed| changed.keys.args().iter())
                .map(<[u8]>::to_vec);
            let keys = changed()
                .all(|changed| !changed.is_all)
                .then(|| keys.collect());
            stores.own().log.set_unstable_keys(keys);
        }
    }
}
