//! A cache of the commands that were found last, by their names as the clients spell them.

use super::command_table::{Found, LONGEST_NAME};

/// An application uses a few dozen commands, so most of them keep a slot of their own.
const SLOTS: usize = 32;

/// A direct-mapped cache. A hit saves folding the case of the name, and hashing it.
#[derive(Debug)]
pub(super) struct Recent(Box<[Option<Remembered>; SLOTS]>);

#[derive(Clone, Copy, Debug)]
struct Remembered {
    name: [u8; LONGEST_NAME],
    length: usize,
    found: Found,
}

impl Recent {
    pub(super) fn new() -> Self {
        Self(Box::new([None; SLOTS]))
    }

    pub(super) fn insert(&mut self, name: &[u8], found: Found) {
        let mut remembered = Remembered {
            name: [0; LONGEST_NAME],
            length: name.len(),
            found,
        };
        remembered.name[..name.len()].copy_from_slice(name);
        self.0[slot_of(name)] = Some(remembered);
    }

    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<Found> {
        let held = self.0[slot_of(name)].as_ref()?;
        // Names are too short for a call of `memcmp` to pay off.
        let is_same = held.length == name.len() && held.name.iter().zip(name).all(|(a, b)| a == b);
        is_same.then_some(held.found)
    }
}

#[inline]
fn slot_of(name: &[u8]) -> usize {
    let [first, second] = name.first_chunk().copied().unwrap_or_default();
    (usize::from(first) + 2 * usize::from(second) + 5 * name.len()) % SLOTS
}
