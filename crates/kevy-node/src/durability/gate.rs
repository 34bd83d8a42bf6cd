//! The reply gate holds output until the writes that it reveals are in the log and on enough
//! replicas, as the settings require.

use super::Durability;
use crate::base::{Env, Lease, Slot};
use crate::clients::{Clients, Session};
use crate::store::{Dependencies, ScopeSet, Stores};
use kevy_elect::scope::ScopeIndex;
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The client output that one shard is holding back. `client_output_buffer_limit` bounds it.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    held: BTreeMap<Slot, VecDeque<Hold>>,
    next_number: u64,
    /// How many sessions have entered `held` since the last [`Durability::report_waiters`].
    arrived: u64,
    /// The length of `held` at that call.
    reported: u64,
    /// Held output has to be checked again, because more writes may be durable and replicated, or this node's right to write (its lease)
    /// may have changed.
    is_due: bool,
}

/// A range of a session's output that waits until certain writes are durable and replicated.
#[derive(Debug)]
struct Hold {
    number: u64,
    dependencies: Dependencies,
    since: Instant,
}

/// The node's current right to acknowledge writes. It is checked again just before a held reply is sent.
#[derive(Debug)]
pub(crate) struct Authority {
    pub(crate) lease: Lease,
    pub(crate) oldest_views: OldestViews,
    pub(crate) is_replica: bool,
}

/// Each change in who owns the scopes (key prefixes) gets a higher view number. This has, for each scope, the view before which requests
/// on it are not acknowledged.
#[derive(Clone, Debug, Default)]
pub(crate) struct OldestViews {
    of_any: u64,
    /// The index is the scope's bit in a [`ScopeSet`]. It is unset until a scope is lost.
    by_scope: Option<Arc<[u64; ScopeSet::BITS]>>,
}

impl OldestViews {
    pub(crate) fn of_any(&self) -> u64 {
        self.of_any
    }

    pub(crate) fn raise(&mut self, scope: ScopeIndex, view: u64) {
        let views = Arc::make_mut(self.by_scope.get_or_insert_with(|| Arc::new([0; _])));
        for bit in ScopeSet::of(scope).bits() {
            views[bit] = views[bit].max(view);
        }
        self.of_any = self.of_any.max(view);
    }

    fn has_lost(&self, scopes: ScopeSet, view: u64) -> bool {
        let is_lost = |views: &[u64; ScopeSet::BITS]| scopes.bits().any(|bit| view < views[bit]);
        view < self.of_any && self.by_scope.as_deref().is_some_and(is_lost)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Send,
    Wait,
    /// The outcome of the writes is unknown, so the client can get neither a reply nor an error.
    Disconnect,
}

impl Gate {
    pub(super) fn check(&self) {
        for holds in self.held.values() {
            assert!(!holds.is_empty() && holds.iter().is_sorted_by_key(|hold| hold.number));
        }
    }
}

impl Durability {
    /// Schedules a check of the replies that are held back. More writes may be durable and replicated by now, or this node's right to
    /// write (its lease) may have changed.
    pub(crate) fn look_again(&mut self) {
        self.gate.is_due = true;
    }

    pub(crate) fn forget_output(&mut self, slot: Slot) {
        self.gate.held.remove(&slot);
    }

    /// All commits that must be durable and replicated before a session's held output is sent.
    pub(crate) fn gated_dependencies(&self, slot: Slot) -> Dependencies {
        let mut all = Dependencies::default();
        for hold in self.gate.held.get(&slot).into_iter().flatten() {
            all.merge(&hold.dependencies);
        }
        all
    }

    /// Whether output is held only for a write to the log, and not for an fsync or for replicas.
    pub(crate) fn awaits_log_writes(&self) -> bool {
        !self.gate.held.is_empty() && !self.awaits_replicas() && !self.is_always()
    }

    /// Whether replies are waiting for the log or for replicas, and a wake-up or the cron has asked to check them again.
    #[inline]
    pub(crate) fn is_gate_due(&self) -> bool {
        self.gate.is_due && !self.gate.held.is_empty()
    }

    /// Tells the log how many clients have begun and ceased to wait. Returns whether that may let a sync begin.
    #[inline]
    pub(crate) fn report_waiters(&mut self) -> bool {
        let (arrived, held) = (self.gate.arrived, self.gate.held.len() as u64);
        if !self.is_always() || (arrived == 0 && held == self.gate.reported) {
            return false;
        }
        let left = std::mem::replace(&mut self.gate.reported, held) + arrived - held;
        self.shared.log.waiters.add(arrived, left);
        self.gate.arrived = 0;
        let may_sync = arrived > 0 && self.is_gathering();
        self.has_log_work |= may_sync;
        may_sync
    }

