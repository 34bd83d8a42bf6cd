//! Recognizes the empty collections that old versions of Redis wrote by mistake.

use crate::rdb::{Kind, Reader, intset, listpack, ziplist, zipmap};

/// Whether `reader` holds a key whose packed value has no elements.
pub(super) fn is_vacant(kind: Kind, mut reader: Reader<'_>) -> bool {
    /// The size of an empty ziplist, the largest of the empty packed encodings.
    const MOST_BYTES: usize = 11;
    let packed = reader.string().and_then(|_| reader.string());
    let Some(packed) = packed.filter(|packed| packed.len() <= MOST_BYTES) else {
        return false;
    };
    match kind {
        Kind::ListZiplist | Kind::HashZiplist | Kind::SortedSetZiplist => {
            ziplist::open(&packed).is_some_and(|mut all| all.next().is_none())
        }
        Kind::SetListpack | Kind::HashListpack | Kind::SortedSetListpack => {
            listpack::open(&packed).is_some_and(|mut all| all.next().is_none())
        }
        Kind::SetIntset => intset::open(&packed).is_some_and(|mut all| all.next().is_none()),
        Kind::HashZipmap => zipmap::open(&packed).is_some_and(|mut all| all.next().is_none()),
        Kind::String
        | Kind::List
        | Kind::ListZiplists
        | Kind::ListListpacks
        | Kind::Set
        | Kind::SortedSet
        | Kind::SortedSetText
        | Kind::Hash
        | Kind::HashDeadlines
        | Kind::HashDeadlinesListpack
        | Kind::Stream1
        | Kind::Stream2
        | Kind::HashDeadlinesDraft
        | Kind::HashDeadlinesListpackDraft
        | Kind::HashDeadlinesValkey
        | Kind::Stream3
        | Kind::Stream4
        | Kind::Stream5 => false,
    }
}
