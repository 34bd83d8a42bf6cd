//! Per-store buffers (*lanes*) in which committed writes wait to be logged. A *store* is one shard's share of the keyspace.
//!
//! Every commit joins a numbered *commit group*, which becomes one log entry, and none joins an earlier group than a commit that
//! it depends on. So the commits up to any commit group are a prefix of the history. At most two commit groups are live: the open one, and
//! the one before while it is being closed.
//!
//! * A commit on one store reads the open commit group under its lane's lock, while it still holds the store's latch.
//! * Commits on several stores *pin* the open commit group, which cannot be collected until all of them are in their lanes.
//! * The collector opens the next commit group, and takes the closed one out of the lanes once it has no pins. It needs no latch, so a
//!   slow command does not hold it up.
//!
//! `tests/commit_group_model.rs` compiles this file against loom.

use super::records::Records;
use super::sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, order};
use super::{ClientTable, Streams};
use bytes::BytesMut;
use crossbeam_utils::CachePadded;
use kevy_proto::log::{RequestList, Requests};
use std::sync::PoisonError;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

/// One buffer (lane) per shard for committed writes that are not logged yet. `N` is extra data that the caller keeps with them.
#[derive(Debug)]
pub struct Lanes<N = ()> {
    /// The number of the commit group that new commits join. The first is 1.
    open: CachePadded<AtomicU64>,
    /// The previous commit group is closed, but has not been taken for logging yet.
    is_closing: AtomicBool,
    /// For the open and the previous commit group, indexed by parity: how many cross-shard commits must still arrive before it can be
    /// logged.
    pins: CachePadded<[AtomicU64; 2]>,
    /// The sequence number of the next barrier, which is an effect on several stores, such as `FLUSHALL`.
    barriers: AtomicU64,
    /// A bit for each shard whose buffer may hold writes, so that collecting a commit group skips idle shards.
    listed: Box<[CachePadded<AtomicU64>]>,
    by_store: Box<[CachePadded<Mutex<Lane<N>>>]>,
}

#[derive(Debug, Default)]
struct Lane<N> {
    /// The buffered writes and the caller's extra data for the open and the previous commit group, indexed by parity.
    commit_groups: [(Records, N); 2],
    /// Whether this lane's bit in `listed` is set.
    is_listed: bool,
}

/// A closed commit group, ready to become one log entry. It keeps its buffers when it is reused.
#[derive(Debug, Default)]
pub struct Closed {
    commit_group: u64,
    /// Buffers for the stores' commits. The first `used` hold writes, and the others are empty.
    stores: Vec<Records>,
    used: usize,
    /// The encoded label that names the clients of the writes, or nothing.
    label: Vec<u8>,
}

impl<N: Default> Lanes<N> {
    /// Creates an empty commit buffer for each of `stores` shards.
    pub fn new(stores: usize) -> Self {
        let word = |_| CachePadded::new(AtomicU64::new(0));
        let lane = |_| CachePadded::new(Mutex::new(Lane::default()));
        Self {
            open: CachePadded::new(AtomicU64::new(1)),
            is_closing: AtomicBool::new(false),
            pins: CachePadded::new([AtomicU64::new(0), AtomicU64::new(0)]),
            barriers: AtomicU64::new(0),
            listed: (0..stores.div_ceil(64)).map(word).collect(),
            by_store: (0..stores).map(lane).collect(),
        }
    }

    /// The number of the commit group that new commits join. No commit so far has a higher one.
    #[inline]
    pub fn open(&self) -> u64 {
        self.open.load(SeqCst)
    }

    /// Returns the number of the commit group that is being filled, and keeps that commit group from being logged until [`Lanes::unpin`]
    /// has been called `count` times. This lets all shards of a transaction commit into the same log entry.
    pub fn pin(&self, count: u64) -> u64 {
        loop {
            let commit_group = self.open();
            self.pins[parity(commit_group)].fetch_add(count, SeqCst);
            order();
            // Check that the commit group was not closed before the increment above. The logging thread reads `pins` only after opening
            // the next commit group, so if this one is still open, that thread will see the increment. Otherwise undo it and retry.
            if self.open() == commit_group {
                return commit_group;
            }
            self.pins[parity(commit_group)].fetch_sub(count, SeqCst);
        }
    }

