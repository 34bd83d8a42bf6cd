//! A scope's replication backlog. Its *records* are the log entries that change it: the newest are in memory, and older ones on disk.
//!
//! A follower logs each record unchanged, so any member can serve a partial resync to another, even after a restart.

use super::context::Context;
use super::feeds::{Logged, scope_of};
use crate::LinkId;
use crate::keys::{entries_of, stem};
use bytes::{Bytes, BytesMut};
use kevy_elect::scope::{ScopeIndex, ScopeTable};
use kevy_log::{BacklogReader, DiskOperation, DiskResult, DiskTask, Journal};
use kevy_proto::domain::Position;
use kevy_proto::log::units::push_selected_units;
use kevy_proto::log::{SCOPED, Scoped, push_request, split_effect};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::UnixMillis;
use kevy_replicate::Ageing;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The maximum bytes of backlog in memory: per scope, and for all scopes together.
const TAIL_BYTES: (usize, usize) = (4 * 1024 * 1024, 16 * 1024 * 1024);
/// The part of the backlog that is held in memory is limited to the backlog size divided by this.
const TAIL_PART: usize = 8;
/// The spacing in bytes of the sparse index into the on-disk backlog, and that index's maximum length.
const INDEX: (usize, usize) = (512 * 1024, 4096);
/// How many bytes of the on-disk backlog are read at a time.
const READ_BYTES: usize = 512 * 1024;

pub(super) type Record = (Position, Bytes);

/// The requested log entries are no longer in the backlog.
#[derive(Debug)]
pub(super) struct Gone;

/// The in-memory part of one scope's replication backlog.
#[derive(Debug, Default)]
pub(super) struct Tail {
    /// The scope's newest log entries, without gaps.
    records: VecDeque<Logged>,
    bytes: usize,
    /// A sparse index from offsets in the scope's replication stream to offsets in the shared log.
    index: VecDeque<(u64, u64)>,
    unindexed_bytes: usize,
    ageing: Ageing,
}

/// The disk readers for connections that need records that are no longer in memory. They are served round-robin.
#[derive(Debug, Default)]
pub(super) struct Readers {
    by_link: BTreeMap<LinkId, Reader>,
    last_served: Option<LinkId>,
}

#[derive(Debug)]
struct Reader {
    scope: ScopeIndex,
    inner: BacklogReader,
    /// The next offset to scan in the shared log, and the next offset to find in the scope's replication stream.
    next_entry: u64,
    next_record: u64,
    /// The records from the last disk read. The next read starts only after they are consumed.
    found: VecDeque<Record>,
    is_gone: bool,
}

fn cost(entry: &Bytes) -> usize {
    entry.len() + size_of::<Logged>()
}

/// Filters a log entry, keeping only the writes to `scope`.
fn select(table: &ScopeTable, scope: ScopeIndex, entry: &Bytes) -> Bytes {
    let (mut selected, mut has_others) = (BytesMut::new(), false);
    if let Some(requests) = entries_of(entry).next() {
        requests.for_each(|effect| has_others |= scope_of(table, effect) != Some(scope));
        if has_others {
            let key = stem(table, scope);
            push_selected_units(&mut selected, &requests, key, |effect, encoded, out| {
                if scope_of(table, effect) == Some(scope) {
                    out.extend_from_slice(encoded);
                } else if let Some(narrowed) = narrow(table, scope, effect) {
                    push_request(out, narrowed.args());
                } else {
                    return false;
                }
                true
            });
            return selected.freeze();
        }
    }
    entry.clone()
}

