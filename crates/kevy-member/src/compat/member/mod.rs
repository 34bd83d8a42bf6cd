//! The machine: it passes what happens to its parts, and carries out the effects of ownership.

mod discovery;
mod effects;
mod files;
mod operator;
mod resignation;

use crate::compat::context::Context;
use crate::compat::electors::Electors;
use crate::compat::follower::Follower;
use crate::compat::heartbeats::Heartbeats;
use crate::compat::links::{Links, Role};
use crate::compat::moves::Move;
use crate::compat::source::{Source, Supply};
use crate::compat::storage::Storage;
use crate::compat::survey::Survey;
use crate::compat::writers::Writers;
use crate::keys::Keys;
use crate::rounds::{Barriers, Flushes};
use crate::{Action, Durability, Feeds, LinkId, MemberConfig, Policy, Router, Stores};
use kevy_proto::election::{Announcement, Discovery};
use kevy_proto::rng::Rng;
use kevy_proto::scope::{LinkFrame, Subscription};
use kevy_proto::time::{Instant, Now};
use kevy_scope::{Config, Memory, MoveReport, Ownership, ScopeIndex};
use std::collections::VecDeque;
use std::sync::Arc;

/// How many accepted connections may be unidentified, for each member, beside one for each scope.
const SPARE_LINKS_PER_MEMBER: usize = 4;

/// One member of a cluster with scopes.
#[derive(Debug)]
pub struct Member {
    pub(crate) cx: Context,
    heartbeats: Heartbeats,
    discovery: Discovery,
    pub(crate) electors: Electors,
    survey: Survey,
    writers: Writers,
    /// In the order of the table.
    pub(crate) scopes: Vec<Scope>,
    pub(crate) moving: Option<Move>,
    pub(crate) last_move: Option<MoveReport>,
    /// Before it, no scope is handed back by itself.
    handback_from: Instant,
    /// It sends no heartbeats, so that members with healthy disks take over.
    is_yielding: bool,
    was_sick: bool,
}

#[derive(Debug)]
pub(crate) struct Scope {
    pub(crate) index: ScopeIndex,
    /// While this member writes it.
    pub(crate) source: Option<Source>,
    pub(crate) follower: Follower,
    /// While it sends the keys of a removed prefix to the holder.
    supply: Option<Supply>,
    /// The stores expire, evict and flush its keys.
    is_own: bool,
}

impl Member {
    /// A member that starts with what [`read_scopes`](crate::read_scopes) found. `entropy`: other random bits at each start.
    pub fn new(
        (router, feeds): (Arc<Router>, Arc<Feeds>),
        (config, policy): (MemberConfig, Policy),
        memory: Memory,
        entropy: u64,
        now: Instant,
    ) -> Self {
        let (membership, table) = (router.membership(), router.table());
        let members = membership.members().len();
        router.log_warnings();
        let machine = Config {
            own: membership.own().id,
            members: membership.members().iter().map(|of| of.id).collect(),
            members_checksum: membership.checksum(),
            table: table.clone(),
            timing: config.timing,
            handback: config.handback,
            mutation: config.mutation,
        };
        let scopes = table.iter().map(|(index, _)| Scope {
            index,
            source: None,
            supply: None,
            follower: Follower::new(index),
            is_own: false,
        });
        let (scopes, own) = (scopes.collect(), membership.own_index());
        let mut cx = Context {
            ownership: Ownership::replicated(machine, config.duties, memory, entropy, now),
            links: Links::new(members * (table.len() + SPARE_LINKS_PER_MEMBER)),
            identity: None,
            storage: Storage::default(),
            barriers: Barriers::default(),
            flushes: Flushes::default(),
            actions: VecDeque::new(),
            has_disk: config.has_disk,
            rng: Rng::from_seed(entropy),
            router,
            feeds,
            policy,
            now,
        };
        Self {
            heartbeats: Heartbeats::new(members, own, now),
            discovery: Discovery::new(Announcement::default(), members),
            scopes,
            moving: None,
            last_move: None,
            handback_from: now,
            is_yielding: false,
            was_sick: false,
            electors: Electors::default(),
            survey: Survey::begin(&mut cx),
            writers: Writers::default(),
            cx,
        }
    }

