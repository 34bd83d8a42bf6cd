//! The streams of a replica's shards side by side: says what they apply together, and whether the state may be shown.

use super::cuts::{CUT, Cuts};
use super::search::CutSearch;
use crate::{Contained, PartNotice, Position, Release, TransactionKey};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::HistoryId;

/// Takes a replica from one consistent cut to the next. One for all shards.
#[derive(Debug)]
pub struct Together {
    cuts: Cuts,
    /// For streams that carry no cuts.
    search: CutSearch,
    /// The last release ends at a cut, so nothing is left of what the search waits for.
    ends_at_cut: bool,
}

impl Together {
    /// For the streams of `shards` shards, with nothing waiting.
    pub fn new(shards: u16) -> Self {
        Self {
            cuts: Cuts::new(shards),
            search: CutSearch::new(shards),
            ends_at_cut: false,
        }
    }

    /// A shard has received a cut, or a part of a transaction.
    pub fn handle_part(&mut self, shard: ShardId, notice: &PartNotice) {
        if notice.key.id.coordinator == CUT {
            self.cuts.handle_cut(shard, notice);
        } else {
            self.search.handle_part(shard, notice);
        }
    }

    /// A part that waited is void.
    pub fn handle_void(&mut self, shard: ShardId, key: TransactionKey) {
        self.search.handle_void(shard, key);
    }

    /// A shard has forgotten what waited; it may come again.
    pub fn handle_forgotten(&mut self, shard: ShardId) {
        self.cuts.handle_forgotten(shard);
        self.search.handle_forgotten(shard);
    }

    /// A shard's state has been read from its files, or replaced by a snapshot of branch `snapshot`: this is what it contains.
    /// Its own [position](Together::handle_position) is to be told then: the snapshot may have been begun before another's.
    pub fn handle_contained(
        &mut self,
        shard: ShardId,
        contained: &Contained,
        snapshot: Option<HistoryId>,
    ) {
        self.ends_at_cut = false;
        self.cuts
            .handle_snapshot(shard, *contained == Contained::before_cut());
        self.search.handle_contained(shard, contained, snapshot);
    }

    /// Whether [`Together::handle_position`] is waited for.
    pub fn awaits(&self, shard: ShardId) -> bool {
        self.search.awaits(shard)
    }

    /// What a shard has applied. To be told when its history changes, and, while it is [awaited](Together::awaits), when it has
    /// applied more.
    pub fn handle_position(&mut self, shard: ShardId, position: &Position) {
        self.search.handle_position(shard, position);
    }

    /// A shard holds as much as it may. If it cannot wait for the others it goes on alone, and the state is not consistent until
    /// they have followed.
    pub fn handle_full(&mut self, shard: ShardId) {
        self.cuts.handle_full(shard);
        self.search.handle_full(shard);
    }

    /// Says whether some shard is receiving a snapshot. A full shard does not wait for that, or it could fall out of the backlog.
    pub fn set_syncing(&mut self, is_syncing: bool) {
        self.cuts.set_hidden(is_syncing);
    }

    /// What is to be let go next. The shards do it as one transaction: all of them hold still, let go, apply, and go on. With cuts,
    /// a release must be applied or called off before the next is asked for.
    pub fn poll_release(&mut self) -> Option<Release> {
        if let Some(release) = self.search.poll_release() {
            return Some(release);
        }
        let release = self.cuts.poll_release()?;
        self.ends_at_cut = release.consistent;
        if release.shards.is_empty() {
            self.reach_cut();
            return None;
        }
        Some(release)
    }

    fn reach_cut(&mut self) {
        if std::mem::take(&mut self.ends_at_cut) {
            self.search.forget_transactions();
        }
    }

    /// A shard has let go what it was to, and will apply it before anything else.
    pub fn handle_released(&mut self, shard: ShardId, release: &Release) {
        self.search.handle_released(shard, release);
        self.reach_cut();
    }

    /// Not all shards have what they were to let go: none of them does. `kept` are those that have theirs. Returns who has to start over.
    pub fn call_off(&mut self, release: &Release, kept: &[ShardId]) -> Vec<ShardId> {
        self.ends_at_cut = false;
        if release.parts.is_empty() {
            self.cuts.call_off(release);
        }
        self.search.call_off(release, kept)
    }

    /// Whether what all shards have applied, all releases included, may be shown.
    pub fn is_consistent(&self) -> bool {
        self.cuts.is_consistent() && self.search.is_consistent()
    }

    /// The same, if no release that was found waits to be polled.
    pub fn is_whole(&self) -> bool {
        self.cuts.is_consistent() && self.search.is_whole()
    }

    /// How many parts of transactions wait on a shard.
    pub fn waiting(&self, shard: ShardId) -> usize {
        self.search.waiting(shard)
    }
}
