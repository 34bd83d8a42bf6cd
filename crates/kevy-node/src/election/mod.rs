//! This node's part in electing a primary: the machine of `kevy-elect` joined to connections, a file, and the shards.
//!
//! ```text
//! other members <-> links <-> Election (shard 0) --> steps --> change of role
//!                                |      ^                        stop, seal, catch up, lead, follow
//!                 elect.meta <---+      +--- the position of the log
//!                 lease, to all shards --> replies wait for it
//! ```
//!
//! The machine decides; [`steps`] carries out what it says, one step at a time, in the order in which it says it. A ballot is
//! written only when nothing from primaries of lower epochs is acknowledged any more, and nothing
//! is sent to anybody before it is durable.

mod ballot;
mod bootstrap;
mod discovery;
mod handover;
mod members;
mod partial_sync;
mod report;
mod sickness;
mod state;
mod steps;

pub use crate::base::MemberConfig;
pub use crate::peers::is_of_election;
pub use ballot::{BallotError, read_ballot};
pub(crate) use handover::Succession;
pub(crate) use state::ElectionState;

use crate::base::{Caller, Env, Mutation, Slot};
use crate::group::own_announcement;
use crate::peers::Peers;
use crate::replication::{Replication, ShardMessage};
use bootstrap::Bootstrap;
use kevy_elect::{Config, Election, Memory, Timing};
use kevy_member::Identity;
use kevy_proto::election::{
    Announcement, Ballot, Discovery, NodeId, Positions, ShardPosition, decode_frame, encode_frame,
};
use kevy_proto::replication::{Epoch, History};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;
use steps::{Pursuit, Step};

/// After a ballot could not be written it is tried again.
const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What the election borrows of the layers below it.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) peers: &'a mut Peers,
    pub(crate) replication: &'a mut Replication,
}

/// A restart of the shards that the election asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// To roll a partial sync back.
    RollBack,
    /// With a member that the table lacks.
    ExtendTable,
}

/// A member's election, on shard 0.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Elector {
    election: Election,
    /// How far the log is.
    position: ShardPosition,
    /// What is to be done when the step under way is.
    steps: VecDeque<Step>,
    doing: Option<Step>,
    /// The newest epoch for which the node has stopped.
    sealed: Epoch,
    /// A ballot on its way to the disk, or to be written at a time.
    ballot: Writing,
    /// What is being fetched.
    pursuit: Option<Pursuit>,
    /// The furthest that it has begun to fetch since it was last elected, also from voters that are gone.
    target: Option<ShardPosition>,
    /// In this run it has begun to take something from another member.
    has_fetched: bool,
    /// Since when it has been partially synced without a primary.
    stranded_since: Option<Instant>,
    /// Where the log was when the keys were last shown; `None` while they are.
    hidden_at: Option<ShardPosition>,
    is_handing_over: bool,
    /// Since when it asks the target of a handover how far it is, and when next.
    probing: Option<(Instant, Instant)>,
    /// It sends only announcements, so that a member with a healthy disk takes over.
    is_yielding: bool,
    /// Its last turn has left messages unsent, because it was opening.
    is_withholding: bool,
    /// Who waits for a handover.
    caller: Option<Caller>,
    /// What the shards know of the lease.
    told_lease: Option<Instant>,
    told_voters: Vec<NodeId>,
    /// How many changes of the keep-alives' contacts were taken.
    contacts_seen: u64,
    discovery: Discovery,
    identity: Identity,
    bootstrap: Bootstrap,
}

/// What becomes of a ballot.
#[derive(Debug, Default)]
enum Writing {
    #[default]
    Nothing,
    /// To be handed to the disk, not before this time.
    Due(Ballot, Instant),
    UnderWay(Ballot),
}

impl Elector {
    fn positions(&self) -> Positions {
        only(self.position)
    }

    /// Reads the clock for the machine, which first learns what keep-alives have promised until then.
    fn now(&mut self, env: &Env) -> Instant {
        let now = env.clock();
        for (member, contact) in env.keep_alives().poll_contacts(&mut self.contacts_seen) {
            self.election.handle_contact(member, &contact);
        }
        now
    }