    // ---- connections ---------------------------------------------------------------------------------------------------

    /// A connection has come to the election port.
    pub fn handle_accepted(&mut self, now: Instant) -> LinkId {
        self.cx.links.accept(now)
    }

    /// A connection that was asked for is there. False if it is not wanted any more.
    pub fn handle_connected(&mut self, link: LinkId) -> bool {
        self.cx.links.handle_connected(link)
    }

    /// A connection has ended, or could not be made. The member will ask to close it.
    pub fn handle_closed(&mut self, link: LinkId, reason: &str) {
        self.cx.links.fail(link, reason.to_owned());
    }

    /// Bytes have come.
    pub fn handle_bytes(&mut self, link: LinkId, bytes: &[u8], now: Instant) {
        self.set_now(now);
        self.cx.links.handle_bytes(link, bytes, now);
        if let Some(first) = self.cx.links.first_bytes(link) {
            match self.electors.hear(&self.cx, first) {
                Some(true) => return self.cx.links.remove(link),
                Some(false) => {}
                None => return,
            }
        }
        while let Some((frame, announcement)) = self.cx.links.poll_frame(link) {
            if let LinkFrame::Heartbeat(heartbeat) = &frame {
                self.take_heartbeat(link, heartbeat, announcement.unwrap_or_default());
            } else if let LinkFrame::Subscribe(subscription) = &frame {
                self.subscribe(link, subscription);
            } else {
                self.cx.links.remove(link);
            }
        }
    }

    fn subscribe(&mut self, link: LinkId, wish: &Subscription) {
        let (cx, prefix) = (&mut self.cx, wish.prefix.as_bytes());
        let is_meant = wish.to == cx.own() && wish.from != cx.own();
        let member = cx
            .router
            .membership()
            .index_of(&wish.from)
            .filter(|_| is_meant);
        let table = cx.router.table();
        if let (Some(member), None, Some(outer)) =
            (member, table.find(prefix), table.lookup(prefix))
        {
            let scope = &mut self.scopes[outer.index()];
            let is_still = scope.source.is_none() && scope.follower.is_idle();
            match is_still
                .then(|| Supply::begin(cx, (outer, member), link, wish))
                .flatten()
            {
                Some(supply) => scope
                    .supply
                    .replace(supply)
                    .into_iter()
                    .for_each(|old| old.end(cx)),
                None => cx
                    .links
                    .refuse(link, "it has no current copy of these keys now".into()),
            }
            return;
        }
        let member =
            member.filter(|at| cx.accepts_tables(*at, table.prefixes_checksum(), wish.tables));
        let Some((member, scope)) = member.zip(table.find(prefix)) else {
            let reason = "it is in another group, or has other [cluster] peers or scopes. Give all members the same";
            return cx.links.refuse(link, reason.into());
        };
        match &mut self.scopes[scope.index()].source {
            Some(source)
                if cx.ownership.is_serving(scope) && cx.links.set_role(link, Role::Stream) =>
            {
                source.subscribe(cx, member, link, wish);
            }
            Some(_) | None => cx
                .links
                .refuse(link, "it does not write the scope now".into()),
        }
    }

    /// What is to be sent over a connection.
    pub fn output(&self, link: LinkId) -> &[u8] {
        self.cx.links.output(link)
    }

    /// `count` bytes of that were sent. Returns whether the member has to be driven because of that.
    pub fn handle_sent(&mut self, link: LinkId, count: usize) -> bool {
        let was_draining = self.cx.links.is_draining(link);
        self.cx.links.handle_sent(link, count);
        self.cx.links.is_draining(link) != was_draining
    }

    // ---- answers of the host -------------------------------------------------------------------------------------------

    /// See [`Action::Barrier`].
    pub fn handle_barrier(&mut self, number: u64) {
        self.cx.barriers.handle_done(number);
    }

    /// See [`Action::Flush`].
    pub fn handle_flushed(&mut self, kind: Durability, number: u64) {
        self.cx.flushes.handle_done(kind, number);
    }

    /// See [`Refusal::FirstWrite`](crate::Refusal::FirstWrite).
    pub fn handle_first_write(&mut self, scope: ScopeIndex, now: Instant) {
        self.set_now(now);
        self.cx.ownership.handle_first_write(scope, now);
    }

