//! Tracks the replication entries that are not yet as durable as `appendfsync` requires. Replicas must not receive them.

use std::collections::VecDeque;

/// The entries that wait for the log, in order, as `(stream offset, log position after the entry)`. There is
/// about one per writing thread, because each thread waits for its own entry.
#[derive(Debug, Default)]
pub(super) struct Undurable {
    entries: VecDeque<(u64, u64)>,
}

impl Undurable {
    pub(super) fn note(&mut self, offset: u64, end: u64) {
        self.entries.push_back((offset, end));
    }

    /// Returns the offset of the last entry that may be sent, given that the log is durable up to `safe`.
    /// Returns `u64::MAX` if no entry waits.
    pub(super) fn sendable(&mut self, safe: u64) -> u64 {
        while self.entries.pop_front_if(|(_, end)| *end <= safe).is_some() {}
        let first = self.entries.front();
        first.map_or(u64::MAX, |(offset, _)| offset - 1)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_may_be_sent_to_replicas_only_up_to_the_durable_part_of_the_log() {
        let mut undurable = Undurable::default();
        undurable.note(4, 10);
        undurable.note(5, 20);
        assert_eq!(undurable.sendable(9), 3);
        assert_eq!(undurable.sendable(19), 4);
        assert!(!undurable.is_empty());
        assert_eq!(undurable.sendable(20), u64::MAX);
        assert!(undurable.is_empty());
    }
}
