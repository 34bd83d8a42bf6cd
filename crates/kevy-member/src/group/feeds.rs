//! Turns log entries into the records of the scopes that this member writes.
//!
//! A commit only notes which scopes it has changed. Whoever turns commits into a log entry numbers that entry as the next record of
//! each of these scopes, and leaves it here for the member.

use super::table::shapes;
use crate::keys::stem;
use bytes::Bytes;
use kevy_proto::domain::{Note, Position, Shape};
use kevy_proto::log::{Scoped, is_label, key_of_effect};
use kevy_proto::resp::Args;
use kevy_scope::{ScopeIndex, ScopeTable};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// How many bytes of entries wait for a member that a slow command holds up. It reads older ones from the log.
const QUEUED_BYTES: usize = 256 * 1024 * 1024;

/// What a member shares with the threads that write.
#[derive(Debug)]
pub struct Feeds {
    table: ScopeTable,
    shapes: Vec<Shape>,
    state: Mutex<State>,
    /// For each scope, how many followers are within `min_replicas_max_lag_ms`.
    good: Box<[AtomicUsize]>,
    has_news: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    by_scope: Vec<Feed>,
    queued_bytes: usize,
    /// The member is to be woken by the next record.
    is_awaited: bool,
}

#[derive(Debug, Default)]
struct Feed {
    is_open: bool,
    /// The last record.
    end: Position,
    queued: Vec<Logged>,
    /// A client has asked how far the followers are.
    is_waited_for: bool,
    acks: Acks,
}

/// An entry of the log that holds a record.
#[derive(Clone, Debug)]
pub(super) struct Logged {
    pub(super) position: Position,
    pub(super) entry: Bytes,
    /// The entry's offset in the log's backlog.
    pub(super) log_offset: Option<u64>,
}

/// What the followers of a scope have acknowledged.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Acks {
    /// The applied and the durable offset of each follower with a whole copy.
    pub(super) followers: Vec<(u64, u64)>,
    /// The least offset in the in-sync set, if that has a follower.
    pub(super) in_sync: Option<u64>,
    /// The least offset that a connected follower has reached, also in a full sync.
    pub(super) slowest: Option<u64>,
}

/// The scopes that some commits have changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    all: u128,
    /// The scopes that a client has written. Nobody waits for the replication of an expiry.
    awaited: u128,
}

impl Changed {
    /// Whether no scope has changed.
    pub fn is_empty(self) -> bool {
        self.all == 0
    }

    /// Whether `scope` has changed.
    pub fn contains(self, scope: ScopeIndex) -> bool {
        self.all & (1 << scope.index()) != 0
    }

    /// One bit for each changed scope, at its index modulo 64.
    pub fn folded(self) -> u64 {
        (self.all | self.all >> 64) as u64
    }

    /// Replies are to wait until followers have these changes.
    pub fn await_followers(&mut self) {
        self.awaited = self.all;
    }

    /// Adds the scopes of `other`.
    pub fn merge(&mut self, other: Self) {
        (self.all, self.awaited) = (self.all | other.all, self.awaited | other.awaited);
    }
}

/// The position of one record in each of several scopes, for which a reply may wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written(Vec<(ScopeIndex, Position)>);

