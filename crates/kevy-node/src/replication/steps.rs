//! A shard's steps in a change of role ([`change`](super::change) decides which).

use super::change::Fence;
use super::node::NodeMessage;
use super::target::Target;
use super::upstream::Upstream;
use super::{Following, OpenParts, Replication, Role};
use crate::durability::Commit;
use crate::exec::Waiting;
use crate::shard::Shard;
use kevy_proto::log::Requests;
use kevy_proto::replication::{Epoch, HistoryId};
use kevy_proto::resp::ErrorReply;
use kevy_proto::rng::Rng;
use kevy_replicate::{Aim, Sink};

impl Shard {
    /// A node that stood alone takes part from now on.
    pub(super) fn ensure_replication(&mut self) {
        if self.replication.is_none() && self.durability.is_some() {
            let branch = HistoryId(self.config.replication.branch);
            self.lead(None, branch, Epoch(0));
        }
    }

    /// Refuses writes from now on, and says when none is under way.
    pub(super) fn fence(&mut self, fence: Fence) {
        self.ensure_replication();
        if let Some(replication) = &mut self.replication {
            replication.fence = Some(fence);
        }
        self.publish_state();
        self.claim(Waiting::Quiesce);
    }

    /// No transaction is under way, and no write will begin.
    pub(crate) fn quiesced(&mut self) {
        self.tell_election_position();
        self.tell_node(NodeMessage::Quiesced);
    }

    /// Writes go on.
    pub(super) fn unfence(&mut self) {
        if let Some(replication) = &mut self.replication {
            replication.fence = None;
            replication.hands_over_to = None;
        }
        self.publish_state();
    }

    /// Says when the replica whose clients connect to `port` has everything.
    pub(super) fn hand_over(&mut self, port: u16) {
        if let Some(replication) = &mut self.replication
            && let Some(Fence::Migration(address)) = &replication.fence
        {
            replication.hands_over_to = Some(Target::new(address.clone(), port));
        }
        self.tell_handed_over();
    }

    pub(super) fn tell_handed_over(&mut self) {
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(target) = &mut replication.hands_over_to else {
            return;
        };
        let replicas: Vec<_> = replication.source.replicas(now).collect();
        if target.has_everything(&replicas) {
            replication.hands_over_to = None;
            self.tell_node(NodeMessage::HandedOver);
        }
    }

    /// Follows `upstream` from now on; if `anew`, what is here is to be replaced.
    pub(super) fn follow(&mut self, upstream: Upstream, anew: bool, floor: Epoch) {
        self.ensure_replication();
        self.abandon_full_sync();
        self.set_pursuing(false);
        tracing::info!(shard = self.id.0, "Following {upstream}");
        let aim = Aim {
            floor,
            catch_up: None,
        };
        self.become_replica_of(upstream, anew, aim);
        if anew {
            self.hide_mixture();
        }
        self.publish_state();
        self.unblock_writers();
        self.tell_node(NodeMessage::Begun);
    }

    fn become_replica_of(&mut self, upstream: Upstream, anew: bool, aim: Aim) {
        let config = self.sink_config();
        let rng = Rng::from_seed(self.rng.next_u64());
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        replication.fence = None;
        replication.source.follow(Some(upstream.to_string()));
        if let Role::Replica(following) = &mut replication.role {
            if anew {
                following.sink.doubt(now);
            }
            following.sink.set_aim(aim);
            following.sink.retarget(now);
            following.upstream = Some(upstream);
            return;
        }
        let position = replication.position();
        let mut sink = Sink::new(config, position, rng, now);
        sink.set_aim(aim);
        let upstream = Some(upstream);
        replication.role = Role::Replica(Box::new(Following { sink, upstream }));
    }

