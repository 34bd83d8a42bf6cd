//! On a member with scopes each unit's effects also go to the feeds, from which followers get them.

use super::Stores;
use kevy_engine::Effects;
use kevy_member::{Feeds, Recorder, Written};
use kevy_proto::ids::ShardId;
use kevy_proto::log::is_label;
use kevy_scope::ScopeIndex;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct Feeding {
    recorder: Recorder,
    /// Empty between uses.
    written: Written,
}

impl Feeding {
    fn stage(&mut self, feeds: &Feeds, effects: &Effects) {
        effects
            .iter()
            .filter(|of| !is_label(*of))
            .for_each(|of| self.recorder.stage(feeds, of));
    }
}

/// Some scopes. Of more than 64, it may seem to hold more than it was given.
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

    /// Stages the effects of the command at work.
    #[inline]
    pub(crate) fn stage_for_followers(&mut self) {
        if let Some(feeds) = &self.shared.feeds {
            self.feeding.stage(feeds, &self.effects);
        }
    }

    /// Commits a piece of a staged value, whose store is latched. No reply waits for it. Returns where it stands, and whether
    /// shard 0 has to be woken.
    pub(crate) fn commit_piece_for_followers(&mut self, piece: &Effects) -> (Written, bool) {
        let mut written = Written::default();
        let wakes = self.shared.feeds.as_ref().is_some_and(|feeds| {
            self.feeding.stage(feeds, piece);
            self.feeding.recorder.commit(feeds, &mut written)
        });
        (written, wakes)
    }

    /// Reserves a record in each of `scopes` for a batch that writes to `stores`.
    pub(crate) fn reserve_for_followers(
        &self,
        scopes: &[ScopeIndex],
        stores: &[ShardId],
    ) -> Written {
        let feeds = self.feeds().filter(|_| stores.len() > 1);
        feeds
            .map(|feeds| feeds.reserve(scopes, stores))
            .unwrap_or_default()
    }

    /// A store has committed its part of such a batch. Returns whether shard 0 has to be woken.
    pub(crate) fn complete_for_followers(&self, records: &Written, store: ShardId) -> bool {
        self.feeds()
            .is_some_and(|feeds| feeds.complete(records, store))
    }

    pub(crate) fn discard_for_followers(&mut self) {
        self.feeding.recorder.discard();
    }

    /// Commits what is staged, while the unit holds its latches. If it `is_awaited`, its replies wait for the followers.
    /// Returns the scopes that it has written, and whether shard 0 has to be woken.
    pub(crate) fn commit_for_followers(&mut self, is_awaited: bool) -> (ScopeSet, bool) {
        let (mut scopes, Feeding { recorder, written }) = (ScopeSet::default(), &mut self.feeding);
        let feeds = self.shared.feeds.as_ref();
        let wakes = feeds.is_some_and(|feeds| recorder.commit_from(feeds, &self.held, written));
        if is_awaited {
            written
                .scopes()
                .for_each(|scope| scopes.add(ScopeSet::of(scope)));
            for id in &self.held {
                let store = self.latches[id.index()].guard.as_mut();
                store
                    .into_iter()
                    .for_each(|store| store.written.merge(written));
            }
        }
        written.clear();
        (scopes, wakes)
    }
}
