//! A string that changes in place: what `APPEND`, `SETRANGE`, `SETBIT` and `BITFIELD` write to.

use super::StoredValue::Core;
use super::blob::{Blob, Parts};
use super::{Encoding, Entry, Value};
use crate::heap::allocated;
use crate::value::string::StringCaptures;
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::resp::ErrorReply;

/// Up to this size a growing string doubles; beyond, it grows by an eighth.
const DOUBLE_BELOW_BYTES: usize = 1 << 20;

/// Write access to the bytes of one string. The string's encoding becomes `raw`.
#[derive(Debug)]
pub struct StringMut<'a> {
    bytes: &'a mut Vec<u8>,
    /// The copy-on-write states of the snapshots and transfers that are serializing the string. Only a `LongString` has any.
    captures: Option<&'a mut StringCaptures>,
    used_bytes: &'a mut usize,
    /// The allocation's size before the change.
    cost_before: usize,
}

impl<'a> StringMut<'a> {
    /// Opens the string of `entry` for writing, and accounts for its memory in `used_bytes`. If the
    /// string must be reallocated, it gets room for `more_bytes` more. It becomes a `LongString` if
    /// its new length reaches `large_bytes`.
    pub(super) fn new(
        entry: &'a mut Entry,
        used_bytes: &'a mut usize,
        more_bytes: usize,
        large_bytes: usize,
    ) -> Result<Self, ErrorReply> {
        let (length, before) = (entry.string()?.len() + more_bytes, entry.memory_bytes());
        make_growable(entry, length, length >= large_bytes);
        *used_bytes = *used_bytes - before + entry.memory_bytes();
        let (bytes, captures) = match entry {
            Entry::String(blob) => {
                let (bytes, captures) = blob.as_long_mut().ok_or(ErrorReply::WrongType)?.edit();
                (bytes, Some(captures))
            }
            Entry::Object(object) => {
                let Some(Core(Value::String(bytes))) = object.value_mut() else {
                    return Err(ErrorReply::WrongType);
                };
                (bytes, None)
            }
        };
        Ok(Self {
            cost_before: allocated(bytes.capacity()),
            bytes,
            captures,
            used_bytes,
        })
    }

    /// The bytes.
    pub fn bytes(&self) -> &[u8] {
        self.bytes
    }

    /// The bytes, for editing in place.
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        self.edit(&(0..self.bytes.len()))
    }

    /// Returns the whole string, after saving the range `changed` for running snapshots. The caller
    /// may modify only that range.
    pub(crate) fn edit(&mut self, changed: &Range<usize>) -> &mut [u8] {
        if let Some(captures) = &mut self.captures {
            captures.preserve(self.bytes, changed);
        }
        self.bytes
    }

    /// Tries to grow the capacity to exactly `length` bytes. An allocation failure is ignored.
    pub(crate) fn reserve(&mut self, length: usize) {
        let more_bytes = length.saturating_sub(self.bytes.len());
        let _ = self.bytes.try_reserve_exact(more_bytes);
    }

    /// Adds `more` at the end; the cost is amortised over a string's growth.
    pub fn append(&mut self, more: &[u8]) {
        grow(self.bytes, self.bytes.len() + more.len());
        self.bytes.extend_from_slice(more);
    }

    /// Pads the string with zeros to at least `length` bytes. The caller must have checked `length`
    /// against the maximum string length.
    pub(crate) fn extend_to(&mut self, length: usize) {
        if length > self.bytes.len() {
            grow(self.bytes, length);
            self.bytes.resize(length, 0);
        }
    }

    /// Writes `data` at `offset`, filling a gap with zeros.
    pub fn write_at(&mut self, offset: usize, data: &[u8]) {
        let changed = offset..offset + data.len();
        self.extend_to(changed.end);
        self.edit(&changed)[changed].copy_from_slice(data);
    }
}

impl Drop for StringMut<'_> {
    /// Updates the keyspace's memory usage for any change in capacity.
    fn drop(&mut self) {
        *self.used_bytes += allocated(self.bytes.capacity());
        *self.used_bytes -= self.cost_before;
    }
}

/// Converts the string of `entry` to a representation that can be edited in place. `length` is its
/// length after the edit.
fn make_growable(entry: &mut Entry, length: usize, is_large: bool) {
    let bytes = match entry {
        Entry::String(blob) => {
            if let Some(long) = blob.as_long_mut() {
                // `edit` copies the bytes if an unsent reply still shares them. Trigger that copy now, because it may
                // have less capacity, and the caller is about to measure the entry's memory.
                long.edit();
                return;
            }
            // Most strings are edited without growing, or grow only once, so the first edit reserves no spare capacity.
            let mut bytes = Vec::with_capacity(length);
            bytes.extend_from_slice(blob.value());
            bytes
        }
        Entry::Object(object) => {
            let (Some(Core(Value::String(bytes))), true) = (object.value_mut(), is_large) else {
                return;
            };
            core::mem::take(bytes)
        }
    };
    let (key, deadline, clock) = (entry.key(), entry.deadline_ms(), entry.clock());
    *entry = if is_large {
        let parts = Parts {
            key,
            value: &[],
            encoding: Encoding::Raw,
            deadline,
            clock,
        };
        Entry::String(Blob::long(parts, bytes))
    } else {
        Entry::of_value(key, Value::String(bytes), deadline, clock)
    };
}

/// Makes room for `length` bytes and, if that needs an allocation, for some growth after.
fn grow(bytes: &mut Vec<u8>, length: usize) {
    if length <= bytes.capacity() {
        return;
    }
    let slack = if length < DOUBLE_BELOW_BYTES {
        length
    } else {
        length / 8
    };
    bytes.reserve_exact(length + slack - bytes.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writing_past_the_end_pads_with_zeros_and_updates_memory_usage() {
        for large_bytes in [0, 100] {
            let mut entry = Entry::of_value(b"key", Value::String(Vec::new()), Some(7), 0);
            let mut used = entry.memory_bytes();
            let mut string = StringMut::new(&mut entry, &mut used, 0, large_bytes).unwrap();
            string.write_at(2, b"ab");
            string.append(b"c");
            assert_eq!(string.bytes(), b"\0\0abc");
            string.write_at(0, b"xy");
            assert_eq!(string.bytes(), b"xyabc");
            string.write_at(5, b"");
            drop(string);
            assert_eq!((used, entry.deadline_ms()), (entry.memory_bytes(), Some(7)));
        }
    }

    #[test]
    fn the_first_edit_of_a_string_reserves_no_spare_capacity() {
        for (large_bytes, more_bytes) in [(0, 0), (0, 10), (10_000, 0), (10_000, 10)] {
            let parts = Parts {
                key: b"key",
                value: &[7; 2000],
                encoding: Encoding::Raw,
                deadline: None,
                clock: 0,
            };
            let mut entry = Entry::String(Blob::new(parts, usize::MAX));
            let mut used = entry.memory_bytes();
            let mut string =
                StringMut::new(&mut entry, &mut used, more_bytes, large_bytes).unwrap();
            string.write_at(1996 + more_bytes, b"XXXX");
            assert_eq!(string.bytes.capacity(), 2000 + more_bytes);
        }
    }

    #[test]
    fn appending_allocates_rarely() {
        let mut bytes = Vec::new();
        let mut allocations = 0;
        for _ in 0..1_000_000 {
            let before = bytes.capacity();
            let length = bytes.len() + 3;
            grow(&mut bytes, length);
            bytes.extend_from_slice(b"abc");
            allocations += usize::from(bytes.capacity() != before);
        }
        assert!(allocations < 40, "{allocations}");
    }
}
