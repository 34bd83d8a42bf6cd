//! What members tell each other beside their scopes: their group, their addresses, and requests for a failover.

use super::Member;
use crate::{Identity, KeepAlives, LinkId};
use kevy_proto::election::{Announcement, Discovery, NodeId, Rank};
use kevy_proto::group::GroupId;
use kevy_proto::replication::Epoch;
use kevy_proto::scope::{BeatEnvelope, Heartbeat, Term};
use kevy_proto::time::Instant;
use kevy_scope::{Exit, UNSCOPED};
use std::sync::Arc;
use std::time::Duration;

impl Member {
    /// Sets what it tells the others with each heartbeat.
    #[must_use]
    pub fn announcing(mut self, own: Announcement) -> Self {
        self.discovery = Discovery::new(own, self.discovery.heard().len());
        self
    }

    /// Lets keep-alives renew its promises and leases. The host has started them, and announces their token.
    #[must_use]
    pub fn with_keep_alives(mut self, shared: Arc<KeepAlives>) -> Self {
        self.heartbeats.set_keep_alives(shared);
        self
    }

    /// Makes it keep its group's id in `group.meta`, and ignore other groups; and keep the configured writers in
    /// `writers.meta`. The host must carry out reads too.
    #[must_use]
    pub fn with_group_id(mut self) -> Self {
        self.writers.read();
        let cx = &mut self.cx;
        cx.identity = Some(Identity::new(
            cx.router.membership().clone(),
            cx.timing().down_after,
            cx.rng.next_u64(),
        ));
        cx.apply_quorum();
        self
    }

    /// Its keys were written by the elected primaries of a group without scopes, and have this rank.
    #[must_use]
    pub fn with_elected_copy(mut self, rank: Rank) -> Self {
        self.cx.ownership.note_elected_copy(rank, self.cx.now);
        self
    }

    /// Its log has lost no write since its last run, so followers need not save what a full sync from it replaces.
    #[must_use]
    pub fn with_intact_log(mut self) -> Self {
        self.cx.ownership.note_intact_log();
        self
    }

    /// Whether it may lack writes that followers have, and has not told them yet. Then the next start must not find an
    /// [intact log](Member::with_intact_log), even after a clean shutdown.
    pub fn may_lack_writes(&self) -> bool {
        self.cx.ownership.may_lack_writes()
    }

    /// See [`Identity::needs_restart`].
    pub fn needs_restart(&self) -> bool {
        self.cx
            .identity
            .as_ref()
            .is_some_and(Identity::needs_restart)
    }

    /// The id of its group, once it is known.
    pub fn group_id(&self) -> Option<GroupId> {
        self.cx.identity.as_ref()?.group()
    }

    /// The members that are up with other prefixes in `scopes`, or with none.
    pub fn differing_members(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.cx.ownership.disagreeing().chain(self.electors.up(now))
    }

    /// With a table of no prefixes: whether its host is to restart it without scopes now.
    pub fn exit(&self, now: Instant) -> Option<Exit> {
        self.cx.ownership.exit(&self.electors.ranks(now))
    }

    /// What the others have announced.
    pub fn discovery(&self) -> &Discovery {
        &self.discovery
    }

    /// `FAILOVER`: as [`Member::begin_move`] for the keys under no scope, but given up after `timeout`.
    ///
    /// # Errors
    /// The reply, if the move is not begun.
    pub fn begin_failover(
        &mut self,
        to: &NodeId,
        timeout: Duration,
        now: Instant,
    ) -> Result<(), String> {
        self.begin_move(UNSCOPED.as_bytes(), &self.cx.own(), to, now)?;
        if let Some(moving) = &mut self.moving {
            moving.set_deadline(now + timeout);
        }
        Ok(())
    }

    /// Asks the primary to hand over. False if there is none, or it is being asked already.
    pub fn request_failover(&mut self, now: Instant) -> bool {
        self.serving_primary(now)
            .is_some_and(|(_, term)| self.discovery.request_failover(Epoch(term.0), now))
    }

    pub(super) fn take_heartbeat(
        &mut self,
        link: LinkId,
        heartbeat: &Heartbeat,
        mut announcement: Announcement,
    ) {
        let (envelope, now) = (&heartbeat.envelope, self.cx.now);
        let (parties, identity) = (
            (envelope.from, envelope.to, envelope.table),
            self.cx.identity.as_mut(),
        );
        let verdict = identity.map(|of| of.admit(parties, &announcement, now));
        self.cx.apply_quorum();
        if verdict != Some(false) {
            let mut heartbeat = heartbeat.clone();
            if verdict.is_some() {
                heartbeat.envelope.table = self.cx.router.membership().checksum();
            }
            self.electors.forget(&envelope.from);
            let regions = std::mem::take(&mut announcement.regions);
            self.heartbeats
                .handle(&mut self.cx, link, &heartbeat, &regions);
            self.carry_out_effects();
            self.take_announcement(&heartbeat.envelope, announcement);
        }
    }

    /// Goes on with a change of members. A member that is to be removed is asked for the primary role, and for this one's scopes.
    pub(super) fn drive_members(&mut self) {
        let now = self.cx.now;
        if !self.cx.identity.as_ref().is_some_and(|of| of.is_due(now)) {
            return;
        }
        let primary = self.serving_primary(now);
        let Some(identity) = &mut self.cx.identity else {
            return;
        };
        let (staying, ownership) = (self.cx.router.membership().configured(), &self.cx.ownership);
        let since = identity.members().catch_up_since();
        identity.drive(
            since.is_some_and(|at| ownership.has_caught_up(at, staying)),
            now,
        );
        let ownership = &mut self.cx.ownership;
        for (scope, row) in self.cx.router.table().iter() {
            if row.writer == ownership.config().own
                && !ownership.copy(scope).wants_back
                && identity
                    .members()
                    .is_leaving(&ownership.record(scope).holder, now)
                && self.cx.router.table().unscoped() != Some(scope)
            {
                ownership.note_writer_changed(scope, now);
            }
        }
        if primary.is_some_and(|(id, _)| identity.members().is_leaving(&id, now)) {
            self.request_failover(now);
        }
        self.cx.apply_quorum();
    }

    /// Whether a member of the table has been removed from the group.
    pub fn is_removed(&self, id: &NodeId) -> bool {
        let identity = self.cx.identity.as_ref();
        identity.is_some_and(|of| of.members().is_removed(id))
    }

    fn take_announcement(&mut self, envelope: &BeatEnvelope, announcement: Announcement) {
        let (own, membership) = (self.cx.own(), self.cx.router.membership());
        let is_ours = envelope.to == own && envelope.table == membership.checksum();
        let Some(from) = membership.index_of(&envelope.from).filter(|_| is_ours) else {
            return;
        };
        if let Some(shared) = self.heartbeats.keep_alives() {
            shared.hear(from, announcement.keep_alive, self.cx.now);
        }
        if let Some(epoch) = self.discovery.hear(from, announcement)
            && self.serving_primary(self.cx.now) == Some((own, Term(epoch.0)))
            && let Some(to) = self
                .cx
                .router
                .table()
                .unscoped()
                .and_then(|scope| self.standby(scope))
        {
            // The client was answered by the member that it asked.
            _ = self.start_move(UNSCOPED.as_bytes(), &own, &to, true);
        }
    }
}