    /// Decides whether a session's new output can be sent now, or must wait until the writes that it reveals are durable and replicated.
    /// Returns false if the session must be closed.
    pub(crate) fn gate_output(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        clients: &mut Clients,
        slot: Slot,
        authority: &Authority,
    ) -> bool {
        let Some(session) = clients.session_mut(slot) else {
            return true;
        };
        // Even output that waits for no write must not overtake earlier output that is still waiting.
        let is_first = !self.gate.held.contains_key(&slot);
        if session.dependencies.is_empty() && is_first {
            session.replies.release_unheld();
            return true;
        }
        let number = self.gate.next_number;
        self.gate.next_number += 1;
        // The session can forget these commits: later replies queue after the held output, so they wait for them too.
        let dependencies = std::mem::take(&mut session.dependencies);
        session.written_scopes.add(dependencies.scopes());
        let hold = Hold {
            number,
            dependencies,
            since: env.now().monotonic,
        };
        if is_first && hold.judge(env, stores, authority) == Verdict::Send {
            session.replies.release_unheld();
            return true;
        }
        session.replies.hold_until(number);
        self.gate.arrived += u64::from(is_first);
        self.gate.held.entry(slot).or_default().push_back(hold);
        self.release_output(env, stores, clients, slot, authority)
    }

    /// Releases the output that no longer has to wait. Called once per event-loop iteration. Returns the sessions that must be closed.
    pub(crate) fn open_gate(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        clients: &mut Clients,
        authority: &Authority,
    ) -> Vec<Slot> {
        if !std::mem::take(&mut self.gate.is_due) {
            return Vec::new();
        }
        let mut slots: Vec<Slot> = self.gate.held.keys().copied().collect();
        slots.retain(|slot| !self.release_output(env, stores, clients, *slot, authority));
        slots
    }

    fn release_output(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        clients: &mut Clients,
        slot: Slot,
        authority: &Authority,
    ) -> bool {
        while let Some(hold) = self.gate.held.get(&slot).and_then(VecDeque::front) {
            let number = hold.number;
            match hold.judge(env, stores, authority) {
                Verdict::Wait => return true,
                Verdict::Disconnect => return false,
                Verdict::Send => {}
            }
            self.gate.held.entry(slot).or_default().pop_front();
            if let Some(session) = clients.session_mut(slot) {
                session.replies.release(number);
            }
            clients.announce_output(env, slot);
        }
        self.forget_output(slot);
        true
    }

    pub(crate) fn next_hold_number(&self) -> u64 {
        self.gate.next_number
    }

    /// Whether output that was held before `number` still waits for replicas or the lease.
    pub(crate) fn holds_writes_before(&self, number: u64) -> bool {
        let mut holds = self.gate.held.values().flatten();
        holds.any(|hold| hold.number < number && hold.dependencies.view().is_some())
    }

    /// The sessions whose replies wait for replicas, or for this primary's right to write (its lease) to be renewed.
    pub(crate) fn unacknowledged_clients(&self, clients: &Clients) -> Vec<Slot> {
        let waits = |session: &&Session| {
            let holds = self.gate.held.get(&session.slot).into_iter().flatten();
            let mut all = holds
                .map(|hold| &hold.dependencies)
                .chain([&session.dependencies]);
            all.any(|dependencies| dependencies.view().is_some())
        };
        clients
            .sessions()
            .filter(waits)
            .map(|session| session.slot)
            .collect()
    }
}

impl Hold {
    fn judge(&self, env: &Env, stores: &Stores, authority: &Authority) -> Verdict {
        let (mut is_settled, scopes) = (true, self.dependencies.shown_scopes());
        if let Some((first, last)) = self.dependencies.commit_groups() {
            let watermark = stores.watermark();
            is_settled = watermark.poll(last, env.id());
            if watermark.is_given_up_for(first, scopes) {
                return Verdict::Disconnect;
            }
        }
        match self.dependencies.view() {
            Some(view) if authority.oldest_views.has_lost(scopes, view) => Verdict::Disconnect,
            _ if !is_settled => Verdict::Wait,
            // Check again that this node may acknowledge writes. Its lease was valid when the writes became durable and replicated, but
            // this shard may have stalled since and a new primary been elected.
            Some(_) if !authority.lease.holds(env) => {
                if self.since + env.max_lag() <= env.now().monotonic || authority.is_replica {
                    Verdict::Disconnect
                } else {
                    Verdict::Wait
                }
            }
            Some(_) | None => Verdict::Send,
        }
    }
}
