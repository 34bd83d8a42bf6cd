//! What members tell each other for Sentinel and cluster clients: their addresses, and requests for a failover.

use super::{Context, Elector};
use crate::group::{FAILOVER_TIMEOUT, IN_PROGRESS, NO_REPLICA, Status};
use kevy_proto::election::{Announcement, Envelope};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;

impl Elector {
    pub(super) fn take_announcement(
        &mut self,
        cx: &mut Context<'_>,
        envelope: &Envelope,
        announcement: Announcement,
    ) {
        let membership = &self.election.config().membership;
        let is_ours = envelope.to == membership.own().id && envelope.table == membership.checksum();
        let Some(from) = membership.index_of(&envelope.from).filter(|_| is_ours) else {
            return;
        };
        let (token, now) = (announcement.keep_alive, cx.env.clock());
        cx.env.keep_alives().hear(from, token, now);
        if self.discovery.hear(from, announcement) == Some(self.election.epoch()) && self.leads() {
            // The client was answered by the member that it asked.
            _ = self.hand_over_to_best(cx);
        }
    }

    /// `SENTINEL FAILOVER`: begins a handover, or asks the primary to. It does not wait for the outcome.
    pub(crate) fn request_failover(&mut self, cx: &mut Context<'_>) -> Result<(), ErrorReply> {
        if self.leads() {
            return self.hand_over_to_best(cx);
        }
        let (epoch, now) = (self.election.epoch(), cx.env.clock());
        let is_asked =
            self.election.primary().is_some() && self.discovery.request_failover(epoch, now);
        is_asked.then_some(()).ok_or(IN_PROGRESS)
    }

    fn hand_over_to_best(&mut self, cx: &mut Context<'_>) -> Result<(), ErrorReply> {
        if self.is_changing_role(cx.replication) || cx.replication.is_replica() {
            return Err(IN_PROGRESS);
        }
        let best = self
            .election
            .best_follower(|id| self.is_healthy(cx.peers, id));
        let id = best.filter(|_| self.election.may_acknowledge(cx.env.clock()));
        let id = id.ok_or(NO_REPLICA)?;
        let (host, port) = self.client_address(id).ok_or(NO_REPLICA)?;
        tracing::info!(
            "Handing the primary role to {id}, for SENTINEL FAILOVER or a change of members"
        );
        let address = format!("{host}:{port}");
        cx.replication
            .begin_to_give(cx.env, None, id, address, FAILOVER_TIMEOUT);
        Ok(())
    }

    /// The group as this member sees it. It is primary only while it can accept writes.
    pub(crate) fn group_status(&self, is_replica: bool, now: Instant) -> Status {
        let (election, membership) = (&self.election, &self.election.config().membership);
        let writes = !is_replica && election.may_acknowledge(now);
        let primary = election.primary().and_then(|id| membership.index_of(&id));
        let is_up = |index: &usize| {
            let id = &membership.members()[*index].id;
            // A member that was never heard has announced no port, and is not down yet.
            !election.is_down(id) && election.stream_port(id).is_some()
        };
        let is_removed = |at: &usize| {
            self.identity
                .members()
                .is_removed(&membership.members()[*at].id)
        };
        Status {
            epoch: election.epoch().0,
            primary: primary.filter(|index| writes || *index != membership.own_index()),
            up: membership.others().filter(is_up).map(|at| 1 << at).sum(),
            embedded: 0,
            is_editing: false,
            is_handing_over: self.is_handing_over || self.is_opening(),
            removed: membership
                .others()
                .filter(is_removed)
                .map(|at| 1 << at)
                .sum(),
            announcements: self.discovery.changes(),
        }
    }

    /// What each member has announced, by its place in the table.
    pub(crate) fn announcements(&self) -> &[Option<Announcement>] {
        self.discovery.heard()
    }
}
