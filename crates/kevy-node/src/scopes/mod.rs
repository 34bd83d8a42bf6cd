//! Scopes give each key prefix its own writer. This module connects the state machine of `kevy-member` to the network,
//! the files and the shards.
//!
//! ```text
//! other members <-> Member (shard 0) --> view, to all shards --> commands are refused, replies wait
//!                     |    ^      <----- feeds <--------------- writes of all shards
//!       scopes.meta <-+    +------------ barriers of all shards
//! ```
//!
//! Each member also acts as a primary for non-member replicas, to which it streams all its data.

mod control;
mod forwarding;
pub(crate) mod messages;
mod requests;
mod waiting;

pub use crate::base::ScopesConfig;
pub(crate) use control::Control;
pub use forwarding::is_of_forwarding;
pub(crate) use forwarding::{Forwarding, Link};
pub use kevy_member::{ScopesError, read_scopes};
pub use requests::ScopeRequest;

use crate::base::{Caller, Env, Lease, Reply};
use crate::durability::Log;
use crate::durability::OldestViews;
use crate::store::Stores;
use kevy_elect::scope::{Exit, ScopeIndex, ScopeRole, Touched, View};
use kevy_engine::Command;
use kevy_member::group::{Definitions, Recovered};
use kevy_member::{Durability, Refusal, Router};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Instant;
use std::sync::Arc;

pub(crate) const STARTING: ErrorReply = ErrorReply::text("LOADING this member is starting");

/// The lower-layer state that scopes borrow for a call.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) stores: &'a mut Stores,
    pub(crate) peers: &'a mut crate::peers::Peers,
    /// The write-ahead log on shard 0, and `None` on the other shards.
    pub(crate) log: Option<&'a mut Log>,
    /// How many replicas outside the cluster count for `min_replicas_to_write`.
    pub(crate) outside_replicas: usize,
}

/// An action that scopes request from their shard. Actions are carried out in order.
#[derive(Debug)]
pub(crate) enum Event {
    ToShard(ShardId, messages::ScopeMessage),
    ToAllShards(messages::ScopeMessage),
    Reply(Caller, Reply),
    /// Send this to shard 0 once the writes so far are acknowledged.
    ConfirmWhenDrained(messages::ScopeMessage),
    /// The ownership of scopes has changed, and perhaps the lease with it.
    ViewChanged,
    /// This member has stopped writing a scope.
    Closed,
    /// Another member has taken over one of this member's scopes, and may lack the writes that still wait for replicas here.
    Superseded(Vec<ScopeIndex>),
    /// The group stops using scopes.
    Exit(Exit),
    /// Restart the shards to add a member that is not in the current member list.
    ExtendTable,
}

/// Where some keys can be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copies {
    pub(crate) is_here: bool,
    /// A bit for each other member that can be reached and has them.
    pub(crate) elsewhere: u32,
    /// Some of them are changing their writer in a planned move.
    pub(crate) is_moving: bool,
    /// Their writer has probably crashed, although it does not count as down yet.
    pub(crate) is_writer_refusing: bool,
}

/// One shard's state for scopes, the key prefixes that each have their own writer.
#[derive(Debug)]
pub(crate) struct Scoping {
    router: Arc<Router>,
    /// Which member serves which scope. Until the first view arrives, nothing is written.
    view: Option<View>,
    /// Whether `view` lets this member answer reads of every scope, so that a read needs no lookup.
    reads_all: bool,
    /// [`View::lacks_any_lease`] at the last reading of the clock.
    lacks_lease: bool,
    /// For each scope, whether this member is its last known writer. Writes to such a scope are acknowledged only while its lease lasts.
    held: Vec<bool>,
    /// The version of the scope assignment in `view`. All shards get the same versions in the same order.
    view_number: u64,
    /// For each scope, the `view_number` at which this member last stopped accepting writes to it.
    closed_in: Vec<u64>,
    /// Writes that ran under an older version of the assignment are no longer acknowledged, because another
    /// member may own their scope by now.
    oldest_valid_views: OldestViews,
    /// The log flushes that shard 0 waits for, each with the log position that it must reach. There is at most one of each kind.
    flushing: Vec<(u64, Durability, u64)>,
    /// The member's state machine. Set on shard 0, once all shards have started.
    control: Option<Box<Control>>,
    /// On shard 0: how many shards have started.
    started: u16,
    /// On shard 0, until all shards have started: the replication state in the log.
    recovered: Recovered,
    forwarding: Forwarding,
    waits: waiting::Waits,
    events: Vec<Event>,
}

