//! The rollbacks that earlier recoveries logged, and which of them a repair must preserve.
//!
//! A recovery that finds incomplete transactions logs a rollback *decision* in its first frame on every shard. The decision either lists
//! transactions (*dropped*), or cancels all entries above an epoch (*skipped*). If a repair truncated that frame but kept the cancelled
//! entries, half of a transaction would reappear. So the repair logs the decision again at the new end of the log. It reads the decision
//! from after the damage or from another shard's log, and refuses to truncate if no log has it.

use super::prerequisites::{Ends, Rollbacks};
use crate::file_inspection::{FileInspection, FileState};
use crate::inspection::ShardInspection;
use crate::pieces::framed;
use bytes::{Bytes, BytesMut};
use kevy_proto::ids::TransactionId;
use kevy_proto::log::{Entry, FileKind, Frame, push_dropped, push_skipped};
use std::collections::BTreeSet;

/// A rollback that a recovery decided on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The listed transactions of the given server run are rolled back.
    Dropped(u64, Vec<TransactionId>),
    /// Rolls back the preceding entries whose commit epoch (logical time) is later than this.
    Skipped(u64),
    /// The logs ended at these positions, so entries that depend on later positions are rolled back.
    Ended(Ends),
}

impl Decision {
    /// The rollback decision that `entry` records, if any.
    pub(crate) fn of(entry: &Entry<'_>) -> Option<Self> {
        match entry {
            Entry::Dropped { run, transactions } => Some(Self::Dropped(*run, transactions.clone())),
            Entry::Skipped { above } => Some(Self::Skipped(*above)),
            Entry::Reached(_) => Ends::of(entry).map(Self::Ended),
            Entry::Effects(_)
            | Entry::Part(..)
            | Entry::EarlierRunsSettled
            | Entry::Position(_)
            | Entry::SnapshotBegin(_)
            | Entry::SnapshotEnd { .. }
            | Entry::Piece(_) => None,
        }
    }
}

/// Determines which entries of one log were rolled back, by the same rules as the loader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decided {
    pub(crate) rollbacks: Rollbacks,
    skipped: Vec<(u64, u64)>,
    dropped: BTreeSet<(u64, TransactionId)>,
}

impl Decided {
    pub(crate) fn add(&mut self, position: u64, decision: &Decision) {
        match decision {
            Decision::Dropped(run, ids) => self.dropped.extend(ids.iter().map(|id| (*run, *id))),
            Decision::Skipped(above) => self.skipped.push((position, *above)),
            Decision::Ended(ends) => self.rollbacks.add(position, ends.clone()),
        }
    }

    /// Whether `entry` was rolled back. Must be called for each entry in log order.
    pub(crate) fn cancels(&mut self, run: u64, frame: &Frame<'_>, entry: &Entry<'_>) -> bool {
        let skips = |(before, above): &(u64, u64)| {
            frame.position < *before && epoch_of(frame, entry) > *above
        };
        self.rollbacks.is_void(frame.position, entry)
            || self.skipped.iter().any(skips)
            || matches!(entry, Entry::Part(part, _) if self.dropped.contains(&(run, part.id)))
    }
}

/// The logical time (epoch) at which an entry was committed.
pub(crate) fn epoch_of(frame: &Frame<'_>, entry: &Entry<'_>) -> u64 {
    match entry {
        Entry::Part(part, _) if !part.is_isolated => part.epoch,
        Entry::Part(..)
        | Entry::Effects(_)
        | Entry::Dropped { .. }
        | Entry::Skipped { .. }
        | Entry::EarlierRunsSettled
        | Entry::Position(_)
        | Entry::Reached(_)
        | Entry::SnapshotBegin(_)
        | Entry::SnapshotEnd { .. }
        | Entry::Piece(_) => frame.epoch,
    }
}

/// Encodes rollback decisions as a frame at log position `position`.
pub(crate) fn frame_of(decisions: &[Decision], position: u64) -> Bytes {
    let mut entries = BytesMut::new();
    for decision in decisions {
        match decision {
            Decision::Dropped(run, transactions) => push_dropped(&mut entries, *run, transactions),
            Decision::Skipped(above) => push_skipped(&mut entries, *above),
            Decision::Ended(ends) => ends.encode(&mut entries),
        }
    }
    framed(position, 0, 0, &entries)
}

