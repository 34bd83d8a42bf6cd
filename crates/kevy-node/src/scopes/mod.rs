//! Several writers, by prefix: the machine of `kevy-scope` joined to connections, files and shards.
//!
//! ```text
//! other members <-> links <-> Ownership (shard 0) --> view, to all shards --> writes are refused, replies wait
//!                                |        ^
//!        scopes.meta, the stage <+        +--- steps of shards: barrier, read, drop, check, apply
//!        MOVE-SCOPE-INGEST, to the target's clients' port
//! ```
//!
//! * `refusal`: what a write is told, and when its reply may leave.
//! * `control`: shard 0 drives the machine, and carries out what it wants done.
//! * `steps`: what shards do for it, one step at a time, each while no transaction has locks.
//! * `sending` and `receiving`: a move, at its source and at its target.
//! * `applying`: what was moved here is put in its place.
//! * `storage`: files.
//!
//! Members with scopes elect no primary: each of them is the primary of its own stream, for replicas that only read.

mod applying;
mod control;
mod receiving;
mod refusal;
mod report;
mod sending;
mod steps;
mod storage;
mod target_link;

pub use report::ScopeRequest;
pub use steps::{ScopeMessage, ScopeStep, StepResult};
pub use storage::{ScopesError, read_scopes};
pub(crate) use target_link::is_of_move;

use crate::shard::Shard;
use control::Control;
use kevy_elect::Membership;
use kevy_proto::election::NodeId;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use kevy_scope::{Memory, Mutation, Posture, ScopeIndex, ScopeTable, Timing, View};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use steps::{Staged, SyncFor};

/// What a member with scopes is told at its start.
#[derive(Clone, Debug)]
pub struct ScopesConfig {
    /// What it remembers ([`read_scopes`]).
    pub memory: Memory,
    /// The constants: [`Timing::default`] but in simulations.
    pub timing: Timing,
    /// What it does wrong, so that a simulation can show that it would be found.
    #[doc(hidden)]
    pub mutation: Mutation,
}

impl ScopesConfig {
    /// A member that remembers this, with the constants of the service.
    pub fn new(memory: Memory) -> Self {
        Self {
            memory,
            timing: Timing::default(),
            mutation: Mutation::None,
        }
    }
}

/// A shard's part in scopes.
#[derive(Debug)]
pub(crate) struct Scoping {
    table: Arc<ScopeTable>,
    membership: Arc<Membership>,
    /// Who answers what; none before the machine has said it: then nobody writes.
    view: Option<View>,
    /// Scopes that were this member's to write and are not known to be another's: what was written is acknowledged only while
    /// the lease lasts.
    held: Vec<bool>,
    /// The number of `view`. All shards get the same views in the same order.
    view_number: u64,
    /// For each scope, the view with which this member last stopped to accept its writes.
    closed_in: Vec<u64>,
    /// What was done under an earlier view is not acknowledged any more: another member may write its scope by now.
    oldest_valid_view: u64,
    /// How many shards have sent their marks of a barrier.
    marks: BTreeMap<u64, u16>,
    /// Steps that wait for their turn, the locks of the first of which were asked for.
    steps: VecDeque<ScopeStep>,
    /// Keys that came with a move and are not in their place yet.
    staged: Staged,
    /// The log is to be durable up to here: shard 0 waits for it.
    syncing: Vec<(u64, SyncFor)>,
    /// On shard 0, once all shards have started.
    control: Option<Box<Control>>,
    /// On shard 0, until then: how many shards have.
    started: u16,
    config: Option<ScopesConfig>,
}

impl Scoping {
    fn new(table: ScopeTable, membership: Membership, config: ScopesConfig) -> Self {
        Self {
            held: vec![false; table.len()],
            closed_in: vec![0; table.len()],
            table: Arc::new(table),
            membership: Arc::new(membership),
            view: None,
            view_number: 0,
            oldest_valid_view: 0,
            marks: BTreeMap::new(),
            steps: VecDeque::new(),
            staged: Staged::default(),
            syncing: Vec::new(),
            control: None,
            started: 0,
            config: Some(config),
        }
    }

    /// `host:port` at which clients reach a member.
    fn address(&self, id: &NodeId) -> String {
        let index = self.membership.index_of(id);
        index.map_or_else(String::new, |index| {
            let member = &self.membership.members()[index];
            format!("{}:{}", member.host, member.client_port)
        })
    }

