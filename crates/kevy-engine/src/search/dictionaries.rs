//! Named sets of words, which `FT.SPELLCHECK` includes or excludes. They are logged and replicated like index definitions.

use crate::heap::allocated;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};

/// The total size is limited because every shard has a copy of the dictionaries, and a snapshot writes them without a pause.
const MOST_BYTES: usize = 16 << 20;
const MOST_DICTIONARIES: usize = 1024;

#[derive(Clone, Debug, Default)]
pub(super) struct Dictionaries {
    /// Invariant: no set is empty.
    by_name: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    bytes: usize,
}

fn bytes_of(word: &[u8]) -> usize {
    2 * size_of::<Vec<u8>>() + allocated(word.len())
}

impl Dictionaries {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn words(&self, name: &[u8]) -> Option<Vec<Vec<u8>>> {
        Some(self.by_name.get(name)?.iter().cloned().collect())
    }

    /// Fails if adding `words` could exceed the limits.
    pub(super) fn check_room(&self, name: &[u8], words: Args<'_>) -> Result<(), ErrorReply> {
        let bytes: usize = words.iter().chain([name]).map(bytes_of).sum();
        let count = self.by_name.len() + usize::from(!self.by_name.contains_key(name));
        if self.bytes + bytes > MOST_BYTES || count > MOST_DICTIONARIES {
            return Err(ErrorReply::text(
                "ERR a server has at most 1024 dictionaries, of 16 MiB together",
            ));
        }
        Ok(())
    }

    /// Returns how many of `words` are new.
    pub(super) fn add(&mut self, name: &[u8], words: Args<'_>) -> usize {
        debug_assert!(!words.is_empty());
        let set = self.by_name.entry(name.to_vec()).or_default();
        let before = set.len();
        let added = words.iter().filter(|word| set.insert(word.to_vec()));
        self.bytes += added
            .chain((before == 0).then_some(name))
            .map(bytes_of)
            .sum::<usize>();
        set.len() - before
    }

    /// Returns how many of `words` were there.
    pub(super) fn remove(&mut self, name: &[u8], words: Args<'_>) -> usize {
        let Some(set) = self.by_name.get_mut(name) else {
            return 0;
        };
        let before = set.len();
        self.bytes -= words
            .iter()
            .filter(|word| set.remove(*word))
            .map(bytes_of)
            .sum::<usize>();
        let after = set.len();
        if after == 0 {
            self.by_name.remove(name);
            self.bytes -= bytes_of(name);
        }
        before - after
    }

    /// The requests that create the dictionaries.
    pub(super) fn definitions(&self) -> impl Iterator<Item = RequestBuffer> {
        self.by_name.iter().map(|(name, words)| {
            RequestBuffer::from_slices(
                [&b"FT.DICTADD"[..], name]
                    .into_iter()
                    .chain(words.iter().map(Vec::as_slice)),
            )
        })
    }
}
