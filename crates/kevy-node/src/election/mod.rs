//! Runs the election of a primary: connects the state machine of `kevy-elect` to the network, the ballot file and the shards.
//!
//! ```text
//! other members <-> links <-> Group (shard 0)    --> steps --> change of role
//!                                |      ^                        stop, seal, catch up, lead, follow
//!                 elect.meta <---+      +--- the position of the log
//!                 lease, to all shards --> replies wait for it
//! ```
//!
//! The state machine decides, and [`steps`] carries its decisions out, one at a time and in order. A ballot is written only after the node
//! has stopped acknowledging entries from primaries of lower epochs. No other member learns of a ballot before it is durable.

mod ballot;
mod bootstrap;
mod connections;
mod discovery;
mod handover;
mod health;
mod machine;
mod members;
mod partial_sync;
mod reachability;
mod readiness;
mod redis_link;
mod report;
mod state;
mod steps;
mod takeover;
mod unverified;

pub use crate::base::MemberConfig;
pub use crate::peers::is_of_election;
pub use ballot::{BallotError, read_ballot};
pub(crate) use handover::Succession;
pub(crate) use state::ElectionState;

use crate::base::Env;
use crate::group::own_announcement;
use crate::peers::Peers;
use crate::replication::Replication;
use crate::replication::messages::ShardMessage;
use bootstrap::Bootstrap;
use kevy_elect::Membership;
use kevy_elect::group::Group;
use kevy_member::Identity;
use kevy_member::group::{Heartbeats, Links};
use kevy_proto::election::{Ballot, Discovery, LogPosition, NodeId};
use kevy_proto::replication::{Epoch, History};
use kevy_proto::time::Instant;
use reachability::Reachability;
use std::collections::VecDeque;
use steps::{Planned, Step};
use unverified::Unverified;

/// The limit, per member, on accepted connections that have not identified themselves yet.
const SPARE_LINKS_PER_MEMBER: usize = 4;

/// The lower-layer state that the election borrows for a call.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) peers: &'a mut Peers,
    pub(crate) replication: &'a mut Replication,
}

/// A restart of the shards that the election asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// Restart to undo an unfinished full sync, and return to the data from before it.
    RollBack,
    /// Restart to add a member that is not in the current member list.
    ExtendTable,
}

/// A member's election, on shard 0.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Elector {
    group: Group,
    membership: Membership,
    links: Links,
    heartbeats: Heartbeats,
    /// The election has received input since it last advanced.
    has_news: bool,
    advance_at: Instant,
    /// The election's decisions that have already been queued as `steps`.
    planned: Planned,
    /// This member must not run for election yet.
    is_held: bool,
    /// Until this time the member may still be bound by a promise not to vote, which it gave a primary before the restart.
    starts_until: Instant,
    /// The replication position of this member's log.
    position: LogPosition,
    /// The queued actions of the election, such as storing a vote or following a primary. They run one at a time.
    steps: VecDeque<Step>,
    doing: Option<Step>,
    /// The newest election epoch for which the node has stopped writing and replicating, so that its log position is final when it votes.
    sealed: Epoch,
    /// The ballot that is being written, or is scheduled to be written.
    ballot: Writing,
    ballot_file: kevy_log::SmallFile,
    /// The log position that this member must catch up to after winning an election. It stays even if the voter that had it is gone.
    target: Option<LogPosition>,
    /// This member has begun to replicate from another in this run.
    has_fetched: bool,
    /// Since when this member has had an unfinished full sync and no primary. After an election timeout, it rolls the sync back.
    stranded_since: Option<Instant>,
    /// Set while a full sync is replacing the data and reads are refused. Holds the log position from before the sync, which is the one
    /// reported to the election meanwhile.
    hidden_at: Option<LogPosition>,
    handover: Option<handover::Handover>,
    /// This member sends no heartbeats, so that a member with a healthy disk takes over.
    is_yielding: bool,
    /// When this primary's right to write (its lease) expires, as last sent to the shards.
    reported_lease: Option<Instant>,
    reported_voters: Vec<NodeId>,
    /// The change counter of the shared `KeepAlives` when it was last read. A new value means that pings may have renewed the primary's
    /// lease.
    contacts_seen: u64,
    discovery: Discovery,
    identity: Identity,
    bootstrap: Bootstrap,
    unverified: Option<Unverified>,
    reachability: Reachability,
    /// Until when an operator's `SCOPE TAKEOVER` lets this member be elected without an intact majority.
    forced_until: Option<Instant>,
}

/// The state of writing the ballot to disk.
#[derive(Debug, Default)]
enum Writing {
    #[default]
    Nothing,
    Due(Ballot),
    UnderWay(Ballot),
}