    fn own(&self) -> NodeId {
        self.membership.own().id
    }

    /// Whether what was written may be acknowledged at `now`.
    pub(crate) fn may_acknowledge(&self, now: Instant) -> bool {
        let scopes = self.table.iter().map(|(scope, _)| scope);
        let mut held = scopes.filter(|scope| self.held[scope.index()]);
        held.all(|scope| {
            let view = self.view.as_ref();
            view.is_some_and(|view| view.may_acknowledge(scope, now))
        })
    }
}

impl Shard {
    /// Whether several members write, by prefixes.
    #[inline]
    pub(crate) fn has_scopes(&self) -> bool {
        self.scoping.is_some()
    }

    /// This shard's part, if the settings name scopes.
    pub(crate) fn scoping_of(config: &crate::shard::ShardConfig) -> Option<Box<Scoping>> {
        let scopes = config.scopes.clone()?;
        let settings = &config.settings;
        let table = settings.scopes().ok().flatten()?;
        let membership = settings.membership().ok().flatten()?;
        Some(Box::new(Scoping::new(table, membership, scopes)))
    }

    /// Whether nothing came from a member for a while.
    pub(crate) fn is_silent_about_scopes(&self, index: usize, now: Instant) -> bool {
        self.control()
            .is_some_and(|control| control.is_silent(index, now))
    }

    /// The place of a member.
    pub(crate) fn index_among_writers(&self, id: &NodeId) -> Option<usize> {
        self.scoping.as_ref()?.membership.index_of(id)
    }

    /// This shard is loaded.
    pub(crate) fn begin_scopes(&mut self) {
        self.tell_scopes(ScopeMessage::Started);
    }

    /// Tells shard 0 something.
    fn tell_scopes(&mut self, message: ScopeMessage) {
        let message = Box::new(message);
        self.send(ShardId(0), crate::message::Message::Scope(message));
    }

    fn tell_all_of_scopes(&mut self, message: &ScopeMessage) {
        for index in 0..self.shards() {
            let message = Box::new(message.clone());
            self.send(ShardId(index), crate::message::Message::Scope(message));
        }
    }

    /// Takes over who answers what from now on.
    fn take_view(&mut self, view: View) {
        let Some(scoping) = &mut self.scoping else {
            return;
        };
        let own = scoping.own();
        scoping.view_number += 1;
        let mut has_closed = false;
        let mut was_superseded = false;
        for (scope, _) in scoping.table.iter() {
            let before = scoping.view.as_ref().map(|view| view.posture(scope));
            let after = view.posture(scope);
            let closed_in = &mut scoping.closed_in[scope.index()];
            if before.is_some_and(writes) && !writes(after) {
                has_closed = true;
                *closed_in = scoping.view_number;
            }
            let held = &mut scoping.held[scope.index()];
            match after {
                Posture::Open => *held = true,
                Posture::FirstWrite | Posture::Fenced => {}
                // Until it is known who writes, what was written is not acknowledged without a lease.
                Posture::Moving(_) if view.is_leased(scope) => {}
                Posture::Moving(_) | Posture::Elsewhere(_) => {
                    // A move that is committed is first seen as one without a lease.
                    let is_moved = matches!(after, Posture::Moving(to) if to != own);
                    was_superseded |= *held && !(is_moved && before == Some(after));
                    *held = false;
                    scoping.oldest_valid_view = scoping.oldest_valid_view.max(*closed_in);
                }
            }
        }
        scoping.view = Some(view);
        self.gate.look_again();

        if has_closed {
            self.unblock_writers();
        }
        if was_superseded {
            // Whether the new writer has what waits here is not known.
            self.give_up_on_replicas();
        }
    }

    /// The views under which what was done may still be acknowledged, up to the present one.
    pub(crate) fn valid_views(&self) -> RangeInclusive<u64> {
        self.scoping.as_ref().map_or(0..=0, |scoping| {
            scoping.oldest_valid_view..=scoping.view_number
        })
    }

    fn scope_posture(&self, scope: ScopeIndex) -> Option<Posture> {
        let view = self.scoping.as_ref()?.view.as_ref()?;
        Some(view.posture(scope))
    }
}

fn writes(posture: Posture) -> bool {
    matches!(posture, Posture::Open | Posture::FirstWrite)
}