/// Returns the records of earlier rollbacks that a repair must log again, because truncating `shard` in the file `cut` removes them.
/// `all` are the shards of the process, and `stays` says whether that file keeps any frames.
///
/// # Errors
/// The id of a server run whose rollback decisions cannot be read from any log.
pub(crate) fn to_be_kept(
    shard: &ShardInspection,
    all: &[ShardInspection],
    cut: &FileInspection,
    stays: bool,
) -> Result<Vec<Decision>, u64> {
    // Rollbacks concern only cross-shard transactions, so a directory with a single log has none to preserve.
    if all.len() < 2 {
        return Ok(Vec::new());
    }
    let is_left = |file: &&FileInspection| file.number < cut.number + u64::from(stays);
    let left = logs(shard).filter(is_left);
    let last_left = left.rev().find(|file| file.whole.frames > 0);
    // No rollback has to be logged again if no file remains, or if the server run that wrote the last one is unknown.
    let Some(last_run) = last_left.and_then(|file| file.run) else {
        return Ok(Vec::new());
    };
    let mut kept = Vec::new();
    for run in later_runs(all, last_run) {
        let mut tellers = all.iter().filter(|other| tells(other, run)).peekable();
        if tellers.peek().is_none() {
            return Err(run);
        }
        for (_, decision) in tellers.flat_map(|other| other.decisions_of(run)) {
            if !kept.contains(decision) {
                kept.push(decision.clone());
            }
        }
    }
    Ok(kept)
}

fn logs(shard: &ShardInspection) -> impl DoubleEndedIterator<Item = &FileInspection> {
    shard.files.iter().filter(|file| file.kind == FileKind::Log)
}

/// The server runs (one per start) that follow `run` in any log. All shards start a run together, so a log that lacks `run` holds only
/// later runs.
fn later_runs(all: &[ShardInspection], run: u64) -> Vec<u64> {
    let (mut earlier, mut later) = (Vec::new(), Vec::new());
    for shard in all {
        let runs: Vec<u64> = logs(shard).filter_map(|file| file.run).collect();
        let behind = runs.iter().rposition(|of_file| *of_file == run);
        earlier.extend_from_slice(&runs[..behind.unwrap_or(0)]);
        for run in &runs[behind.map_or(0, |at| at + 1)..] {
            if !later.contains(run) {
                later.push(*run);
            }
        }
    }
    // The loop counted all server runs as later in a log that lacks `run`. That is wrong if a repair truncated the log before
    // `run`, so remove the runs that another log shows to be earlier.
    later.retain(|run| !earlier.contains(run));
    later
}

/// Whether this shard's log shows which rollbacks server run `run` made: the run's first frame is readable, or it logged nothing.
fn tells(shard: &ShardInspection, run: u64) -> bool {
    let has_snapshot = shard
        .files
        .iter()
        .any(|file| file.kind == FileKind::Snapshot);
    let first_run = logs(shard).next().and_then(|file| file.run);
    // A snapshot may have replaced the run's first segment, which recorded its rollbacks.
    if has_snapshot && first_run == Some(run) {
        return false;
    }
    let mut own = logs(shard).filter(|file| file.run == Some(run)).peekable();
    let is_there = own.peek().is_some();
    let first = own.find(|file| file.whole.frames > 0 || file.state != FileState::Whole);
    is_there && first.is_none_or(|file| file.whole.frames > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::ids::ShardId;
    use kevy_proto::log::{Entries, decode_frame};

    #[test]
    fn rollback_decisions_round_trip_through_a_frame() {
        let id = TransactionId {
            coordinator: ShardId(1),
            sequence: 7,
        };
        let decisions = [Decision::Dropped(5, vec![id]), Decision::Skipped(9)];
        let bytes = frame_of(&decisions, 1234);
        let frame = decode_frame(&bytes, 1234).expect("a frame");
        assert_eq!(frame.synced, 0, "it bears witness of nothing");
        let entries = Entries::of(frame.entries).flatten();
        let read: Vec<_> = entries.filter_map(|entry| Decision::of(&entry)).collect();
        assert_eq!(read, decisions);
    }
}
