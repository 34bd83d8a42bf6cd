//! Tracks the commit group up to which writes may be revealed to clients, and the commit groups that a reply depends on.
//!
//! `tests/watermark_model.rs` compiles this file against loom.

use super::{AtomicU64, ScopeSet};
use crossbeam_utils::CachePadded;
use kevy_proto::ids::ShardId;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

/// How far commits are durable and replicated. Written under the log's lock, and read by every shard that holds replies back.
#[derive(Debug)]
pub(crate) struct Watermark {
    /// Commits are logged in numbered commit groups. Those up to this one are as durable and as replicated as the
    /// settings demand, or will never be acknowledged (see `given_up`).
    settled: CachePadded<AtomicU64>,
    /// Commits are logged in numbered groups. Writes in the groups up to this one must never be acknowledged, for example because they
    /// timed out waiting for replicas.
    given_up: AtomicU64,
    /// As `given_up`, for the replies that show a scope which this member has lost. The index is the scope's bit in a [`ScopeSet`].
    given_up_by_scope: [AtomicU64; ScopeSet::BITS],
    /// The highest of those.
    given_up_of_any_scope: AtomicU64,
    /// The commit group of the last change of a function library.
    libraries: AtomicU64,
    /// A bit for each shard to wake when `settled` or `given_up` advances.
    waiting: Box<[CachePadded<AtomicU64>]>,
    /// The two offsets of a [`StreamProgress`]. Updating them wakes no shard.
    stream: CachePadded<[AtomicU64; 2]>,
}

/// Offsets in the replication stream, as of shard 0's last event-loop iteration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamProgress {
    pub(crate) last: u64,
    /// The last entry that every responsive replica has.
    pub(crate) slowest: u64,
}

impl Watermark {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            settled: CachePadded::default(),
            given_up: AtomicU64::new(0),
            given_up_by_scope: std::array::from_fn(|_| AtomicU64::new(0)),
            given_up_of_any_scope: AtomicU64::new(0),
            libraries: AtomicU64::new(0),
            waiting: (0..shards.div_ceil(64))
                .map(|_| CachePadded::default())
                .collect(),
            stream: CachePadded::default(),
        }
    }

    #[inline]
    pub(crate) fn settled(&self) -> u64 {
        self.settled.load(SeqCst)
    }

    #[inline]
    pub(crate) fn is_settled(&self, commit_group: u64) -> bool {
        commit_group <= self.settled()
    }

    /// Whether the writes of `commit_group` must never be acknowledged. Call it after
    /// [`Watermark::is_settled`], which becomes true for such writes too.
    #[inline]
    pub(crate) fn is_given_up(&self, commit_group: u64) -> bool {
        commit_group <= self.given_up.load(SeqCst)
    }

    /// As [`Watermark::is_given_up`], for the writes to any of `scopes`.
    #[inline]
    pub(crate) fn is_given_up_for(&self, commit_group: u64, scopes: ScopeSet) -> bool {
        let is_lost = |bit: usize| commit_group <= self.given_up_by_scope[bit].load(SeqCst);
        self.is_given_up(commit_group)
            || (commit_group <= self.given_up_of_any_scope.load(SeqCst)
                && scopes.bits().any(is_lost))
    }

    /// Whether some write that will never be acknowledged could still be undone, and so must stay invisible to clients.
    #[inline]
    pub(crate) fn hides_abandoned(&self) -> bool {
        !self.is_settled(self.given_up.load(SeqCst))
    }

    /// Whether the wait for `commit_group` to be durable and replicated is over. If not, `shard` is woken at the next progress.
    #[inline]
    pub(crate) fn poll(&self, commit_group: u64, shard: ShardId) -> bool {
        if self.is_settled(commit_group) {
            return true;
        }
        // Register for a wake-up and then check again, so that a concurrent advance is not missed.
        let (word, bit) = (&self.waiting[shard.index() / 64], 1 << (shard.0 % 64));
        if word.load(SeqCst) & bit == 0 {
            word.fetch_or(bit, SeqCst);
        }
        self.is_settled(commit_group)
    }

    pub(super) fn note_library_change(&self, commit_group: u64) {
        self.libraries.fetch_max(commit_group, SeqCst);
    }

    /// The commit group that a reply which shows function libraries must wait for, if it is not settled.
    #[inline]
    pub(crate) fn unsettled_library_change(&self) -> Option<u64> {
        Some(self.libraries.load(SeqCst)).filter(|commit_group| !self.is_settled(*commit_group))
    }

    pub(crate) fn publish_stream(&self, progress: StreamProgress) {
        self.stream[0].store(progress.last, Relaxed);
        self.stream[1].store(progress.slowest, Relaxed);
    }

    pub(crate) fn stream_progress(&self) -> StreamProgress {
        let [last, slowest] = self.stream.each_ref().map(|counter| counter.load(Relaxed));
        StreamProgress { last, slowest }
    }

    #[inline]
    pub(crate) fn settle(&self, commit_group: u64, wake: impl FnMut(ShardId)) {
        self.settled.store(commit_group, SeqCst);
        self.wake_waiting(wake);
    }

    pub(crate) fn give_up(&self, commit_group: u64, wake: impl FnMut(ShardId)) {
        self.given_up.store(commit_group, SeqCst);
        self.wake_waiting(wake);
    }

    pub(crate) fn give_up_scopes(
        &self,
        commit_group: u64,
        scopes: ScopeSet,
        wake: impl FnMut(ShardId),
    ) {
        for bit in scopes.bits() {
            self.given_up_by_scope[bit].fetch_max(commit_group, SeqCst);
        }
        self.given_up_of_any_scope.fetch_max(commit_group, SeqCst);
        self.wake_waiting(wake);
    }

    #[inline]
    fn wake_waiting(&self, mut wake: impl FnMut(ShardId)) {
        for (first, word) in (0_u16..).step_by(64).zip(&self.waiting) {
            let mut bits = word.swap(0, SeqCst);
            while bits != 0 {
                wake(ShardId(first + bits.trailing_zeros() as u16));
                bits &= bits - 1;
            }
        }
    }
}

