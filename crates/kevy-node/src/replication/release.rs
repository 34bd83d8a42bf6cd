//! Transactions over several shards become visible on a replica at once: the shards hold still, let go of what waited, apply it
//! as one transaction of this node's, and go on.
//!
//! Stores are claimed in the order of their numbers, so that nobody waits in a circle (decision record 0004).

use super::apply::with_requests;
use super::{NodeMessage, ShardMessage};
use crate::durability::Commit;
use crate::message::{Access, Message};
use crate::shard::Shard;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{push_encoded_effects, push_encoded_part};
use kevy_replicate::{Incoming, Release, Sink};

/// A release under way.
#[derive(Debug)]
pub(super) struct Releasing {
    id: TransactionId,
    release: Release,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// The locks of this shard, by its place in the release, are awaited.
    Locking(usize),
    /// So many have not answered; these have their parts, and keep them until they are told what becomes of them.
    Preparing(usize, Vec<ShardId>),
}

impl Shard {
    /// Begins to let go, on shard 0.
    pub(super) fn begin_release(&mut self, mut release: Release) {
        release.shards.sort_unstable_by_key(|(shard, ..)| *shard);
        let id = self.new_transaction_id();
        let first = release.shards.first().map(|(shard, ..)| *shard);
        let Some(first) = first else {
            return;
        };
        if let Some(node) = self.node_mut() {
            node.releasing = Some(Releasing {
                id,
                release,
                step: Step::Locking(0),
            });
        }
        self.ask_for_claim(first, id, Access::Exclusive);
    }

    /// A shard holds still; whether it is for a release.
    pub(crate) fn release_granted(&mut self, id: TransactionId) -> bool {
        let Some(node) = self.node_mut() else {
            return false;
        };
        let Some(releasing) = &mut node.releasing else {
            return false;
        };
        let Step::Locking(at) = releasing.step else {
            return false;
        };
        if releasing.id != id {
            return false;
        }
        let shards = releasing.release.shards.clone();
        if let Some((next, ..)) = shards.get(at + 1) {
            releasing.step = Step::Locking(at + 1);
            self.ask_for_claim(*next, id, Access::Exclusive);
            return true;
        }
        releasing.step = Step::Preparing(shards.len(), Vec::new());
        for (shard, generation, up_to) in shards {
            let prepare = ShardMessage::Prepare {
                id,
                generation,
                up_to,
            };
            self.send(shard, Message::FromNode(Box::new(prepare)));
        }
        true
    }

    /// Keeps parts for a release, if they still wait.
    pub(super) fn prepare_release(&mut self, id: TransactionId, generation: u64, up_to: u64) {
        let sink = self.replication.as_mut().and_then(|r| r.sink_mut());
        let has = sink.is_some_and(|sink: &mut Sink| sink.promise(generation, up_to));
        self.tell_node(NodeMessage::Prepared(id, has));
    }

    /// A shard keeps its parts for the release, or has lost them.
    pub(super) fn note_prepared(&mut self, from: ShardId, id: TransactionId, has: bool) {
        let Some(node) = self.node_mut() else {
            return;
        };
        let Some(releasing) = &mut node.releasing else {
            return;
        };
        let Step::Preparing(left, keepers) = &mut releasing.step else {
            return;
        };
        if releasing.id != id {
            return;
        }
        if has {
            keepers.push(from);
        }
        *left -= 1;
        if *left > 0 {
            return;
        }
        let mut keepers = std::mem::take(keepers);
        keepers.sort_unstable();
        if let Some(Releasing { release, .. }) = node.releasing.take() {
            if keepers.len() == release.shards.len() {
                self.let_go_everywhere(id, &release, keepers);
            } else {
                self.call_off_release(id, &release, &keepers);
            }
        }
    }

    /// Lets all shards apply their parts, and go on.
    fn let_go_everywhere(&mut self, id: TransactionId, release: &Release, writers: Vec<ShardId>) {
        if let Some(node) = self.node_mut() {
            for (shard, ..) in &release.shards {
                node.together.handle_released(*shard, release);
            }
        }
        let commit = self.commit_of(writers);
        for (shard, _, up_to) in &release.shards {
            let message = match &commit {
                Some(commit) => Message::FromNode(Box::new(ShardMessage::LetGo {
                    id,
                    commit: commit.clone(),
                    up_to: *up_to,
                })),
                None => Message::Release(id),
            };
            self.send(*shard, message);
        }
    }

    /// Some shards have lost their parts: nobody applies any. A half that was applied could not be taken back, should the primary be gone
    /// with the other half.
    fn call_off_release(&mut self, id: TransactionId, release: &Release, keepers: &[ShardId]) {
        let again = self.node_mut().map(|node| {
            node.is_whole_after_release = false;
            node.together.call_off(release, keepers)
        });
        for shard in again.unwrap_or_default() {
            let message = Message::FromNode(Box::new(ShardMessage::StartOver));
            self.send(shard, message);
        }
        for (shard, ..) in &release.shards {
            self.send(*shard, Message::Release(id));
        }
    }

    /// Asks the primary anew for what waits here.
    pub(super) fn start_over(&mut self) {
        let now = self.now.monotonic;
        if let Some(sink) = self.replication.as_mut().and_then(|r| r.sink_mut()) {
            sink.start_over(now);
        }
    }

    /// Applies what was let go, while nobody else has locks here.
    pub(super) fn carry_out_release(&mut self, id: TransactionId, commit: &Commit, up_to: u64) {
        if let Some(sink) = self.replication.as_mut().and_then(|r| r.sink_mut()) {
            sink.release(up_to);
        }
        let group = self.take_released(up_to);
        self.own_store()
            .keyspace
            .set_expiry_mode(ExpiryMode::Ignore);
        for entry in &group {
            self.carry_out_entry(entry);
            self.mirror(entry);
        }

        self.log_released(&group, commit);
        if let Some(last) = group.last() {
            self.end_applying(last.offset);
        }
        self.release_claim(id);
        self.apply_pending();
    }

    /// Entries up to `up_to`, which may be applied; those behind them wait for their turn.
    fn take_released(&mut self, up_to: u64) -> Vec<Incoming> {
        let mut group = Vec::new();
        loop {
            let Some(replication) = &mut self.replication else {
                return group;
            };
            while let Some(entry) = replication
                .pending
                .pop_front_if(|entry| entry.offset <= up_to)
            {
                group.push(entry);
            }
            if group.last().is_some_and(|entry| entry.offset >= up_to) {
                return group;
            }
            let Some(effect) = replication.sink_mut().and_then(Sink::poll_effect) else {
                debug_assert!(false, "what was let go is there");
                return group;
            };
            self.take_effect(effect);
        }
    }

    /// Logs them as one transaction, in one piece: an entry each, as replication counts them.
    fn log_released(&mut self, group: &[Incoming], commit: &Commit) {
        let part = commit.part();
        let append = |shard: &mut Self| {
            let Some(durability) = &mut shard.durability else {
                return;
            };
            durability
                .journal
                .append(shard.now.monotonic, shard.epoch, |out| {
                    for entry in group {
                        with_requests(entry, |requests| match &part {
                            Some(part) => push_encoded_part(out, part, requests),
                            None => push_encoded_effects(out, requests),
                        });
                    }
                });
        };
        match &part {
            Some(part) => self.log_part(part, append),
            None => append(self),
        }
    }
}
