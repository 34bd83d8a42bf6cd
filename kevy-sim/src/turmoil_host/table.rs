//! The connections of one simulated shard, by slot. Other shards add those that they move there.

use super::connection::Connection;
use super::ending::Ending;
use kevy_node::host::{ConnectionKind, Slot};
use std::rc::Rc;

#[derive(Default)]
pub(super) struct Table {
    entries: Vec<Option<Entry>>,
    free: Vec<Slot>,
    /// Given up in this turn, free in the next.
    leaving: Vec<Slot>,
    /// Its shard has ended.
    is_closed: bool,
}

pub(super) struct Entry {
    pub(super) connection: Rc<Connection>,
    pub(super) door: ConnectionKind,
    /// A subscriber or a reader of changes writes nothing, but a piece of a confirmation or of an event looks like an acknowledgement.
    pub(super) only_listens: bool,
    /// What was sent last.
    pub(super) ending: Ending,
}

impl Table {
    pub(super) fn begin_turn(&mut self) {
        self.free.append(&mut self.leaving);
    }

    /// Adds what `make` returns for a free slot.
    pub(super) fn insert(&mut self, make: impl FnOnce(Slot) -> Entry) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            Slot(self.entries.len() as u32 - 1)
        });
        self.entries[slot.index()] = Some(make(slot));
        slot
    }

    pub(super) fn get(&mut self, slot: Slot) -> Option<&mut Entry> {
        self.entries.get_mut(slot.index())?.as_mut()
    }

    pub(super) fn remove(&mut self, slot: Slot) -> Option<Entry> {
        let entry = self.entries.get_mut(slot.index())?.take()?;
        self.leaving.push(slot);
        Some(entry)
    }

    pub(super) fn slots(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Closes all connections.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        for entry in self.entries.drain(..).flatten() {
            entry.connection.close();
        }
    }
}