impl Scoping {
    /// Creates the shard's state. `None` unless scopes are configured.
    pub(crate) fn new(env: &Env) -> Option<Box<Self>> {
        let router = Arc::clone(env.router()?);
        Some(Box::new(Self {
            held: vec![false; router.table().len()],
            waits: waiting::Waits::new(router.table().len()),
            closed_in: vec![0; router.table().len()],
            router,
            view: None,
            reads_all: false,
            lacks_lease: false,
            view_number: 0,
            oldest_valid_views: OldestViews::default(),
            flushing: Vec::new(),
            control: None,
            started: 0,
            recovered: Recovered::default(),
            forwarding: Forwarding::default(),
            events: Vec::new(),
        }))
    }

    /// Checks that this member may run the command at `now`, given who owns its keys. Returns the scopes (key prefixes) of those keys.
    pub(crate) fn admit(
        &self,
        command: &Command,
        args: Args<'_>,
        now: Instant,
    ) -> Result<Touched, Refusal> {
        let view = self.view.as_ref().ok_or(Refusal::Other(STARTING))?;
        self.router.check(view, command, args, now)
    }

    /// Refuses a query of an index over `prefixes` if this member lacks some of those keys.
    pub(crate) fn admit_query(&self, prefixes: &[Vec<u8>]) -> Result<(), ErrorReply> {
        self.router
            .check_query(self.view.as_ref().ok_or(STARTING)?, prefixes)
    }

    /// Refuses to delete the documents of an index over `prefixes` unless this member may write all of those keys.
    pub(crate) fn admit_deletion(&self, prefixes: &[Vec<u8>], now: Instant) -> Result<(), Refusal> {
        self.router.check_deletion(
            self.view.as_ref().ok_or(Refusal::Other(STARTING))?,
            prefixes,
            now,
        )
    }

    #[inline]
    pub(crate) fn is_readable(&self, key: &[u8]) -> bool {
        let answer = || {
            Some(
                self.view
                    .as_ref()?
                    .answer_read(self.router.table().lookup(key)?),
            )
        };
        self.reads_all || answer() == Some(kevy_elect::scope::Answer::Here)
    }

    /// The scope of a key, if it may be written here at `now`.
    #[inline]
    pub(crate) fn writable_scope(&self, key: &[u8], now: Instant) -> Option<ScopeIndex> {
        let (view, scope) = (self.view.as_ref()?, self.router.table().lookup(key)?);
        (view.answer(scope, now) == kevy_elect::scope::Answer::Here).then_some(scope)
    }

    /// Whether this member may write some scope at `now`.
    pub(crate) fn writes_any(&self, now: Instant) -> bool {
        let mut scopes = self.router.table().iter();
        self.view.as_ref().is_some_and(|view| {
            scopes.any(|(scope, _)| view.answer(scope, now) == kevy_elect::scope::Answer::Here)
        })
    }

    /// The scope of the keys outside all others, unless this member is fenced for it at `now`.
    pub(crate) fn unfenced_unscoped(&self, now: Instant) -> Option<ScopeIndex> {
        let (view, scope) = (self.view.as_ref()?, self.router.table().unscoped()?);
        (view.answer(scope, now) != kevy_elect::scope::Answer::Fenced).then_some(scope)
    }

    /// The error for a backup if this member lacks a complete copy of some scope, since the backup would miss keys.
    pub(crate) fn refusal_of_backup(&self) -> Option<ErrorReply> {
        let Some(view) = &self.view else {
            return Some(STARTING);
        };
        let mut scopes = self.router.table().iter();
        let (_, lacking) = scopes
            .find(|(scope, _)| view.answer_read(*scope) != kevy_elect::scope::Answer::Here)?;
        let text = format!(
            "ERR this member has no complete copy of scope '{}': `kevy backup` fetches each scope from a member that has it",
            lacking.prefix
        );
        Some(ErrorReply::Other(text.into()))
    }

    /// The writers of the scopes that this member replicates from other members.
    pub(crate) fn followed_writers(&self) -> Vec<kevy_proto::election::NodeId> {
        let Some(view) = &self.view else {
            return Vec::new();
        };
        let writer = |(scope, _)| match (view.answer_read(scope), view.scope_role(scope)) {
            (kevy_elect::scope::Answer::Here, ScopeRole::Elsewhere(writer)) => Some(writer),
            _ => None,
        };
        self.router.table().iter().filter_map(writer).collect()
    }

