//! What follows when a log is written or synced further: commit groups settle, and replies may leave.

use crate::durability::Replicated;
use crate::exec::Mutation;
use crate::message::Message;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;

impl Shard {
    /// Tells the ledger which parts are written, and learns which groups are written everywhere.
    pub(in crate::durability) fn advance_written(&mut self) {
        let is_mutant = self.is_mutant(Mutation::IgnoredLedger);
        let Some(durability) = &mut self.durability else {
            return;
        };
        let (end, unsettled) = (durability.journal.written(), &mut durability.unsettled);
        let written = unsettled.parts.partition_point(|part| part.end <= end);
        let mut concerned = Vec::new();
        if written > unsettled.written_parts {
            let parts = unsettled.parts.range(unsettled.written_parts..written);
            concerned = self
                .shared
                .ledger
                .note_written(parts.map(|part| part.group));
            unsettled.written_parts = written;
        }
        unsettled.written_below = if is_mutant {
            u64::MAX
        } else {
            self.shared.ledger.written_below()
        };
        if !durability.is_always() {
            concerned
                .into_iter()
                .for_each(|shard| self.ask_to_log(shard));
        }
    }

    /// Tells the ledger which parts are durable, and learns which groups are settled.
    pub(crate) fn advance_stable(&mut self) {
        self.advance_written();
        let is_mutant = self.is_mutant(Mutation::IgnoredLedger);
        let Some(durability) = &mut self.durability else {
            return;
        };
        let (synced, unsettled) = (durability.journal.synced(), &mut durability.unsettled);

        let durable = unsettled.parts.partition_point(|part| part.end <= synced);
        if durable > unsettled.durable_parts {
            let groups = unsettled
                .parts
                .range(unsettled.durable_parts..durable)
                .map(|part| part.group);
            for shard in self.shared.ledger.note_durable(groups) {
                self.outbox.wake(shard);
            }
            unsettled.durable_parts = durable;
        }
        while unsettled.durable_parts > 0
            && (is_mutant || unsettled.parts[0].group < self.shared.ledger.settled_below())
        {
            unsettled.parts.pop_front();
            unsettled.durable_parts -= 1;
            unsettled.written_parts -= 1;
        }
        let stable = durability.stable();
        while durability
            .unsettled
            .ages
            .pop_front_if(|(_, end)| *end <= stable)
            .is_some()
        {}
        durability.settle_snapshot();
        while let Some(durability) = &mut self.durability
            && let Some((_, to, message)) = durability
                .unsettled
                .messages
                .pop_front_if(|(at, ..)| *at <= stable)
        {
            self.send(to, message);
        }
    }

    /// Sends `message` once everything that is logged so far is stable.
    pub(crate) fn tell_once_stable(&mut self, to: ShardId, message: Message) {
        let Some(durability) = &mut self.durability else {
            return self.send(to, message);
        };
        durability.journal.request_sync();
        durability
            .unsettled
            .messages
            .push_back((durability.journal.end(), to, message));
        self.advance_stable();
    }

    /// Moves the store's watermark as far as the log and the replicas allow.
    pub(crate) fn advance_watermark(&mut self) {
        self.settle_commits(self.id);
        let replicated = self
            .durability
            .as_ref()
            .and_then(|durability| durability.replicated.as_ref());
        if replicated.is_some_and(Replicated::has_abandoned)
            || self.log_fault().is_some()
            || self.admission_elsewhere().has_log_fault
        {
            self.tell_unstable_keys();
            self.abandon_unwritten();
        }
    }

    /// A full disk may stay full for hours. Only under `always` do clients wait for it; otherwise they are disconnected.
    fn abandon_unwritten(&mut self) {
        let watermark = &self.shared.status(self.id).watermark;
        if self.full_disk().is_some()
            && let Some(durability) = self.durability.as_ref().filter(|log| !log.is_always())
            && let Some(&(sequence, _)) = durability.unsettled.commits.back()
            && !watermark.is_given_up(sequence)
        {
            let waiting = watermark.give_up(sequence);
            self.wake_gates(waiting);
        }
    }

    pub(in crate::durability) fn settle_commits(&mut self, owner: ShardId) {
        let is_mutant = self.is_mutant(Mutation::ReplyBeforeWrite);
        let Some(durability) = &mut self.durability else {
            return;
        };
        let mut settled = durability.settled();
        if is_mutant && !durability.is_always() && durability.replicated.is_none() {
            settled = u64::MAX;
        }
        if durability.is_sync_overdue(self.now.monotonic) {
            settled = settled.min(durability.stable());
        }

        let unsettled = &mut durability.unsettled;
        while let Some((_, changed)) = unsettled.keys.pop_front_if(|(end, _)| *end <= settled) {
            unsettled.spare = changed.unread;
            unsettled.spare.clear();
        }
        let commits =
            std::iter::from_fn(|| unsettled.commits.pop_front_if(|(_, end)| *end <= settled));
        if let Some((sequence, _)) = commits.last() {
            let waiting = self.shared.status(owner).watermark.settle(sequence);
            self.wake_gates(waiting);
        }
    }

    pub(in crate::durability) fn wake_gates(&mut self, shards: Vec<ShardId>) {
        self.gate.look_again();
        shards.into_iter().for_each(|shard| self.wake(shard));
    }

    /// A log fails or replicas are missing, so the watermark may stand for long: lets reads of the keys that are not concerned go on.
    fn tell_unstable_keys(&mut self) {
        self.own_store();
        let Some(durability) = self.durability.as_mut() else {
            return;
        };
        let state = Some((durability.settled(), durability.journal.end()));
        if std::mem::replace(&mut durability.unsettled.told_keys, state) != state {
            durability
                .unsettled
                .keys
                .iter_mut()
                .for_each(|(_, changed)| changed.read_all());
            let changed = || durability.unsettled.keys.iter().map(|(_, changed)| changed);
            let keys = changed()
                .flat_map(|changed| changed.keys.args().iter())
                .map(<[u8]>::to_vec);
            let keys = changed()
                .all(|changed| !changed.is_all)
                .then(|| keys.collect());
            self.latches.get(self.id).log.set_unstable_keys(keys);
        }
    }
}
