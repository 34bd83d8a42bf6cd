//! Takes a replica from one consistent state to the next when the way leads through inconsistent ones (decision 0017).
//!
//! ```text
//! Shown -> Hiding -> Pinning -> Checkpointing -> Hidden <-> Settling -> Committing -> Shown
//! ```
//!
//! Keys are replaced, and parts of transactions applied alone, only in `Hidden`. A crash there rolls back to the checkpoint.

use super::cuts::SharedCuts;
use super::events::Notice;
use super::node::{Node, ShardMessage};
use super::{Context, Replication};
use crate::base::Mutation;
use kevy_log::Checkpoint;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::HistoryId;
use kevy_replicate::Release;

/// Numbers count the shards that have not answered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    Shown,
    /// The shards stop serving reads and acknowledging entries.
    Hiding(u16),
    /// They make the old state durable, and pin its files.
    Pinning(u16),
    /// The checkpoint is written.
    Checkpointing,
    Hidden,
    /// They make the new state durable. It is interrupted if another snapshot begins to arrive meanwhile.
    Settling {
        left: u16,
        is_interrupted: bool,
    },
    /// The checkpoint is dropped.
    Committing,
}

impl Visibility {
    pub(super) fn count_answer(&mut self) {
        match self {
            Self::Hiding(left) | Self::Pinning(left) | Self::Settling { left, .. } => *left -= 1,
            Self::Shown | Self::Checkpointing | Self::Hidden | Self::Committing => {
                debug_assert!(false, "no answer is awaited in {self:?}");
            }
        }
    }

    pub(super) fn interrupt(&mut self) {
        if let Self::Settling { is_interrupted, .. } = self {
            *is_interrupted = true;
        }
    }
}

/// What shard 0 does next.
enum Action {
    Tell(ShardMessage),
    Release(Release),
    WriteCheckpoint,
    DropCheckpoint,
    Show,
}

/// What the next action depends on outside of the [`Node`].
#[derive(Clone, Copy)]
struct Circumstances<'a> {
    cuts: &'a SharedCuts,
    is_stopping: bool,
    is_catching_up: bool,
    is_writing_checkpoint: bool,
}

impl Node {
    fn poll_action(&mut self, circumstances: Circumstances<'_>) -> Option<Action> {
        use Visibility::{Checkpointing, Committing, Hidden, Hiding, Pinning, Settling, Shown};
        let shards = self.syncing.len() as u16;
        let (visibility, action) = match self.visibility {
            _ if circumstances.is_writing_checkpoint => return None,
            Shown | Hidden => self.poll_streams(circumstances)?,
            Hiding(0) if self.releasing.is_none() => {
                (Pinning(shards), Action::Tell(ShardMessage::Settle))
            }
            Pinning(0) => (Checkpointing, Action::WriteCheckpoint),
            Checkpointing
            | Settling {
                left: 0,
                is_interrupted: true,
            } => (Hidden, Action::Tell(ShardMessage::AllHidden)),
            Settling { left: 0, .. } => (Committing, Action::DropCheckpoint),
            Committing => (Shown, Action::Show),
            Hiding(_) | Pinning(_) | Settling { .. } => return None,
        };
        self.visibility = visibility;
        Some(action)
    }

