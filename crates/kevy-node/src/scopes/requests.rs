//! Handles `MOVE-SCOPE`, `SCOPE` and `FAILOVER` on shard 0 of a member with scopes.

use super::{Control, Event, STARTING, Scoping};
use crate::base::{Caller, Env, NodeEvent, Reply};
use crate::group::{FAILOVER_TIMEOUT, FailoverState, IN_PROGRESS, NO_REPLICA, NOT_PRIMARY};
use bytes::Bytes;
use kevy_elect::scope::UNSCOPED;
use kevy_elect::scope::moving::MovePhase;
use kevy_proto::election::NodeId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

/// A client's command about scopes.
#[derive(Clone, Debug)]
pub enum ScopeRequest {
    /// `MOVE-SCOPE prefix from to`.
    Move(Bytes, NodeId, NodeId),
    /// `MOVE-SCOPE prefix STATUS`.
    Status(Bytes),
    /// `MOVE-SCOPE prefix ABORT`.
    Abort(Bytes),
    /// `SCOPE LIST`.
    List,
    /// `SCOPE TAKEOVER prefix`.
    Takeover(Bytes),
}

fn words(lines: Vec<(String, String)>) -> Reply {
    let words = lines.into_iter().flat_map(|(name, value)| [name, value]);
    Reply::Words(words.map(String::into_bytes).collect())
}

impl Scoping {
    /// On shard 0: the answer to `SCOPE POSITIONS`.
    pub(crate) fn positions(&mut self) -> Reply {
        (self.control.as_deref_mut()).map_or(Reply::Failed(STARTING), |control| {
            words(control.member().positions())
        })
    }

    pub(crate) fn request_of_scopes(&mut self, env: &Env, caller: Caller, request: ScopeRequest) {
        let Some(control) = self.control.as_deref_mut() else {
            return self
                .events
                .push(Event::Reply(caller, Reply::Failed(STARTING)));
        };
        let (member, now) = (control.member(), env.clock());
        let reply = match request {
            ScopeRequest::Move(prefix, from, to) => {
                match member.begin_move(&prefix, &from, &to, now) {
                    Ok(()) => return control.await_move(caller),
                    Err(text) => Err(text),
                }
            }
            ScopeRequest::Status(prefix) => member.move_status(&prefix).map(words),
            ScopeRequest::Abort(prefix) if member.abort_move(&prefix, now) => Ok(Reply::Done),
            ScopeRequest::Abort(prefix) => Err(format!(
                "ERR no move of '{}' from this server can be aborted",
                prefix.escape_ascii()
            )),
            ScopeRequest::List => Ok(words(member.list(now))),
            ScopeRequest::Takeover(prefix) => {
                let is_mixed = member.has_mixed_copy(&prefix);
                let forced = member.force_takeover(&prefix, now);
                if is_mixed && forced.is_ok() {
                    tracing::warn!(
                        "Those keys were loading, so they may be a mixture of old and new values"
                    );
                    env.emit(NodeEvent::MixedCopyForced);
                }
                forced.map(|()| Reply::Done)
            }
        };
        let reply = reply.unwrap_or_else(|text| Reply::Failed(ErrorReply::Other(text.into())));
        self.events.push(Event::Reply(caller, reply));
    }

    /// `FAILOVER`: hands the keys outside all scopes to the member with client address `target`, or else to a standby.
    pub(crate) fn fail_over(
        &mut self,
        env: &Env,
        caller: Caller,
        target: Option<(&str, u16)>,
        timeout: Duration,
    ) {
        if let Err(refusal) = self.begin_failover(env.clock(), caller, target, timeout) {
            self.events
                .push(Event::Reply(caller, Reply::Failed(refusal)));
        }
    }

    fn begin_failover(
        &mut self,
        now: Instant,
        caller: Caller,
        target: Option<(&str, u16)>,
        timeout: Duration,
    ) -> Result<(), ErrorReply> {
        let control = self.control.as_deref_mut().ok_or(STARTING)?;
        let (member, members) = (control.member(), self.router.membership());
        if member
            .serving_primary(now)
            .is_some_and(|(id, _)| id != members.own().id)
        {
            return Err(ErrorReply::text(NOT_PRIMARY));
        }
        let to = if let Some((host, port)) = target {
            let mut others = members.others().map(|index| &members.members()[index]);
            let found = others.find(|other| other.host == host && other.client_port == port);
            let id = found.map(|other| other.id);
            id.ok_or("ERR FAILOVER target HOST and PORT is not a replica.")
        } else {
            let standby = self
                .router
                .table()
                .unscoped()
                .and_then(|scope| member.standby(scope));
            standby.ok_or("ERR FAILOVER requires connected replicas.")
        };
        member
            .begin_failover(&to.map_err(ErrorReply::text)?, timeout, now)
            .map_err(|text| ErrorReply::Other(text.into()))?;
        control.await_move(caller);
        Ok(())
    }

    /// `SENTINEL FAILOVER`. The primary replies when it has handed over; any other member only asks it to.
    pub(crate) fn request_failover(&mut self, env: &Env, caller: Caller) {
        let (own, now) = (self.router.membership().own().id, env.clock());
        let result = match self.control.as_deref_mut().map(Control::member) {
            None => Err(STARTING),
            Some(member) if member.serving_primary(now).is_none_or(|(id, _)| id != own) => member
                .request_failover(now)
                .then_some(())
                .ok_or(IN_PROGRESS),
            Some(member)
                if self
                    .router
                    .table()
                    .unscoped()
                    .and_then(|scope| member.standby(scope))
                    .is_none() =>
            {
                Err(NO_REPLICA)
            }
            Some(_) => return self.fail_over(env, caller, None, FAILOVER_TIMEOUT),
        };
        self.events.push(Event::Reply(caller, result.into()));
    }

    pub(crate) fn failover_state(&self) -> Option<FailoverState> {
        Some(
            if self.control()?.state().failover_phase()? == MovePhase::Committing {
                FailoverState::InProgress
            } else {
                FailoverState::WaitingForSync
            },
        )
    }

    /// `FAILOVER ABORT`.
    pub(crate) fn abort_failover(&mut self, env: &Env, caller: Caller) {
        let control = self.control.as_deref_mut();
        let is_aborted = control.is_some_and(|control| {
            control
                .member()
                .abort_move(UNSCOPED.as_bytes(), env.clock())
        });
        let result = is_aborted
            .then_some(())
            .ok_or(ErrorReply::text("ERR No failover in progress."));
        self.events.push(Event::Reply(caller, result.into()));
    }

    /// `INFO replication` of a member with scopes.
    pub(crate) fn scope_fields(&self, env: &Env) -> Vec<(&'static str, String)> {
        let control = self.control();
        control.map_or_else(Vec::new, |control| {
            control.state().info(env.now().monotonic)
        })
    }
}