impl Feeds {
    /// Creates the feeds, all closed.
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
            table,
        }
    }

    /// Adds the scopes of an effect to `changed`.
    #[inline]
    pub fn note(&self, effect: Args<'_>, changed: &mut Changed) {
        if let Some(scope) = scope_of(&self.table, effect) {
            changed.all |= 1 << scope.index();
        } else if let Some(scoped) = Scoped::parse(effect) {
            for (scope, _) in self.table.iter() {
                changed.all |=
                    u128::from(scoped.selects(stem(&self.table, scope))) << scope.index();
            }
        }
    }

    /// Numbers the next log entry, under the log's lock. `append` logs the note and the entry, and returns the entry with its
    /// offset in the backlog. Returns the records that replies wait for, and whether the member has to be woken.
    pub fn log(
        &self,
        changed: Changed,
        append: impl FnOnce(&Note) -> (Bytes, Option<u64>),
    ) -> (Written, bool) {
        let state = &mut *self.state.lock();
        let mut records = Vec::new();
        for ((scope, _), feed) in self.table.iter().zip(&mut state.by_scope) {
            if feed.is_open && changed.contains(scope) {
                feed.end.offset += 1;
                records.push((scope, feed.end));
            }
        }
        let note = records
            .iter()
            .map(|(scope, position)| (self.shapes[scope.index()], *position));
        let (entry, log_offset) = append(&Note::Records(note.collect()));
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
            });
        }
        let wakes = !records.is_empty() && std::mem::take(&mut state.is_awaited);
        if wakes {
            self.has_news.store(true, Ordering::Release);
        }
        records.retain(|(scope, _)| changed.awaited & (1 << scope.index()) != 0);
        (Written(records), wakes)
    }

    /// Whether the member has to be driven because of new records. Asking resets it.
    pub fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::AcqRel)
    }

    /// The last record of each chosen scope, or else of the scope with the most followers. Commits count once they are logged.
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

    /// The number of followers that have applied `written`, or with `durably` synced it. Of several
    /// scopes, the lowest number counts.
    pub fn followers_with(&self, written: &Written, durably: bool) -> usize {
        let feeds = &self.state.lock().by_scope;
        written
            .0
            .iter()
            .map(|(scope, record)| feeds[scope.index()].count(*record, durably))
            .min()
            .unwrap_or(0)
    }

    /// Whether no connected follower still needs `written`. A writer of much data waits for that, or the backlog would overflow.
    pub fn is_consumed(&self, written: &Written) -> bool {
        self.all(written, |feed, record| {
            feed.acks
                .slowest
                .is_none_or(|offset| offset >= record.offset)
        })
    }

    /// Whether `written` is on `count` followers, and on the whole in-sync set. The view decides about a term that has ended.
    pub fn is_replicated(&self, written: &Written, count: usize) -> bool {
        self.all(written, |feed, record| {
            feed.acks
                .in_sync
                .is_none_or(|offset| offset >= record.offset)
                && feed.count(record, false) >= count
        })
    }

    /// Whether `holds` is true of each record whose term still lasts.
    fn all(&self, written: &Written, holds: impl Fn(&Feed, Position) -> bool) -> bool {
        written.0.iter().all(|(scope, record)| {
            let feed = &self.state.lock().by_scope[scope.index()];
            !feed.is_open || feed.end.term != record.term || holds(feed, *record)
        })
    }

    /// Opens the feed: later commits become the records after `start`. The caller has locked all
    /// stores and logged all commits.
    pub(super) fn open(&self, scope: ScopeIndex, start: Position) {
        self.state.lock().by_scope[scope.index()] = Feed {
            is_open: true,
            end: start,
            ..Feed::default()
        };
    }

    /// Closes the feed. The caller has locked all stores and logged all commits.
    pub(super) fn close(&self, scope: ScopeIndex) {
        self.state.lock().by_scope[scope.index()].is_open = false;
        self.good[scope.index()].store(0, Ordering::Release);
    }

    /// Takes the entries that were logged since the last call. With `awaits`, the next one wakes the member.
    pub(super) fn take(&self, scope: ScopeIndex, awaits: bool) -> Vec<Logged> {
        let state = &mut *self.state.lock();
        let queued = std::mem::take(&mut state.by_scope[scope.index()].queued);
        state.queued_bytes -= queued
            .iter()
            .map(|logged| logged.entry.len())
            .sum::<usize>();
        state.is_awaited |= awaits;
        queued
    }

    pub(super) fn take_waited(&self, scope: ScopeIndex) -> bool {
        std::mem::take(&mut self.state.lock().by_scope[scope.index()].is_waited_for)
    }

    /// Publishes the followers' acknowledgements. Returns whether they changed, and the last record that the previous
    /// ones may have released to a client.
    pub(super) fn set_acks(&self, scope: ScopeIndex, acks: Acks, good: usize) -> (bool, u64) {
        let feed = &mut self.state.lock().by_scope[scope.index()];
        let is_other_count = self.good_followers(scope) != good;
        if is_other_count {
            self.good[scope.index()].store(good, Ordering::Release);
        }
        (
            std::mem::replace(&mut feed.acks, acks) != feed.acks || is_other_count,
            feed.end.offset,
        )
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

/// The scope whose followers get an effect on one key.
#[inline]
pub(super) fn scope_of(table: &ScopeTable, effect: Args<'_>) -> Option<ScopeIndex> {
    table.lookup(key_of_effect(effect).filter(|_| !is_label(effect))?)
}
