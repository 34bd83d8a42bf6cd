//! A large set: a table of members.

use crate::Effects;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::raw::CompactBytes;
use crate::segmented::SegmentedTable;
use crate::value::capture::{
    AnyCapture, Capturable, Capture, Piece, Reader, TableCapture, elements_in,
};
use crate::value::emit_in_batches;
use alloc::vec::Vec;
use kevy_proto::rng::Rng;

/// A large set.
#[derive(Clone, Debug)]
pub(super) struct Large {
    table: SegmentedTable<CompactBytes<9>>,
    /// The sum of the members' allocations.
    member_bytes: usize,
    capture: Capture<TableCapture>,
}

impl Large {
    /// Creates an empty set, with `seed` for its hash function.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            table: SegmentedTable::new(seed),
            member_bytes: 0,
            capture: Capture::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Bytes on the heap, those of this struct included.
    pub(super) fn heap_bytes(&self) -> usize {
        allocated(size_of::<Self>()) + self.table.heap_bytes() + self.member_bytes
    }

    /// The total size of the members' allocations.
    pub(super) fn member_bytes(&self) -> usize {
        self.member_bytes
    }

    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method is not general over lifetimes"
    )]
    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.table
            .relocate(mover, |mover, member| mover.move_bytes(member));
    }

    pub(super) fn contains(&self, member: &[u8]) -> bool {
        self.table.get_by_key(member).is_some()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.table.iter().map(|member| &**member)
    }

    /// Adds a member; says whether it is new.
    pub(super) fn add(&mut self, member: &[u8]) -> bool {
        let (hash, place) = self.table.place_of(member);
        if place.is_some() {
            return false;
        }
        self.preserve(member);
        let member = CompactBytes::from(member);
        self.member_bytes += member.heap_bytes();
        self.table.insert(hash, member);
        true
    }

    /// Removes a member; says whether it was there.
    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        self.preserve(member);
        let removed = self.table.remove_by_key(member);
        self.member_bytes -= removed.as_ref().map_or(0, CompactBytes::heap_bytes);
        removed.is_some()
    }

    pub(super) fn is_captured(&mut self) -> bool {
        self.capture.is_active()
    }

    /// Saves a member's old state for running snapshots and transfers. Must be called before the
    /// member is added or removed.
    #[inline]
    fn preserve(&mut self, member: &[u8]) {
        for capture in self.capture.all() {
            capture.preserve(&self.table, member, |key, _, effects| {
                effects.emit(&[b"SADD", key, member]);
            });
        }
    }

    pub(super) fn random(&self, rng: &mut Rng) -> Option<&[u8]> {
        let place = self.table.random(rng)?;
        self.table.get(place).map(|member| &**member)
    }

    /// Different random members, as [`SegmentedTable::sample`].
    pub(super) fn sample(&self, count: usize, rng: &mut Rng) -> Vec<&[u8]> {
        let chosen = self.table.sample(count, rng).into_iter();
        chosen.map(|member| &**member).collect()
    }

    /// One step of a scan, as [`SegmentedTable::scan`].
    pub(super) fn scan(&self, from: u64, count: usize) -> (Vec<&[u8]>, Option<u64>) {
        let (found, next) = self.table.scan(from, count);
        (found.into_iter().map(|member| &**member).collect(), next)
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
        let (members, is_last) = self.capture.get(reader)?.advance(&self.table, count);
        emit_in_batches(
            effects,
            b"SADD",
            reader.key(),
            members.iter().map(|member| &member[..]),
        );
        Some(self.capture.after_piece(reader, is_last))
    }

    fn capture(&mut self) -> &mut dyn AnyCapture {
        &mut self.capture
    }
}