    /// Nothing changes here for the time being. What there is can be fetched by whoever was elected in `epoch`.
    pub(super) fn seal(&mut self, epoch: Epoch) {
        self.abandon_full_sync();
        self.set_pursuing(false);
        let config = self.sink_config();
        let rng = Rng::from_seed(self.rng.next_u64());
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        if matches!(replication.role, Role::Primary) {
            let mut sink = Sink::new(config, replication.position(), rng, now);
            sink.stop();
            let upstream = None;
            replication.role = Role::Replica(Box::new(Following { sink, upstream }));
        }
        replication.fence = None;
        replication.source.seal(epoch);
        self.publish_state();
    }

    /// Takes what another member has beyond this one, which was elected in `epoch`.
    pub(super) fn catch_up(&mut self, upstream: Upstream, epoch: Epoch) {
        let now = self.now.monotonic;
        tracing::info!(shard = self.id.0, "Catching up from {upstream}");
        self.set_pursuing(true);
        if let Some(replication) = &mut self.replication
            && let Role::Replica(following) = &mut replication.role
        {
            following.sink.set_aim(Aim {
                floor: Epoch(0),
                catch_up: Some(epoch),
            });
            following.upstream = Some(upstream);
            following.sink.retarget(now);
        }
    }

    /// Takes no more from the primary.
    pub(super) fn stop_following(&mut self) {
        if let Some(replication) = &mut self.replication {
            if let Some(sink) = replication.sink_mut() {
                sink.stop();
            }
            replication.is_stopping = true;
        }
        self.take_effects();
        self.tell_stopped();
    }

    /// Says that what was taken is applied.
    pub(super) fn tell_stopped(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let is_settled = replication.pending.is_empty() && replication.install.is_none();
        if replication.is_stopping && is_settled {
            replication.is_stopping = false;
            self.tell_election_position();
            self.tell_node(NodeMessage::Stopped);
        }
    }

    /// Goes on following whom it followed.
    pub(super) fn resume_following(&mut self) {
        let now = self.now.monotonic;
        if let Some(replication) = &mut self.replication
            && let Some(sink) = replication.sink_mut()
        {
            sink.retarget(now);
        }
    }

    /// Begins to write what follows on what is here: a new branch.
    pub(super) fn begin_to_lead(
        &mut self,
        branch: HistoryId,
        epoch: Epoch,
        opening: Option<&Commit>,
    ) {
        self.drop_upstream_links();
        self.set_pursuing(false);
        let Some(replication) = &mut self.replication else {
            return;
        };
        replication.role = Role::Primary;
        replication.fence = None;
        replication.open = OpenParts::default();
        replication.is_shown = true;
        replication.is_mixture = false;
        replication.is_diverged = false;
        replication.is_hidden_everywhere = false;
        replication.source.lead(branch, epoch);
        tracing::info!(
            shard = self.id.0,
            "Acting as primary from offset {}",
            replication.source.next_offset()
        );
        self.log_position();
        // Not only at the end of this turn: a write may be the next message.
        self.note_replicated();
        if let Some(opening) = opening {
            self.open_epoch(opening);
        }
        self.publish_state();
        self.tell_node(NodeMessage::Begun);
    }

    /// Writes the first entry of an epoch, which changes nothing. By it all shards of a replica enter the epoch at once; and replies
    /// wait for it as for any write, so nobody reads what was inherited before enough replicas have it (decision 0017).
    fn open_epoch(&mut self, opening: &Commit) {
        self.own_store();
        if let Some(durability) = &mut self.durability {
            durability.note_all_keys();
        }
        self.log_commit(opening, &Requests::none());
        self.tell_election_position();
    }
}

impl Replication {
    /// Why writes are refused for a while.
    pub(super) fn fence_refusal(&self) -> Option<ErrorReply> {
        Some(match self.fence.as_ref()? {
            Fence::Demotion | Fence::Deposed => super::refusal::READONLY,
            Fence::Migration(target) => {
                ErrorReply::Other(format!("QUIESCED migrating to {target}").into())
            }
        })
    }
}
