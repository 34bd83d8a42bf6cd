//! The election state of each shard. Every shard writes only while the lease lasts, and shard 0 reports the log position to the election.

use super::{Context, Elector, Event};
use crate::base::{Caller, Env, Lease};
use crate::durability::Log;
use crate::group::NOT_PRIMARY;
use crate::replication::messages::NodeMessage;
use crate::replication::{ELECTED, Notice, Replication, RoleRequest};
use kevy_proto::election::LogPosition;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The minimum interval at which the election is told this node's log position, except during a catch-up. A `FAILOVER` to this node waits
/// for that position, so it can be delayed by this much.
const TELL_EVERY: Duration = Duration::from_millis(25);

/// The election state of one shard.
#[derive(Debug, Default)]
pub(crate) struct ElectionState {
    /// Until when writes may be acknowledged; none if this node is not primary, or has no lease.
    lease_end: Option<Instant>,
    /// The log position that was last reported to the election.
    told: LogPosition,
    /// When the next report of the position is due, if one is pending.
    tell_at: Option<Instant>,
    told_at: Option<Instant>,
    /// Used while the member needs a resync. `synced` is its last durable replication position. `syncing` is a later one, with the log
    /// offset up to which a sync makes it durable.
    synced: LogPosition,
    syncing: Option<(LogPosition, u64)>,
    /// The member is catching up, so every change of position is reported at once.
    is_pursuing: bool,
    /// The election, which runs on shard 0 once the data is loaded.
    elector: Option<Box<Elector>>,
}

impl ElectionState {
    pub(crate) fn elector(&self) -> Option<&Elector> {
        self.elector.as_deref()
    }

    pub(crate) fn elector_mut(&mut self) -> Option<&mut Elector> {
        self.elector.as_deref_mut()
    }

    /// Starts the election, once the data is loaded. `scope_term` is the last term of a scope in the log, or 0.
    pub(crate) fn note_started(
        &mut self,
        cx: &mut Context<'_>,
        position: LogPosition,
        is_lost: bool,
        scope_term: u64,
    ) {
        match Elector::new(cx.env, cx.replication, position, is_lost) {
            Ok(mut elector) => {
                // Epochs must go on rising even if every `elect.meta` is lost, or an old image with scopes would outrank later writes.
                elector.domain_mut().local_mut().written_in = scope_term;
                self.elector = Some(Box::new(elector));
            }
            Err(fault) => cx.env.fail(fault),
        }
    }