    /// Undoes one count of [`Lanes::pin`], after a shard has buffered or abandoned its commit. The caller must call [`Lanes::collect`]
    /// afterwards, since `commit_group` may now be ready for the log.
    ///
    /// # Panics
    /// If the commit group is not pinned.
    pub fn unpin(&self, commit_group: u64) {
        let before = self.pins[parity(commit_group)].fetch_sub(1, SeqCst);
        assert!(before > 0, "the commit group is pinned");
    }

    /// Reserves `count` sequence numbers that order commands on several shards, such as `FLUSHALL`, in the log. Returns the first. The
    /// caller must hold the locks of all affected stores.
    pub fn reserve_barriers(&self, count: u64) -> u64 {
        self.barriers.fetch_add(count, Relaxed)
    }

    /// Moves the writes in `staged` to the commit buffer of `store`. The caller must hold the store's latch, and call [`Lanes::collect`]
    /// later.
    ///
    /// `choose` gets the number of the open commit group, and returns the commit group to join: that one, or one reserved with
    /// [`Lanes::pin`]. Returns the chosen number, and the length of that commit group in this buffer before the commit.
    #[inline]
    pub fn commit(
        &self,
        store: usize,
        staged: (&mut Records, u64),
        choose: impl FnOnce(u64) -> u64,
        note: impl FnOnce(&mut N),
    ) -> (u64, usize) {
        self.commit_with(store, staged, |open, _| choose(open), note)
    }

    /// As [`Lanes::commit`], but `choose` also sees the writes.
    #[inline]
    pub fn commit_with(
        &self,
        store: usize,
        (staged, first_barrier): (&mut Records, u64),
        choose: impl FnOnce(u64, &Records) -> u64,
        note: impl FnOnce(&mut N),
    ) -> (u64, usize) {
        let mut lane = self.lock(store);
        // Mark this buffer as non-empty before reading the commit group number. A thread that closes the commit group then sees the mark,
        // and waits for the lock.
        if !lane.is_listed {
            lane.is_listed = true;
            self.listed[store / 64].fetch_or(1 << (store % 64), SeqCst);
            order();
        }
        let open = self.open();
        let commit_group = choose(open, staged);
        debug_assert!(commit_group + 1 >= open, "only two commit groups are live");
        let (records, noted) = &mut lane.commit_groups[parity(commit_group)];
        let before = records.len_bytes();
        records.append(staged, first_barrier);
        note(noted);
        (commit_group, before)
    }

    /// Whether any buffered commit still waits to be taken for logging.
    #[inline]
    pub fn has_commits(&self) -> bool {
        self.listed.iter().any(|word| word.load(SeqCst) != 0)
    }

    /// Closes the open commit group, even if it is empty, and moves it into `closed`. Returns false while a cross-shard commit in it
    /// is unfinished; the next call then retries. `take` gets the extra data and the byte length of each non-empty buffer.
    ///
    /// Only one thread may collect at a time. After two successful calls, every commit made before the first call has been collected.
    ///
    /// # Panics
    /// If `closed` still holds the previous commit group.
    pub fn collect(&self, closed: &mut Closed, mut take: impl FnMut(&mut N, usize)) -> bool {
        assert_eq!(closed.used, 0, "the last commit group was cleared");
        // If an unfinished commit held back the last call's commit group, retry that commit group instead of closing another.
        if !self.is_closing.load(Relaxed) {
            self.open.fetch_add(1, SeqCst);
        }
        order();
        let commit_group = self.open() - 1;
        let is_pinned = self.pins[parity(commit_group)].load(SeqCst) > 0;
        self.is_closing.store(is_pinned, Relaxed);
        if is_pinned {
            return false;
        }
        closed.commit_group = commit_group;
        for (at, word) in self.listed.iter().enumerate() {
            let mut bits = word.load(SeqCst);
            while bits != 0 {
                let bit = bits.trailing_zeros();
                bits &= bits - 1;
                let mut lane = self.lock(at * 64 + bit as usize);
                let (records, note) = &mut lane.commit_groups[parity(commit_group)];
                if !records.is_empty() {
                    take(note, records.len_bytes());
                    closed.exchange(records);
                }
                if lane.commit_groups[parity(commit_group + 1)].0.is_empty() {
                    lane.is_listed = false;
                    word.fetch_and(!(1 << bit), SeqCst);
                }
            }
        }
        true
    }

