//! Whether a replica may serve reads, and which role change is under way.
//!
//! No reads are served while the keys are being replaced.

use super::change::Change;
use super::dataset::Reads;
use super::events::{Event, Notice};
use super::messages::{NodeMessage, ShardMessage};
use super::visibility::Visibility;
use super::{Context, Replication};
use crate::base::NodeEvent;
use kevy_proto::replication::Epoch;

/// The state of syncs and role changes, from which the node's next step follows.
#[derive(Debug, Default)]
pub(super) struct Node {
    /// The keys are being replaced.
    pub(super) is_syncing: bool,
    pub(super) visibility: Visibility,
    /// The epoch in which to start leading as soon as the node serves reads again.
    pub(super) leads_when_readable: Option<Epoch>,
    /// The running role change.
    pub(super) change: Option<Change>,
}

impl Node {
    /// Resets the sync state when the node changes or leaves its primary. With `anew`, a full sync must replace the keys.
    pub(super) fn restart(&mut self, anew: bool) {
        (self.is_syncing, self.leads_when_readable) = (false, None);
        if anew {
            self.begin_sync();
        }
    }

    pub(super) fn begin_sync(&mut self) {
        self.is_syncing = true;
        self.visibility.interrupt();
    }

    pub(super) fn end_sync(&mut self) {
        self.is_syncing = false;
    }

    /// Whether the keys are a consistent state of the primary, and reads are served.
    pub(super) fn serves_consistent_state(&self) -> bool {
        !self.is_syncing && self.visibility == Visibility::Shown
    }
}

impl Replication {
    /// Handles the report of a completed replication step.
    pub(crate) fn take_node_message(&mut self, cx: &mut Context<'_>, message: &NodeMessage) {
        if matches!(message, NodeMessage::Settled | NodeMessage::Hidden) {
            self.node.visibility.note_answer();
        }
        self.count_step(cx, message);
        if matches!(message, NodeMessage::Hidden) {
            self.tell_election(Notice::Hidden);
        }
        self.advance_node(cx);
    }

    /// Whether the keys are a consistent state of the primary, and reads are served.
    pub(crate) fn is_consistent(&self) -> bool {
        self.node.serves_consistent_state()
    }

    /// Whether a full sync has begun, and is not completely loaded.
    pub(crate) fn is_replacing_keys(&self) -> bool {
        self.node.is_syncing
    }

    /// Stops or resumes serving reads. Nothing is acknowledged to the primary in between.
    fn set_serves_reads(&mut self, serves_reads: bool) {
        if serves_reads {
            self.reads = Reads::Served;
        } else if self.reads.are_served() {
            self.reads = Reads::Refused;
        }
        if let Some(sink) = self.sink_mut() {
            sink.withhold_acks(!serves_reads);
        }
        self.events.push(Event::AdmissionChanged);
        self.tell_election(Notice::PositionDue);
    }

    /// Runs a replication step. All commits must be in the log.
    pub(crate) fn take_shard_message(&mut self, cx: &mut Context<'_>, message: ShardMessage) {
        match message {
            ShardMessage::Hide => {
                self.note_replacement_by_redis(cx);
                self.set_serves_reads(false);
                cx.env.emit(NodeEvent::Hidden);
                self.tell_node(NodeMessage::Hidden);
            }
            ShardMessage::AllHidden => {
                debug_assert!(
                    !self.reads.are_served(),
                    "keys are replaced only while nobody reads"
                );
                self.reads = Reads::RefusedForReplacement;
                self.log_unknown_position(cx);
            }
            ShardMessage::Settle => self.settle_state(cx),
            ShardMessage::Show => {
                cx.log.unpin();
                self.set_serves_reads(true);
                if let Some(psync) = self.psync_mut() {
                    psync.installed(cx.env.now().monotonic);
                }
                cx.env.emit(NodeEvent::Shown);
                tracing::info!("The replica is consistent and serves reads");
            }
            ShardMessage::Fence(fence) => self.fence(fence),
            ShardMessage::Unfence => self.unfence(),
            ShardMessage::HandOver(port) => self.hand_over(cx.env, port),
            ShardMessage::Follow {
                upstream,
                anew,
                floor,
            } => self.follow(cx, upstream, anew, floor),
            ShardMessage::Seal(epoch) => self.seal(cx, epoch),
            ShardMessage::CatchUp { upstream, epoch } => self.catch_up(cx.env, upstream, epoch),
            ShardMessage::StopFollowing => self.stop_following(cx.env),
            ShardMessage::Resume => self.resume_following(cx.env),
            ShardMessage::Lead { branch, epoch } => self.begin_to_lead(cx, branch, epoch),
            ShardMessage::Lease(_) | ShardMessage::Deposed { .. } => {
                debug_assert!(false, "replication does not get {message:?}");
            }
        }
    }
}
