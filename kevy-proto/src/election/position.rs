//! A position in a member's log.

use crate::replication::Epoch;

/// The position of a log, ordered by epoch and then by offset. An epoch has only one primary, so a log at a larger position
/// contains every possibly acknowledged write of a log at a smaller one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// The epoch of the log's last entry. A newly elected primary first writes an entry of its own.
    pub epoch: Epoch,
    /// The number of entries up to this position.
    pub offset: u64,
}
