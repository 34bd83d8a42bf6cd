//! A cache of the commands that were found last, by their names as the clients spell them.

use super::command_table::Found;

/// An application uses a few dozen commands, so most of them keep a slot of their own.
const SLOTS: usize = 32;

/// A direct-mapped cache. A hit saves folding the case of the name, and hashing it.
#[derive(Debug)]
pub(super) struct Recent(Box<[Option<(Name, Found)>; SLOTS]>);

/// A name of 3 to 16 bytes, packed so that it is compared without a loop. Its two ends overlap or meet, so together they hold every byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Name {
    head: u64,
    tail: u64,
    length: usize,
}

impl Recent {
    pub(super) fn new() -> Self {
        Self(Box::new([None; SLOTS]))
    }

    pub(super) fn insert(&mut self, name: &[u8], found: Found) {
        if let Some(name) = Name::pack(name) {
            self.0[name.slot()] = Some((name, found));
        }
    }

    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<Found> {
        let name = Name::pack(name)?;
        let (held, found) = self.0[name.slot()].as_ref()?;
        (*held == name).then_some(*found)
    }
}

impl Name {
    #[inline]
    fn pack(name: &[u8]) -> Option<Self> {
        let length = name.len();
        let (head, tail) = match length {
            3 => (
                u16::from_le_bytes(*name.first_chunk()?).into(),
                name[2].into(),
            ),
            4..8 => (
                u32::from_le_bytes(*name.first_chunk()?).into(),
                u32::from_le_bytes(*name.last_chunk()?).into(),
            ),
            8..=16 => (
                u64::from_le_bytes(*name.first_chunk()?),
                u64::from_le_bytes(*name.last_chunk()?),
            ),
            _ => return None,
        };
        Some(Self { head, tail, length })
    }

    #[inline]
    fn slot(self) -> usize {
        let [first, second, ..] = self.head.to_le_bytes();
        (usize::from(first) + 2 * usize::from(second) + 5 * self.length) % SLOTS
    }
}

#[cfg(test)]
mod tests {
    use super::Name;

    #[test]
    fn names_that_differ_in_any_byte_or_in_length_are_packed_differently() {
        for length in 3..=16 {
            let name = vec![b'a'; length];
            assert_ne!(Name::pack(&name), Name::pack(&name[1..]));
            for at in 0..length {
                let mut other = name.clone();
                other[at] = b'b';
                assert_ne!(Name::pack(&name), Name::pack(&other));
            }
        }
        assert_eq!(Name::pack(&[b'a'; 17]), None);
    }
}
