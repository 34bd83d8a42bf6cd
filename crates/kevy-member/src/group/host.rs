//! The interface through which a member accesses the keys and the log of its server or embedded store.

use crate::Stores;
use bytes::Bytes;
use kevy_proto::domain::{Copies, History, NamedChange, Note, Position, Shape};

/// The keys and the log of a server or an embedded store. All shards' stores are locked while the member [works](super::Member::work) with
/// them.
pub trait Host: Stores {
    /// Puts all commits so far into the log and the replication queues, [`Feeds`](super::Feeds). The stores stay locked until the next
    /// [`Stores::commit`], so that no write can follow. Returns false if that is not possible in this step.
    fn log_commits(&mut self) -> bool;

    /// Logs a change of the scopes' replication state, ahead of any commits that are not logged yet.
    fn log_note(&mut self, note: &Note);

    /// Logs each entry of the scope `shape` exactly as its writer sent it, behind a [`Note::Records`] with its position. The writes
    /// recorded locally since the last commit or call came from applying these entries, and are not logged again. Returns the last entry's
    /// offset in the log's backlog, if the host keeps one.
    fn log_records(&mut self, shape: Shape, records: &[(Position, Bytes)]) -> Option<u64>;

    /// Applies another member's change with [`Definitions::adopt`](super::Definitions::adopt). Returns false if it must be tried again.
    fn adopt_definition(&mut self, change: &NamedChange) -> bool;
}

/// The replication state that the host recovered from its log at startup.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The logged replication state of each scope. `None` if the log has writes that were made without scopes.
    pub copies: Option<Copies>,
    /// The replication history of the log, if an elected primary of a group without scopes wrote its last entry.
    pub elected: Option<History>,
    /// The last epoch in which this group has written the log without scopes, or 0.
    pub elected_term: u64,
    /// The last epoch that this member has known of in its group without scopes, or 0. Another member may have written in it.
    pub known_term: u64,
    /// The member had lost no data when it last ran without scopes.
    pub was_intact: bool,
    /// The host keeps a backlog on disk, and passes its journal to [`Member::poll_disk`](super::Member::poll_disk).
    pub has_backlog: bool,
}