/// If `effect` is a `FLUSH*` or `SWAPDB` that affects `scope`, restricts it to that scope, because each scope has its own stream.
fn narrow(table: &ScopeTable, scope: ScopeIndex, effect: Args<'_>) -> Option<RequestBuffer> {
    let (scoped, own) = (Scoped::parse(effect)?, stem(table, scope));
    scoped.selects(own).then(|| {
        let tag = effect
            .iter()
            .take(effect.len() - split_effect(effect).1.len());
        let mut narrowed = RequestBuffer::from_slices(tag.chain([SCOPED]));
        let stems = table.iter().map(|(other, _)| stem(table, other));
        let inner = stems.filter(|other| !other.is_empty() && other.starts_with(own));
        for prefix in inner.chain([&b""[..]]) {
            narrowed.push(&Scoped::rule(prefix, prefix != own).collect::<Vec<_>>());
        }
        for word in scoped.request().iter() {
            narrowed.push(word);
        }
        narrowed
    })
}

/// Collects records until their total size reaches `most_bytes`.
fn batch(most_bytes: usize, mut records: impl Iterator<Item = Record>) -> Vec<Record> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < most_bytes
        && let Some(record) = records.next()
    {
        bytes += cost(&record.1);
        batch.push(record);
    }
    batch
}

impl Tail {
    pub(super) fn push(&mut self, record: Logged) {
        if self
            .records
            .back()
            .is_some_and(|last| last.position.offset + 1 != record.position.offset)
        {
            (self.records, self.bytes) = (VecDeque::new(), 0);
        }
        self.bytes += cost(&record.entry);
        self.unindexed_bytes += cost(&record.entry);
        if let Some(log_offset) = record
            .log_offset
            .filter(|_| self.index.is_empty() || self.unindexed_bytes >= INDEX.0)
        {
            self.index.drain(..self.index.len().saturating_sub(INDEX.1));
            self.index.push_back((record.position.offset, log_offset));
            self.unindexed_bytes = 0;
        }
        self.records.push_back(record);
    }

    /// Drops the records that are [too old](Ageing), but none after the offset `sent`.
    pub(super) fn expire(&mut self, period: Duration, now: UnixMillis, sent: u64) {
        let last = self.records.back().map_or(0, |last| last.position.offset);
        let expired = self.ageing.advance(last, period, now).min(sent);
        while let Some(oldest) = self
            .records
            .pop_front_if(|oldest| oldest.position.offset <= expired)
        {
            self.bytes -= cost(&oldest.entry);
        }
    }
}

impl Context {
    /// Drops a scope's oldest backlog entries from memory until it is within its limit. `needs` has an `(offset, bytes)` pair per
    /// follower, which raises the limit to `bytes` for the entries after `offset`. Returns whether a follower's need stopped the trimming.
    pub(super) fn trim_tail(&mut self, scope: ScopeIndex, needs: &[(u64, usize)]) -> bool {
        let limit = TAIL_BYTES
            .0
            .min(TAIL_BYTES.1 / self.copies.len())
            .min(self.policy.backlog_bytes / TAIL_PART);
        let tail = &mut self.copies[scope.index()].tail;
        while tail.bytes > limit
            && let Some(oldest) = tail.records.front()
        {
            // Compare a follower's byte limit with the backlog size without the oldest entry. Otherwise a single entry above the limit
            // would be dropped before the follower could get it.
            let rest = tail.bytes - cost(&oldest.entry);
            if needs
                .iter()
                .any(|(offset, bytes)| *offset < oldest.position.offset && rest <= *bytes)
            {
                return true;
            }
            tail.bytes = rest;
            tail.records.pop_front();
        }
        false
    }

