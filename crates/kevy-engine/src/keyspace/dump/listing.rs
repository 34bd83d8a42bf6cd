//! Listings: dumps that give only the names of the keys, so that `KEYS` and a large `SCAN` can run in steps.

use super::{Backlog, Dump, DumpReader, Location, Walk};
use crate::commands::NameFilter;
use crate::keyspace::frontier::Frontier;
use crate::keyspace::{Cursor, Entry, ExpiryMode, Keyspace};
use crate::rdb::file::FileVersion;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder, RespVersion};
use kevy_proto::time::Now;

/// One step of a listing ends after the hash table segment in which it has passed this many keys.
const KEYS_PER_STEP: usize = 1024;

/// A handle to one listing, which may span several keyspaces. Dropping it cancels the listing.
#[derive(Debug)]
pub struct Listing {
    reader: DumpReader,
    filter: Arc<NameFilter>,
    now: Now,
}

/// A part of a listing's result.
#[derive(Debug, Default)]
pub struct Names {
    /// The number of names.
    pub count: usize,
    /// The names, as RESP bulk strings.
    pub encoded: BytesMut,
    /// The matching keys that have expired and are not removed yet.
    pub expired: Vec<Vec<u8>>,
}

/// The state of a listing in one keyspace.
#[derive(Debug)]
pub(super) struct Lister {
    filter: Arc<NameFilter>,
    now: Now,
    hides_expired_fields: bool,
    names: Names,
}

impl Lister {
    pub(super) fn write(&mut self, entry: &Entry) {
        if self.filter.accepts(entry) {
            self.write_accepted(entry);
        }
    }

    fn write_accepted(&mut self, entry: &Entry) {
        if crate::keyspace::is_due(entry, self.now) {
            self.names.expired.push(entry.key().to_vec());
        } else if !(self.hides_expired_fields && entry.has_only_expired_fields(self.now)) {
            self.names.count += 1;
            Encoder::new(&mut self.names.encoded, RespVersion::V2).bulk(entry.key());
        }
    }
}

impl Listing {
    /// Parses a `KEYS` or `SCAN` request, and returns its listing with its cursor and count. Returns `None` if the request is invalid.
    pub fn parse(args: Args<'_>, now: Now) -> Option<(Self, Cursor, usize)> {
        let (filter, cursor, count) = NameFilter::parse(args)?;
        let reader = DumpReader::new(FileVersion::Redis7_0, now.unix, usize::MAX);
        let filter = Arc::new(filter);
        Some((
            Self {
                reader,
                filter,
                now,
            },
            cursor,
            count,
        ))
    }
}

impl Keyspace {
    /// Begins to list about `count` keys of the selected database as they are now, from the scan position `from` on. Reduces `count`
    /// by their number, and returns the cursor after them.
    pub fn begin_listing(&mut self, listing: &Listing, from: u64, count: &mut usize) -> Cursor {
        let (spans, next) = self.scan_spans(from, count);
        let walks = spans.into_iter().rev().map(|(id, positions)| Walk {
            database: id.database,
            table: Location::Live(id),
            frontier: Frontier::over(&self.table, positions),
            large: VecDeque::new(),
        });
        let lister = Lister {
            filter: Arc::clone(&listing.filter),
            now: listing.now,
            hides_expired_fields: self.expiry_mode == ExpiryMode::Hide
                || !self.foreign.prefixes.is_empty(),
            names: Names::default(),
        };
        let dump = Dump {
            reader: Arc::downgrade(&listing.reader.0),
            walks: walks.collect(),
            backlog: Backlog {
                lister: Some(Box::new(lister)),
                ..self.empty_backlog(&listing.reader)
            },
        };
        self.dumps.push(dump);
        next
    }

    /// Returns the next names, and whether they are the last. Returns `None` if this is not the keyspace in which the listing began.
    pub fn advance_listing(&mut self, listing: &Listing) -> Option<(Names, bool)> {
        let mut dump = self.take_dump(&listing.reader)?;
        let lister = dump.backlog.lister.as_mut()?;
        // Simulations set `large_value_bytes` very low, so that even a small table takes several steps.
        let mut left = KEYS_PER_STEP.min(self.large_value_bytes);
        while left > 0
            && let Some(walk) = dump.walks.last_mut()
        {
            let table = self.walked_table(walk.table);
            let passed = table.map(|table| {
                let wanted = |entry: &Entry| listing.filter.accepts(entry);
                (walk.frontier)
                    .advance_unsorted(table, wanted, |entry| lister.write_accepted(entry))
            });
            left = left.saturating_sub(passed.unwrap_or(0).max(1));
            if passed.is_none() || walk.frontier.is_at_end() {
                dump.walks.pop();
            }
        }
        let (names, is_done) = (core::mem::take(&mut lister.names), dump.walks.is_empty());
        if is_done {
            self.end_abandoned_dumps();
        } else {
            self.dumps.push(dump);
        }
        Some((names, is_done))
    }

    /// Removes the [expired](Names::expired) keys that a listing of the selected database has met, as any read would.
    pub fn expire_listed(&mut self, names: &Names, now: Now, effects: &mut crate::Effects) {
        self.expire_found(&names.expired, now, effects);
    }
}
