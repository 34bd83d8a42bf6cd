//! Finds the latest mutually consistent truncation points (the *cut*) of per-shard logs when some are damaged. A frame is kept only if
//! these are kept too: the earlier frames of its log, the writes that it depends on, and the other shards' parts of its
//! transactions, even of those that the log records as durable on all their shards.

use super::decisions::{Decided, Decision};
use super::prerequisites::prerequisites_of;
use crate::Disk;
use crate::directory::DirectoryFault;
use crate::inspection::ShardInspection;
use crate::manifest::Layout;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Entry, FileKind, Frame, SurveyedRun};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a transaction by the server run that wrote it and its id.
type Name = (u64, TransactionId);

struct Part {
    position: u64,
    epoch: u64,
    participants: Vec<ShardId>,
}

/// A dependency: the frame at `position` is valid only if the log of `shard` reaches `end`.
#[derive(Clone, Copy)]
struct Need {
    position: u64,
    shard: ShardId,
    end: u64,
}

/// The writes in other shards' logs on which one log depends, read up to its first damage. Rolled-back entries are ignored.
pub(crate) struct Dependencies<'a> {
    shard: &'a ShardInspection,
    pub(crate) end: u64,
    prerequisites: Vec<Need>,
    /// Dependencies logged before this position are ignored, because an earlier repair could not meet them and cancelled them.
    waived: u64,
    parts: BTreeMap<Name, Part>,
    /// The latest commit epoch (logical time) that each server run logged.
    epochs: BTreeMap<u64, u64>,
}

impl<'a> Dependencies<'a> {
    /// Reads which writes in other shards' logs this log depends on. `kept` holds the rollbacks that were logged after the damage, and
    /// that the repair must preserve.
    pub(crate) async fn read(
        disk: &mut impl Disk,
        layout: Layout,
        shard: &'a ShardInspection,
        kept: &[Decision],
    ) -> Result<Self, DirectoryFault> {
        let mut decided = shard.decided();
        for decision in kept {
            decided.add(u64::MAX, decision);
        }
        let mut log = Self {
            shard,
            end: shard.end(),
            prerequisites: Vec::new(),
            waived: decided.rollbacks.waived_until(),
            parts: BTreeMap::new(),
            epochs: BTreeMap::new(),
        };
        let visit =
            |run, frame: &Frame<'_>, entry: &Entry<'_>| log.note(&mut decided, run, frame, entry);
        shard.reread(disk, layout, visit).await?;
        Ok(log)
    }

    fn note(&mut self, decided: &mut Decided, run: u64, frame: &Frame<'_>, entry: &Entry<'_>) {
        let position = frame.position;
        // An interrupted repair may have truncated this log and appended a frame that records rollbacks. Treat the log as ending
        // before that frame, or its bytes would seem to be the removed writes on which other logs depend.
        let is_last = position + frame.len_bytes() as u64 == self.end;
        if is_last && frame.epoch == 0 && Decision::of(entry).is_some() {
            self.end = position;
        }
        let epoch = self.epochs.entry(run).or_default();
        *epoch = frame.epoch.max(*epoch);
        if decided.rollbacks.is_void(position, entry) {
            return;
        }
        for &(shard, end) in prerequisites_of(entry).unwrap_or_default() {
            self.prerequisites.push(Need {
                position,
                shard,
                end,
            });
        }
        if let Entry::Part(part, _) = entry
            && !decided.cancels(run, frame, entry)
        {
            let found = Part {
                position,
                epoch: part.epoch,
                participants: part.participants.clone(),
            };
            self.parts.insert((run, part.id), found);
        }
    }

    fn binding(&self) -> impl Iterator<Item = &Need> {
        self.prerequisites
            .iter()
            .filter(|need| need.position >= self.waived)
    }

    /// Whether this log depends on a position beyond the end of another log.
    pub(crate) fn has_unmet(&self, logs: &[Self]) -> bool {
        self.binding().any(|need| {
            logs.get(need.shard.index())
                .is_some_and(|log| log.end < need.end)
        })
    }

    /// The index of the first file that server run `run` wrote. Run ids are random, so only the file order shows which came first.
    fn place_of(&self, run: u64) -> Option<usize> {
        self.shard
            .files
            .iter()
            .position(|file| file.run == Some(run))
    }

    fn snapshot_run(&self) -> Option<u64> {
        self.shard
            .files
            .first()
            .filter(|file| file.kind == FileKind::Snapshot)?
            .run
    }

    /// Whether this shard's snapshot was taken after the given transaction, which is in the log `holder`.
    fn has_in_snapshot(&self, (run, id): Name, holder: &Self) -> bool {
        let has = |surveyed: &SurveyedRun| {
            let settles =
                |(by, below): &(ShardId, u64)| *by == id.coordinator && id.sequence < *below;
            surveyed.run == run
                && (surveyed.settled_below.iter().any(settles)
                    || surveyed.open.iter().any(|(open, _)| *open == id))
        };
        let is_later = |own| match holder.place_of(own) {
            Some(place) => holder.place_of(run) < Some(place),
            // `holder`, the log with the transaction, has no file from the server run that took this shard's snapshot. If it lost
            // those files, that run came after the transaction. If its own snapshot replaced them, the run came before.
            None => holder.snapshot_run().is_none() || self.shard.is_whole(),
        };
        self.shard.snapshot_runs.iter().any(has)
            || (self.place_of(run).is_none() && self.snapshot_run().is_some_and(is_later))
    }

