//! One member's part in who writes which scope.
//!
//! **Terms.** Each term of a scope has at most one holder: whoever a majority of the members *upholds* in it. A member upholds one
//! holder at a time, remembers durably whom, and goes to a newer term only
//!
//! * if it has not heard the holder it upholds for `down_after` (the holder's *lease*, which counts from when it sent what a
//!   majority answered, has run out by then), or
//! * if the terms up to the one it upholds were *given up* by their holders, for good, or
//! * if a majority upholds the newer one already.
//!
//! So leases of two holders never overlap; the argument is that of the election (docs/decisions/0011-elections.md).
//!
//! **Data.** A fallback begins with what it has; `copies` and `succession` see to it that this is enough. Until it has accepted a write (durably
//! remembered before that write is carried out) it gives the scope back to whoever has the keys as of the term that it took over from. After that it
//! keeps the scope until it is handed back by a move, or until its own data directory is brought to the writer.

mod beats;
mod bootstrap;
mod claims;
mod compat;
mod copies;
mod disagreement;
mod editing;
mod giving;
mod learning;
mod leaving;
mod losses;
mod members;
mod merging;
mod posture;
mod receiving;
mod resignation;
mod restoring;
mod rules;
mod succession;

use crate::Memory;
use crate::refusal::{MoveRefusal, TakeoverRefusal};
pub use giving::MoveStatus;
pub use merging::Fetch;
pub use receiving::Ingest;

use crate::moving::{MoveSource, MoveTarget};
use crate::{Config, Duties, Effect, Mutation, Report, ScopeIndex, View};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use copies::{Copy, Region};
use disagreement::Regions;
use kevy_proto::election::NodeId;
use kevy_proto::lease::{Heartbeats, Lease, Promise, Quorum};
use kevy_proto::rounds::Rounds;
use kevy_proto::scope::{
    CopyState, CopyStatus, MoveId, ScopeMemory, ScopeRecord, Staged, Standing, Term, Word,
};
use kevy_proto::time::Instant;
use rules::{Replicated, Rules};

/// How many effects may wait for an owner that does not drain them. Beyond it messages are ignored as if they had been lost.
pub const MAX_QUEUED_EFFECTS: usize = 1024;

/// How many rounds are remembered: those of more than `down_after`.
const MAX_ROUNDS: usize = 128;

/// One member's part in who writes which scope.
#[derive(Clone, Debug)]
pub struct Ownership {
    config: Config,
    duties: Duties,
    rules: &'static dyn Rules,
    /// In the order of the table.
    scopes: Vec<State>,
    /// Of scopes in a file of format 1 that are not in the table: kept for the day when they are again.
    unlisted: Vec<ScopeRecord>,
    /// In the order of the members; the own place is not used.
    peers: Vec<Peer>,
    heartbeats: Heartbeats,
    quorum: Quorum,
    /// Its disk is full, failing or hung, so it is no candidate.
    is_sick: bool,
    version: u64,
    /// The newest version that is durable.
    persisted: u64,
    /// What is being made durable, the oldest first.
    saving: VecDeque<(u64, Vec<Saved>)>,
    source: Option<MoveSource>,
    /// When this member last stopped being the source of a move.
    source_ended_at: Option<Instant>,
    target: Option<MoveTarget>,
    published: Option<View>,
    effects: VecDeque<Effect>,
}

/// One scope.
#[derive(Clone, Debug)]
struct State {
    /// What it knew of this scope is lost, and not learned again yet.
    blank: bool,
    /// The version of the memory with which it is durable that it was learned.
    learned_in: u64,
    record: ScopeRecord,
    durable: ScopeRecord,
    copy: Copy,
    /// This member has been upheld by a majority in this term, and run.
    won: bool,
    /// The newest term that was given up, when this member asked to be upheld.
    given_up: Option<Term>,
    /// The promise to the record's holder.
    promise: Promise,
    /// The newest term that anybody upholds, and its holder.
    seen: (Term, NodeId),
    /// Since when words of others count for what this member does as the holder.
    held_from: Instant,
    /// When a claim may be made, or made anew.
    claim_from: Instant,
    lease: Lease,
    /// Since when the staged keys are durable.
    staged_from: Instant,
    /// The owner applies what is staged, or drops what was given away.
    busy: bool,
    /// The term of which it was reported that it must be handed back.
    handback_reported: Option<Term>,
}

/// What is stored of one scope.
type Saved = (ScopeRecord, CopyState, Vec<Region>);

/// Another member.
#[derive(Clone, Debug)]
struct Peer {
    down: bool,
    /// Its newest round that was heard.
    heard: Option<u64>,
    /// It has said, after this member's wait, that it is blank, or what it knows.
    witness: Option<bool>,
    regions: Regions,
    /// What it last said of each scope.
    words: Vec<Option<Heard>>,
    /// Something is to be said to it.
    due: bool,
}

