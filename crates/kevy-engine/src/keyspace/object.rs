//! A key whose value grows in place.
//!
//! The struct is kept at 48 bytes. A short key lies inside of it. A longer one has an allocation
//! of its own, and so has all but the shortest beside a deadline.

use super::access::{CLOCK_BITS, CLOCK_MASK};
use super::entry::Value;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::raw::CompactBytes;
use alloc::boxed::Box;

/// The longest key that lies inside of its object.
const INLINE_KEY_BYTES: usize = 19;

/// A key with a value that grows in place.
#[derive(Clone, Debug)]
pub struct Object {
    head: Head,
    pub(super) value: Value,
}

/// The key, its deadline and the 26 bits of its access clock.
#[derive(Clone, Debug)]
enum Head {
    Inline {
        /// `[the key's length: 6 bits][clock: 26]`
        word: [u8; 4],
        key: [u8; INLINE_KEY_BYTES],
    },
    Allocated {
        word: [u8; 4],
        key: Box<[u8]>,
    },
    Expiring {
        word: [u8; 4],
        /// Unix milliseconds.
        deadline: [u8; 8],
        key: CompactBytes<10>,
    },
}

impl Object {
    /// A key with its value; `deadline` in Unix milliseconds.
    pub(super) fn new(key: &[u8], value: Value, deadline: Option<i64>, clock: u32) -> Self {
        let head = Head::new(key, deadline, clock);
        Self { head, value }
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        match &self.head {
            Head::Inline { word, key } => {
                &key[..(u32::from_le_bytes(*word) >> CLOCK_BITS) as usize]
            }
            Head::Allocated { key, .. } => key,
            Head::Expiring { key, .. } => key,
        }
    }

    /// The value.
    pub fn value(&self) -> &Value {
        &self.value
    }

    /// When the key goes, in Unix milliseconds.
    #[inline]
    pub(super) fn deadline(&self) -> Option<i64> {
        let Head::Expiring { deadline, .. } = &self.head else {
            return None;
        };
        Some(i64::from_le_bytes(*deadline))
    }

    /// Changes the deadline; allocates only if there was none before or shall be none.
    pub(super) fn set_deadline(&mut self, deadline: Option<i64>) {
        match (deadline, &mut self.head) {
            (None, Head::Inline { .. } | Head::Allocated { .. }) => {}
            (Some(at), Head::Expiring { deadline, .. }) => *deadline = at.to_le_bytes(),
            _ => self.head = Head::new(self.key(), deadline, self.clock()),
        }
    }

    /// The same value under another key.
    pub(super) fn set_key(&mut self, key: &[u8]) {
        self.head = Head::new(key, self.deadline(), self.clock());
    }

    #[inline]
    pub(super) fn clock(&self) -> u32 {
        let (Head::Inline { word, .. }
        | Head::Allocated { word, .. }
        | Head::Expiring { word, .. }) = &self.head;
        u32::from_le_bytes(*word) & CLOCK_MASK
    }

    #[inline]
    pub(super) fn set_clock(&mut self, clock: u32) {
        let (Head::Inline { word, .. }
        | Head::Allocated { word, .. }
        | Head::Expiring { word, .. }) = &mut self.head;
        *word = (u32::from_le_bytes(*word) & !CLOCK_MASK | clock & CLOCK_MASK).to_le_bytes();
    }

    /// What the key's allocation costs.
    #[inline]
    pub(super) fn head_bytes(&self) -> usize {
        match &self.head {
            Head::Inline { .. } => 0,
            Head::Allocated { key, .. } => allocated(key.len()),
            Head::Expiring { key, .. } => key.heap_bytes(),
        }
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match &mut self.head {
            Head::Inline { .. } => {}
            Head::Allocated { key, .. } => mover.move_slice(key),
            Head::Expiring { key, .. } => mover.move_bytes(key),
        }
        self.value.relocate(mover);
    }
}

impl Head {
    fn new(name: &[u8], deadline: Option<i64>, clock: u32) -> Self {
        let clock = clock & CLOCK_MASK;
        let word = clock.to_le_bytes();
        if let Some(deadline) = deadline.map(i64::to_le_bytes) {
            let key = name.into();
            return Self::Expiring {
                word,
                deadline,
                key,
            };
        }
        if name.len() > INLINE_KEY_BYTES {
            let key = name.into();
            return Self::Allocated { word, key };
        }
        let word = ((name.len() as u32) << CLOCK_BITS | clock).to_le_bytes();
        let mut key = [0; INLINE_KEY_BYTES];
        key[..name.len()].copy_from_slice(name);
        Self::Inline { word, key }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn an_object_takes_48_bytes() {
        assert_eq!(size_of::<Object>(), 48);
    }

    #[test]
    fn deadlines_come_and_go() {
        for key in [&b""[..], b"key", &[b'k'; 19], &[b'k'; 20]] {
            let mut object = Object::new(key, Value::String(Vec::new()), None, 7);
            assert_eq!(object.clock(), 7);
            object.set_clock(CLOCK_MASK);
            for deadline in [None, Some(1), Some(i64::MIN), None, Some(i64::MAX)] {
                object.set_deadline(deadline);
                assert_eq!((object.key(), object.deadline()), (key, deadline));
            }
            object.set_key(b"other");
            let found = (object.key(), object.deadline());
            assert_eq!(found, (&b"other"[..], Some(i64::MAX)));
            assert_eq!(object.clock(), CLOCK_MASK);
        }
    }
}