    // ---- turns ---------------------------------------------------------------------------------------------------------

    fn set_now(&mut self, now: Instant) {
        self.cx.now = now;
        self.heartbeats.take_contacts(&mut self.cx);
    }

    /// Does everything that is due and needs no keys.
    pub fn drive(&mut self, policy: Policy, now: Instant) {
        self.cx.policy = policy;
        self.set_now(now);
        self.drive_members();
        self.heartbeats.drive(&mut self.cx);
        self.carry_out_effects();
        // An effect may let a part go on, and that may have effects.
        loop {
            for scope in &mut self.scopes {
                if let Some(source) = &mut scope.source {
                    source.drive(&mut self.cx);
                }
                scope.follower.drive(&mut self.cx, scope.source.is_some());
                let is_still = scope.source.is_none() && scope.follower.is_idle();
                if let Some(supply) = scope
                    .supply
                    .take_if(|of| !(of.drive(&mut self.cx) && is_still))
                {
                    supply.end(&mut self.cx);
                }
            }
            let has_carried_out = self.carry_out_effects();
            self.drive_move();
            if !(self.carry_out_effects() | has_carried_out) {
                break;
            }
        }
        // The others would take it for a member without keys.
        if !(self.cx.ownership.is_blank() && self.survey.is_running(&self.cx)) {
            self.send_heartbeats(now);
        }
        let cx = &mut self.cx;
        cx.links.drive(&cx.timing(), now);
        cx.actions.extend(cx.barriers.poll());
        cx.actions.extend(std::iter::from_fn(|| cx.flushes.poll()));
    }