/// A word, and when it was said at the earliest.
#[derive(Clone, Debug)]
struct Heard {
    word: Word,
    copy: CopyStatus,
    after: Option<Instant>,
}

impl Ownership {
    /// A member that starts. The caller replicates the scopes, and reports the state of this member's copies. `entropy` must
    /// differ at each start.
    pub fn replicated(
        config: Config,
        duties: Duties,
        memory: Memory,
        entropy: u64,
        now: Instant,
    ) -> Self {
        Self::start(config, duties, &Replicated, memory, entropy, now)
    }

    fn start(
        config: Config,
        duties: Duties,
        rules: &'static dyn Rules,
        memory: Memory,
        entropy: u64,
        now: Instant,
    ) -> Self {
        let members = config.members.len();
        let scopes: Vec<_> = config
            .table
            .iter()
            .map(|(_, scope)| {
                let mut record = ScopeRecord::new(scope.prefix.clone(), Term(0), scope.writer);
                record.data = (scope.writer == config.own).then_some(Term(0));
                State::new(record, members, now)
            })
            .collect();
        let peer = Peer {
            down: false,
            heard: None,
            witness: None,
            regions: Regions::default(),
            words: scopes.iter().map(|_| None).collect(),
            due: true,
        };
        let rounds = Rounds::new(entropy, MAX_ROUNDS);
        let mut ownership = Self {
            scopes,
            unlisted: Vec::new(),
            peers: config.members.iter().map(|_| peer.clone()).collect(),
            heartbeats: Heartbeats::new(members, rounds, config.timing.down_after, now),
            quorum: Quorum::of_table(
                config.members.partition_point(|id| *id < config.own),
                members,
            ),
            is_sick: false,
            version: 0,
            persisted: 0,
            saving: VecDeque::new(),
            source: None,
            source_ended_at: None,
            target: None,
            rules,
            published: None,
            effects: VecDeque::new(),
            config,
            duties,
        };
        ownership.recall(memory, now);
        ownership.finish(now);
        ownership
    }

    /// What is to be done next, in order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When [`Ownership::handle_timeout`] wants to be called next.
    pub fn deadline(&self) -> Instant {
        let limit = self.config.timing.quiesce_limit;
        let moving = self.source.as_ref().map(|source| source.begun() + limit);
        let next_round = self.heartbeats.next_round();
        moving.map_or(next_round, |at| at.min(next_round))
    }

    /// Time has passed. `random`: random bits, which name a move.
    pub fn handle_timeout(&mut self, random: u64, now: Instant) {
        if self.effects.len() >= MAX_QUEUED_EFFECTS {
            return;
        }
        if self.heartbeats.next_round() <= now {
            self.heartbeats.begin_round(self.config.timing.beat, now);
            self.say_soon();
        }
        self.tend_moves(MoveId(random), now);
        self.finish(now);
    }

    /// What the election says of a member: it was not heard for `down_after`.
    pub fn handle_down(&mut self, id: &NodeId, now: Instant) {
        self.set_down(id, true, now);
    }

    /// What the election says of a member: it is heard again.
    pub fn handle_up(&mut self, id: &NodeId, now: Instant) {
        self.set_down(id, false, now);
    }

    fn set_down(&mut self, id: &NodeId, down: bool, now: Instant) {
        if let Some(index) = self.member(id) {
            self.peers[index].down = down;
            self.say_soon();
        }
        self.finish(now);
    }

    /// A memory is durable, and with it all before it.
    pub fn handle_persisted(&mut self, version: u64, now: Instant) {
        self.persisted = self.persisted.max(version);
        while let Some((oldest, records)) = self.saving.pop_front() {
            if oldest > version {
                self.saving.push_front((oldest, records));
                break;
            }
            self.take_durable(records, now);
        }
        self.finish(now);
    }

    fn take_durable(&mut self, records: Vec<Saved>, now: Instant) {
        for (at, (state, (record, copy, removed))) in
            self.scopes.iter_mut().zip(records).enumerate()
        {
            let (old, new) = (state.durable.staged, record.staged);
            if let Some(Staged { id, .. }) = old.filter(|_| old != new) {
                let scope = ScopeIndex(at as u16);
                self.effects.push_back(Effect::DropStage { id, scope });
            }
            if record.staged.is_some() && record.staged != state.durable.staged {
                state.staged_from = now;
            }
            (state.durable, state.copy.durable) = (record, copy);
            state.copy.durable_removed = removed;
        }
        self.conclude_source(now);
        self.conclude_target();
    }

    /// A write came to a scope of which this member's view says [`crate::ScopeRole::FirstWrite`]. The client is told to come again.
    pub fn handle_first_write(&mut self, scope: ScopeIndex, now: Instant) {
        if self.posture(scope, now) != crate::ScopeRole::FirstWrite {
            return;
        }
        self.keep_term(scope, now);
        self.finish(now);
    }

