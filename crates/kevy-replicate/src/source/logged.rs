//! Serves entries that are no longer in memory, and that the caller reads back from its log.
//!
//! The caller reports how far back its log reaches, and supplies the entries that connections need. If it cannot read
//! an entry, it reports that the log starts after it, and the replica gets a full sync as usual.

use super::Source;
use super::link::{Link, LinkId, LinkState};
use bytes::Bytes;
use kevy_proto::replication::Epoch;

/// The entries that the caller's log on disk can supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Logged {
    /// The log has all entries from this offset on.
    pub first: u64,
    /// The log exceeds the backlog size to keep entries for a full sync ([`Source::sync_reserve`]).
    pub uses_reserve: bool,
}

impl Source {
    /// Sets which entries the log can supply. While this is set, the extra entries that full syncs need are kept in the
    /// log and not in memory.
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

    /// The connections that need entries from the log and have less than `ahead_bytes` buffered, each with the next offset that it needs.
    pub fn wanted_entries(&self, ahead_bytes: usize) -> impl Iterator<Item = (LinkId, u64)> {
        let wanting = self.links.iter().filter(move |(_, link)| {
            self.is_behind_memory(link)
                && link.first_unsupplied() < self.backlog.first_offset()
                && link.supplied.held_bytes() < ahead_bytes
        });
        wanting.map(|(id, link)| (*id, link.first_unsupplied()))
    }

    /// Gives a connection an entry that was read from the log. It is ignored unless it is the next one that the connection needs.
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

    /// Whether a connection waits for the caller to read its next entry from the log on disk.
    pub(super) fn awaits_log(&self, link: &Link) -> bool {
        self.is_behind_memory(link) && link.first_unsupplied() == link.next
    }
}

impl Link {
    fn first_unsupplied(&self) -> u64 {
        self.next.max(self.supplied.last_offset() + 1)
    }
}
