//! Several writers, by prefix: the machine of `kevy-scope` joined to connections, files and shards.
//!
//! ```text
//! other members <-> links <-> Ownership (shard 0) --> view, to all shards --> writes are refused, replies wait
//!                                |        ^
//!        scopes.meta, the stage <+        +--- steps of shards: barrier, read, drop, check, apply
//!        MOVE-SCOPE-INGEST, to the target's clients' port
//! ```
//!
//! * `refusal`: what a command is told because of its keys.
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

pub use crate::base::ScopesConfig;
pub(crate) use refusal::Refused;
pub use report::ScopeRequest;
pub use steps::{ScopeMessage, ScopeStep, StepResult};
pub use storage::{ScopesError, read_scopes};
pub(crate) use target_link::is_of_move;

use crate::base::{Caller, Env, Lease, Reply};
use crate::durability::{Commit, Log};
use crate::peers::Peers;
use crate::store::{Stores, Waiting};
use bytes::BytesMut;
pub(crate) use control::Control;
use kevy_elect::Membership;
use kevy_proto::election::NodeId;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_scope::{Posture, ScopeIndex, ScopeTable, View};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use steps::{Staged, SyncFor};

/// What scopes borrow of the layers below them.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) stores: &'a mut Stores,
    pub(crate) log: &'a mut Log,
    pub(crate) peers: &'a mut Peers,
}

/// What scopes ask of their shard, which carries it out in this order.
#[derive(Debug)]
pub(crate) enum Event {
    ToShard(ShardId, ScopeMessage),
    ToAllShards(ScopeMessage),
    Reply(Caller, Reply),
    /// Queue a claim on this shard's store.
    Claim(Waiting),
    /// End one.
    ReleaseClaim(TransactionId),
    /// Ask a shard for an exclusive claim on its store.
    AskForClaim(ShardId, TransactionId),
    /// Let it end that claim.
    AskToRelease(ShardId, TransactionId),
    /// Log and announce the effects that were collected.
    CommitEffects,
    /// Only announce them.
    AnnounceEffects,
    /// Log so many encoded effects as this shard's part of a transaction.
    LogCommit(Commit, u64, BytesMut),
    /// The lease may be another.
    ViewChanged,
    /// This member has stopped writing a scope.
    Closed,
    /// Another member writes a scope that was this one's, and may not have what waits for replicas here.
    Superseded,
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
    events: Vec<Event>,
}

impl Scoping {
    /// This shard's part, if the settings name scopes.
    pub(crate) fn new(env: &Env) -> Option<Box<Self>> {
        let table = env
            .settings()
            .scopes()
            .ok()
            .flatten()
            .filter(|_| env.has_scopes())?;
        let membership = env.settings().membership().ok().flatten()?;
        Some(Box::new(Self {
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
            events: Vec::new(),
        }))
    }

    fn own(&self) -> NodeId {
        self.membership.own().id
    }

    /// Until when what was written may be acknowledged: the end of the earliest lease on a scope that is held.
    pub(crate) fn lease(&self) -> Lease {
        let held = self
            .table
            .iter()
            .filter(|(scope, _)| self.held[scope.index()]);
        let ends = held.map(|(scope, _)| self.view.as_ref()?.lease_end(scope));
        ends.min().map_or(Lease::Unlimited, Lease::until)
    }

    pub(crate) fn control(&self) -> Option<&Control> {
        self.control.as_deref()
    }

