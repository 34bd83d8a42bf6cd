//! Takes a replica from one consistent state to the next when its keys are replaced (decision 0017).
//!
//! ```text
//! Shown -> Hiding -> Pinning -> Checkpointing -> Hidden <-> Settling -> Committing -> Shown
//! ```
//!
//! Keys are replaced only in `Hidden`. A crash there rolls back to the checkpoint.

use super::events::Notice;
use super::messages::ShardMessage;
use super::node::Node;
use super::{Context, Replication};
use kevy_log::Checkpoint;
use kevy_proto::mutant;
use kevy_proto::replication::HistoryId;

/// The stages of a full sync, from stopping reads to serving them again. `is_done` means that the stage has reported completion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Visibility {
    #[default]
    Shown,
    /// The node stops serving reads and acknowledging entries.
    Hiding {
        is_done: bool,
    },
    /// The node makes the old state durable, and protects its files from deletion.
    Pinning {
        is_done: bool,
    },
    /// The checkpoint is written, so that a crash rolls back to the old files.
    Checkpointing,
    Hidden,
    /// The node makes the new state durable. That is interrupted if another snapshot begins to
    /// arrive meanwhile.
    Settling {
        is_done: bool,
        is_interrupted: bool,
    },
    /// The list of old files that a crash would roll back to (the checkpoint) is dropped, which makes the new data final.
    Committing,
}

impl Visibility {
    pub(super) fn note_answer(&mut self) {
        match self {
            Self::Hiding { is_done }
            | Self::Pinning { is_done }
            | Self::Settling { is_done, .. } => *is_done = true,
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

/// The next step in replacing a replica's keys.
enum Action {
    Hide,
    Settle,
    WriteCheckpoint,
    AllowReplacement,
    DropCheckpoint,
    Show,
}

impl Node {
    fn poll_action(&mut self, is_stopping: bool) -> Option<Action> {
        use Visibility::{Checkpointing, Committing, Hidden, Hiding, Pinning, Settling, Shown};
        let is_done = false;
        let (visibility, action) = match self.visibility {
            Shown if self.is_syncing => (Hiding { is_done }, Action::Hide),
            Hiding { is_done: true } => (Pinning { is_done }, Action::Settle),
            Pinning { is_done: true } => (Checkpointing, Action::WriteCheckpoint),
            Checkpointing
            | Settling {
                is_done: true,
                is_interrupted: true,
            } => (Hidden, Action::AllowReplacement),
            Hidden if !self.is_syncing && !is_stopping => (
                Settling {
                    is_done,
                    is_interrupted: false,
                },
                Action::Settle,
            ),
            Settling { is_done: true, .. } => (Committing, Action::DropCheckpoint),
            Committing => (Shown, Action::Show),
            Shown | Hidden | Hiding { .. } | Pinning { .. } | Settling { .. } => return None,
        };
        self.visibility = visibility;
        Some(action)
    }
}

impl Replication {
    /// Runs the steps that are due to stop reads before a full sync, or to resume them after it.
    pub(crate) fn advance_node(&mut self, cx: &mut Context<'_>) {
        while !(cx.log.is_writing_checkpoint() || self.aside.is_some())
            && let Some(action) = self.node.poll_action(self.is_stopping())
        {
            match action {
                Action::Hide => self.take_next(ShardMessage::Hide),
                Action::Settle => {
                    self.shared.discards.begin_settling();
                    self.take_next(ShardMessage::Settle);
                }
                Action::WriteCheckpoint => {
                    mutant!(cx.env, NoCheckpoint => continue);
                    let image = self.image.expect("the files are pinned before the answer");
                    cx.log.write_checkpoint(&Checkpoint(vec![image]));
                }
                Action::AllowReplacement => self.take_next(ShardMessage::AllHidden),
                Action::DropCheckpoint => self.drop_checkpoint(cx),
                Action::Show => {
                    self.tell_election(Notice::Consistent);
                    self.take_next(ShardMessage::Show);
                    self.lead_if_readable(cx);
                }
            }
        }
    }

    /// Completes a pending promotion once reads are served again, because only then can no crash roll back the fetched data.
    pub(super) fn lead_if_readable(&mut self, cx: &mut Context<'_>) {
        let serves_reads = self.node.visibility == Visibility::Shown;
        if let Some(epoch) = self.node.leads_when_readable.take_if(|_| serves_reads) {
            let (high, low) = (cx.env.rng().next_u64(), cx.env.rng().next_u64());
            let branch = match cx.env.membership().filter(|_| cx.env.elects()) {
                Some(members) => super::signature::signed_branch(members.own().id, epoch, low),
                None => HistoryId(u128::from(high) << 64 | u128::from(low)),
            };
            self.take_next(ShardMessage::Lead { branch, epoch });
        }
    }
}
