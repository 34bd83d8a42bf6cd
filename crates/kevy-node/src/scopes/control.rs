//! Runs the `Member` state machine, which replicates and moves scopes (key prefixes), on shard 0. Performs its network and disk
//! operations, and collects the shards' confirmations that they have adopted a change of ownership.

use super::messages::{ScopeMessage, StepResult};
use super::{Context, Event};
use crate::base::{Caller, Env, NodeEvent};
use crate::durability::{Durability, Log};
use crate::group::{Status, own_announcement};
use kevy_config::AppendFsync;
use kevy_elect::Membership;
use kevy_log::DiskOperation;
use kevy_member::group::{Member, Recovered};
use kevy_member::{Action, LinkId, MemberConfig, Notice, Policy};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::{Instant, UnixMillis};
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct Control {
    member: Member,
    /// The member has received input since it was last driven.
    is_due: bool,
    /// When the member must be driven again.
    deadline: Instant,
    may_have_work: bool,
    /// The status of the group when the member was last driven.
    status: Status,
    /// How many shards have confirmed that none of their commands still runs under an earlier scope assignment.
    confirmed: u16,
    /// The client that waits for the end of a scope move from this member.
    mover: Option<Caller>,
    events: Vec<Event>,
}

/// Under `replica-serve-stale-data no`, a follower's link counts as down once it has not been up to date for this long.
const LINK_DOWN_AFTER: Duration = Duration::from_secs(2);

fn policy(cx: &Context<'_>) -> Policy {
    let settings = &cx.env.settings().replication;
    let staleness = match settings.replica_max_staleness_ms {
        0 if !settings.replica_serve_stale_data => LINK_DOWN_AFTER,
        millis => Duration::from_millis(millis),
    };
    Policy {
        min_replicas: settings.min_replicas_to_write.map(|count| count as usize),
        is_always: cx.env.settings().persistence.fsync() == AppendFsync::Always,
        sync_time: (cx.log.as_deref()).map_or(Duration::ZERO, Log::last_sync_time),
        outside_replicas: cx.outside_replicas,
        max_lag: cx.env.max_lag(),
        max_staleness: Some(staleness).filter(|most| !most.is_zero()),
        backlog_bytes: settings.replication_buffer_size as usize,
    }
}

impl Control {
    pub(super) fn new(cx: &mut Context<'_>, recovered: Recovered) -> Option<Self> {
        let entropy = cx.env.rng().next_u64();
        let (router, scopes) = (cx.env.router()?, cx.env.config().scopes.as_ref()?);
        let (settings, own) = (cx.env.settings(), router.membership().own().id);
        let config = MemberConfig {
            duties: settings.duties(router.table(), &own).ok()?,
            timing: scopes.timing,
            handback: settings.cluster.handback.as_machine(),
            has_disk: true,
            mutation: scopes.mutation,
        };
        let shared = (Arc::clone(router), Arc::clone(cx.stores.feeds()?));
        let timing = kevy_elect::Timing {
            heartbeat: scopes.timing.beat,
            down_after: scopes.timing.down_after,
            lease: scopes.timing.lease,
            ..kevy_elect::Timing::default()
        };
        let (keep_alives, members) = (cx.env.keep_alives(), router.membership().members());
        keep_alives.start(entropy, members.len(), timing);
        let mut announcement = own_announcement(settings, cx.env.shards());
        announcement.keep_alive = Some(entropy);
        let member = Member::new(
            shared,
            (config, policy(cx)),
            recovered,
            entropy,
            cx.env.clock(),
        )
        .with_keep_alives(Arc::clone(keep_alives))
        .announcing(announcement);
        Some(Self {
            member,
            is_due: true,
            deadline: Instant::default(),
            may_have_work: false,
            status: Status::default(),
            confirmed: 0,
            mover: None,
            events: Vec::new(),
        })
    }

    /// Borrows the member's state machine, and schedules it to be driven again.
    pub(crate) fn member(&mut self) -> &mut Member {
        self.is_due = true;
        &mut self.member
    }

    pub(crate) fn state(&self) -> &Member {
        &self.member
    }

    /// Sets whether the other members are told that this one is ready for clients.
    pub(crate) fn set_ready(&mut self, is_ready: bool) {
        self.member.set_ready(is_ready);
    }

    pub(crate) fn group_status(&self) -> Status {
        self.status
    }

    pub(super) fn check(&self, shards: u16) {
        self.member.check();
        assert!(self.events.is_empty());
        assert!(self.confirmed < shards);
    }

    pub(super) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    #[inline]
    pub(super) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(super) fn await_move(&mut self, caller: Caller) {
        self.mover = Some(caller);
    }