    pub(crate) fn control_mut(&mut self) -> Option<&mut Control> {
        self.control.as_deref_mut()
    }

    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        if let Some(control) = &mut self.control {
            self.events.append(&mut control.events);
        }
        std::mem::take(&mut self.events)
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, env: &Env) {
        assert!(
            self.events.is_empty(),
            "events are taken in the turn that made them"
        );
        assert!(
            self.oldest_valid_view <= self.view_number
                && self.closed_in.iter().all(|view| *view <= self.view_number)
        );
        assert!(self.marks.values().all(|count| *count < env.shards()));
        assert_eq!(self.control.is_some(), self.started == env.shards());
        if let Some(control) = &self.control {
            assert!(control.events.is_empty());
            control.sending.check(env.shards(), &control.dropping);
        }
    }

    /// A shard of this node is loaded; with the last of them the machine starts.
    fn note_scopes_started(&mut self, cx: &mut Context<'_>) {
        let entropy = cx.env.rng().next_u64();
        self.started += 1;
        if self.started == cx.env.shards()
            && let Some(config) = &cx.env.config().scopes
        {
            let mut control = Control::new(
                cx.env,
                config,
                &self.table,
                Arc::clone(&self.membership),
                entropy,
            );
            control.sweep_stage();
            self.control = Some(Box::new(control));
            cx.peers.start(cx.env, &self.membership);
        }
    }

    /// Goes on with scopes: once a turn.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) {
        self.tell_synced(cx.log);
        if let Some(control) = &mut self.control {
            control.drive(cx);
        }
    }

    /// A shard tells shard 0 something, or the other way round. The store is latched if the message
    /// [needs it](ScopeMessage::needs_store); `has_room` says whether `maxmemory` allows more keys.
    pub(crate) fn take_message(
        &mut self,
        cx: &mut Context<'_>,
        from: ShardId,
        message: ScopeMessage,
        has_room: bool,
    ) {
        match message {
            ScopeMessage::Started => self.note_scopes_started(cx),
            ScopeMessage::FirstWrite(scope) => {
                if let Some(control) = &mut self.control {
                    control.ownership.handle_first_write(scope, cx.env.clock());
                }
            }
            ScopeMessage::Stepped(result) => {
                if let Some(control) = &mut self.control {
                    control.take_step_result(cx, from, result);
                }
            }
            ScopeMessage::View(view) => return self.take_view(view),
            ScopeMessage::Mark(number) => return self.spread_mark(number),
            ScopeMessage::MarkOf(number) => return self.count_mark(cx.env, number),
            ScopeMessage::Step(step) => return self.take_step(step),
            ScopeMessage::Check(number, scope, items) => {
                return self.check_items(cx, number, scope, &items, has_room);
            }
            ScopeMessage::Stage(items) => return self.stage_items(cx, &items),
            ScopeMessage::Apply { scope, .. } => return self.apply_staged(cx.stores, scope),
            ScopeMessage::Commit { commit, holder } => return self.commit_applied(commit, holder),
            ScopeMessage::Sync(purpose) => return self.sync_for_scopes(cx.log, purpose),
            ScopeMessage::DropStaged => return self.drop_staged(),
        }
        if let Some(control) = &mut self.control {
            control.carry_out_scope_effects(cx.env);
        }
    }

    /// This shard is loaded.
    pub(crate) fn begin_scopes(&mut self) {
        self.tell_scopes(ScopeMessage::Started);
    }

    /// Tells shard 0 something.
    fn tell_scopes(&mut self, message: ScopeMessage) {
        self.events.push(Event::ToShard(ShardId(0), message));
    }

    /// Takes over who answers what from now on.
    fn take_view(&mut self, view: View) {
        let own = self.own();
        self.view_number += 1;
        let mut has_closed = false;
        let mut was_superseded = false;
        for (scope, _) in self.table.iter() {
            let before = self.view.as_ref().map(|view| view.posture(scope));
            let after = view.posture(scope);
            let closed_in = &mut self.closed_in[scope.index()];
            if before.is_some_and(writes) && !writes(after) {
                has_closed = true;
                *closed_in = self.view_number;
            }
            let held = &mut self.held[scope.index()];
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
                    self.oldest_valid_view = self.oldest_valid_view.max(*closed_in);
                }
            }
        }
        self.view = Some(view);
        self.events.push(Event::ViewChanged);

        if has_closed {
            self.events.push(Event::Closed);
        }
        if was_superseded {
            self.events.push(Event::Superseded);
        }
    }

    /// The views under which what was done may still be acknowledged, up to the present one.
    pub(crate) fn valid_views(&self) -> RangeInclusive<u64> {
        self.oldest_valid_view..=self.view_number
    }

    fn scope_posture(&self, scope: ScopeIndex) -> Option<Posture> {
        let view = self.view.as_ref()?;
        Some(view.posture(scope))
    }
}

fn writes(posture: Posture) -> bool {
    matches!(posture, Posture::Open | Posture::FirstWrite)
}

/// `host:port` at which clients reach a member.
fn address(membership: &Membership, id: &NodeId) -> String {
    let index = membership.index_of(id);
    index.map_or_else(String::new, |index| {
        let member = &membership.members()[index];
        format!("{}:{}", member.host, member.client_port)
    })
}