    /// What is to be done next.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.cx
            .actions
            .pop_front()
            .or_else(|| self.cx.links.poll_action())
    }

    /// When [`Member::drive`] is due at the latest, whatever [`Member::has_work`] says.
    pub fn deadline(&self) -> Instant {
        let cx = &self.cx;
        if cx.links.has_actions() {
            return cx.now;
        }
        let moving = self.moving.as_ref().and_then(Move::deadline);
        let others =
            Instant::earliest(&[self.heartbeats.deadline(cx), self.disk_deadline(), moving]);
        let due = cx.ownership.deadline();
        let sends = self
            .scopes
            .iter()
            .filter_map(|scope| scope.source.as_ref()?.deadline());
        sends.chain(others).fold(due, Instant::min)
    }

    /// Whether [`Member::work`] would do something. While the log cannot take writes, pass false for `may_write`.
    pub fn has_work(&self, may_write: bool) -> bool {
        self.survey.is_running(&self.cx)
            || self.scopes.iter().any(|scope| {
                let source = scope.source.as_ref();
                self.is_changing(scope)
                    || scope
                        .supply
                        .as_ref()
                        .is_some_and(|of| of.has_work(&self.cx))
                    || source.is_some_and(|of| of.has_work(&self.cx, may_write && scope.is_own))
                    || (may_write && scope.follower.has_work(&self.cx))
            })
    }

    /// Takes one step of everything that needs the keys.
    pub fn work(&mut self, stores: &mut dyn Stores, may_write: bool, now: Now) {
        if self.scopes.iter().any(|scope| self.is_changing(scope)) {
            self.change_roles(stores, now);
        }
        if self.survey.is_running(&self.cx) {
            self.survey.step(&mut self.cx, stores);
        }
        let router = Arc::clone(&self.cx.router);
        for scope in &mut self.scopes {
            let mut keys = Keys {
                stores,
                table: router.table(),
                scope: scope.index,
                now,
            };
            if let Some(source) = &mut scope.source {
                source.work(&mut self.cx, &mut keys, may_write && scope.is_own);
            }
            let cx = &mut self.cx;
            if let Some(supply) = scope
                .supply
                .take_if(|of| of.has_work(cx) && !of.work(cx, &mut keys))
            {
                supply.end(cx);
            }
            if may_write && scope.follower.has_work(&self.cx) {
                scope.follower.work(&mut self.cx, &mut keys);
            }
        }
    }

    fn may_open(&self, scope: &Scope) -> bool {
        let is_free = scope.source.is_none() && scope.follower.is_idle();
        is_free && self.cx.ownership.generation(scope.index).is_some()
    }

    fn may_close(&self, scope: &Scope) -> bool {
        scope
            .source
            .as_ref()
            .is_some_and(|source| source.may_close(&self.cx))
    }

    fn should_be_own(&self, scope: &Scope) -> bool {
        let moving = self
            .moving
            .as_ref()
            .filter(|moving| moving.scope() == scope.index);
        let is_given = self.cx.ownership.record(scope.index).given.is_some();
        let is_kept = scope.source.is_some() && !self.may_close(scope) && !is_given;
        self.may_open(scope) || (is_kept && !moving.is_some_and(Move::is_frozen))
    }

    fn is_changing(&self, scope: &Scope) -> bool {
        self.may_open(scope) || self.may_close(scope) || self.should_be_own(scope) != scope.is_own
    }

    /// Opens and closes feeds while all stores are locked, so that every change of a key is recorded or comes from a stream.
    fn change_roles(&mut self, stores: &mut dyn Stores, now: Now) {
        let plan = |scope: &Scope| {
            (
                self.should_be_own(scope),
                // Opening one scope can end another's generation, which then closes as usual.
                (self.cx.ownership.generation(scope.index)).filter(|_| self.may_open(scope)),
                self.may_close(scope),
            )
        };
        let plans: Vec<_> = self.scopes.iter().map(plan).collect();
        let cx = &mut self.cx;
        stores.set_foreign_keys(&cx.router.foreign_keys(|scope| plans[scope.index()].0));
        for (scope, (is_own, opens, closes)) in self.scopes.iter_mut().zip(plans) {
            if std::mem::replace(&mut scope.is_own, is_own) && !is_own {
                let router = Arc::clone(&cx.router);
                let mut keys = Keys {
                    stores,
                    table: router.table(),
                    scope: scope.index,
                    now,
                };
                // The next writer expires their staging keys.
                keys.cancel_stagings();
            }
            if let Some(generation) = opens {
                let parent = scope.follower.replace_position(None);
                scope.source = Some(Source::open(cx, scope.index, generation, parent));
                cx.ownership
                    .set_serving(scope.index, Some(generation.term), cx.now);
            } else if let Some(source) = scope.source.take_if(|_| closes) {
                scope.follower.replace_position(Some(source.close(cx)));
                cx.ownership.set_serving(scope.index, None, cx.now);
            }
        }
        stores.commit();
    }

    fn drive_move(&mut self) {
        if let Some(moving) = &mut self.moving {
            let scope = &mut self.scopes[moving.scope().index()];
            let report = moving.drive(&mut self.cx, scope.source.as_mut(), scope.is_own);
            return self.end_move(report);
        }
        let (cx, own) = (&self.cx, self.cx.own());
        if cx.now < self.handback_from {
            return;
        }
        let due = cx.router.table().iter().find_map(|(scope, row)| {
            let writer = cx
                .ownership
                .handback_target(scope)
                .filter(|writer| cx.ownership.is_serving(scope) && !self.is_unhealthy(writer))?;
            Some((row.prefix.clone(), writer))
        });
        if let Some((prefix, writer)) = due {
            // One that cannot begin is tried again in the next turn.
            _ = self.start_move(prefix.as_bytes(), &own, &writer, false);
        }
    }

    fn end_move(&mut self, report: Option<MoveReport>) {
        if let Some(report) = report
            && let Some(moving) = self.moving.take()
        {
            moving.end(&mut self.cx, &report);
            self.handback_from = self.cx.now + self.cx.timing().claim_retry;
            self.last_move = Some(report);
        }
    }

    /// The ownership state, for tests.
    #[cfg(feature = "mutations")]
    #[doc(hidden)]
    pub fn ownership(&self) -> &Ownership {
        &self.cx.ownership
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check(&self) {
        for scope in &self.scopes {
            assert!(
                scope.source.is_none() || scope.follower.is_idle(),
                "a scope is written or followed"
            );
            assert!(
                scope.source.is_some() || !scope.is_own,
                "only recorded keys expire"
            );
            assert!(scope.source.is_some() || !self.cx.ownership.is_serving(scope.index));
        }
    }
}