impl Elector {
    fn new(
        env: &mut Env,
        replication: &Replication,
        position: LogPosition,
        is_lost: bool,
    ) -> Result<Self, String> {
        let (now, entropy) = (env.clock(), env.rng().next_u64());
        let membership = env
            .membership()
            .cloned()
            .ok_or("[cluster] peers is not set")?;
        let config = env.config().election.ok_or("this node is not a member")?;
        let (memory, timing, mutation) = (config.memory, config.timing, config.mutation);
        let members = membership.members().len();
        // A repair may have left holes below the position, so such data is not offered as a part of the group's history.
        let may_have_holes = matches!(memory, kevy_elect::Memory::Ballot(ballot) if ballot.needs_resync() && ballot.epoch.0 > 0);
        let history = if may_have_holes {
            &History::unknown()
        } else {
            replication.history()
        };
        let (ballot, unverified) = machine::recall(env, memory, is_lost, &membership);
        let mut identity = Identity::new(membership.clone(), timing.down_after, entropy);
        let owner = unverified.and_then(|unverified| unverified.owner);
        identity.set_owner(owner.unwrap_or(membership.own().id));
        if let Some(warning) = membership.warning() {
            tracing::warn!("[cluster] {warning}");
        }
        let mut own = own_announcement(env.settings(), env.shards());
        own.keep_alive = Some(entropy);
        env.keep_alives().start(entropy, members, timing);
        let group = machine::start(env, replication, &config, (&membership, ballot), entropy);
        Ok(Self {
            reachability: Reachability::new(members),
            forced_until: None,
            bootstrap: Bootstrap::new(history, position, env.had_scopes().then_some(now), entropy),
            identity: identity.with_mutation(mutation),
            unverified,
            discovery: Discovery::new(own, members),
            group,
            links: Links::new(members * SPARE_LINKS_PER_MEMBER),
            heartbeats: Heartbeats::new(&membership),
            membership,
            has_news: true,
            advance_at: now,
            planned: Planned::default(),
            is_held: true,
            starts_until: now + timing.down_after,
            position,
            steps: VecDeque::new(),
            doing: None,
            sealed: Epoch(0),
            ballot: Writing::Nothing,
            ballot_file: ballot::open_file(),
            target: None,
            has_fetched: false,
            stranded_since: None,
            hidden_at: None,
            handover: None,
            is_yielding: false,
            reported_lease: None,
            reported_voters: Vec::new(),
            contacts_seen: 0,
        })
    }

    /// Returns the current time. It first passes on the renewals of the primary's lease that background pings have made until then, so
    /// that the election does not take the lease for expired.
    fn now(&mut self, env: &Env) -> Instant {
        let now = env.clock();
        for (member, contact) in env.keep_alives().poll_contacts(&mut self.contacts_seen) {
            self.group.handle_contact(member, &contact);
            self.links
                .excuse_silence(contact.heard_at().unwrap_or_default());
            self.has_news = true;
        }
        now
    }

    /// Advances the election. Called once per event-loop iteration.
    fn drive(&mut self, cx: &mut Context<'_>, now: Instant, random: u64) -> Option<Event> {
        cx.env.note_group_id(self.identity.group());
        if self.identity.is_due(now) {
            self.drive_members(cx, now);
        }
        self.drive_health(cx, cx.env.is_unhealthy() || self.identity.is_unhealthy(now));
        self.has_news |= self.advance_at <= now || self.handover.is_some();
        loop {
            if std::mem::take(&mut self.has_news) {
                self.advance(cx, now, random);
            } else if !self.begin_next_step(cx) {
                break;
            }
        }
        self.tell_lease(cx);
        self.send_heartbeats(cx, now);
        self.is_stranded(now)
            .then_some(Event::RollBack)
            .or(self.identity.needs_restart().then_some(Event::ExtendTable))
    }

    fn advance(&mut self, cx: &mut Context<'_>, now: Instant, random: u64) {
        self.is_held = self.drive_bootstrap(now);
        self.drive_unverified(now);
        self.note_followed_redis(cx);
        self.drive_reachability(cx, now);
        self.drive_takeover(now);
        self.report_copy(cx.replication);
        self.report_priority(cx.env);
        self.group.set_quorum(self.identity.quorum());
        self.group.advance(random, now);
        self.plan_steps(cx, now);
        self.drive_handover(cx, now);
        cx.env.set_needs_resync(!self.domain().ballot().is_trusted);
        self.heartbeats.drive(&mut self.links, &mut self.group, now);
        self.advance_at = self.heartbeats.deadline(&self.group);
    }

    fn deadline(&self) -> Option<Instant> {
        let advance_at = if self.has_news {
            Instant::default()
        } else {
            self.advance_at
        };
        Instant::earliest(&[
            Some(advance_at),
            self.handover.as_ref().map(handover::Handover::deadline),
        ])
    }

    fn check(&self) {
        assert!(
            matches!(self.ballot, Writing::Nothing) || matches!(self.doing, Some(Step::Persist(_))),
            "a ballot is written as a step"
        );
    }

    /// Records that the log has advanced.
    pub(crate) fn note_reached(&mut self, env: &Env, position: LogPosition) {
        if std::mem::replace(&mut self.position, position) != position {
            self.domain_mut().note_progress(env.clock());
        }
    }

    fn tell_lease(&mut self, cx: &mut Context<'_>) {
        let end = self.lease_end();
        if end != self.reported_lease {
            self.reported_lease = end;
            let leases = end.map(|_| ((0, self.domain().term()), self.domain().lease()));
            cx.env
                .keep_alives()
                .hold(leases.into_iter(), self.members().quorum(), end);
            cx.replication.tell_shards(ShardMessage::Lease(end));
        }
    }
}
