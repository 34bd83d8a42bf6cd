//! Records which scopes each commit changes, so that the log can assign per-scope sequence numbers.

use super::Stores;
use kevy_member::group::{Changed, Feeds};
use kevy_proto::ids::ShardId;
use kevy_scope::ScopeIndex;
use std::sync::Arc;

/// A set of scopes. With more than 64 scopes it may report false positives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScopeSet(u64);

impl ScopeSet {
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
        self.get(id).log.staged.clear();
    }
}
