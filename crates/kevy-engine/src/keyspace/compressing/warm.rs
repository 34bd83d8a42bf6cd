//! The values that stay plain only because they are used often, and how many of them may do so when memory is short.

use super::Name;
use crate::compression::Urgency;
use alloc::collections::{BTreeMap, VecDeque};

/// Before keys are evicted, these values are compressed down to this part of all keys, or to `FEWEST`.
const PART: usize = 32;
const FEWEST: usize = 64;

#[derive(Debug)]
pub(super) struct Warm {
    /// About how large each value is.
    sizes: BTreeMap<Name, usize>,
    bytes: usize,
    most: usize,
    most_bytes: usize,
}

impl Default for Warm {
    fn default() -> Self {
        Self {
            sizes: BTreeMap::new(),
            bytes: 0,
            most: FEWEST,
            most_bytes: usize::MAX,
        }
    }
}

impl Warm {
    pub(super) fn fit(&mut self, keys: usize) {
        self.most = (keys / PART).max(FEWEST);
    }

    pub(super) fn limit_bytes(&mut self, bytes: usize) {
        self.most_bytes = bytes;
    }

    pub(super) fn insert(&mut self, name: Name, bytes: usize) {
        self.bytes = self.bytes + bytes - self.sizes.insert(name, bytes).unwrap_or(0);
    }

    pub(super) fn pop(&mut self) -> Option<Name> {
        let (name, bytes) = self.sizes.pop_first()?;
        self.bytes -= bytes;
        Some(name)
    }

    pub(super) fn clear(&mut self) {
        (self.sizes, self.bytes) = Default::default();
    }

    /// Moves the values whose hashes are no longer warm to `queue`.
    pub(super) fn move_cooled(
        &mut self,
        is_warm: impl Fn(u64) -> bool,
        queue: &mut VecDeque<Name>,
    ) {
        for (name, bytes) in self.sizes.extract_if(.., |name, _| !is_warm(name.1)) {
            self.bytes -= bytes;
            queue.push_back(name);
        }
    }

    /// How many values, and how many bytes, are too many at this urgency.
    pub(super) fn excess(&self, urgency: Urgency) -> (usize, usize) {
        let (most, most_bytes) = match urgency {
            Urgency::Background => return (0, 0),
            Urgency::Memory => (self.most, self.most_bytes),
            Urgency::LastResort => (0, 0),
        };
        (
            self.sizes.len().saturating_sub(most),
            self.bytes.saturating_sub(most_bytes),
        )
    }
}
