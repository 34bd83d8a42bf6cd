//! Finds the database and the key of an *effect*, which is a write command in the form in which it is logged.
//!
//! An effect in database 0 is a plain request. One in another database has a further first argument, `@` and the number. So each
//! effect stands alone, and effects can be selected or joined without knowing those before them.

use crate::number::parse_i64;
use crate::resp::Args;

/// The first byte of the argument that selects an effect's database, as in `@3`.
pub const DATABASE_TAG: u8 = b'@';

/// How many databases there can be.
pub const MAX_DATABASES: u32 = 1 << 20;

/// Splits a logged command into its database number and its request. An invalid tag stays in the request, and so is an unknown command.
#[inline]
pub fn split_effect(effect: Args<'_>) -> (u32, Args<'_>) {
    if let [DATABASE_TAG, digits @ ..] = effect.at(0)
        && let Some(number) = parse_i64(digits).and_then(|number| u32::try_from(number).ok())
        && number < MAX_DATABASES
    {
        return (number, effect.skip(1));
    }
    (0, effect)
}

/// The name of the snapshot record `FT._GRAPH index shard/shards chunk`, which holds a chunk of one shard's HNSW graphs for a vector
/// index. It is not an executable command.
pub const GRAPH: &[u8] = b"FT._GRAPH";

/// Whether a logged command changes search indexes, and no key.
pub fn changes_indexes(effect: Args<'_>) -> bool {
    effect.at(0).starts_with(b"FT.")
}

/// The key that a logged command changes. `None` for commands on whole databases, libraries or search indexes, which apply to every shard.
#[inline]
pub fn key_of_effect(request: Args<'_>) -> Option<&[u8]> {
    let (_, request) = split_effect(request);
    match request.at(0) {
        b"FLUSHALL"
        | b"FLUSHDB"
        | b"SWAPDB"
        | b"FUNCTION"
        | super::SCOPED
        | [b'F', b'T', b'.', ..] => None,
        b"XGROUP" | b"PFDEBUG" => request.get(2),
        _ => request.get(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::RequestBuffer;

    #[test]
    fn a_logged_command_selects_a_database_only_with_a_valid_at_sign_prefix() {
        for (first, database, name) in [
            ("@7", 7, "DEL"),
            ("@1048575", 1_048_575, "DEL"),
            ("@1048576", 0, "@1048576"),
            ("@-1", 0, "@-1"),
            ("@", 0, "@"),
            ("GET", 0, "GET"),
        ] {
            let effect = RequestBuffer::from_slices([first.as_bytes(), b"DEL", b"k"]);
            let (found, request) = split_effect(effect.args());
            assert_eq!((found, request.at(0)), (database, name.as_bytes()));
        }
        let effect = RequestBuffer::from_slices([&b"@7"[..], b"DEL", b"k"]);
        assert_eq!(key_of_effect(effect.args()), Some(&b"k"[..]));
    }
}