    #[inline]
    fn lock(&self, store: usize) -> MutexGuard<'_, Lane<N>> {
        // Poisoning is ignored, because a panic ends the process or poisons the whole embedded store.
        let lane = self.by_store[store].lock();
        lane.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Closed {
    /// The sequence number of this commit group.
    pub fn commit_group(&self) -> u64 {
        self.commit_group
    }

    /// Whether the commit group has no writes.
    pub fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// The commit group's write commands, for each shard that has any.
    pub fn stores(&self) -> impl Iterator<Item = Requests<'_>> {
        self.stores[..self.used].iter().map(Records::requests)
    }

    /// Adds the label that names the clients of the writes, unless all are the server's own. The entry must then be made with
    /// [`Closed::take_long`] if that is possible.
    #[inline]
    pub fn name_clients(&mut self, table: &mut ClientTable, streams: Streams<'_>) {
        let stores = &self.stores[..self.used];
        if stores.iter().any(Records::has_senders) {
            table.push_label(
                |push| Records::for_each_sender(stores, push),
                streams,
                &mut self.label,
            );
        }
    }

    fn label(&self) -> Requests<'_> {
        Requests::encoded((!self.label.is_empty()).into(), &self.label)
    }

    /// An upper bound on the length of the commit group's log entry.
    pub fn entry_bytes(&self) -> usize {
        /// Room for the entry's kind byte and the longest encoded count.
        const HEAD_BYTES: usize = 11;
        HEAD_BYTES
            + self.label.len()
            + self
                .stores()
                .map(|records| records.bytes().len())
                .sum::<usize>()
    }

    /// Whether all writes fit into one large buffer, which [`Closed::take_long`] can return without copying.
    pub fn is_long(&self) -> bool {
        Records::find_long(&self.stores[..self.used]).is_some()
    }

    /// Removes and returns the commit group's writes if they all fit into one large buffer, which can become a log frame without copying.
    pub fn take_long(&mut self) -> Option<RequestList> {
        let mut long = Records::take_long(&mut self.stores[..self.used])?;
        // The label comes last here, so that the large value need not move.
        long.append(self.label());
        Some(long)
    }

    /// Appends the commit group's writes to `out` as one log entry, in an order in which a single thread could have made them.
    pub fn push_entry(&self, out: &mut BytesMut) {
        Records::push_entry(&self.stores[..self.used], self.label(), out);
    }

    /// Calls [`Records::keep_at_most`] on the buffers of this commit group, which go back to the lanes.
    pub fn keep_at_most(&mut self, bytes: usize) {
        for records in &mut self.stores[..self.used] {
            records.keep_at_most(bytes);
        }
    }

    /// Empties the commit group, so that it can be reused.
    pub fn clear(&mut self) {
        self.stores[..self.used].iter_mut().for_each(Records::clear);
        self.label.clear();
        self.used = 0;
    }

    /// Moves one shard's buffered writes from `records` into this commit group, and leaves an empty buffer in their place.
    fn exchange(&mut self, records: &mut Records) {
        if self.used == self.stores.len() {
            self.stores.push(Records::default());
        }
        std::mem::swap(&mut self.stores[self.used], records);
        debug_assert!(records.is_empty(), "spare buffers are empty");
        self.used += 1;
    }
}

#[inline]
fn parity(commit_group: u64) -> usize {
    (commit_group % 2) as usize
}
