//! While a scope changes its writer, forwarded requests and requests for keys outside all scopes wait instead of getting `-QUIESCED`.
//! So does the first write to a fallback that has taken over, which must store that it keeps the scope.
//!
//! A request that was forwarded to the old writer waits there, which preserves its connection's order. It is then
//! passed on to the new writer.

use super::Scoping;
use kevy_elect::scope::{Answer, ScopeIndex, ScopeRole, View};
use kevy_proto::election::NodeId;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The longest that a request waits while its scope moves to another writer. After that it gets an error.
const WAIT_LIMIT: Duration = Duration::from_secs(10);
/// How long a write waits at most for a lease to be renewed after a slow command.
const RENEWAL_LIMIT: Duration = Duration::from_millis(500);
/// How long the old writer passes requests on after a move. By then the other members know of the move, or consider the old writer down.
const PASS_ON_FOR: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Waits {
    /// One entry for each scope.
    scopes: Vec<Change>,
    /// The latest deadlines over all scopes.
    latest: Change,
    /// The keys outside all scopes are moving or have moved, and clients have not been disconnected yet.
    awaits_disconnect: bool,
    /// Until then a write waits for a lease that has run out during a slow command.
    renewal_until: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Change {
    waits_until: Instant,
    passes_on_until: Instant,
    /// When the first write after a take-over began to wait.
    first_write_at: Option<Instant>,
}

impl Waits {
    pub(super) fn new(scopes: usize) -> Self {
        Self {
            scopes: vec![Change::default(); scopes],
            latest: Change::default(),
            awaits_disconnect: false,
            renewal_until: Instant::default(),
        }
    }
}

impl Scoping {
    /// Records which scopes change their writer, before `view` replaces the current view.
    pub(super) fn note_changes(&mut self, view: &View, own: NodeId, now: Instant) {
        let (waits, table) = (&mut self.waits, self.router.table());
        waits.latest = Change::default();
        for (scope, _) in table.iter() {
            let change = &mut waits.scopes[scope.index()];
            let before = self.view.as_ref().map(|view| view.scope_role(scope));
            if before != Some(ScopeRole::FirstWrite) {
                change.first_write_at = None;
            }
            match (before, view.scope_role(scope)) {
                (Some(ScopeRole::Moving(_)), ScopeRole::Moving(_)) => {}
                (_, ScopeRole::Moving(_) | ScopeRole::FirstWrite) => {
                    change.waits_until = now + WAIT_LIMIT;
                    // The flag is set this early because the disconnect can precede the end of the move.
                    waits.awaits_disconnect |= table.unscoped() == Some(scope);
                }
                (Some(ScopeRole::Moving(to)), ScopeRole::Elsewhere(_)) if to != own => {
                    change.passes_on_until = now + PASS_ON_FOR;
                    change.waits_until = change.passes_on_until;
                }
                (_, ScopeRole::Elsewhere(_)) => {
                    change.waits_until = change.waits_until.min(change.passes_on_until);
                }
                (_, ScopeRole::Open | ScopeRole::Fenced) => *change = Change::default(),
            }
            let latest = &mut waits.latest;
            latest.waits_until = latest.waits_until.max(change.waits_until);
            latest.passes_on_until = latest.passes_on_until.max(change.passes_on_until);
        }
    }

    #[inline]
    pub(crate) fn has_waits(&self, now: Instant) -> bool {
        now < self.waits.latest.waits_until.max(self.waits.renewal_until)
    }

    /// Makes writes wait briefly instead of failing, when this shard's copy of a lease (the right to write a scope) has expired during a
    /// slow command. Keep-alive pings have probably renewed the lease, but if this member has gained or lost a scope meanwhile, the shard
    /// must wait for shard 0 to publish the new expiry.
    pub(crate) fn await_renewal(&mut self, now: Instant) {
        self.waits.renewal_until = now + RENEWAL_LIMIT;
    }

    #[inline]
    pub(crate) fn may_pass_on(&self, now: Instant) -> bool {
        now < self.waits.latest.passes_on_until
    }

    /// Whether requests for `keys` are passed on to another member, because this member has just moved the scope (key prefix) of one of
    /// them there.
    pub(crate) fn passes_on(&self, keys: &[&[u8]], now: Instant) -> bool {
        let mut scopes = keys
            .iter()
            .filter_map(|key| self.router.table().lookup(key));
        scopes.any(|scope| now < self.waits.scopes[scope.index()].passes_on_until)
    }

    /// The scope (key prefix) of `keys` that is changing its writer, if any, so that the request must wait. The flag says that this
    /// member has taken the scope over, and has not written to it yet.
    pub(crate) fn awaited_scope(
        &self,
        keys: &[&[u8]],
        (writes, is_forwarding): (bool, bool),
        now: Instant,
    ) -> Option<(ScopeIndex, bool)> {
        let (view, table) = (self.view.as_ref()?, self.router.table());
        let mut scopes = keys.iter().filter_map(|key| table.lookup(key));
        let scope = scopes.find(|scope| {
            let is_unscoped = table.unscoped() == Some(*scope);
            let answer = if writes {
                view.answer(*scope, now)
            } else {
                view.answer_read(*scope)
            };
            if answer == Answer::Fenced {
                // The lease may only have lapsed during a slow command, so the request waits briefly for its renewal.
                return now < self.waits.renewal_until
                    && view.scope_role(*scope) == ScopeRole::Open;
            }
            now < self.waits.scopes[scope.index()].waits_until
                && match answer {
                    Answer::Quiesced(_) => {
                        is_forwarding
                            || is_unscoped
                            || view.scope_role(*scope) == ScopeRole::FirstWrite
                    }
                    Answer::Misdirected(_) => is_unscoped && self.waits.awaits_disconnect,
                    Answer::Here | Answer::Fenced => false,
                }
        })?;
        Some((scope, view.scope_role(scope) == ScopeRole::FirstWrite))
    }

    /// The prefixes of the scopes that this member has taken over, and has not written to yet.
    pub(crate) fn taken_over(&self) -> impl Iterator<Item = &[u8]> {
        self.router.table().iter().filter_map(|(scope, row)| {
            (self.view.as_ref()?.scope_role(scope) == ScopeRole::FirstWrite)
                .then_some(row.prefix.as_bytes())
        })
    }

    /// Whether the first write to a scope that was taken over may keep waiting. The limit counts from that write, which may come at any time.
    pub(crate) fn holds_first_write(&mut self, scope: ScopeIndex, now: Instant) -> bool {
        let since = &mut self.waits.scopes[scope.index()].first_write_at;
        now < *since.get_or_insert(now) + WAIT_LIMIT
    }

    pub(crate) fn note_disconnect(&mut self) {
        self.waits.awaits_disconnect = false;
    }
}
