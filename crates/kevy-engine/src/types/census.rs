//! Counts the keys of each module type, so that a server can tell at once which modules a Redis
//! replica needs.

use super::{ModuleType, TYPES};
use crate::keyspace::Entry;
use alloc::vec::Vec;

/// The number of keys of each module type in one database, in the order of [`TYPES`]. Empty until the first such key is added.
#[derive(Debug, Default)]
pub(crate) struct Census(Vec<usize>);

impl Census {
    #[inline]
    pub(crate) fn add(&mut self, entry: &Entry) {
        if let Some(known) = entry.module_type() {
            *self.count_of(known) += 1;
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, entry: &Entry) {
        if !self.0.is_empty()
            && let Some(known) = entry.module_type()
        {
            *self.count_of(known) -= 1;
        }
    }

    /// A [bit set](super::ModuleType::bit) of the module types that have at least one key.
    pub(crate) fn types(&self) -> u32 {
        let present = TYPES.iter().zip(&self.0).filter(|(_, count)| **count > 0);
        present.fold(0, |bits, (known, _)| bits | known.bit())
    }

    #[inline(never)]
    fn count_of(&mut self, known: &ModuleType) -> &mut usize {
        self.0.resize(TYPES.len(), 0);
        &mut self.0[known.index()]
    }
}