/// The commits that some output reveals, and that must become durable and replicated before it is sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dependencies {
    /// The numbers of the first and the last commit group to wait for; 0 if there are none.
    first: u64,
    last: u64,
    /// The version of the assignment of scopes (key prefixes) to members when the first of these commits was made or read. Set only on a
    /// primary that waits for replicas or a lease.
    view: Option<u64>,
    /// The scopes that were written.
    scopes: ScopeSet,
    /// The scopes whose keys the output shows from these commits.
    shown: ScopeSet,
}

impl Dependencies {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.last == 0
    }

    /// Adds a commit of which the output may show any key.
    #[inline]
    pub(crate) fn add(&mut self, commit_group: u64, view: Option<u64>) {
        self.add_of(ScopeSet::ALL, commit_group, view);
    }

    /// Adds a commit of which the output shows only keys of `scopes`.
    #[inline]
    pub(crate) fn add_of(&mut self, scopes: ScopeSet, commit_group: u64, view: Option<u64>) {
        self.shown.add(scopes);
        self.add_range((commit_group, commit_group), view);
    }

    #[inline]
    fn add_range(&mut self, (first, last): (u64, u64), view: Option<u64>) {
        if let Some(view) = view {
            self.view = Some(self.view.map_or(view, |known| known.min(view)));
        }
        self.first = if self.is_empty() {
            first
        } else {
            self.first.min(first)
        };
        self.last = self.last.max(last);
    }

    #[inline]
    pub(crate) fn merge(&mut self, other: &Self) {
        self.scopes.add(other.scopes);
        self.merge_commits(other);
    }

    /// Adds the commits that `other` waits for, but not its written scopes.
    #[inline]
    pub(crate) fn merge_commits(&mut self, other: &Self) {
        if let Some(commit_groups) = other.commit_groups() {
            self.shown.add(other.shown);
            self.add_range(commit_groups, other.view);
        }
    }

    /// The numbers of the first and the last commit group to wait for, if any.
    #[inline]
    pub(crate) fn commit_groups(&self) -> Option<(u64, u64)> {
        (!self.is_empty()).then_some((self.first, self.last))
    }

    pub(crate) fn add_scopes(&mut self, scopes: ScopeSet) {
        self.scopes.add(scopes);
    }

    pub(crate) fn scopes(&self) -> ScopeSet {
        self.scopes
    }

    pub(crate) fn shown_scopes(&self) -> ScopeSet {
        self.shown
    }

    pub(crate) fn view(&self) -> Option<u64> {
        self.view
    }
}
