//! A large hash: a table of fields, and an index of the expiring fields ordered by deadline.

use super::emit_fields;
use super::field::{Field, OwnField};
use crate::Effects;
use crate::deadline_index::{DeadlineIndex, Record};
use crate::heap::allocated;
use crate::mover::Mover;
use crate::segmented::SegmentedTable;
use crate::value::capture::{
    AnyCapture, Capturable, Capture, Piece, Reader, TableCapture, elements_in,
};
use alloc::vec::Vec;
use kevy_proto::rng::Rng;

/// A large hash.
#[derive(Clone, Debug)]
pub(super) struct Large {
    table: SegmentedTable<OwnField>,
    /// Invariant: it has one record for each field that has a deadline.
    deadlines: DeadlineIndex,
    /// The sum of the fields' allocations.
    fields_bytes: usize,
    capture: Capture<TableCapture>,
}

impl Large {
    /// Creates an empty hash, with `seed` for its hash function.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            table: SegmentedTable::new(seed),
            deadlines: DeadlineIndex::default(),
            fields_bytes: 0,
            capture: Capture::default(),
        }
    }

    /// Number of fields.
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Number of fields that have expired but that were not yet removed.
    pub(super) fn due_len(&self, now_ms: i64) -> usize {
        self.deadlines
            .due(now_ms)
            .map_or(0, |_| self.deadlines.within(0..now_ms).count())
    }

    pub(super) fn is_all_due(&self, now_ms: i64) -> bool {
        self.deadlines.are_all_due(self.len(), now_ms)
    }

    /// Bytes on the heap, those of this struct included.
    pub(super) fn heap_bytes(&self) -> usize {
        allocated(size_of::<Self>())
            + self.table.heap_bytes()
            + self.fields_bytes
            + self.deadlines.heap_bytes()
    }

    /// The total size of the fields' allocations.
    pub(super) fn fields_bytes(&self) -> usize {
        self.fields_bytes
    }

    pub(super) fn is_captured(&mut self) -> bool {
        self.capture.is_active()
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.table
            .relocate(mover, |mover, field| field.relocate(mover));
        self.deadlines.relocate(mover);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Field<'_>> {
        self.table.iter().map(OwnField::field)
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        self.table.get_by_key(name).map(OwnField::field)
    }

    /// Adds a field or replaces it; says whether it is new.
    pub(super) fn set(&mut self, field: Field<'_>) -> bool {
        self.preserve(field.name);
        let (hash, place) = self.table.place_of(field.name);
        let Some(own) = place.and_then(|place| self.table.get_mut(place)) else {
            let own = OwnField::new(field);
            self.fields_bytes += own.heap_bytes();
            self.table.insert(hash, own);
            self.deadline_changed(hash, None, field.deadline);
            return true;
        };
        let before = own.field().deadline;
        self.fields_bytes -= own.heap_bytes();
        own.replace(field);
        self.fields_bytes += own.heap_bytes();
        self.deadline_changed(hash, before, field.deadline);
        false
    }

    /// Removes a field; says whether it was there.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        self.preserve(name);
        let (hash, place) = self.table.place_of(name);
        let Some(own) = place.and_then(|place| self.table.remove(hash, place)) else {
            return false;
        };
        self.fields_bytes -= own.heap_bytes();
        self.deadline_changed(hash, own.field().deadline, None);
        true
    }

    /// Removes up to `budget` fields that have expired, the earliest first; returns their names.
    pub(super) fn remove_due(&mut self, now_ms: i64, budget: usize) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        while names.len() < budget
            && let Some(record) = self.deadlines.due(now_ms)
        {
            let found = record.find(&self.table, |own| own.field().deadline);
            let own = found.and_then(|(_, place)| self.table.get(place));
            let name = own.expect("each record has a field").field().name.to_vec();
            self.remove(&name);
            names.push(name);
        }
        names
    }

    /// The earliest deadline of a field.
    pub(super) fn next_deadline(&self) -> Option<i64> {
        self.deadlines.first().map(Record::deadline_ms)
    }

    /// One step of a scan, as [`SegmentedTable::scan`].
    pub(super) fn scan(&self, from: u64, count: usize) -> (Vec<Field<'_>>, Option<u64>) {
        let (found, next) = self.table.scan(from, count);
        (found.into_iter().map(OwnField::field).collect(), next)
    }

    /// A random field.
    pub(super) fn random(&self, rng: &mut Rng) -> Option<Field<'_>> {
        let place = self.table.random(rng)?;
        self.table.get(place).map(OwnField::field)
    }

    /// Different random fields, as [`SegmentedTable::sample`].
    pub(super) fn sample(&self, count: usize, rng: &mut Rng) -> Vec<Field<'_>> {
        let chosen = self.table.sample(count, rng);
        chosen.into_iter().map(OwnField::field).collect()
    }

    /// Saves a field's old state for running snapshots and transfers. Must be called before the
    /// field is added, changed or removed.
    #[inline]
    fn preserve(&mut self, name: &[u8]) {
        for capture in self.capture.all() {
            capture.preserve(&self.table, name, |key, own, effects| {
                emit_fields(key, || core::iter::once(own.field()), effects);
            });
        }
    }

    #[inline]
    fn deadline_changed(&mut self, hash: u64, before: Option<i64>, after: Option<i64>) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.deadlines.remove(Record::new(before, hash));
        }
        if let Some(after) = after {
            self.deadlines.add(Record::new(after, hash));
        }
    }
}

impl Capturable for Large {
    fn begin_capture(&mut self, reader: &Reader, _: &mut Effects, _: &mut Effects) {
        self.capture.begin(reader, TableCapture::new(reader.key()));
    }

    fn emit_piece(
        &mut self,
        reader: &Reader,
        bytes: usize,
        effects: &mut Effects,
    ) -> Option<Piece> {
        let count = elements_in(bytes, self.len(), self.heap_bytes());
        self.capture.emit_replaced(reader, effects);
        let (fields, is_last) = self.capture.get(reader)?.advance(&self.table, count);
        emit_fields(
            reader.key(),
            || fields.iter().map(|own| own.field()),
            effects,
        );
        Some(self.capture.after_piece(reader, is_last))
    }

    fn capture(&mut self) -> &mut dyn AnyCapture {
        &mut self.capture
    }
}