    /// How much of this log must be kept so that the cross-shard transaction `name`, found in the log `holder`, stays complete. Returns
    /// `u64::MAX` if this shard's writes of the transaction are lost.
    fn end_for(&self, name: Name, epoch: u64, holder: &Self) -> u64 {
        if let Some(part) = self.parts.get(&name) {
            return part.position.saturating_add(1);
        }
        // This log lacks its writes of the transaction. If the server restarted and kept logging without them, the current damage
        // did not cause that loss, so the transaction requires nothing of this log.
        let went_on = self.epochs.iter().any(|(run, latest)| {
            let places = self.place_of(name.0).zip(self.place_of(*run));
            places.map_or(*latest > epoch, |(of_part, other)| of_part < other)
        });
        if went_on || self.has_in_snapshot(name, holder) {
            0
        } else {
            u64::MAX
        }
    }

    /// Whether truncating the logs at `cut` would break a cross-shard transaction: this shard's snapshot would keep its writes, while
    /// another shard's log loses the rest.
    fn has_half_in_snapshot(&self, logs: &[Self], cut: &[u64]) -> bool {
        logs.iter().zip(cut).any(|(log, end)| {
            // The other log has its writes of the transaction, but after the truncation point.
            let is_cut = |(name, part): (&Name, &Part)| {
                part.position >= *end
                    && part.participants.contains(&self.shard.shard)
                    && !self.parts.contains_key(name)
                    && self.has_in_snapshot(*name, log)
            };
            // The snapshot includes a transaction whose writes in the damaged log are lost.
            let is_lost = |run: &SurveyedRun| {
                run.open.iter().any(|(id, participants)| {
                    participants.contains(&log.shard.shard)
                        && !run.dropped.contains(id)
                        && log.end_for((run.run, *id), u64::MAX, self) > *end
                })
            };
            log.parts.iter().any(is_cut)
                || (!log.shard.is_whole() && self.shard.snapshot_runs.iter().any(is_lost))
        })
    }

    /// Whether this shard's snapshot provably depends on no write that the `damaged` log has lost. Snapshots do not record how much of
    /// other logs they need, but that amount only grows. So it suffices that a later entry's need is met, or that `damaged` already
    /// depended on all of the snapshot's writes before the damage.
    fn snapshot_precedes(&self, damaged: &Self) -> bool {
        let (own, other, start) = (self.shard.shard, damaged.shard.shard, self.shard.start());
        own == other
            || start == 0
            || self
                .prerequisites
                .iter()
                .any(|need| need.shard == other && need.end <= damaged.end)
            || damaged
                .prerequisites
                .iter()
                .any(|need| need.shard == own && need.end >= start)
    }
}

/// Returns the latest position at which each log can end so that all dependencies between the logs are met.
pub(crate) fn greatest_cut(logs: &[Dependencies<'_>]) -> Vec<u64> {
    // For each log, the dependencies on it: (required end, index of the dependent log, position of the dependent frame).
    let mut needed = vec![Vec::new(); logs.len()];
    for (index, log) in logs.iter().enumerate() {
        let of_parts = log.parts.iter().flat_map(|(name, part)| {
            part.participants.iter().filter_map(move |&shard| {
                let end = logs.get(shard.index())?.end_for(*name, part.epoch, log);
                Some(Need {
                    position: part.position,
                    shard,
                    end,
                })
            })
        });
        for need in log.binding().copied().chain(of_parts) {
            if let Some(needs) = needed.get_mut(need.shard.index()) {
                needs.push((need.end, index, need.position));
            }
        }
    }
    for needs in &mut needed {
        needs.sort_unstable();
    }
    // Shortening one log can remove entries that another needs, which then has to be shortened too.
    // This repeats until no log changes.
    let mut cut: Vec<u64> = logs.iter().map(|log| log.end).collect();
    let mut shortened: BTreeSet<usize> = (0..logs.len()).collect();
    while let Some(log) = shortened.pop_first() {
        while let Some((_, by, position)) = needed[log].pop_if(|(end, ..)| *end > cut[log]) {
            cut[by] = cut[by].min(position);
            shortened.insert(by);
        }
    }
    cut
}

/// The shards whose snapshots hold writes from after the truncation points in `cut`, or may do so.
pub(crate) fn snapshots_beyond(logs: &[Dependencies<'_>], cut: &[u64]) -> Vec<ShardId> {
    let is_ordered = logs.iter().any(|log| !log.prerequisites.is_empty());
    let is_beyond = |log: &&Dependencies<'_>| {
        let mut damaged = logs.iter().filter(|other| !other.shard.is_whole());
        log.has_half_in_snapshot(logs, cut)
            || (is_ordered && damaged.any(|other| !log.snapshot_precedes(other)))
    };
    logs.iter()
        .filter(is_beyond)
        .map(|log| log.shard.shard)
        .collect()
}
