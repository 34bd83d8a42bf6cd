//! Records which scopes each commit changes, so that the log can assign per-scope sequence numbers.

use super::Stores;
use kevy_elect::scope::ScopeIndex;
use kevy_member::group::{Changed, Feeds};
use kevy_proto::ids::ShardId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A set of scopes. With more than 64 scopes it may report false positives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScopeSet(u64);

impl ScopeSet {
    /// Scopes whose indexes are equal modulo this share a bit.
    pub(crate) const BITS: usize = 64;
    pub(crate) const ALL: Self = Self(u64::MAX);

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn bits(self) -> impl Iterator<Item = usize> {
        (0..Self::BITS).filter(move |bit| self.0 & (1 << bit) != 0)
    }

    pub(crate) fn of(scope: ScopeIndex) -> Self {
        Self(1 << (scope.index() % 64))
    }

    pub(crate) fn contains(self, scope: ScopeIndex) -> bool {
        self.0 & Self::of(scope).0 != 0
    }

    #[inline]
    pub(crate) fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl Stores {
    #[inline]
    pub(crate) fn feeds(&self) -> Option<&Arc<Feeds>> {
        self.shared.feeds.as_ref()
    }

    /// The scope of `key`. Without scopes, the result is meaningless.
    #[inline]
    pub(crate) fn scope_of(&self, key: &[u8]) -> ScopeSet {
        let scope = self.feeds().and_then(|feeds| feeds.table().lookup(key));
        scope.map_or(ScopeSet::ALL, ScopeSet::of)
    }

    /// The hashes of all keys with unsettled writes, or `None` if that may be any key. The caller must hold all latches.
    pub(crate) fn unsettled_keys(&self) -> Option<BTreeSet<u64>> {
        let mut keys = BTreeSet::new();
        for id in (0..).map(ShardId).take(self.latches.len()) {
            keys.extend(self.latched(id).log.shown.unsettled(self.watermark())?);
        }
        Some(keys)
    }

    /// The search definitions that are shared with other members. The server must have scopes.
    pub(crate) fn shared_definitions(&self) -> &kevy_member::group::Definitions {
        self.feeds().expect("the server has scopes").definitions()
    }

    /// Records and returns the scopes that the uncommitted writes of the latched stores change. Call it just
    /// before committing. With `is_awaited`, replies wait for the followers of those scopes.
    pub(crate) fn note_changed_scopes(&mut self, is_awaited: bool) -> ScopeSet {
        let Some(feeds) = &self.shared.feeds else {
            return ScopeSet::default();
        };
        let mut all = Changed::default();
        for id in &self.held {
            let store = self.latches[id.index()].store();
            let changed = &mut store.changed;
            feeds.note(store.log.staged.requests(), changed);
            if is_awaited {
                changed.await_followers();
            }
            all.merge(*changed);
        }
        ScopeSet(all.folded())
    }

    /// Clears a latched store's buffered writes without committing them, because they came from another member and are logged already.
    pub(crate) fn drop_logged(&mut self, id: ShardId) {
        if self.get(id).tap.is_some() {
            self.tap_staged(id);
        }
        self.get(id).log.clear_staged();
    }
}
