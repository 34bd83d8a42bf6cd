//! Transactions over several shards, on their way to be durable on all of them.
//!
//! As in a server (docs/decisions/0008), a part says below which number all transactions are durable everywhere.

use std::collections::BTreeMap;

/// A shard, and up to where its log must be durable.
pub(crate) type Awaited = (usize, u64);

/// Transactions over several shards.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    next: u64,
    /// Transactions that are not known to be durable everywhere, with what they wait for: nothing yet while they are appended.
    open: BTreeMap<u64, Vec<Awaited>>,
}

/// What a transaction is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    pub(super) sequence: u64,
    pub(super) settled_below: u64,
}

impl Ledger {
    /// Begins a transaction.
    pub(super) fn begin(&mut self, synced: impl Fn(usize) -> u64) -> Ticket {
        self.retire(synced);
        let sequence = self.next;
        self.next += 1;
        let earliest = self.open.keys().next().copied();
        self.open.insert(sequence, Vec::new());
        Ticket {
            sequence,
            settled_below: earliest.unwrap_or(sequence),
        }
    }

    /// All of its parts are appended.
    pub(super) fn appended(&mut self, sequence: u64, awaited: Vec<Awaited>) {
        self.open.insert(sequence, awaited);
    }

    /// A snapshot that begins now may replace the log once all transactions below this number are durable everywhere.
    pub(super) fn next_sequence(&self) -> u64 {
        self.next
    }

    /// Whether all transactions below `sequence` are durable everywhere.
    pub(super) fn is_settled_below(
        &mut self,
        sequence: u64,
        synced: impl Fn(usize) -> u64,
    ) -> bool {
        self.retire(synced);
        let earliest = self.open.keys().next();
        earliest.is_none_or(|earliest| *earliest >= sequence)
    }

    fn retire(&mut self, synced: impl Fn(usize) -> u64) {
        let is_open = |awaited: &[Awaited]| {
            awaited.is_empty() || awaited.iter().any(|(shard, end)| synced(*shard) < *end)
        };
        while let Some(oldest) = self.open.first_entry()
            && !is_open(oldest.get())
        {
            oldest.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_are_settled_once_all_their_shards_are_durable() {
        let mut ledger = Ledger::default();
        let synced = |_| 10;
        let first = ledger.begin(synced);
        assert_eq!((first.sequence, first.settled_below), (0, 0));
        assert!(!ledger.is_settled_below(1, synced));
        ledger.appended(0, vec![(0, 10), (1, 11)]);
        let second = ledger.begin(synced);
        assert_eq!((second.sequence, second.settled_below), (1, 0));
        ledger.appended(1, vec![(0, 9)]);
        assert_eq!(ledger.next_sequence(), 2);
        assert!(!ledger.is_settled_below(2, synced));
        assert!(ledger.is_settled_below(2, |_| 11));
        let third = ledger.begin(synced);
        assert_eq!((third.sequence, third.settled_below), (2, 2));
        assert!(ledger.is_settled_below(2, synced));
        assert!(!ledger.is_settled_below(3, |_| u64::MAX));
    }
}