    /// Returns the next backlog entries after `offset` for connection `link`. Empty if there are no more, or a disk read is pending.
    pub(super) fn read_records(
        &mut self,
        scope: ScopeIndex,
        link: LinkId,
        offset: u64,
    ) -> Result<Vec<Record>, Gone> {
        let (most_bytes, table, copy) = (
            self.records_bytes(),
            self.router.table(),
            &mut self.copies[scope.index()],
        );
        let (
            end,
            Tail {
                records,
                bytes,
                index,
                ..
            },
        ) = (copy.end(), &mut copy.tail);
        assert!(
            records
                .back()
                .is_none_or(|last| last.position.offset == end),
            "the backlog ends where the copy ends"
        );
        let before_tail = records
            .front()
            .map_or(end, |first| first.position.offset - 1);
        if let Some(skipped) = offset.checked_sub(before_tail) {
            self.readers.forget(link);
            return Ok(batch(
                most_bytes,
                records.iter_mut().skip(skipped as usize).map(|record| {
                    if std::mem::replace(&mut record.is_filtered, true) {
                        debug_assert_eq!(select(table, scope, &record.entry), record.entry);
                    } else {
                        let selected = select(table, scope, &record.entry);
                        *bytes = *bytes - record.entry.len() + selected.len();
                        record.entry = selected;
                    }
                    (record.position, record.entry.clone())
                }),
            ));
        }
        let reader = self.readers.by_link.entry(link).or_insert_with(|| Reader {
            scope,
            inner: BacklogReader::default(),
            next_entry: index
                .iter()
                .rfind(|(record, _)| *record <= offset + 1)
                .map_or(0, |(_, entry)| *entry),
            next_record: offset + 1,
            found: VecDeque::new(),
            is_gone: !self.has_backlog,
        });
        if reader.is_gone && reader.found.is_empty() {
            self.readers.forget(link);
            return Err(Gone);
        }
        Ok(batch(
            most_bytes,
            std::iter::from_fn(|| reader.found.pop_front()),
        ))
    }

    /// Handles the result of the read that [`Readers::poll`] requested.
    pub(super) fn handle_backlog_read(&mut self, result: &DiskResult) {
        let reader = self
            .readers
            .last_served
            .and_then(|link| self.readers.by_link.get_mut(&link));
        let Some(Reader {
            scope,
            inner,
            next_entry,
            next_record,
            found,
            is_gone,
        }) = reader
        else {
            return;
        };
        let (shape, history) = (
            self.group.domains()[scope.index()].shape(),
            self.copies[scope.index()].history(),
        );
        let read = inner.handle_noted(result.clone(), |log_offset, records, entry| {
            *next_entry = (*next_entry).max(log_offset + 1);
            // Skip entries that this member logged under an earlier writer, and that a resync has since discarded.
            let mut positions = records
                .iter()
                .filter(|(other, _)| *other == shape)
                .map(|(_, position)| *position);
            match positions
                .find(|position| history.is_some_and(|history| history.includes(*position)))
            {
                Some(position) if position.offset == *next_record => {
                    found.push_back((position, select(self.router.table(), *scope, &entry)));
                    *next_record += 1;
                }
                Some(position) => *is_gone |= position.offset > *next_record,
                None => {}
            }
        });
        if let Err(fault) = read {
            tracing::warn!(
                "Cannot read the backlog in {fault}. A follower that needs this part gets a full sync"
            );
            *is_gone = true;
        }
    }
}

impl Reader {
    fn is_due(&self) -> bool {
        self.found.is_empty() && !self.is_gone
    }
}

impl Readers {
    pub(super) fn is_due(&self) -> bool {
        self.by_link.values().any(Reader::is_due)
    }

    pub(super) fn forget(&mut self, link: LinkId) {
        self.by_link.remove(&link);
        self.last_served.take_if(|last| *last == link);
    }

    pub(super) fn poll(&mut self, journal: &Journal) -> Option<DiskOperation> {
        let mut due: Vec<_> = self
            .by_link
            .iter_mut()
            .filter(|(_, reader)| reader.is_due())
            .collect();
        // Serve the readers round-robin, starting after the one that was served last.
        due.sort_by_key(|(link, _)| Some(**link) <= self.last_served);
        due.into_iter().find_map(|(link, reader)| {
            let range = journal
                .backlog()
                .filter(|range| reader.next_entry.max(range.first) <= range.last);
            reader.is_gone = range.is_none();
            let operation =
                reader
                    .inner
                    .poll(journal, reader.next_entry.max(range?.first), READ_BYTES)?;
            self.last_served = Some(*link);
            Some(DiskOperation {
                task: DiskTask::Scopes,
                ..operation
            })
        })
    }
}
