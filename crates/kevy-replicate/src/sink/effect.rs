//! The actions and reports that the replica's state machine emits.

use super::{Incoming, Position};
use crate::LinkId;
use bytes::Bytes;
use kevy_proto::UNKNOWN_PEER;
use kevy_proto::log::EntryFault;
use kevy_proto::replication::{Epoch, History, StreamFault};
use std::fmt;

/// An action that the replica's state machine asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkEffect {
    /// Connect to the primary; then [`super::Sink::handle_connected`] or [`super::Sink::handle_closed`].
    Connect(LinkId),
    /// Close the connection.
    Disconnect(LinkId),
    /// The primary accepted the handshake. It continues the stream, or sends a snapshot if `full`.
    Attached {
        /// The primary's replication history.
        history: History,
        /// Whether the state will be replaced.
        full: bool,
    },
    /// Log the entry and carry it out; then [`super::Sink::applied`].
    Apply(Incoming),
    /// A snapshot begins. Load it separately, and keep the old data for now.
    SnapshotBegin {
        /// The offset of the last entry that the snapshot includes.
        offset: u64,
    },
    /// The next bytes of the snapshot.
    SnapshotChunk(Bytes),
    /// The snapshot is complete and verified. Replace the old data with it, rewrite the log, and call
    /// [`super::Sink::installed`]. No further effect is returned before that.
    SnapshotEnd(Position),
    /// The snapshot will not be completed: drop the new state, the old one stays.
    SnapshotAbort,
    /// An event to report in the server's log.
    Report(SinkReport),
}

/// A problem or notable event on the link to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkReport {
    /// The primary refused the handshake.
    Refused(String),
    /// The connection could not be made, or ended.
    Lost,
    /// The primary did not answer, or fell silent.
    Silent,
    /// Heartbeats announce further entries, but none arrive.
    Stalled,
    /// The primary violated the protocol.
    Protocol(StreamFault),
    /// A message arrived that the protocol does not allow in this state.
    OutOfPlace,
    /// The primary's epoch is lower than the lowest that this replica accepts.
    Outdated {
        /// The primary's epoch.
        epoch: Epoch,
        /// The lowest accepted epoch.
        floor: Epoch,
    },
    /// The primary runs a release before 0.2.1.
    UnknownPeer,
    /// Entries are missing.
    OffsetGap {
        /// The expected offset.
        expected: u64,
        /// The received offset.
        got: u64,
    },
    /// The epoch of an entry or a heartbeat contradicts the primary's history.
    EpochMismatch,
    /// The primary's history does not contain this replica's position.
    HistoryMismatch,
    /// The entries after the common offset are on an abandoned branch. The snapshot discards them.
    Discarded {
        /// The last common offset.
        common: u64,
        /// The number of discarded entries.
        entries: u64,
    },
    /// The primary lacks writes of the [protected](super::Sink::protect) copy, in this way, so its full sync is refused.
    LostData(&'static str),
    /// The snapshot's bytes are not those that were sent.
    SnapshotDamaged,
    /// An entry is malformed or of a newer version.
    Entry(EntryFault),
    /// After a crash, the primary rolled back entries that it had already sent.
    RolledBack,
    /// The caller could not apply an entry.
    Doubted,
}

impl fmt::Display for SinkReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self {
            Self::Lost => return f.write_str("Lost the connection to the primary"),
            Self::Refused(why) if why.starts_with(crate::refusals::STRANGER) => {
                return f.write_str(why);
            }
            Self::LostData(how) => return f.write_str(&crate::refusals::lost_data(how)),
            Self::UnknownPeer => return write!(f, "Refusing the primary: it {UNKNOWN_PEER}"),
            Self::Refused(why) => return write!(f, "The primary refuses this replica: {why}"),
            Self::Discarded { common, entries } => {
                return write!(
                    f,
                    "{entries} entries after offset {common} are not in the primary's history and are discarded"
                );
            }
            Self::Outdated { epoch, floor } => {
                &format!("its epoch {epoch} is outdated; waiting for epoch {floor} or later")
            }
            Self::Silent => "it does not answer. Check the primary and the network",
            Self::Stalled => "it has more entries, but sends none",
            Self::Protocol(fault) => {
                &format!("{fault}. Check that upstream is its replication port")
            }
            Self::OutOfPlace => "it sent an unexpected message",
            Self::OffsetGap { expected, got } => {
                &format!("it sent offset {got} in place of {expected}")
            }
            Self::EpochMismatch => "an entry's epoch does not match its history",
            Self::HistoryMismatch => "its history differs from this replica's",
            Self::SnapshotDamaged => "its snapshot is damaged",
            Self::Entry(fault) => {
                &format!("an entry cannot be read ({fault}). Check that both run the same version")
            }
            Self::RolledBack => "it has rolled back writes that were applied here",
            Self::Doubted => "its entries could not be applied here",
        };
        write!(f, "Resyncing with the primary: {why}")
    }
}
