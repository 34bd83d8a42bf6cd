//! Feeds log entries into the replication streams of the scopes that this member writes. An entry of such a stream is a *record*.
//!
//! A commit only marks the scopes that it changed. The thread that turns commits into a log entry gives that entry the
//! next offset in each of those scopes, and queues it here for the member.

use super::Definitions;
use super::table::shapes;
use crate::keys::stem;
use bytes::Bytes;
use kevy_elect::scope::{ScopeIndex, ScopeTable};
use kevy_log::clients::Streams;
use kevy_proto::domain::{Note, Position, Shape};
use kevy_proto::log::{Requests, Scoped, key_of_effect};
use kevy_proto::resp::Args;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The maximum bytes of log entries queued for replication, which pile up while a slow command blocks the thread that sends them. Beyond
/// that, queued entries are dropped, and must be read back from the log on disk.
const QUEUED_BYTES: usize = 256 * 1024 * 1024;

/// The replication state that a member shares with the threads that execute writes.
#[derive(Debug)]
pub struct Feeds {
    table: ScopeTable,
    shapes: Vec<Shape>,
    state: Mutex<State>,
    /// For each scope, how many followers are within `min_replicas_max_lag_ms`.
    good: Box<[AtomicUsize]>,
    has_news: AtomicBool,
    sends_full_sync: AtomicBool,
    has_new_followers: AtomicBool,
    /// Some scope has a [`Doubt`].
    has_doubts: AtomicBool,
    definitions: Definitions,
}

#[derive(Debug, Default)]
struct State {
    by_scope: Vec<Feed>,
    queued_bytes: usize,
}

#[derive(Debug, Default)]
struct Feed {
    is_open: bool,
    /// The replication position of the scope's last log entry.
    end: Position,
    queued: Vec<Logged>,
    /// The scope's next logged write must wake the member's event loop.
    wakes_member: bool,
    /// A client is waiting for followers to acknowledge writes, as with `WAIT`.
    is_waited_for: bool,
    acks: Acks,
    doubt: Option<Doubt>,
}

/// The writes to a scope that timed out before its in-sync set had them. A take-over can undo them, so reads must not show them.
#[derive(Debug)]
struct Doubt {
    /// The offset of the last such write.
    offset: u64,
    /// The hashes of the keys that they changed, and perhaps of others. `None` if that may be any key of the scope.
    keys: Option<BTreeSet<u64>>,
}

/// A log entry, with its position in a scope's replication stream.
#[derive(Clone, Debug)]
pub(super) struct Logged {
    pub(super) position: Position,
    pub(super) entry: Bytes,
    /// The entry's offset in the log's backlog.
    pub(super) log_offset: Option<u64>,
    /// The entry is known to hold only writes of this scope, so followers get it unchanged.
    pub(super) is_filtered: bool,
}

/// What the followers of a scope have acknowledged.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Acks {
    /// The applied and the durable offset of each fully synced follower.
    pub(super) followers: Vec<(u64, u64)>,
    /// Replies wait for the durable offsets.
    pub(super) awaits_syncs: bool,
    /// The lowest offset acknowledged by the followers that must have every acknowledged write (the in-sync set), if there are any.
    pub(super) in_sync: Option<u64>,
    /// The lowest offset that a connected follower has reached, including followers in a full sync.
    pub(super) slowest: Option<u64>,
}

/// The set of scopes that a group of commits has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    all: u128,
    /// The scopes whose replication a client reply waits for. Changes made by expiry are not included.
    awaited: u128,
    /// Some effect belongs to no single scope, as a flush does.
    has_keyless: bool,
}

impl Changed {
    /// Whether no effect was noted.
    pub fn is_empty(self) -> bool {
        self.all == 0 && !self.has_keyless
    }

    /// Whether `scope` has changed.
    pub(crate) fn contains(self, scope: ScopeIndex) -> bool {
        self.all & (1 << scope.index()) != 0
    }

    /// The changed scopes as a 64-bit mask, in which each scope sets the bit at its index modulo 64.
    pub fn folded(self) -> u64 {
        (self.all | self.all >> 64) as u64
    }

    /// Makes client replies wait until followers have these changes.
    pub fn await_followers(&mut self) {
        self.awaited = self.all;
    }

    /// Adds the scopes of `other`.
    pub fn merge(&mut self, other: Self) {
        (self.all, self.awaited) = (self.all | other.all, self.awaited | other.awaited);
        self.has_keyless |= other.has_keyless;
    }
}

