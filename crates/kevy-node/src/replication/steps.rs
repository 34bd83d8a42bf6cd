//! The node's steps in a change of role ([`change`](super::change) decides which).

use super::change::Fence;
use super::config::new_sink;
use super::dataset::{Integrity, Reads};
use super::events::{Event, Notice};
use super::holding::Hold;
use super::messages::NodeMessage;
use super::requests::RoleRequest;
use super::target::Target;
use super::upstream::Upstream;
use super::{Context, Following, Replication, Role};
use crate::base::Env;
use kevy_proto::replication::{Epoch, HistoryId};
use kevy_replicate::UpstreamFilter;

impl Replication {
    /// Refuses new writes. `Quiesced` is reported once the running ones are logged.
    pub(super) fn fence(&mut self, fence: Fence) {
        self.fence = Some(fence);
        self.events
            .extend([Event::AdmissionChanged, Event::Quiesce]);
    }

    /// Reports that all writes are in the log, and that no new one will begin.
    pub(crate) fn quiesced(&mut self) {
        self.tell_election(Notice::PositionDue);
        self.tell_node(NodeMessage::Quiesced);
    }

    /// Accepts writes again.
    pub(super) fn unfence(&mut self) {
        // A `FAILOVER` may fail because this primary was deposed, and its clients must then still be disconnected.
        if !self.owes_disconnect() {
            self.hold = None;
        }
        self.fence = None;
        self.hands_over_to = None;
        self.events.push(Event::AdmissionChanged);
    }

    /// Reports `HandedOver` once the replica with client port `port` has all entries.
    pub(super) fn hand_over(&mut self, env: &Env, port: u16) {
        if let Some(Fence::Migration(address)) = &self.fence {
            self.hands_over_to = Some(Target::new(address.clone(), port));
        }
        self.tell_handed_over(env);
    }

    pub(super) fn tell_handed_over(&mut self, env: &Env) {
        let now = env.now().monotonic;
        let Some(target) = &mut self.hands_over_to else {
            return;
        };
        let replicas: Vec<_> = self.source.replicas(now).collect();
        if target.has_everything(&replicas) {
            self.hands_over_to = None;
            self.tell_node(NodeMessage::HandedOver);
        }
    }

    /// Starts to follow `upstream`. With `anew`, a full sync must replace the local data.
    pub(super) fn follow(
        &mut self,
        cx: &mut Context<'_>,
        upstream: Upstream,
        anew: bool,
        floor: Epoch,
    ) {
        self.abandon_full_sync();
        self.tell_election(Notice::CatchingUp(false));
        tracing::info!("Following {upstream}");
        let upstream_filter = UpstreamFilter {
            floor,
            catch_up: None,
        };
        if self
            .change()
            .is_some_and(|change| change.role_request != RoleRequest::Decided)
        {
            self.restart_discovery(cx.env, Some(&upstream));
            self.note_chosen_primary(cx);
        }
        self.become_replica_of(cx.env, upstream, anew, upstream_filter);
        if anew {
            self.hide_partial_sync();
        }
        self.events.push(Event::AdmissionChanged);
        self.events.push(Event::Demoted);
        self.tell_node(NodeMessage::Begun);
    }

    fn become_replica_of(
        &mut self,
        env: &mut Env,
        upstream: Upstream,
        anew: bool,
        upstream_filter: UpstreamFilter,
    ) {
        let now = env.now().monotonic;
        self.leave_redis(env);
        self.fence = None;
        self.hold.take_if(|hold| *hold == Hold::Handover);
        let is_client_port = self.is_client_port(&upstream);
        self.source.follow(Some(upstream.to_string()));
        if let Role::Replica(following) = &mut self.role {
            if anew {
                following.sink.doubt(now);
            }
            if !env.elects() {
                following.sink.forget_upstream();
            }
            following.sink.set_upstream_filter(upstream_filter);
            following.sink.retarget(now);
            (following.upstream, following.is_client_port) = (Some(upstream), is_client_port);
            return;
        }
        let mut sink = new_sink(env, self.position());
        sink.set_upstream_filter(upstream_filter);
        self.role = Role::Replica(Box::new(Following {
            sink,
            upstream: Some(upstream),
            is_client_port,
        }));
    }

    /// Freezes the state, so that the winner of the election in `epoch` can catch up from it.
    pub(super) fn seal(&mut self, cx: &mut Context<'_>, epoch: Epoch) {
        self.abandon_full_sync();
        self.tell_election(Notice::CatchingUp(false));
        if matches!(self.role, Role::Primary) {
            self.leave_redis(cx.env);
            let mut sink = new_sink(cx.env, self.position());
            sink.stop();
            let upstream = None;
            self.role = Role::Replica(Following::of_kevy(sink, upstream));
        }
        self.fence = None;
        self.source.seal(epoch);
        self.events.push(Event::AdmissionChanged);
    }

    /// Fetches missing entries from `upstream`, after this member has won the election for `epoch`.
    pub(super) fn catch_up(&mut self, env: &Env, upstream: Upstream, epoch: Epoch) {
        let now = env.now().monotonic;
        tracing::info!("Catching up from {upstream}");
        self.tell_election(Notice::CatchingUp(true));
        if let Role::Replica(following) = &mut self.role {
            following.sink.set_upstream_filter(UpstreamFilter {
                floor: Epoch(0),
                catch_up: Some(epoch),
            });
            following.upstream = Some(upstream);
            following.sink.retarget(now);
        }
    }

    /// Stops reading from the primary.
    pub(super) fn stop_following(&mut self, env: &Env) {
        self.stop_redis_link(env);
        if let Some(sink) = self.sink_mut() {
            sink.stop();
        }
        self.is_stopping = true;
    }

    /// Reports `Stopped` once all received entries are applied.
    pub(crate) fn tell_stopped(&mut self) {
        let is_settled =
            self.pending.is_empty() && self.install.is_none() && self.is_redis_at_rest();
        if self.is_stopping && is_settled {
            self.is_stopping = false;
            self.tell_election(Notice::PositionDue);
            self.tell_node(NodeMessage::Stopped);
        }
    }

    /// Resumes following the same primary.
    pub(super) fn resume_following(&mut self, env: &Env) {
        let now = env.now().monotonic;
        if let Some(psync) = self.psync_mut() {
            psync.resume(now);
            self.retry_refetch(env);
        } else if !self.follows_redis()
            && let Some(sink) = self.sink_mut()
        {
            sink.retarget(now);
        }
    }

    /// Becomes a primary, with the new replication id `branch` from the current offset on.
    pub(super) fn begin_to_lead(&mut self, cx: &mut Context<'_>, branch: HistoryId, epoch: Epoch) {
        if !cx.env.elects() {
            self.note_promotion();
        }
        self.leave_redis(cx.env);
        self.drop_upstream_links(cx.env);
        self.restart_discovery(cx.env, None);
        self.tell_election(Notice::CatchingUp(false));
        self.role = Role::Primary;
        self.fence = None;
        self.hold_for_replicas(cx.env);
        (self.reads, self.integrity) = (Reads::Served, Integrity::Intact);
        let linked = cx
            .env
            .elects()
            .then(|| self.inherit_link(cx.env, branch.0 as u64))
            .flatten();
        self.source.lead(linked.unwrap_or(branch), epoch);
        tracing::info!(
            "Acting as primary from offset {}",
            self.source.next_offset()
        );
        self.log_position(cx.env, cx.log);
        self.events.push(Event::Promoted);
        self.events.push(Event::AdmissionChanged);
        self.tell_node(NodeMessage::Begun);
    }
}
