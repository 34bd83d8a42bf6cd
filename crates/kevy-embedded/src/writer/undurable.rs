//! Entries of the stream that the log does not keep yet as `appendfsync` promises. Replicas must not see them.

use std::collections::VecDeque;

/// The offsets of these entries, in order, each with the log's end behind it. There are about as many as threads that write,
/// because each waits for its own.
#[derive(Debug, Default)]
pub(super) struct Undurable {
    entries: VecDeque<(u64, u64)>,
}

impl Undurable {
    pub(super) fn note(&mut self, offset: u64, end: u64) {
        self.entries.push_back((offset, end));
    }

    /// The last entry that may be sent if the log is `safe` up to there. `u64::MAX` if nothing waits.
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
    fn entries_are_let_out_in_order_once_the_log_has_them() {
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