    /// For each scope, the state of the local copy (`open`, `complete` or `none`) and the prefix. Keys outside all
    /// scopes have the empty prefix.
    pub(crate) fn copies_for_backup(&self) -> Result<Vec<(&'static str, String)>, ErrorReply> {
        let (view, table) = (self.view.as_ref().ok_or(STARTING)?, self.router.table());
        let copies = table.iter().map(|(scope, row)| {
            let copy = match (view.answer_read(scope), view.scope_role(scope)) {
                (kevy_elect::scope::Answer::Here, ScopeRole::Open) => "open",
                (kevy_elect::scope::Answer::Here, _) => "complete",
                _ => "none",
            };
            let prefix = (table.unscoped() != Some(scope)).then(|| row.prefix.to_string());
            (copy, prefix.unwrap_or_default())
        });
        Ok(copies.collect())
    }

    /// The index of the other member that writes all of `keys`, if there is one.
    pub(crate) fn foreign_writer(&self, keys: &[&[u8]]) -> Option<usize> {
        let touched = self.router.table().touched(keys.iter().copied());
        let writer = self.view.as_ref()?.foreign_writer(&touched)?;
        self.router.membership().index_of(&writer)
    }

    /// Which members have all of `keys`.
    pub(crate) fn copies_of(&self, keys: &[&[u8]]) -> Option<Copies> {
        let (view, touched) = (
            self.view.as_ref()?,
            self.router.table().touched(keys.iter().copied()),
        );
        let scopes = || view.scope_views(&touched);
        Some(Copies {
            is_here: scopes().all(|scope| scope.has_keys),
            elsewhere: scopes().fold(u32::MAX, |members, scope| members & scope.copies),
            is_moving: scopes().any(|scope| matches!(scope.scope_role, ScopeRole::Moving(_))),
            is_writer_refusing: scopes().any(|scope| scope.is_holder_refusing),
        })
    }

    pub(crate) fn forwarding(&self) -> &Forwarding {
        &self.forwarding
    }

    pub(crate) fn forwarding_mut(&mut self) -> &mut Forwarding {
        &mut self.forwarding
    }

    /// Until when writes may be acknowledged. This member holds a time-limited right to write (a lease) for each of its scopes, and the
    /// earliest expiry counts.
    pub(crate) fn lease(&self) -> Lease {
        let held = self
            .router
            .table()
            .iter()
            .filter(|(scope, _)| self.held[scope.index()]);
        let ends = held.map(|(scope, _)| self.view.as_ref()?.lease_end(scope));
        ends.min().map_or(Lease::Unlimited, Lease::until)
    }

    #[inline]
    pub(crate) fn extend_leases(&mut self, now: Instant, extend: impl FnMut(Instant) -> Instant) {
        if let Some(view) = &mut self.view {
            view.extend_leases(extend);
            self.lacks_lease = view.lacks_any_lease(now);
        }
    }

    /// Whether this member takes itself for the writer of a scope for which it has no lease.
    #[inline]
    pub(crate) fn lacks_lease(&self) -> bool {
        self.lacks_lease
    }

    pub(crate) fn lacks_all_leases(&self, now: Instant) -> bool {
        (self.view.as_ref()).is_some_and(|view| view.lacks_all_leases(now))
    }

    /// Whether a read could show keys of a scope for which this member lacks its lease.
    pub(crate) fn reads_unleased(
        &self,
        definitions: &Definitions,
        command: &Command,
        args: Args<'_>,
        now: Instant,
    ) -> bool {
        (self.view.as_ref()).is_some_and(|view| {
            (self.router).reads_unleased((view, definitions), command, args, now)
        })
    }

    pub(crate) fn control(&self) -> Option<&Control> {
        self.control.as_deref()
    }