    /// From when this is durable, the holder does not give its term back.
    fn keep_term(&mut self, scope: ScopeIndex, now: Instant) {
        let record = &mut self.scopes[scope.index()].record;
        if record.data.is_none() {
            record.data = Some(record.term);
            self.open_generation(scope, now);
            self.save(Mutation::ForgetFirstWrite, now);
        }
    }

    /// Does what is due because something has changed or time has passed, and says what changed.
    fn finish(&mut self, now: Instant) {
        self.learn(now);
        for at in 0..self.scopes.len() {
            let scope = ScopeIndex(at as u16);
            self.renew_lease(scope, now);
            self.tend_staged(scope, now);
            self.tend_leftover(scope);
            self.rules.tend(self, scope, now);
        }
        self.check_source(now);
        self.check_target();
        self.publish(now);
    }

    /// Everything that is to be remembered has changed.
    fn save(&mut self, kind: Mutation, now: Instant) {
        let records: Vec<_> = self
            .scopes
            .iter()
            .map(|State { record, copy, .. }| (record.clone(), copy.state, copy.removed.clone()))
            .collect();
        if kind != Mutation::None && self.mutated(kind) {
            self.take_durable(records, now);
            return;
        }
        self.version += 1;
        let told = records.iter().map(|(record, ..)| record);
        let told = told.zip(self.config.table.iter());
        let forgotten = self.is_blank();
        let known = self
            .scopes
            .iter()
            .zip(told)
            .filter(|(state, _)| !state.blank);
        let told = known.map(|(_, told)| told).filter(|(record, (_, scope))| {
            let writes = self.config.own == scope.writer;
            let mut fresh = ScopeRecord::new(scope.prefix.clone(), Term(0), scope.writer);
            fresh.data = writes.then_some(Term(0));
            forgotten || **record != fresh
        });
        let told = told.map(|(record, _)| record.clone());
        let memory = ScopeMemory {
            node: self.config.own,
            forgotten,
            scopes: told.chain(self.unlisted.iter().cloned()).collect(),
        };
        self.saving.push_back((self.version, records));
        self.effects.push_back(Effect::Persist {
            version: self.version,
            memory,
        });
    }

    fn report(&mut self, report: Report) {
        if self.effects.len() < MAX_QUEUED_EFFECTS {
            self.effects.push_back(Effect::Report(report));
        }
    }

    fn mutated(&self, mutation: Mutation) -> bool {
        cfg!(feature = "mutations") && self.config.mutation == mutation
    }

    fn member(&self, id: &NodeId) -> Option<usize> {
        self.config.members.binary_search(id).ok()
    }

    /// Whether a member has answered what was said within `down_after`: one that is heard need not hear.
    pub fn is_heard_by(&self, id: &NodeId, now: Instant) -> bool {
        self.member(id)
            .is_some_and(|peer| self.heartbeats.is_heard_by(peer, now))
    }

    /// Whether the owner has said that a member is down.
    pub fn is_down(&self, id: &NodeId) -> bool {
        self.member(id).is_some_and(|index| self.peers[index].down)
    }

    /// The places of all others.
    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.member(&self.config.own);
        (0..self.config.members.len()).filter(move |index| Some(*index) != own)
    }

    fn state(&self, scope: ScopeIndex) -> &State {
        &self.scopes[scope.index()]
    }

    fn state_mut(&mut self, scope: ScopeIndex) -> &mut State {
        &mut self.scopes[scope.index()]
    }

    /// What it was configured with.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// What it remembers of a scope: for `SCOPE LIST`.
    pub fn record(&self, scope: ScopeIndex) -> &ScopeRecord {
        &self.state(scope).record
    }

    /// Whether it has lost its memory, or a part of it, and not learned it again yet.
    pub fn is_blank(&self) -> bool {
        self.scopes.iter().any(|state| state.blank)
    }
}

impl State {
    fn new(record: ScopeRecord, members: usize, now: Instant) -> Self {
        Self {
            blank: false,
            learned_in: 0,
            durable: record.clone(),
            copy: Copy::default(),
            seen: (record.term, record.holder),
            won: false,
            given_up: None,
            promise: Promise::default(),
            held_from: now,
            claim_from: now,
            lease: Lease::new(members),
            staged_from: now,
            busy: false,
            handback_reported: None,
            record,
        }
    }

    /// Whether this member holds the term and has not given it up.
    fn holds(&self, own: &NodeId) -> bool {
        self.record.holder == *own && self.record.given.is_none()
    }

    /// What the scope's word for itself is.
    fn standing(&self, own: &NodeId) -> Standing {
        if self.record.holder != *own {
            return Standing::Follows;
        }
        match (self.won, self.given_up) {
            (true, _) => Standing::Won,
            (false, Some(given_up)) => Standing::Succeeds { given_up },
            (false, None) => Standing::Claims,
        }
    }
}
