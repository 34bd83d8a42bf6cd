//! Named sets of words, which `FT.SPELLCHECK` includes or excludes. They are logged and replicated like index definitions.

use crate::heap::allocated;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use kevy_search::WordList;

/// The text of all words, each with one byte for its end, is limited because every shard has a copy of the dictionaries, and a snapshot writes them without a pause.
const MOST_BYTES: usize = 16 << 20;
const MOST_DICTIONARIES: usize = 1024;

#[derive(Clone, Debug, Default)]
pub(super) struct Dictionaries {
    /// Invariant: no set is empty. A running query shares the sets that it reads.
    by_name: BTreeMap<Vec<u8>, WordList>,
    text_bytes: usize,
    heap_bytes: usize,
}

fn heap_bytes_of(word: &[u8]) -> usize {
    2 * size_of::<Box<[u8]>>() + allocated(word.len())
}

impl Dictionaries {
    pub(super) fn bytes(&self) -> usize {
        self.heap_bytes
    }

    pub(super) fn words(&self, name: &[u8]) -> Option<WordList> {
        self.by_name.get(name).cloned()
    }

    /// Fails if adding `words` would exceed the limits.
    pub(super) fn check_room(&self, name: &[u8], words: Args<'_>) -> Result<(), ErrorReply> {
        let known = self.by_name.get(name);
        let new = words
            .iter()
            .filter(|word| known.is_none_or(|known| !known.contains(*word)));
        let new = new
            .collect::<BTreeSet<_>>()
            .into_iter()
            .chain(known.is_none().then_some(name));
        let bytes: usize = new.map(|word| word.len() + 1).sum();
        let count = self.by_name.len() + usize::from(known.is_none());
        if self.text_bytes + bytes > MOST_BYTES || count > MOST_DICTIONARIES {
            return Err(ErrorReply::text(
                "ERR a server has at most 1024 dictionaries, of 16 MiB together",
            ));
        }
        Ok(())
    }

    /// Returns how many of `words` are new.
    pub(super) fn add(&mut self, name: &[u8], words: Args<'_>) -> usize {
        debug_assert!(!words.is_empty());
        let set = Arc::make_mut(self.by_name.entry(name.to_vec()).or_default());
        let before = set.len();
        let added = words.iter().filter(|word| set.insert((*word).into()));
        for word in added.chain((before == 0).then_some(name)) {
            self.text_bytes += word.len() + 1;
            self.heap_bytes += heap_bytes_of(word);
        }
        set.len() - before
    }

    /// Returns how many of `words` were there.
    pub(super) fn remove(&mut self, name: &[u8], words: Args<'_>) -> usize {
        let Some(set) = self.by_name.get_mut(name).map(Arc::make_mut) else {
            return 0;
        };
        let mut removed: Vec<_> = words.iter().filter(|word| set.remove(*word)).collect();
        let count = removed.len();
        if set.is_empty() {
            self.by_name.remove(name);
            removed.push(name);
        }
        for word in removed {
            self.text_bytes -= word.len() + 1;
            self.heap_bytes -= heap_bytes_of(word);
        }
        count
    }

    /// The requests that create the dictionaries.
    pub(super) fn definitions(&self) -> impl Iterator<Item = RequestBuffer> {
        self.by_name.iter().map(|(name, words)| {
            RequestBuffer::from_slices(
                [&b"FT.DICTADD"[..], name]
                    .into_iter()
                    .chain(words.iter().map(|word| &**word)),
            )
        })
    }
}