    pub(crate) fn control_mut(&mut self) -> Option<&mut Control> {
        self.control.as_deref_mut()
    }

    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        if let Some(control) = &mut self.control {
            self.events.append(&mut control.take_events());
        }
        std::mem::take(&mut self.events)
    }

    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty() || self.control().is_some_and(Control::has_events)
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, env: &Env) {
        assert!(
            self.events.is_empty(),
            "events are taken in the turn that made them"
        );
        assert!(
            self.oldest_valid_views.of_any() <= self.view_number
                && self.closed_in.iter().all(|view| *view <= self.view_number)
        );
        self.forwarding.check();
        assert_eq!(self.control.is_some(), self.started == env.shards());
        if let Some(control) = &self.control {
            control.check(env.shards());
        }
    }

    /// Takes the `Control` out, so that the caller can give it access to the stores. The same handler must call `put_control`.
    pub(crate) fn take_control(&mut self) -> Option<Box<Control>> {
        self.control.take()
    }

    pub(crate) fn put_control(&mut self, control: Box<Control>) {
        self.control = Some(control);
    }

    /// Confirms finished log flushes, and drives the member's state machine. Called once per event-loop iteration.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) {
        self.confirm_flushes(cx);
        if let Some(control) = &mut self.control {
            control.drive(cx);
        }
    }

    /// Reports to shard 0 that this shard has loaded. The caller must hold the latch of its store. Expiry is disabled for each key until
    /// this member writes the key's scope.
    pub(crate) fn begin_scopes(&mut self, cx: &mut Context<'_>, recovered: Recovered) {
        self.recovered = recovered;
        let foreign = self.router.foreign_keys(|_| false);
        cx.stores.own().keyspace.set_foreign_keys(foreign);
        self.tell_scopes(messages::ScopeMessage::Started);
    }

    /// Whether this member has stopped the writes of a scope for a hand-over, and may still acknowledge the earlier ones.
    fn is_handing_over(&self) -> bool {
        self.view.as_ref().is_some_and(|view| {
            let mut scopes = self.router.table().iter();
            scopes.any(|(scope, _)| {
                self.held[scope.index()] && matches!(view.scope_role(scope), ScopeRole::Moving(_))
            })
        })
    }

    /// Sends a message to shard 0.
    fn tell_scopes(&mut self, message: messages::ScopeMessage) {
        self.events.push(Event::ToShard(ShardId(0), message));
    }

    /// Adopts a new view of which member serves which scope.
    fn take_view(&mut self, view: View, now: Instant) {
        let own = self.router.membership().own().id;
        self.note_changes(&view, own, now);
        self.view_number += 1;
        let mut has_closed = false;
        let mut superseded = Vec::new();
        let is_any_open = (self.router.table().iter())
            .any(|(scope, _)| view.scope_role(scope) == ScopeRole::Open);
        for (scope, _) in self.router.table().iter() {
            let before = self.view.as_ref().map(|view| view.scope_role(scope));
            let after = view.scope_role(scope);
            let closed_in = &mut self.closed_in[scope.index()];
            if before.is_some_and(writes) && !writes(after) {
                has_closed = true;
                *closed_in = self.view_number;
            }
            let held = &mut self.held[scope.index()];
            match after {
                ScopeRole::Open => *held = true,
                ScopeRole::FirstWrite => {}
                // Without a majority, replies wait for the lease to return. But a majority that renews only other leases has another
                // `scopes` setting. This scope then counts as lost, or its lease would hold back the replies of all scopes.
                ScopeRole::Fenced if !is_any_open => {}
                // Until the outcome of the move is known, this member counts as the writer, so the scope's writes still need the lease.
                ScopeRole::Moving(_) if view.is_leased(scope) => {}
                ScopeRole::Moving(_) | ScopeRole::Elsewhere(_) | ScopeRole::Fenced => {
                    // If this member was the writer, it has now lost the scope: by a planned move if the role was already `Moving` to the
                    // same other member, and otherwise by a takeover, which can lose unreplicated writes.
                    let is_moved = matches!(after, ScopeRole::Moving(to) if to != own);
                    if *held && !(is_moved && before == Some(after)) {
                        superseded.push(scope);
                    }
                    *held = false;
                    self.oldest_valid_views.raise(scope, *closed_in);
                }
            }
        }
        let is_readable = |(scope, _)| view.answer_read(scope) == kevy_elect::scope::Answer::Here;
        self.reads_all = self.router.table().iter().all(is_readable);
        self.lacks_lease = view.lacks_any_lease(now);
        self.view = Some(view);
        self.events.push(Event::ViewChanged);

        if has_closed {
            self.events.push(Event::Closed);
        }
        if !superseded.is_empty() {
            self.events.push(Event::Superseded(superseded));
        }
    }

    /// The current version of the assignment of scopes to members.
    pub(crate) fn view_number(&self) -> u64 {
        self.view_number
    }

    pub(crate) fn oldest_valid_views(&self) -> OldestViews {
        self.oldest_valid_views.clone()
    }
}

fn writes(scope_role: ScopeRole) -> bool {
    matches!(scope_role, ScopeRole::Open | ScopeRole::FirstWrite)
}