    fn poll_streams(&mut self, circumstances: Circumstances<'_>) -> Option<(Visibility, Action)> {
        let (shards, is_hidden) = (
            self.syncing.len() as u16,
            self.visibility == Visibility::Hidden,
        );
        let may_go_on = self.releasing.is_none() && !circumstances.is_stopping;
        let settle = (
            Visibility::Settling {
                left: shards,
                is_interrupted: false,
            },
            Action::Tell(ShardMessage::Settle),
        );
        // Under load there is always a next release, so this comes first.
        if may_go_on && is_hidden && std::mem::take(&mut self.is_whole_after_release) {
            return Some(settle);
        }
        if may_go_on && self.next.is_none() {
            self.next = self.poll_release(circumstances.is_catching_up && is_hidden);
        }
        let breaks = |next: &Release| !next.consistent || !self.together.is_whole();
        let must_hide = self.next.as_ref().is_some_and(breaks) || self.syncing.contains(&true);
        if must_hide && !is_hidden {
            return Some((Visibility::Hiding(shards), Action::Tell(ShardMessage::Hide)));
        }
        // A kill must not keep a release without the one before. A log that has both sees to that.
        let is_ordered = |next: &mut Release| {
            next.shards
                .iter()
                .any(|(shard, ..)| self.last_writers.contains(shard))
                || circumstances.cuts.poll_written()
        };
        if may_go_on && let Some(release) = self.next.take_if(is_ordered) {
            self.is_whole_after_release = is_hidden && !must_hide;
            return Some((self.visibility, Action::Release(release)));
        }
        (may_go_on && is_hidden && self.is_sound()).then_some(settle)
    }

    /// What is to be let go next. A voter's snapshot does not name the transactions in it, so their other parts would wait for ever:
    /// an elected member that shows nothing anyway applies all as it comes.
    fn poll_release(&mut self, applies_all: bool) -> Option<Release> {
        if applies_all {
            for shard in (0..self.syncing.len() as u16).map(ShardId) {
                self.together.handle_full(shard);
            }
        }
        self.together.set_syncing(self.syncing.contains(&true));
        self.together.poll_release()
    }
}

impl Replication {
    /// On shard 0: takes the steps that the shards have to take together.
    pub(super) fn advance_node(&mut self, cx: &mut Context<'_>) {
        loop {
            let circumstances = Circumstances {
                cuts: &self.shared.cuts,
                is_stopping: self.is_stopping(),
                is_catching_up: cx.catch_up.is_under_way,
                is_writing_checkpoint: cx.log.is_writing_checkpoint() || self.aside.is_some(),
            };
            match self
                .node
                .as_deref_mut()
                .and_then(|node| node.poll_action(circumstances))
            {
                None => return,
                Some(Action::Tell(ShardMessage::Settle)) => {
                    self.shared.discards.begin_settling();
                    self.tell_shards(ShardMessage::Settle);
                }
                Some(Action::Tell(message)) => self.tell_shards(message),
                Some(Action::Release(release)) => self.begin_release(cx.env, release),
                Some(Action::WriteCheckpoint) if cx.env.is_mutant(Mutation::NoCheckpoint) => {}
                Some(Action::WriteCheckpoint) => {
                    let image = |index| {
                        self.shared.by_shard[usize::from(index)]
                            .image
                            .lock()
                            .expect("a shard pins before it answers")
                    };
                    cx.log
                        .write_checkpoint(&Checkpoint((0..cx.env.shards()).map(image).collect()));
                }
                Some(Action::DropCheckpoint) => self.drop_checkpoint(cx),
                Some(Action::Show) => {
                    self.tell_election(Notice::Consistent);
                    self.tell_shards(ShardMessage::Show);
                    self.lead_if_shown(cx);
                }
            }
        }
    }

    /// An elected member opens its epoch only when no crash can roll back what it has fetched.
    pub(super) fn lead_if_shown(&mut self, cx: &mut Context<'_>) {
        let node = self
            .node
            .as_deref_mut()
            .filter(|node| node.visibility == Visibility::Shown);
        if let Some(epoch) = node.and_then(|node| node.leads_when_shown.take()) {
            let (high, low) = (cx.env.rng().next_u64(), cx.env.rng().next_u64());
            let random = HistoryId(u128::from(high) << 64 | u128::from(low));
            let branch = self.cut_over_branch(cx.env, low).unwrap_or(random);
            // An elected member begins with an empty transaction over all shards.
            let all = cx.env.all_shards().filter(|_| cx.env.elects()).collect();
            let opening = cx.log.commit_of(cx.stores, all);
            self.tell_shards(ShardMessage::Lead {
                branch,
                epoch,
                opening,
            });
        }
    }
}
