//! What a sink wants done, and what it reports.

use super::{Incoming, PartNotice, Position, TransactionKey};
use crate::LinkId;
use bytes::Bytes;
use kevy_proto::ids::TransactionId;
use kevy_proto::log::EntryFault;
use kevy_proto::replication::{Epoch, History, StreamFault};
use std::fmt;

/// An action that the sink asks its owner to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkEffect {
    /// Connect to the primary's port for this shard; then [`super::Sink::handle_connected`] or [`super::Sink::handle_closed`].
    Connect(LinkId),
    /// Close the connection.
    Disconnect(LinkId),
    /// The primary accepted the handshake. It continues the stream, or sends a snapshot if `full`.
    Attached {
        /// What the primary says of its history.
        history: History,
        /// Whether the state will be replaced.
        full: bool,
    },
    /// Log the entry and carry it out; then [`super::Sink::applied`].
    Apply(Incoming),
    /// A transaction part waits for its parts on other shards: tell [`crate::Together`].
    Part(PartNotice),
    /// A waiting transaction part was rolled back: tell [`crate::Together`].
    PartVoid(TransactionKey),
    /// The waiting transaction parts were dropped, and may be received again: tell [`crate::Together`].
    PartsForgotten,
    /// The buffer of held entries is full: tell [`crate::Together`], which will release some.
    Full,
    /// A snapshot comes: prepare a new state beside the old one.
    SnapshotBegin {
        /// The offset of the last entry that the snapshot includes.
        offset: u64,
    },
    /// The next bytes of the snapshot.
    SnapshotChunk(Bytes),
    /// The snapshot is complete and verified: put it in the place of the old state, rewrite the
    /// log, then [`super::Sink::installed`]. Nothing else is handed out before that.
    SnapshotEnd(Position),
    /// The snapshot will not be completed: drop the new state, the old one stays.
    SnapshotAbort,
    /// An event to report in the server's log.
    Report(SinkReport),
}

/// What went wrong, or is worth knowing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkReport {
    /// The primary refused the handshake.
    Refused(String),
    /// The connection could not be made, or ended.
    Lost,
    /// The primary did not answer, or fell silent.
    Silent,
    /// Heartbeats say that there is more, and nothing comes.
    Stalled,
    /// The primary violated the protocol.
    Protocol(StreamFault),
    /// A message arrived that the protocol does not allow in this state.
    OutOfPlace,
    /// The primary's epoch is lower than the lowest that this replica accepts.
    Outdated {
        /// Its epoch.
        epoch: Epoch,
        /// The lowest that is followed.
        floor: Epoch,
    },
    /// The primary has another number of shards.
    ShardsMismatch {
        /// The primary's number of shards.
        primary: u16,
        /// This replica's number of shards.
        replica: u16,
    },
    /// Entries are missing.
    OffsetGap {
        /// The offset that was due.
        expected: u64,
        /// The offset that came.
        got: u64,
    },
    /// An entry or a heartbeat is of another epoch than the primary's history says.
    EpochMismatch,
    /// The primary's history is not the one of this state, or has less than is here.
    HistoryMismatch,
    /// The entries after the common offset are on an abandoned branch. The snapshot discards them.
    Discarded {
        /// The last common offset.
        common: u64,
        /// How many entries.
        entries: u64,
    },
    /// The snapshot's bytes are not those that were sent.
    SnapshotDamaged,
    /// An entry is malformed or of a newer version.
    Entry(EntryFault),
    /// Transactions that were applied here are void on the primary.
    AppliedIsVoid(TransactionId),
    /// After a crash, the primary rolled back entries that it had already sent.
    AppliedIsSkipped,
    /// The owner could not apply what it was handed.
    Doubted,
    /// A release of transaction parts was cancelled, because other shards lost theirs. The parts
    /// are requested again.
    CalledOff,
}

impl SinkReport {
    /// The primary's shard count, if the link failed because it differs from the replica's.
    pub fn primary_shards(&self) -> Option<u16> {
        if let Self::ShardsMismatch { primary, .. } = self {
            return Some(*primary);
        }
        let Self::Refused(text) = self else {
            return None;
        };
        let (_, counts) = text.split_once("shard count mismatch: the primary has ")?;
        counts.split_once(',')?.0.parse().ok()
    }
}

impl fmt::Display for SinkReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self {
            Self::Lost => return f.write_str("Lost the connection to the primary"),
            Self::Refused(why) if why.starts_with(crate::refusals::STRANGER) => {
                return f.write_str(why);
            }
            Self::Refused(why)
                if why.ends_with(", the replica 1") && self.primary_shards().is_some() =>
            {
                return write!(
                    f,
                    "The primary refuses this replica: {why}. It is of an earlier release, and sends a stream for each shard. Upgrade the primary"
                );
            }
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
            Self::ShardsMismatch {
                primary,
                replica: 1,
            } => &format!(
                "it is of an earlier release, and sends a stream for each of its {primary} shards. Upgrade the primary"
            ),
            Self::ShardsMismatch { primary, replica } => {
                &format!("it has {primary} streams, but this replica expects {replica}")
            }
            Self::CalledOff => "another shard lost parts of cross-shard transactions",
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
            Self::AppliedIsVoid(_) | Self::AppliedIsSkipped => {
                "it has rolled back writes that were applied here"
            }
            Self::Doubted => "its entries could not be applied here",
        };
        write!(f, "Resyncing with the primary: {why}")
    }
}