/// The position of a write in each scope that it changed. A reply may wait for followers to reach these positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written(Vec<(ScopeIndex, Position)>);

impl Written {
    /// Leaves out the positions in `scopes`, so that their followers are not waited for.
    pub fn forget(&mut self, scopes: &[ScopeIndex]) {
        self.0.retain(|(scope, _)| !scopes.contains(scope));
    }
}

impl Feeds {
    /// Creates a replication queue (feed) for each scope. It takes no writes until this member becomes that scope's writer.
    pub fn new(table: ScopeTable) -> Self {
        let by_scope = table.iter().map(|_| Feed::default()).collect();
        Self {
            shapes: shapes(&table),
            state: Mutex::new(State {
                by_scope,
                ..State::default()
            }),
            good: table.iter().map(|_| AtomicUsize::new(0)).collect(),
            has_news: AtomicBool::new(false),
            sends_full_sync: AtomicBool::new(false),
            has_new_followers: AtomicBool::new(false),
            has_doubts: AtomicBool::new(false),
            definitions: Definitions::default(),
            table,
        }
    }

    /// The configured scopes.
    pub fn table(&self) -> &ScopeTable {
        &self.table
    }

    /// The search definitions that this member shares with the others.
    pub fn definitions(&self) -> &Definitions {
        &self.definitions
    }

    /// Adds the scopes that `effects` modify to `changed`. Every logged effect must be noted.
    #[inline]
    pub fn note(&self, effects: Requests<'_>, changed: &mut Changed) {
        effects.for_each_head(|effect| match scope_of(&self.table, effect) {
            Some(scope) => changed.all |= 1 << scope.index(),
            None => changed.has_keyless = true,
        });
        // A flush names its scopes beyond its first words.
        if changed.has_keyless {
            effects.for_each(|effect| self.note_flush(effect, changed));
        }
    }

    fn note_flush(&self, effect: Args<'_>, changed: &mut Changed) {
        if let Some(scoped) = Scoped::parse(effect) {
            for (scope, _) in self.table.iter() {
                changed.all |=
                    u128::from(scoped.selects(stem(&self.table, scope))) << scope.index();
            }
        }
    }

