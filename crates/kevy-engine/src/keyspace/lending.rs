//! Moves entries temporarily to another shard's keyspace, for a command whose keys span shards. A
//! snapshot that has partly written such an entry resumes when the entry returns.

use super::{Detached, Entry, Keyspace};
use alloc::boxed::Box;

/// An entry that is lent to another shard's keyspace for one command.
#[derive(Debug)]
pub struct Loan {
    entry: Entry,
    /// Whether a snapshot or RDB dump on the owning shard needs the value, even if the command
    /// deletes it.
    is_needed: bool,
}

/// The state of a key that was moved to another shard for one command: its current entry, and its deleted value if a snapshot or RDB dump
/// on the owning shard still needs that.
#[derive(Debug)]
pub struct Returned {
    held: Option<Detached>,
    removed: Option<Entry>,
}

/// A key moved here for one command, whose owning shard is still serializing it. If the command deletes the value, `removed` retains it.
#[derive(Debug)]
pub(super) struct Borrowed {
    key: Box<[u8]>,
    removed: Option<Entry>,
}

impl Keyspace {
    /// Removes an entry so that another shard can use it for one multi-key command. Until [`Keyspace::take_back`]
    /// returns the entry, this keyspace may only be used to lend more entries.
    pub fn lend(&mut self, key: &[u8]) -> Option<Loan> {
        let hash = self.locate(key);
        let place = self.find(hash, key)?;
        let mut entry = self.unlink(hash, place)?;
        let snapshot = self.snapshot.as_mut();
        let is_needed = snapshot.is_some_and(|snapshot| snapshot.lend(&mut entry))
            || self.is_needed_by_dumps(key);
        Some(Loan { entry, is_needed })
    }

    /// Inserts a key that was moved here from another shard for one multi-key command, which may change or delete it, but not rename it.
    pub fn accept_loan(&mut self, Loan { entry, is_needed }: Loan) {
        if is_needed {
            self.borrowed.push(Borrowed {
                key: entry.key().into(),
                removed: None,
            });
        }
        let hash = self.locate(entry.key());
        self.insert(hash, entry);
    }

    /// Removes a borrowed key after the command, so that it can be returned to its owner.
    pub fn give_back(&mut self, key: &[u8]) -> Returned {
        let at = self.borrowed.iter().position(|loan| *loan.key == *key);
        Returned {
            removed: at.and_then(|at| self.borrowed.swap_remove(at).removed),
            held: self.take(key),
        }
    }

    /// Reinserts a key that was moved to another shard for one command. `returned` comes from that shard's [`Keyspace::give_back`].
    pub fn take_back(&mut self, returned: Returned) {
        if let Some(entry) = returned.removed {
            self.select_table(self.table_id_of(entry.key()));
            self.discard(entry);
        }
        if let Some(held) = returned.held {
            self.put(held);
        }
    }

    /// Handles the deletion of a key that was moved here from another shard for one command. Retains the entry if a snapshot or RDB dump
    /// on that shard still needs it, and otherwise returns it.
    pub(super) fn keep_for_lender(&mut self, entry: Entry) -> Option<Entry> {
        let mut borrowed = self.borrowed.iter_mut();
        let Some(of) = borrowed.find(|loan| loan.removed.is_none() && *loan.key == *entry.key())
        else {
            return Some(entry);
        };
        of.removed = Some(entry);
        None
    }
}
