//! A module type's value as the keyspace holds it.

use super::{ModuleValue, Rebuilder};
use crate::Effects;
use crate::heap::allocated;
use crate::keyspace::LARGE_VALUE_BYTES;
use crate::mover::Mover;
use crate::value::capture::{AnyCapture, Capturable, Capture, CaptureState, Piece, Reader};
use alloc::boxed::Box;
use core::any::Any;

/// The approximate maximum size of each command that rebuilds a module value. Larger values are split, so that no
/// argument exceeds the `proto-max-bulk-len` of a replica.
const COMMAND_BYTES: usize = 1 << 20;

/// A value of any module type, with the state of the snapshots and transfers that are reading it.
#[derive(Debug)]
pub(crate) struct Stored<T: ?Sized = dyn ModuleValue> {
    captures: Capture<Box<dyn Rebuilder>>,
    value: T,
}

impl CaptureState for Box<dyn Rebuilder> {}

impl Stored {
    pub(crate) fn new(value: impl ModuleValue) -> Box<Self> {
        let captures = Capture::default();
        Box::new(Stored { captures, value })
    }

    pub(crate) fn value(&self) -> &dyn ModuleValue {
        &self.value
    }

    pub(crate) fn downcast<T: ModuleValue>(&self) -> Option<&T> {
        (&self.value as &dyn Any).downcast_ref()
    }

    pub(crate) fn downcast_mut<T: ModuleValue>(&mut self) -> Option<&mut T> {
        // Called for its side effect: it frees the copies of the value that were kept for cancelled snapshots and transfers.
        self.captures.is_active();
        (&mut self.value as &mut dyn Any).downcast_mut()
    }

    #[inline(never)]
    pub(crate) fn heap_bytes(&self) -> usize {
        allocated(size_of_val(self)) + self.value.heap_bytes()
    }

    /// Emits the commands that rebuild the value under `key`, which must not exist.
    pub(crate) fn emit_rebuild(&self, key: &[u8], effects: &mut Effects) {
        let mut rebuilder = self.value.rebuilder();
        while rebuilder.emit_piece(key, COMMAND_BYTES, effects) == Piece::NotLast
            && effects.wanted()
        {}
    }

    pub(crate) fn relocate(self: &mut Box<Self>, mover: &mut Mover<'_>) {
        self.value.relocate(mover);
        // A `Box<dyn ModuleValue>` can be reallocated only by cloning the value, so do that only for a small one.
        let bytes = self.heap_bytes();
        if bytes < LARGE_VALUE_BYTES
            && !self.captures.is_active()
            && mover.wants::<Self>(self)
            && let copy = self.value.copy()
            && copy.heap_bytes() == bytes
        {
            mover.replace(self, copy);
        }
    }
}

impl Clone for Box<Stored> {
    fn clone(&self) -> Self {
        self.value.copy()
    }
}

impl Capturable for Box<Stored> {
    fn begin_capture(&mut self, reader: &Reader, _: &mut Effects, _: &mut Effects) {
        self.captures.begin(reader, self.value.rebuilder());
    }

    fn emit_piece(
        &mut self,
        reader: &Reader,
        bytes: usize,
        effects: &mut Effects,
    ) -> Option<Piece> {
        let rebuilder = self.captures.get(reader)?;
        let piece = rebuilder.emit_piece(reader.key(), bytes.min(COMMAND_BYTES), effects);
        Some(self.captures.after_piece(reader, piece == Piece::Last))
    }

    fn capture(&mut self) -> &mut dyn AnyCapture {
        &mut self.captures
    }
}
