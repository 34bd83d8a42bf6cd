//! The entries up to a cut become visible on a replica at once: the shards hold still, let go of what waited, apply it
//! as one transaction of this node's, and go on.
//!
//! Stores are claimed in the order of their numbers, so that nobody waits in a circle (decision record 0004).

use super::events::Event;
use super::node::{NodeMessage, ShardMessage};
use super::{Context, Replication};
use crate::base::Env;
use crate::durability::{Commit, Log};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Requests, push_encoded_effects, push_encoded_part};
use kevy_replicate::{Incoming, Release, Sink};

/// A release under way.
#[derive(Debug)]
pub(super) struct Releasing {
    id: TransactionId,
    release: Release,
    /// How many of its shards have granted their claims, and how many have answered whether they have their entries.
    granted: usize,
    answered: usize,
    /// Those that have them, and keep them until they are told what becomes of them.
    keepers: Vec<ShardId>,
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
        for &(shard, generation, up_to) in &release.shards {
            self.tell_shard(
                shard,
                ShardMessage::Prepare {
                    id,
                    generation,
                    up_to,
                },
            );
        }
        if let Some(node) = self.node.as_deref_mut() {
            node.releasing = Some(Releasing {
                id,
                release,
                granted: 0,
                answered: 0,
                keepers: Vec::new(),
            });
        }
        self.events.push(Event::AskForClaim(first, id));
    }

    fn releasing(&mut self, id: TransactionId) -> Option<&mut Releasing> {
        self.node
            .as_mut()?
            .releasing
            .as_mut()
            .filter(|releasing| releasing.id == id)
    }

    /// A shard holds still.
    pub(crate) fn release_granted(&mut self, cx: &mut Context<'_>, id: TransactionId) {
        let Some(releasing) = self.releasing(id) else {
            return;
        };
        releasing.granted += 1;
        if let Some(&(next, ..)) = releasing.release.shards.get(releasing.granted) {
            self.events.push(Event::AskForClaim(next, id));
        } else {
            self.decide_release(cx);
            self.advance_node(cx);
            self.stop_following_if_still(cx.env);
        }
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
        if let Some(releasing) = self.releasing(id) {
            releasing.answered += 1;
            releasing.keepers.extend(has.then_some(from));
            self.decide_release(cx);
        }
    }

    /// Ends the release once all shards hold still and have answered.
    fn decide_release(&mut self, cx: &mut Context<'_>) {
        let is_ready = |of: &mut Releasing| of.granted.min(of.answered) == of.release.shards.len();
        let Some(Releasing {
            id,
            release,
            mut keepers,
            ..
        }) = self
            .node
            .as_mut()
            .and_then(|node| node.releasing.take_if(is_ready))
        else {
            return;
        };
        keepers.sort_unstable();
        if keepers.len() == release.shards.len() {
            self.let_go_everywhere(cx, id, &release, keepers);
        } else {
            self.call_off_release(id, &release, &keepers);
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
            node.last_writers.clone_from(&writers);
        }
        self.shared.cuts.add_unwritten(writers.len());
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
        let effects = self.carry_out_entries(cx, &group);
        cx.log.log_prerequisites(cx.env, cx.stores);
        log_released(cx.env, cx.log, &effects, commit);
        self.note_unwritten(cx.log.end());
        self.end_applying(cx, group);
        self.events.push(Event::ReleaseClaim(id));
        self.apply_pending(cx.env, cx.log);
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
fn log_released(env: &Env, log: &mut Log, group: &[Requests<'_>], commit: &Commit) {
    let part = commit.part();
    let append = |log: &mut Log| {
        log.append(env, |out| {
            out.reserve(
                group
                    .iter()
                    .map(|entry| entry.bytes().len() + size_of::<u64>())
                    .sum(),
            );
            for (at, entry) in group.iter().enumerate() {
                match &part {
                    // The others are in the part's frame, and so stand and fall with it.
                    Some(part) if at == 0 => push_encoded_part(out, part, entry),
                    Some(_) | None => push_encoded_effects(out, entry),
                }
            }
        });
    };
    match &part {
        Some(part) => log.log_part(part, append),
        None => append(log),
    }
}