    /// Advances the election. Called once per event-loop iteration.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> Option<Event> {
        self.tell_position_now_and_then(cx);
        let random = cx.env.rng().next_u64();
        let elector = self.elector.as_mut()?;
        let now = elector.now(cx.env);
        elector.drive(cx, now, random)
    }

    /// When [`ElectionState::drive`] is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Instant::earliest(&[self.tell_at, self.elector().and_then(Elector::deadline)])
    }

    /// Handles a client's `FAILOVER` or `REPLICAOF` on this member.
    pub(crate) fn request_role(
        &mut self,
        cx: &mut Context<'_>,
        caller: Caller,
        role_request: &RoleRequest,
    ) {
        match (role_request, self.elector.as_deref_mut()) {
            (
                RoleRequest::FailOver {
                    host,
                    port,
                    timeout,
                },
                Some(elector),
            ) if !cx.replication.is_replica() => {
                elector.fail_over(cx, caller, role_request, (host, *port), *timeout);
            }
            (RoleRequest::FailOver { .. }, _) => cx.replication.refuse_change(caller, NOT_PRIMARY),
            (RoleRequest::Abort, elector) => {
                if elector.is_some_and(Elector::abort_handover) {
                    cx.replication.reply(caller, Ok(()));
                } else {
                    cx.replication.abort_failover(caller);
                }
            }
            (RoleRequest::Follow { .. } | RoleRequest::Lead { .. }, Some(elector))
                if elector.leads()
                    && !cx.replication.is_replica()
                    && (matches!(role_request, RoleRequest::Follow { .. })
                        || cx.replication.follows_redis()) =>
            {
                if elector.is_changing_role(cx.replication) {
                    let busy = "ERR another role change is in progress";
                    cx.replication.refuse_change(caller, busy);
                } else {
                    cx.replication.request_role(cx.env, caller, role_request);
                }
            }
            (RoleRequest::Follow { .. } | RoleRequest::Lead { .. } | RoleRequest::Decided, _) => {
                let text = format!("ERR {ELECTED}. Only the primary can follow a Redis");
                cx.replication
                    .reply(caller, Err(ErrorReply::Other(text.into())));
            }
        }
    }

    /// Handles a notice from replication.
    pub(crate) fn take_notice(&mut self, cx: &mut Context<'_>, notice: Notice) {
        match (notice, self.elector.as_deref_mut()) {
            (Notice::PositionDue, _) => self.tell_election_position(cx),
            (Notice::CatchingUp(is_on), _) => self.is_pursuing = is_on,
            (_, None) => {}
            (Notice::Hidden, Some(elector)) => elector.note_hidden(),
            (Notice::Consistent, Some(elector)) => elector.note_consistent(),
            (Notice::CannotLead(epoch), Some(elector)) => {
                if elector.epoch() == epoch {
                    elector.domain_mut().resign();
                }
            }
            (Notice::DecidedChangeEnded, Some(elector)) => elector.decided_change_ended(cx),
            (Notice::ReadyToHandOver(caller, member, timeout), Some(elector)) => {
                elector.hand_over_to(cx, caller, member, timeout);
            }
            (Notice::TargetNamed(caller, name, address, timeout), Some(elector)) => {
                elector.fail_over_to_named(cx, caller, name.as_deref(), address, timeout);
            }
        }
    }

    /// Until when this node may acknowledge writes.
    #[inline]
    pub(crate) fn lease(&self) -> Lease {
        Lease::until(self.lease_end)
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, env: &Env) {
        if let Some(elector) = &self.elector {
            assert_eq!(env.id(), ShardId(0));
            elector.check();
        }
    }

    /// Sets until when this primary may acknowledge writes. `None` revokes that right.
    pub(crate) fn take_lease(&mut self, end: Option<Instant>) {
        self.lease_end = end;
    }

    pub(crate) fn extend_lease(&mut self, extend: impl FnOnce(Instant) -> Instant) {
        self.lease_end = self.lease_end.map(extend);
    }

    /// Records the position of the loaded data. `is_lost` is set if the log no longer tells its replication offset.
    pub(crate) fn tell_started(&mut self, replication: &mut Replication, is_lost: bool) {
        let position = replication.shard_position();
        (self.told, self.synced) = (position, position);
        let has_outside_writes = replication.has_outside_writes();
        if has_outside_writes {
            tracing::warn!(
                "This member's data was changed while it ran without [cluster] peers. A resync sets those writes aside"
            );
        }
        replication.tell_node(NodeMessage::Started(
            position,
            is_lost || has_outside_writes,
        ));
    }

    /// Reports the log's position to the election.
    pub(crate) fn tell_election_position(&mut self, cx: &mut Context<'_>) {
        self.tell(cx, cx.replication.shard_position());
    }

    /// Syncs the log and tracks its durable position during a resync. Only that position is reported, since otherwise a
    /// power loss could leave the member voting without its data.
    pub(crate) fn sync_resynced(&mut self, position: LogPosition, log: &mut Log) {
        if let Some((synced, _)) = self.syncing.take_if(|(_, end)| *end <= log.stable()) {
            self.synced = synced;
        }
        if self.syncing.is_none() && self.synced != position {
            log.request_sync();
            self.syncing = Some((position, log.end()));
            // If the log is already synced, accept the position now, since no disk completion would wake the shard to do it.
            if log.end() <= log.stable() {
                (self.synced, self.syncing) = (position, None);
            }
        }
    }

    fn tell(&mut self, cx: &mut Context<'_>, position: LogPosition) {
        let now = cx.env.now().monotonic;
        self.told = position;
        (self.told_at, self.tell_at) = (Some(now), None);
        cx.replication.tell_node(NodeMessage::Reached(position));
    }

    /// Reports a changed position, at a limited rate.
    fn tell_position_now_and_then(&mut self, cx: &mut Context<'_>) {
        let now = cx.env.now().monotonic;
        let position = if cx.env.needs_resync() {
            self.synced
        } else {
            cx.replication.shard_position()
        };
        if position == self.told {
            return;
        }
        let due = self.told_at.map_or(now, |at| at + TELL_EVERY);
        if due <= now || self.is_pursuing {
            self.tell(cx, position);
        } else {
            self.tell_at = Some(due);
        }
    }
}
