//! The names of staging keys: the temporary keys under which a large `RENAME` or `MOVE` is logged.

use alloc::boxed::Box;
use alloc::format;
use kevy_proto::log::split_effect;
use kevy_proto::resp::Args;
use kevy_proto::slot::{hash_part, slot_of};

/// Separates the destination key from the random digits in the name of a rename's temporary key. The key prefixes that are assigned to
/// nodes (scopes) cannot contain `=`, so the same node owns both keys.
const STAGING_MARK: &str = "=kevy:renaming:";
/// A large rename's temporary key ends in `DIGITS` random hexadecimal digits. The last `SLOT_DIGITS` of them may be
/// adjusted to put the key in the destination's hash slot.
const DIGITS: usize = 32;
const SLOT_DIGITS: usize = 6;

/// Whether `key` is named like the temporary key under which a large value is logged before its rename. Such keys cause no keyspace events
/// or tracking invalidations.
pub fn is_staging_key(key: &[u8]) -> bool {
    staging_destination(key).is_some()
}

/// The key to which the staging key `key` will be renamed. `None` for any other key.
pub fn staging_destination(key: &[u8]) -> Option<&[u8]> {
    let (name, digits) = key.split_last_chunk::<DIGITS>()?;
    let destination = name.strip_suffix(STAGING_MARK.as_bytes())?;
    digits
        .iter()
        .all(u8::is_ascii_hexdigit)
        .then_some(destination)
}

/// Returns the destination key if `effect` is the `RENAME` that moves a large value from its temporary key to its final name.
pub fn key_of_staged_rename(effect: Args<'_>) -> Option<&[u8]> {
    let (_, request) = split_effect(effect);
    let (name, to) = (request.get(1)?, request.get(2)?);
    let is_staged = request.at(0) == b"RENAME"
        && staging_destination(name) == Some(to)
        && slot_of(name) == slot_of(to);
    is_staged.then_some(to)
}

/// Builds a temporary key name in the same hash slot as `to`, so that every replica stores both
/// keys on one shard.
pub(super) fn staging_name(to: &[u8], random: u128) -> Box<[u8]> {
    let mut name = [to, format!("{STAGING_MARK}{random:032x}").as_bytes()].concat();
    if hash_part(to).len() == to.len() {
        // Without a hash tag, search for final digits that produce the slot. CRC16 is linear, so
        // the name's slot is its slot with those digits zeroed, XOR the slot of the digits alone.
        let at = name.len() - SLOT_DIGITS;
        name[at..].fill(0);
        let wanted = slot_of(to) ^ slot_of(&name);
        let digits = |number: usize| -> [u8; SLOT_DIGITS] {
            core::array::from_fn(|place| b"0123456789abcdef"[(number >> (4 * place)) & 0xf])
        };
        // For the same reason, the first two digits change the slot in the same way whatever the others are.
        let zero = slot_of(&digits(0));
        let changes: [u16; 256] = core::array::from_fn(|low| slot_of(&digits(low)) ^ zero);
        let mut highs = (0..1 << (4 * SLOT_DIGITS)).step_by(changes.len());
        let found = highs.find_map(|high| {
            let needed = wanted ^ slot_of(&digits(high));
            let low = changes.iter().position(|change| *change == needed)?;
            Some(digits(high + low))
        });
        name[at..].copy_from_slice(&found.expect("these digits reach every slot"));
    }
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use kevy_proto::resp::RequestBuffer;
    use kevy_proto::slot::SLOTS;

    #[test]
    fn the_temporary_key_of_a_rename_has_the_hash_slot_of_the_destination() {
        for to in ["plain", "{tag}ged", "", "a}b", "a{}b", "{", "{}{x}"] {
            let name = staging_name(to.as_bytes(), 7);
            assert_eq!(slot_of(&name), slot_of(to.as_bytes()), "{to}");
            assert!(is_staging_key(&name) && !is_staging_key(to.as_bytes()));
            assert!(name.starts_with(format!("{to}=").as_bytes()));
        }
    }

    #[test]
    fn six_hex_digits_in_a_temporary_key_name_are_enough_to_reach_every_hash_slot() {
        let (mut is_reached, mut left) = ([false; SLOTS as usize], SLOTS);
        for number in 0..1_u32 << (4 * SLOT_DIGITS) {
            let digits: Vec<u8> = format!("{number:06x}").bytes().rev().collect();
            let slot = usize::from(slot_of(&digits));
            left -= u16::from(!core::mem::replace(&mut is_reached[slot], true));
            if left == 0 {
                return;
            }
        }
        panic!("{left} slots have no digits");
    }

    /// A large `RENAME` is logged by building the value under a temporary key, whose name is derived from the destination.
    #[test]
    fn a_rename_from_a_temporary_key_is_recognized_only_with_its_own_destination() {
        let name = staging_name(b"new", 7);
        let is_staged = |words: [&[u8]; 3]| {
            key_of_staged_rename(RequestBuffer::from_slices(words).args()).is_some()
        };
        assert!(is_staged([b"RENAME", &name, b"new"]));
        assert!(!is_staged([b"RENAME", &name, b"{new}"]));
        assert!(!is_staged([b"RENAME", b"{new}", b"new"]));
        assert!(!is_staged([b"COPY", &name, b"new"]));
    }
}
