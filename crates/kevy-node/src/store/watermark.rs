//! How far a store's commits may be shown to clients, and which commits a reply depends on.

use super::ScopeSet;
use kevy_proto::ids::ShardId;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::atomic::{AtomicU64, Ordering};

/// Written by a store's owner, read by every shard that holds replies back.
#[derive(Debug, Default)]
pub(crate) struct Watermark {
    /// Commits up to this one are as durable and as replicated as the settings demand, or given up.
    settled: AtomicU64,
    /// Commits up to this one must not be acknowledged any more.
    given_up: AtomicU64,
    /// The shards to wake when either moves.
    waiting: Mutex<Vec<ShardId>>,
    /// A [`StreamProgress`]. Nobody is woken for it.
    stream: [AtomicU64; 2],
}

/// Offsets in the replication stream of a store, as of its owner's last turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamProgress {
    pub(crate) last: u64,
    /// The last entry that every responsive replica has.
    pub(crate) slowest: u64,
}

impl Watermark {
    pub(crate) fn is_settled(&self, sequence: u64) -> bool {
        sequence <= self.settled.load(Ordering::Acquire)
    }

    /// To be asked after [`Watermark::is_settled`], because a commit that is given up becomes settled, too.
    pub(crate) fn is_given_up(&self, sequence: u64) -> bool {
        sequence <= self.given_up.load(Ordering::Acquire)
    }

    /// Whether a commit that was given up must not be shown yet.
    pub(crate) fn hides_abandoned(&self) -> bool {
        !self.is_settled(self.given_up.load(Ordering::Acquire))
    }

    /// As [`Watermark::is_settled`]. If the answer is no, `shard` is woken when the watermark moves.
    pub(crate) fn poll(&self, sequence: u64, shard: ShardId) -> bool {
        if self.is_settled(sequence) {
            return true;
        }
        let mut waiting = self.waiting.lock();
        if !waiting.contains(&shard) {
            waiting.push(shard);
        }
        self.is_settled(sequence)
    }

    pub(crate) fn publish_stream(&self, progress: StreamProgress) {
        self.stream[0].store(progress.last, Ordering::Relaxed);
        self.stream[1].store(progress.slowest, Ordering::Relaxed);
    }

    pub(crate) fn stream_progress(&self) -> StreamProgress {
        let [last, slowest] = self.stream.each_ref().map(|of| of.load(Ordering::Relaxed));
        StreamProgress { last, slowest }
    }

    /// Returns the shards to wake.
    pub(crate) fn settle(&self, sequence: u64) -> Vec<ShardId> {
        self.settled.store(sequence, Ordering::Release);
        std::mem::take(&mut self.waiting.lock())
    }

    /// Returns the shards to wake.
    pub(crate) fn give_up(&self, sequence: u64) -> Vec<ShardId> {
        self.given_up.store(sequence, Ordering::Release);
        std::mem::take(&mut self.waiting.lock())
    }
}

/// The commits that some output tells of and that were not settled when it was made.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dependencies {
    /// For each store the first and the last of them.
    commits: SmallVec<[(ShardId, u64, u64); 2]>,
    /// If they were seen on a primary that waits for replicas or a lease: the number of its view of scopes at the first of them.
    view: Option<u64>,
    /// The scopes that were written.
    scopes: ScopeSet,
}

impl Dependencies {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.commits.is_empty()
    }

    pub(crate) fn add(&mut self, store: ShardId, sequence: u64, view: Option<u64>) {
        self.add_range((store, sequence, sequence), view);
    }

    #[inline]
    fn add_range(&mut self, (store, from, to): (ShardId, u64, u64), view: Option<u64>) {
        if let Some(view) = view {
            self.view = Some(self.view.map_or(view, |known| known.min(view)));
        }
        match self.commits.iter_mut().find(|(known, ..)| *known == store) {
            Some((_, first, last)) => (*first, *last) = (from.min(*first), to.max(*last)),
            None => self.commits.push((store, from, to)),
        }
    }

    #[inline]
    pub(crate) fn merge(&mut self, other: &Self) {
        self.scopes.add(other.scopes);
        self.merge_commits(other);
    }

    /// As [`Dependencies::merge`], without the scopes.
    #[inline]
    pub(crate) fn merge_commits(&mut self, other: &Self) {
        for range in other.iter() {
            self.add_range(range, other.view);
        }
    }

    /// Each store with the first and the last commit.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShardId, u64, u64)> {
        self.commits.iter().copied()
    }

    pub(crate) fn add_scopes(&mut self, scopes: ScopeSet) {
        self.scopes.add(scopes);
    }

    pub(crate) fn scopes(&self) -> ScopeSet {
        self.scopes
    }

    pub(crate) fn view(&self) -> Option<u64> {
        self.view
    }
}