    /// Goes on with the election: once a turn.
    fn drive(&mut self, cx: &mut Context<'_>, now: Instant, random: u64) -> Option<Event> {
        cx.env.note_group_id(self.identity.group());
        if self.identity.is_due(now) {
            self.drive_members(cx, now);
        }
        let is_sick = cx.env.is_sick() || self.identity.is_sick(now);
        self.drive_sickness(cx, is_sick);
        let is_waiting = self.drive_bootstrap(cx.peers, now);
        self.election.hold_bootstrap(is_waiting || is_sick, now);
        if self.election.deadline() <= now {
            self.election.handle_timeout(random, now);
        }
        let is_stranded = self.is_stranded(now);
        cx.peers
            .tend_member_links(cx.env, now, |index| self.is_silent(index, now));
        self.check_caught_up(cx.replication, now);
        self.probe_target(now);
        loop {
            match self.election.poll_effect() {
                Some(effect) => self.take_election_effect(cx, effect),
                None if self.begin_next_step(cx) => {}
                None => break,
            }
        }
        let ballot = self.election.ballot();
        cx.env.set_needs_resync(ballot.is_none_or(|of| of.hollow));
        self.tell_lease(cx);
        self.is_withholding = self.is_opening();
        if !self.is_withholding {
            self.send_messages(cx, is_sick, now);
        }
        cx.peers.announce_member_links(cx.env);
        is_stranded
            .then_some(Event::RollBack)
            .or(self.identity.needs_restart().then_some(Event::ExtendTable))
    }

    /// Whether this member is about to lead. Until it does, it tells nobody, because followers and clients would come too early.
    fn is_opening(&self) -> bool {
        let mut steps = self.doing.iter().chain(&self.steps);
        steps.any(|step| matches!(step, Step::Lead(_)))
    }

    fn send_messages(&mut self, cx: &mut Context<'_>, is_sick: bool, now: Instant) {
        while let Some(mut envelope) = self.election.poll_message(cx.env.clock()) {
            let mut announcement = self.discovery.announcement(now).clone();
            if let Some(index) = self.election.config().membership.index_of(&envelope.to)
                && let Some(table) = self.identity.announce(index, &mut announcement, now)
            {
                envelope.table = table;
                announcement.is_sick = is_sick;
                announcement.branches = self.bootstrap.branches();
                cx.peers.say(index, |out| {
                    // First, so that the receiver knows the sender's group and address.
                    announcement.encode(&envelope, out);
                    if !self.is_yielding {
                        encode_frame(&envelope, out);
                    }
                });
            }
        }
    }

    /// Takes what has come over a connection from another member.
    pub(crate) fn take_frames(&mut self, cx: &mut Context<'_>, slot: Slot) {
        let decode = |bytes: &[u8]| {
            let frame = decode_frame(bytes)?;
            Ok(frame.map(|(of, length)| ((of, Announcement::decode(&bytes[..length])), length)))
        };
        while let Some((mut envelope, announcement)) = cx.peers.poll_frame(cx.env, slot, decode) {
            let parties = (envelope.from, envelope.to, envelope.table);
            let now = self.now(cx.env);
            let is_admitted = match (&announcement, cx.peers.is_admitted(slot)) {
                (Some(announcement), _) => self.identity.admit(parties, announcement, now),
                (None, None) => self.identity.admit(parties, &Announcement::default(), now),
                (None, Some(is_admitted)) => is_admitted,
            } || cx.env.is_mutant(Mutation::AdmittedStranger);
            self.election.set_quorum(self.identity.quorum(), now);
            envelope.table = self.election.config().membership.checksum();
            if announcement.is_some() {
                cx.peers.set_admitted(slot, is_admitted);
            }
            match announcement {
                _ if !is_admitted => {}
                Some(announcement) => self.take_announcement(cx, &envelope, announcement),
                None => self.election.handle_message(&envelope, now),
            }
        }
    }

    /// Whether nothing comes from a member, or nothing reaches it.
    fn is_silent(&self, index: usize, now: Instant) -> bool {
        let members = self.election.config().membership.members();
        members.get(index).is_some_and(|member| {
            let id = &member.id;
            self.election.is_down(id) || !self.election.is_heard_by(id, now)
        })
    }

