//! Entries that have left the memory, and that the owner reads back from its log.
//!
//! The owner says how far back the log reaches, and supplies the entries that connections want. If it cannot read one, it says
//! that the log begins behind it, and the connection falls out of the backlog as usual.

use super::Source;
use super::link::{Link, LinkId, LinkState};
use bytes::Bytes;
use kevy_proto::replication::Epoch;

/// What the owner's log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logged {
    /// The log has all entries from this offset on.
    pub first: u64,
    /// The log keeps some of them only because of [`Source::sync_reserve`].
    pub uses_reserve: bool,
}

#[doc(hidden)]
impl Source {
    /// Says what the log holds. While it holds anything, it also keeps the reserve for full syncs, and the memory does not.
    #[inline]
    pub fn set_logged(&mut self, logged: Option<Logged>) {
        if std::mem::replace(&mut self.logged, logged) != logged {
            self.drop_fallen();
        }
    }

    /// The oldest entry that replicas can get, from the memory or from the log.
    pub fn first_offset(&self) -> u64 {
        let in_memory = self.backlog.first_offset();
        self.logged
            .map_or(in_memory, |log| log.first.min(in_memory))
    }

    /// Whether the next entry of a connection is no longer in the memory.
    pub fn reads_log(&self, id: LinkId) -> bool {
        let link = self.links.get(&id);
        link.is_some_and(|link| self.is_behind_memory(link))
    }

    /// The connections that have less than `ahead_bytes` of entries from the log and need more, with the offset that each wants.
    pub fn wanted_entries(&self, ahead_bytes: usize) -> impl Iterator<Item = (LinkId, u64)> {
        let wanting = self.links.iter().filter(move |(_, link)| {
            self.is_behind_memory(link)
                && link.first_unsupplied() < self.backlog.first_offset()
                && link.supplied.held_bytes() < ahead_bytes
        });
        wanting.map(|(id, link)| (*id, link.first_unsupplied()))
    }

    /// Hands a connection an entry of the log. Any but the next one that it lacks is ignored.
    pub fn supply(&mut self, id: LinkId, offset: u64, payload: Bytes) {
        if let Some(link) = self.links.get_mut(&id)
            && matches!(link.state, LinkState::Live)
            && link.first_unsupplied() == offset
        {
            if offset == link.next {
                link.supplied.clear(offset - 1);
            }
            let branch = self.history.branch_of_entry(offset);
            let epoch = branch.map_or(Epoch(0), |branch| branch.epoch);
            link.supplied.push_any(epoch, payload);
        }
    }
}

impl Source {
    fn is_behind_memory(&self, link: &Link) -> bool {
        matches!(link.state, LinkState::Live) && link.next < self.backlog.first_offset()
    }

    /// Whether a connection cannot go on before the owner supplies its next entry.
    pub(super) fn awaits_log(&self, link: &Link) -> bool {
        self.is_behind_memory(link) && link.first_unsupplied() == link.next
    }
}

impl Link {
    fn first_unsupplied(&self) -> u64 {
        self.next.max(self.supplied.last_offset() + 1)
    }
}
