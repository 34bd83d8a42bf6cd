//! Transactions over several shards become visible on a replica at once: the shards hold still, let go of what waited, apply it
//! as one transaction of this node's, and go on.
//!
//! Stores are claimed in the order of their numbers, so that nobody waits in a circle (decision record 0004).

use super::events::Event;
use super::node::{NodeMessage, ShardMessage};
use super::{Context, Replication};
use crate::base::Env;
use crate::durability::{Commit, Log};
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

impl Replication {
    /// Begins to let go, on shard 0.
    pub(super) fn begin_release(&mut self, env: &mut Env, mut release: Release) {
        release.shards.sort_unstable_by_key(|(shard, ..)| *shard);
        let id = env.new_transaction_id();
        let first = release.shards.first().map(|(shard, ..)| *shard);
        let Some(first) = first else {
            return;
        };
        if let Some(node) = self.node.as_deref_mut() {
            node.releasing = Some(Releasing {
                id,
                release,
                step: Step::Locking(0),
            });
        }
        self.events.push(Event::AskForClaim(first, id));
    }

    /// A shard holds still; whether it is for a release.
    pub(crate) fn release_granted(&mut self, id: TransactionId) -> bool {
        let Some(releasing) = self.node.as_mut().and_then(|node| node.releasing.as_mut()) else {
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
            self.events.push(Event::AskForClaim(*next, id));
            return true;
        }
        releasing.step = Step::Preparing(shards.len(), Vec::new());
        for (shard, generation, up_to) in shards {
            let prepare = ShardMessage::Prepare {
                id,
                generation,
                up_to,
            };
            self.tell_shard(shard, prepare);
        }
        true
    }

    /// Keeps parts for a release, if they still wait.
    pub(super) fn prepare_release(&mut self, id: TransactionId, generation: u64, up_to: u64) {
        let sink = self.sink_mut();
        let has = sink.is_some_and(|sink: &mut Sink| sink.promise(generation, up_to));
        self.tell_node(NodeMessage::Prepared(id, has));
    }

    /// A shard keeps its parts for the release, or has lost them.
    pub(super) fn note_prepared(
        &mut self,
        cx: &mut Context<'_>,
        from: ShardId,
        id: TransactionId,
        has: bool,
    ) {
        let Some(node) = self.node.as_deref_mut() else {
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
                self.let_go_everywhere(cx, id, &release, keepers);
            } else {
                self.call_off_release(id, &release, &keepers);
            }
        }
    }

    /// Lets all shards apply their parts, and go on.
    fn let_go_everywhere(
        &mut self,
        cx: &mut Context<'_>,
        id: TransactionId,
        release: &Release,
        writers: Vec<ShardId>,
    ) {
        if let Some(node) = self.node.as_deref_mut() {
            for (shard, ..) in &release.shards {
                node.together.handle_released(*shard, release);
            }
        }
        let commit = cx.log.commit_of(cx.stores, writers);
        for (shard, _, up_to) in &release.shards {
            self.events.push(match &commit {
                Some(commit) => Event::ToShard(
                    *shard,
                    ShardMessage::LetGo {
                        id,
                        commit: commit.clone(),
                        up_to: *up_to,
                    },
                ),
                None => Event::AskToRelease(*shard, id),
            });
        }
    }

    /// Some shards have lost their parts: nobody applies any. A half that was applied could not be taken back, should the primary be gone
    /// with the other half.
    fn call_off_release(&mut self, id: TransactionId, release: &Release, keepers: &[ShardId]) {
        let again = self.node.as_deref_mut().map(|node| {
            node.is_whole_after_release = false;
            node.together.call_off(release, keepers)
        });
        for shard in again.unwrap_or_default() {
            self.tell_shard(shard, ShardMessage::StartOver);
        }
        for (shard, ..) in &release.shards {
            self.events.push(Event::AskToRelease(*shard, id));
        }
    }

    /// Asks the primary anew for what waits here.
    pub(super) fn start_over(&mut self, env: &Env) {
        let now = env.now().monotonic;
        if let Some(sink) = self.sink_mut() {
            sink.start_over(now);
        }
    }

    /// Applies what was let go, while nobody else has locks here.
    pub(super) fn carry_out_release(
        &mut self,
        cx: &mut Context<'_>,
        id: TransactionId,
        commit: &Commit,
        up_to: u64,
    ) {
        if let Some(sink) = self.sink_mut() {
            sink.release(up_to);
        }
        let group = self.take_released(cx, up_to);
        cx.stores.own().keyspace.set_expiry_mode(ExpiryMode::Ignore);
        for entry in &group {
            self.carry_out_entry(cx, entry);
            self.mirror(entry);
        }

        log_released(cx.env, cx.log, &group, commit);
        if let Some(last) = group.last() {
            self.end_applying(cx, last.offset);
        }
        self.events.push(Event::ReleaseClaim(id));
        self.apply_pending(cx.log);
    }

    /// Entries up to `up_to`, which may be applied; those behind them wait for their turn.
    fn take_released(&mut self, cx: &mut Context<'_>, up_to: u64) -> Vec<Incoming> {
        let mut group = Vec::new();
        loop {
            while let Some(entry) = self.pending.pop_front_if(|entry| entry.offset <= up_to) {
                group.push(entry);
            }
            if group.last().is_some_and(|entry| entry.offset >= up_to) {
                return group;
            }
            let Some(effect) = self.sink_mut().and_then(Sink::poll_effect) else {
                debug_assert!(false, "what was let go is there");
                return group;
            };
            self.take_effect(cx, effect);
        }
    }
}

/// Logs entries as one transaction, in one piece: an entry each, as replication counts them.
fn log_released(env: &Env, log: &mut Log, group: &[Incoming], commit: &Commit) {
    let part = commit.part();
    let append = |log: &mut Log| {
        log.append(env, |out| {
            for entry in group {
                match &part {
                    Some(part) => push_encoded_part(out, part, &entry.requests()),
                    None => push_encoded_effects(out, &entry.requests()),
                }
            }
        });
    };
    match &part {
        Some(part) => log.log_part(part, append),
        None => append(log),
    }
}