    /// The streams that get an entry with these changes.
    pub fn streams(&self, changed: Changed) -> Streams<'_> {
        let mut scopes = self.table.iter().map(|(scope, _)| scope);
        let first = scopes.find(|scope| changed.contains(*scope));
        Streams {
            scopes: changed.all,
            key: first.map_or(&[], |scope| stem(&self.table, scope)),
        }
    }

    /// Notes that this member has begun or ceased to send full syncs.
    pub(super) fn note_full_syncs(&self, is_sending: bool) {
        self.sends_full_sync.store(is_sending, Ordering::SeqCst);
        self.has_new_followers.store(true, Ordering::SeqCst);
    }

    /// Whether a follower may lack the entries that were logged before the next one. Call it under the log's lock, for each entry.
    pub fn poll_new_followers(&self) -> bool {
        self.sends_full_sync.load(Ordering::SeqCst)
            || (self.has_new_followers.load(Ordering::SeqCst)
                && self.has_new_followers.swap(false, Ordering::SeqCst))
    }

    /// Assigns the next log entry a position in each changed scope. Call it under the log's lock. `append` logs these positions and the
    /// entry, and returns the entry with its backlog offset. Returns the positions that replies wait for, and whether to wake the member.
    pub fn log(
        &self,
        changed: Changed,
        append: impl FnOnce(&Note) -> (Bytes, Option<u64>),
    ) -> (Written, bool) {
        let state = &mut *self.state.lock();
        let (mut records, mut wakes) = (Vec::new(), false);
        for ((scope, _), feed) in self.table.iter().zip(&mut state.by_scope) {
            if feed.is_open && changed.contains(scope) {
                feed.end.offset += 1;
                records.push((scope, feed.end));
                wakes |= std::mem::take(&mut feed.wakes_member);
            }
        }
        let note = records
            .iter()
            .map(|(scope, position)| (self.shapes[scope.index()], *position));
        let (entry, log_offset) = append(&Note::Written(note.collect()));
        state.queued_bytes += entry.len() * records.len();
        for &(scope, position) in &records {
            let queued = &mut state.by_scope[scope.index()].queued;
            if state.queued_bytes > QUEUED_BYTES {
                state.queued_bytes -= queued
                    .drain(..)
                    .map(|logged| logged.entry.len())
                    .sum::<usize>();
            }
            queued.push(Logged {
                position,
                entry: entry.clone(),
                log_offset,
                is_filtered: changed.all.is_power_of_two() && !changed.has_keyless,
            });
        }
        if wakes {
            self.has_news.store(true, Ordering::Release);
        }
        records.retain(|(scope, _)| changed.awaited & (1 << scope.index()) != 0);
        (Written(records), wakes)
    }

    /// Whether newly logged writes require running the member's state machine. The call clears the flag.
    pub fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::AcqRel)
    }

    /// The last logged position of each chosen scope, for a client that will wait for followers to reach it. If none is chosen, uses the
    /// scope with the most followers.
    pub fn ends(&self, is_chosen: impl Fn(ScopeIndex) -> bool) -> Written {
        let (feeds, all) = (&mut self.state.lock().by_scope, || {
            self.table.iter().map(|(scope, _)| scope)
        });
        let mut scopes: Vec<_> = all().filter(|scope| is_chosen(*scope)).collect();
        if scopes.is_empty() {
            scopes.extend(
                all()
                    .filter(|scope| feeds[scope.index()].is_open)
                    .max_by_key(|scope| self.good_followers(*scope)),
            );
        }
        scopes
            .iter()
            .for_each(|scope| feeds[scope.index()].is_waited_for = true);
        Written(
            scopes
                .into_iter()
                .map(|scope| (scope, feeds[scope.index()].end))
                .collect(),
        )
    }

    /// How many followers of a scope count for `min_replicas_to_write` now.
    pub fn good_followers(&self, scope: ScopeIndex) -> usize {
        self.good[scope.index()].load(Ordering::Acquire)
    }

    /// The number of followers that have applied `written`, or with `durably` synced it. For several scopes, returns the minimum.
    pub fn followers_with(&self, written: &Written, durably: bool) -> usize {
        let feeds = &self.state.lock().by_scope;
        written
            .0
            .iter()
            .map(|(scope, record)| feeds[scope.index()].count(*record, durably))
            .min()
            .unwrap_or(0)
    }

    /// Whether all connected followers have reached `written`. Bulk writers wait for this, so that the backlog does not overflow.
    pub fn is_consumed(&self, written: &Written) -> bool {
        self.all(written, |feed, record| {
            feed.acks
                .slowest
                .is_none_or(|offset| offset >= record.offset)
        })
    }

    /// Whether `count` followers, and all that may take over (the in-sync set), have the writes in `written`. Also true if this member is
    /// no longer the writer of that term: the caller's lease check then decides.
    pub fn is_replicated(&self, written: &Written, count: usize) -> bool {
        self.all(written, |feed, record| {
            feed.acks.covers(record.offset) && feed.count(record, feed.acks.awaits_syncs) >= count
        })
    }

    /// Hides the `abandoned` writes from reads until the in-sync sets of their scopes have them. `keys` has the hashes of all keys that
    /// they changed, and is `None` if that is unknown. Other scopes are not affected, although they share the log.
    pub fn hide<'a>(
        &self,
        abandoned: impl Iterator<Item = &'a Written>,
        keys: Option<&BTreeSet<u64>>,
    ) {
        let (feeds, mut last) = (&mut self.state.lock().by_scope, BTreeMap::new());
        last.extend(abandoned.flat_map(|written| written.0.iter().copied()));
        for (scope, record) in last {
            let feed = &mut feeds[scope.index()];
            if !feed.is_open || feed.end.term != record.term || feed.acks.covers(record.offset) {
                continue;
            }
            let earlier = feed
                .doubt
                .take()
                .map_or(Some(BTreeSet::new()), |doubt| doubt.keys);
            let keys = earlier.zip(keys).map(|(mut all, keys)| {
                all.extend(keys);
                all
            });
            let offset = record.offset;
            feed.doubt = Some(Doubt { offset, keys });
            self.has_doubts.store(true, Ordering::SeqCst);
        }
    }

    /// Whether any write is [hidden](Feeds::hide).
    #[inline]
    pub fn has_hidden_writes(&self) -> bool {
        self.has_doubts.load(Ordering::SeqCst)
    }

    /// Whether the last write to `key`, which has this `hash`, may be a [hidden](Feeds::hide) one. Without a hash, any key of its scope
    /// counts.
    pub fn is_hidden(&self, key: &[u8], hash: Option<u64>) -> bool {
        let feeds = &self.state.lock().by_scope;
        let doubt = (self.table.lookup(key)).and_then(|scope| feeds[scope.index()].doubt.as_ref());
        doubt.is_some_and(|doubt| {
            (doubt.keys.as_ref().zip(hash)).is_none_or(|(keys, hash)| keys.contains(&hash))
        })
    }

    /// Shows the hidden writes that the in-sync set has by now. Those of a term that has ended are left to the resync.
    fn review_doubts(&self, feeds: &mut [Feed]) {
        if self.has_hidden_writes() {
            for feed in &mut *feeds {
                (feed.doubt).take_if(|doubt| !feed.is_open || feed.acks.covers(doubt.offset));
            }
            let has_doubts = feeds.iter().any(|feed| feed.doubt.is_some());
            self.has_doubts.store(has_doubts, Ordering::SeqCst);
        }
    }

    /// Whether `holds` is true for each position in `written`, ignoring those whose term has ended.
    fn all(&self, written: &Written, holds: impl Fn(&Feed, Position) -> bool) -> bool {
        written.0.iter().all(|(scope, record)| {
            let feed = &self.state.lock().by_scope[scope.index()];
            !feed.is_open || feed.end.term != record.term || holds(feed, *record)
        })
    }

    /// Starts queueing the scope's writes for replication, after position `start`. The caller must have locked all stores and logged all
    /// commits.
    pub(super) fn open(&self, scope: ScopeIndex, start: Position) {
        let feed = &mut self.state.lock().by_scope[scope.index()];
        assert!(!feed.is_open, "a term ends before the next one begins");
        *feed = Feed {
            is_open: true,
            end: start,
            ..Feed::default()
        };
    }

    /// Stops queueing the scope's writes for replication. The caller must have locked all stores and logged all commits.
    pub(super) fn close(&self, scope: ScopeIndex) {
        let feeds = &mut self.state.lock().by_scope;
        assert!(
            std::mem::take(&mut feeds[scope.index()].is_open),
            "a term ends once"
        );
        self.review_doubts(feeds);
        self.good[scope.index()].store(0, Ordering::Release);
    }

    /// Whether the scope's writes are queued for replication.
    pub(super) fn is_open(&self, scope: ScopeIndex) -> bool {
        self.state.lock().by_scope[scope.index()].is_open
    }

    /// Drains the entries logged since the last call. With `awaits`, the scope's next entry wakes the member.
    pub(super) fn take(&self, scope: ScopeIndex, awaits: bool) -> Vec<Logged> {
        let state = &mut *self.state.lock();
        let queued = std::mem::take(&mut state.by_scope[scope.index()].queued);
        state.queued_bytes -= queued
            .iter()
            .map(|logged| logged.entry.len())
            .sum::<usize>();
        state.by_scope[scope.index()].wakes_member |= awaits;
        queued
    }

    pub(super) fn take_waited(&self, scope: ScopeIndex) -> bool {
        std::mem::take(&mut self.state.lock().by_scope[scope.index()].is_waited_for)
    }

    /// Stores the followers' acknowledgements for the threads whose replies wait for them. Returns whether they changed, and the scope's
    /// last offset. Writes after that offset are certain to be checked against the new values.
    pub(super) fn set_acks(&self, scope: ScopeIndex, acks: Acks, good: usize) -> (bool, u64) {
        let feeds = &mut self.state.lock().by_scope;
        let feed = &mut feeds[scope.index()];
        let is_other_count = self.good_followers(scope) != good;
        if is_other_count {
            self.good[scope.index()].store(good, Ordering::Release);
        }
        let (has_changed, end) = (
            std::mem::replace(&mut feed.acks, acks) != feed.acks,
            feed.end.offset,
        );
        self.review_doubts(feeds);
        (has_changed || is_other_count, end)
    }
}

impl Acks {
    /// Whether every follower that may take over has the write at `offset`.
    fn covers(&self, offset: u64) -> bool {
        self.in_sync
            .is_none_or(|acknowledged| acknowledged >= offset)
    }
}

impl Feed {
    fn count(&self, record: Position, durably: bool) -> usize {
        let offsets = self
            .acks
            .followers
            .iter()
            .map(|(applied, durable)| if durably { durable } else { applied });
        offsets
            .filter(|offset| **offset >= record.offset && self.end.term == record.term)
            .count()
    }
}

/// The scope of a logged command's key. `None` for commands without a key.
#[inline]
pub(super) fn scope_of(table: &ScopeTable, effect: Args<'_>) -> Option<ScopeIndex> {
    table.lookup(key_of_effect(effect)?)
}
