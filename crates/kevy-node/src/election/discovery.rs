//! The data that members exchange on behalf of Sentinel and cluster clients: their addresses, and failover requests.

use super::{Context, Elector};
use crate::group::{FAILOVER_TIMEOUT, IN_PROGRESS, NO_REPLICA, Status};
use kevy_elect::group::Duty;
use kevy_proto::election::Announcement;
use kevy_proto::replication::{Address, Members};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;

impl Elector {
    pub(super) fn take_announcement(
        &mut self,
        cx: &mut Context<'_>,
        from: usize,
        announcement: Announcement,
    ) {
        let (token, now) = (announcement.keep_alive, cx.env.clock());
        cx.env.keep_alives().hear(from, token, now);
        if self.discovery.hear(from, announcement) == Some(self.epoch()) && self.leads() {
            // The result is ignored, because the member that got the client's request has already replied.
            _ = self.hand_over_to_best(cx);
        }
    }

    /// `SENTINEL FAILOVER`: begins a handover, or asks the primary to. It does not wait for the outcome.
    pub(crate) fn request_failover(&mut self, cx: &mut Context<'_>) -> Result<(), ErrorReply> {
        if self.leads() {
            return self.hand_over_to_best(cx);
        }
        let (epoch, now) = (self.epoch(), cx.env.clock());
        let is_asked = self.primary().is_some() && self.discovery.request_failover(epoch, now);
        is_asked.then_some(()).ok_or(IN_PROGRESS)
    }

    fn hand_over_to_best(&mut self, cx: &mut Context<'_>) -> Result<(), ErrorReply> {
        if self.is_changing_role(cx.replication) || cx.replication.is_replica() {
            return Err(IN_PROGRESS);
        }
        let best = self.best_follower();
        let id = best.filter(|_| self.domain().may_acknowledge(cx.env.clock()));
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

    /// The status of the group as this member sees it. The member reports itself as primary only while it can accept writes.
    pub(crate) fn group_status(&self, is_replica: bool, now: Instant) -> Status {
        let (membership, primary) = (&self.membership, self.primary());
        let writes = !is_replica && self.domain().may_acknowledge(now);
        let is_up = |index: &usize| self.status(*index).is_some();
        let is_removed = |at: &usize| {
            self.identity
                .members()
                .is_removed(&membership.members()[*at].id)
        };
        Status {
            epoch: self.epoch().0,
            primary: primary.filter(|index| writes || *index != membership.own_index()),
            up: membership.others().filter(is_up).map(|at| 1 << at).sum(),
            connected: (membership
                .others()
                .filter(|at| self.heartbeats.is_open(*at)))
            .map(|at| 1 << at)
            .sum(),
            embedded: 0,
            is_ready: false,
            is_handing_over: self.handover.is_some() || self.domain().duty() == Duty::Open,
            removed: membership
                .others()
                .filter(is_removed)
                .map(|at| 1 << at)
                .sum(),
            announcements: self.discovery.changes(),
        }
    }

    /// Updates the member list that is sent to non-member replicas. Called once per event-loop iteration, before anything is sent.
    pub(crate) fn describe_members(&self, cx: &mut Context<'_>) {
        let peers = self.members();
        let address_of = |index: usize| {
            let port = if index == peers.own() {
                peers.config().stream_port
            } else {
                peers.stream_port(index)
            };
            let host = self.membership.members()[index]
                .host
                .trim_matches(['[', ']'])
                .into();
            Some(Address {
                host,
                port: port.filter(|_| peers.quorum().is_voter(index))?,
            })
        };
        cx.replication.describe_members(
            cx.env,
            self.domain().may_acknowledge(cx.env.now().monotonic),
            || {
                let mut members = Members::default();
                (members.epoch, members.primary) =
                    (self.epoch(), self.primary().and_then(address_of));
                members.addresses = (0..self.membership.members().len())
                    .filter_map(address_of)
                    .collect();
                members
            },
        );
    }

    /// The addresses and shard count that each member last announced, by member index.
    pub(crate) fn announcements(&self) -> &[Option<Announcement>] {
        self.discovery.heard()
    }
}
