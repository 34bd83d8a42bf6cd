//! What a member needs of its host's keys and log.

use crate::Stores;
use bytes::Bytes;
use kevy_proto::domain::{Copies, History, Note};

/// The keys and the log of a host. All stores are locked while the member [works](super::Member::work) with them.
pub trait Host: Stores {
    /// Puts all commits so far into the log and the [`Feeds`](super::Feeds). The stores stay locked until the next
    /// [`Stores::commit`], so that no write can follow. Returns false if that is not possible in this step.
    fn log_commits(&mut self) -> bool;

    /// Appends a note to the log, ahead of commits that are not logged yet.
    fn log_note(&mut self, note: &Note);

    /// Logs `entry` as it is, behind its [`Note::Records`]. It stands for all effects that were recorded since the last commit or
    /// record, which may be none. Returns the entry's offset in the log's backlog, if the host keeps one.
    fn log_record(&mut self, note: &Note, entry: &Bytes) -> Option<u64>;
}

/// What the host has found at its start.
#[derive(Debug, Default)]
pub struct Recovered {
    /// What the log says about the keys, unless it has writes from outside of a group with scopes.
    pub copies: Option<Copies>,
    /// The history of the log, if an elected primary of a group without scopes wrote its last entry.
    pub elected: Option<History>,
    /// The host keeps a backlog on disk, and lends its journal to [`Member::poll_disk`](super::Member::poll_disk).
    pub has_backlog: bool,
}
