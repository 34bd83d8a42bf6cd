//! Entries that another keyspace borrows for one command. A snapshot that is writing one of them goes on afterwards.

use super::{Detached, Entry, Keyspace};
use alloc::boxed::Box;

/// An entry on its way to the keyspace that borrows it.
#[derive(Debug)]
pub struct Loan {
    entry: Entry,
    /// A snapshot or a dump of the owner needs the value, even if the command removes it.
    is_needed: bool,
}

/// What comes back of a key that was borrowed.
#[derive(Debug)]
pub struct Returned {
    held: Option<Detached>,
    removed: Option<Entry>,
}

/// A borrowed key whose value is needed, and that value once it is removed.
#[derive(Debug)]
pub(super) struct Borrowed {
    key: Box<[u8]>,
    removed: Option<Entry>,
}

impl Keyspace {
    /// Takes an entry out until [`Keyspace::take_back`]. Nothing else may be done with this keyspace meanwhile but lending.
    pub fn lend(&mut self, key: &[u8]) -> Option<Loan> {
        let hash = self.table.hash(key);
        let place = self.find(hash, key)?;
        let mut entry = self.unlink(hash, place)?;
        let snapshot = self.snapshot.as_mut();
        let is_needed = snapshot.is_some_and(|snapshot| snapshot.lend(&mut entry))
            || self.is_needed_by_dumps(key);
        Some(Loan { entry, is_needed })
    }

    /// Puts in an entry of another keyspace. A command may change or remove it, but not rename it.
    pub fn accept_loan(&mut self, Loan { entry, is_needed }: Loan) {
        if is_needed {
            self.borrowed.push(Borrowed {
                key: entry.key().into(),
                removed: None,
            });
        }
        self.insert(self.table.hash(entry.key()), entry);
    }

    /// Takes out what a key of another keyspace holds now.
    pub fn give_back(&mut self, key: &[u8]) -> Returned {
        let at = self.borrowed.iter().position(|loan| *loan.key == *key);
        Returned {
            removed: at.and_then(|at| self.borrowed.swap_remove(at).removed),
            held: self.take(key),
        }
    }

    /// Puts in what was given back.
    pub fn take_back(&mut self, returned: Returned) {
        if let Some(entry) = returned.removed {
            self.discard(entry);
        }
        if let Some(held) = returned.held {
            self.put(held);
        }
    }

    /// Keeps a removed entry that its owner needs, and gives any other back.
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