    pub(crate) fn has_work(&self, may_write: impl FnOnce() -> bool) -> bool {
        self.may_have_work && self.member.has_work(may_write())
    }

    /// When the member has to be driven at the latest.
    pub(crate) fn deadline(&self, env: &Env) -> Instant {
        if self.is_due {
            env.now().monotonic
        } else {
            self.deadline
        }
    }

    pub(crate) fn expire_backlogs(&mut self, period: Duration, now: UnixMillis) {
        self.member.expire_backlogs(period, now);
    }

    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        let has_news = cx.stores.feeds().is_some_and(|feeds| feeds.take_news());
        if !std::mem::take(&mut self.is_due) && !has_news && cx.env.now().monotonic < self.deadline
        {
            return;
        }
        cx.env.note_group_id(self.member.group_id());
        self.member.set_unhealthy(cx.env.is_unhealthy());
        self.member.set_priority_zero(cx.env.has_priority_zero());
        self.member.drive(policy(cx), cx.env.clock());
        while let Some(action) = self.member.poll_action() {
            self.carry_out(cx, action);
        }
        self.events
            .extend(self.member.exit(cx.env.clock()).map(Event::Exit));
        self.events
            .extend(self.member.needs_restart().then_some(Event::ExtendTable));
        if let Some(router) = cx.env.router() {
            self.status = group_status(&self.member, router.membership(), cx.env.now().monotonic);
        }
        (self.deadline, self.may_have_work) = (self.member.deadline(), self.member.has_work(true));
    }

    fn carry_out(&mut self, Context { env, peers, .. }: &mut Context<'_>, action: Action) {
        let mut tell_all = |message| self.events.push(Event::ToAllShards(message));
        match action {
            Action::Connect(..) | Action::Send(_) | Action::Close(_) => {
                peers.carry_out(env, action);
            }
            Action::Publish(view) => tell_all(ScopeMessage::View(view)),
            Action::Barrier(number) => tell_all(ScopeMessage::Mark(number)),
            Action::Flush(kind, number) => {
                let flush = ScopeMessage::Flush(kind, number);
                self.events.push(Event::ToShard(ShardId(0), flush));
            }
            Action::Acknowledged => {}
            Action::MoveEnded(result) => {
                let result = result.map_err(|text| ErrorReply::Other(text.into()));
                self.events.extend(
                    self.mover
                        .take()
                        .map(|caller| Event::Reply(caller, result.into())),
                );
            }
            Action::Notice(Notice::Scope(event)) => env.emit(NodeEvent::Scope(&event)),
            Action::Notice(Notice::MoveBegan(scope, to)) => {
                env.emit(NodeEvent::MoveBegan(scope, to));
            }
            Action::Notice(notice) => env.emit(NodeEvent::Member(&notice)),
        }
    }

    /// Handles a shard's confirmation that the log is flushed, or that none of its commands still runs under an earlier ownership of the
    /// scopes. The latter is passed on only once all shards have confirmed it.
    pub(super) fn count(&mut self, shards: u16, result: &StepResult) {
        match *result {
            StepResult::Barrier(number) => {
                self.confirmed = (self.confirmed + 1) % shards;
                if self.confirmed == 0 {
                    self.member().handle_barrier(number);
                }
            }
            StepResult::Flushed(kind, number) => self.member().handle_flushed(kind, number),
        }
    }

    pub(crate) fn poll_disk(
        &mut self,
        env: &Env,
        durability: &Durability,
    ) -> Option<DiskOperation> {
        let log = self
            .member
            .wants_journal()
            .then(|| durability.own_log())
            .flatten();
        self.member
            .poll_disk(env.clock(), log.as_ref().map(|log| log.journal()))
    }

    pub(crate) fn sent(&mut self, link: LinkId, count: usize) {
        // A completed send may end the connection, or make room for an acknowledgement.
        self.is_due |= self.member.handle_sent(link, count);
    }
}

/// Describes the group. Its primary is the writer of the keys outside all scopes.
fn group_status(member: &Member, membership: &Membership, now: Instant) -> Status {
    let primary = member.serving_primary(now);
    let mut status = Status {
        epoch: primary.map_or(0, |(_, term)| term.0),
        primary: primary.and_then(|(id, _)| membership.index_of(&id)),
        announcements: member.discovery().changes(),
        ..Status::default()
    };
    for index in membership.others() {
        let is_server = member.is_server(&membership.members()[index].id);
        status.up |= u32::from(is_server.is_some()) << index;
        status.connected |= u32::from(member.is_connected(index)) << index;
        let is_removed = member.is_removed(&membership.members()[index].id);
        status.removed |= u32::from(is_removed) << index;
        status.embedded |= u32::from(is_server == Some(false)) << index;
    }
    status
}