    pub(crate) fn election(&self) -> &Election {
        &self.election
    }

    /// Whether this member is primary, or elected.
    pub(crate) fn leads(&self) -> bool {
        self.election.role().leads()
    }

    fn deadline(&self) -> Option<Instant> {
        let ballot = match &self.ballot {
            Writing::Due(_, at) => Some(*at).filter(|_| !self.identity.is_busy()),
            Writing::Nothing | Writing::UnderWay(_) => None,
        };
        let at_once = (self.is_withholding && !self.is_opening()).then(Instant::default);
        Instant::earliest(&[
            Some(self.election.deadline()),
            ballot,
            at_once,
            self.probing.map(|(_, at)| at),
        ])
    }

    fn check(&self) {
        assert!(self.caller.is_none() || self.is_handing_over);
        assert!(
            matches!(self.ballot, Writing::Nothing) || matches!(self.doing, Some(Step::Persist(_))),
            "a ballot is written as a step"
        );
    }

    fn new(
        env: &mut Env,
        history: &History,
        position: ShardPosition,
        is_lost: bool,
    ) -> Result<Self, String> {
        let now = env.clock();
        let entropy = env.rng().next_u64();
        let config = election_config(env)?;
        let member = env.config().election.ok_or("this node is not a member")?;
        let config = Config {
            timing: member.timing,
            mutation: member.mutation,
            ..config
        };
        let mut memory = member.memory;
        if let Memory::Ballot(ballot) = &mut memory {
            // Who is alone has nobody to copy from.
            ballot.hollow = (ballot.hollow || is_lost) && config.membership.members().len() > 1;
            if ballot.hollow {
                tracing::warn!(
                    "This member has lost data or its replication position, and does not vote until it has resynced from a primary"
                );
            }
        }
        if let Some(warning) = config.membership.warning() {
            tracing::warn!("[cluster] {warning}");
        }
        let members = config.membership.members().len();
        let mut own = own_announcement(env.settings(), env.shards());
        own.keep_alive = Some(entropy);
        env.keep_alives().start(entropy, members, config.timing);
        Ok(Self {
            bootstrap: Bootstrap::new(history, position, env.had_scopes().then_some(now), entropy),
            identity: Identity::new(config.membership.clone(), config.timing.down_after, entropy)
                .with_mutation(config.mutation),
            discovery: Discovery::new(own, members),
            election: Election::new(config, memory, only(position), entropy, now),
            position,
            steps: VecDeque::new(),
            doing: None,
            sealed: Epoch(0),
            ballot: Writing::Nothing,
            pursuit: None,
            target: None,
            has_fetched: false,
            stranded_since: None,
            hidden_at: None,
            is_handing_over: false,
            probing: None,
            is_yielding: false,
            is_withholding: false,
            caller: None,
            told_lease: None,
            told_voters: Vec::new(),
            contacts_seen: 0,
        })
    }

    /// The log has come further.
    pub(crate) fn note_reached(&mut self, env: &Env, position: ShardPosition) {
        let now = self.now(env);
        self.position = position;
        self.election.handle_positions(self.positions(), now);
    }

    fn tell_lease(&mut self, cx: &mut Context<'_>) {
        let end = self.election.lease_end();
        if end != self.told_lease {
            self.told_lease = end;
            let (election, name) = (&self.election, (0, self.election.epoch().0));
            let leases = election.lease().map(|lease| (name, lease)).into_iter();
            cx.env.keep_alives().hold(leases, election.quorum(), end);
            cx.replication.tell_shards(ShardMessage::Lease(end));
        }
    }
}

/// The election counts positions by stream, of which a node has one.
fn only(position: ShardPosition) -> Positions {
    Positions::new(vec![position]).expect("one is a valid count")
}

fn election_config(env: &Env) -> Result<Config, String> {
    let (settings, membership) = (env.settings(), env.membership().cloned());
    let membership = membership.ok_or("[cluster] peers is not set")?;
    let config = Config::new(membership, Timing::default(), 1);
    let config = config.map_err(|fault| fault.to_string())?;
    Ok(Config {
        stream_port: Some(settings.replication_port_base()),
        ..config
    })
}
