//! A *derived effect* logs a request that computes a key from other keys, such as `SUNIONSTORE`, in place of the result: `DERIVE key
//! request`.
//!
//! It can be applied only to a keyspace that holds those other keys, so only replicas that ask for such effects get them.

use super::{Entries, Entry, split_effect};
use crate::resp::Args;
use crate::slot::slot_of;

/// The command name that marks a request logged in place of its result.
pub const DERIVE: &[u8] = b"DERIVE";

/// Returns `request` if `effect` is `DERIVE key request`. The caller must have stripped the database tag.
#[inline]
pub fn derived_request(effect: Args<'_>) -> Option<Args<'_>> {
    (effect.len() > 2 && effect.at(0) == DERIVE).then(|| effect.skip(2))
}

/// Whether replaying an encoded entry reads keys that a replica may hold on another shard, or not at all. That is true of `DERIVE`, of a
/// `RENAME` across slots (one slot is never split), and of `SCOPED`, which does not name its keys.
pub fn needs_other_keys(entry: &[u8]) -> bool {
    let Some(Ok(Entry::Effects(effects) | Entry::Part(_, effects))) = Entries::of(entry).next()
    else {
        return false;
    };
    let mut needs = false;
    effects.for_each(|effect| {
        let (_, effect) = split_effect(effect);
        needs |= match effect.at(0) {
            b"RENAME" => slot_of(effect.at(1)) != slot_of(effect.at(2)),
            name => name == DERIVE || name == super::SCOPED,
        };
    });
    needs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{key_of_effect, push_effects};
    use crate::resp::RequestBuffer;
    use bytes::BytesMut;

    fn effect(line: &str) -> RequestBuffer {
        RequestBuffer::from_slices(line.split(' ').map(str::as_bytes))
    }

    /// `DERIVE key command` logs a command that computes `key`, in place of its large result.
    #[test]
    fn a_derive_entry_names_its_destination_key_before_its_request() {
        let derived = effect("DERIVE to BITOP NOT to from");
        assert_eq!(key_of_effect(derived.args()), Some(&b"to"[..]));
        let request = derived_request(derived.args()).expect("it is derived");
        assert!(request.iter().eq(effect("BITOP NOT to from").args().iter()));
        for line in ["DERIVE", "DERIVE to", "SET DERIVE 1"] {
            assert!(derived_request(effect(line).args()).is_none(), "{line}");
        }
    }

    /// `DERIVE` logs a command in place of its result, `SCOPED` limits a flush to key prefixes, and `@3` selects database 3.
    #[test]
    fn logged_store_commands_cross_slot_renames_and_prefix_flushes_need_other_keys_for_replay() {
        for (line, expected) in [
            ("DERIVE {a}1 COPY {a}2 {a}1", true),
            ("@3 DERIVE b COPY a b", true),
            ("@3 RENAME a b", true),
            ("RENAME {a}1 {a}2", false),
            ("@3 SCOPED +a - FLUSHDB", true),
            ("SET DERIVE 1", false),
        ] {
            let mut entry = BytesMut::new();
            let effects = [effect("DEL b"), effect(line)];
            push_effects(&mut entry, effects.iter().map(RequestBuffer::args));
            assert_eq!(needs_other_keys(&entry), expected, "{line}");
        }
    }
}
