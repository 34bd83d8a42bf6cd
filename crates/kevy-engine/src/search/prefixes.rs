//! Finds the indexes that cover a key, in a time that does not depend on their number.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

#[derive(Debug, Default)]
pub(super) struct Prefixes {
    /// The names of the indexes that have each prefix, by the prefix's length. A key is looked up once for each length.
    by_length: BTreeMap<usize, BTreeMap<Vec<u8>, Vec<Name>>>,
}

pub(super) type Name = Arc<[u8]>;

/// The prefixes that start with no other one, so that a key has at most one of them.
fn shortest(prefixes: &[Vec<u8>]) -> Vec<&[u8]> {
    let mut sorted: Vec<_> = prefixes.iter().map(Vec::as_slice).collect();
    sorted.sort_unstable();
    sorted.dedup_by(|later, kept| later.starts_with(kept));
    sorted
}

impl Prefixes {
    pub(super) fn add(&mut self, name: &Name, prefixes: &[Vec<u8>]) {
        for prefix in shortest(prefixes) {
            let of_length = self.by_length.entry(prefix.len()).or_default();
            of_length
                .entry(prefix.to_vec())
                .or_default()
                .push(Arc::clone(name));
        }
    }

    pub(super) fn remove(&mut self, name: &[u8], prefixes: &[Vec<u8>]) {
        for prefix in shortest(prefixes) {
            let of_length = self.by_length.get_mut(&prefix.len()).expect("it was added");
            let names = of_length.get_mut(prefix).expect("it was added");
            names.retain(|other| **other != *name);
            if names.is_empty() {
                of_length.remove(prefix);
            }
            if of_length.is_empty() {
                self.by_length.remove(&prefix.len());
            }
        }
    }

    #[inline]
    pub(super) fn covering(&self, key: &[u8]) -> impl Iterator<Item = &Name> {
        let lengths = self
            .by_length
            .iter()
            .take_while(|(length, _)| **length <= key.len());
        lengths
            .filter_map(|(length, names)| names.get(&key[..*length]))
            .flatten()
    }
}
