//! Handles one entry in each of the loader's two passes.

use super::{Loader, Pass, epoch_of};
use crate::decisions::Decision;
use kevy_proto::domain::Copies;
use kevy_proto::ids::TransactionId;
use kevy_proto::log::{Entry, FileKind, Frame, Requests};

impl Loader {
    /// Lets each shard decompress its own keys: if the snapshot was written with `stores` shards, its blocks are yielded still
    /// compressed. [`route`](crate::routing::route) then finds each block's shard, and [`replay`](crate::replay()) decompresses it.
    #[doc(hidden)]
    pub fn leave_blocks_to(&mut self, stores: u16) {
        self.stores = stores;
    }

    /// The replication state of each scope, as recorded in the loaded files.
    #[doc(hidden)]
    pub fn copies(&self) -> Option<&Copies> {
        self.notes.copies.as_ref()
    }

    pub(super) fn read_entry(
        &mut self,
        frame: &Frame<'_>,
        kind: FileKind,
        entry: &Entry<'_>,
        apply: &mut impl FnMut(Requests<'_>),
    ) {
        if let Entry::SnapshotEnd { keys } = entry {
            self.reader.keys = Some(*keys);
        }
        match self.pass {
            // The first pass collects dependencies on other shards' logs from `Reached` entries. Skip those in a snapshot, where
            // the same entry type holds replication offsets instead.
            Pass::Survey if kind == FileKind::Snapshot && matches!(entry, Entry::Reached(_)) => {}
            Pass::Survey => {
                self.note_what_does_not_count(entry, frame.position);
                self.survey.note(entry);
                if kind == FileKind::Log {
                    self.survey.note_closing(entry);
                }
            }
            Pass::Load => self.load_entry(frame, entry, kind == FileKind::Log, apply),
        }
    }

    fn load_entry(
        &mut self,
        frame: &Frame<'_>,
        entry: &Entry<'_>,
        in_log: bool,
        apply: &mut impl FnMut(Requests<'_>),
    ) {
        let is_skipped = in_log
            && (self.rollbacks.is_void(frame.position, entry) || self.is_skipped(frame, entry));
        self.index_entry(entry, in_log, is_skipped);
        if in_log && matches!(entry, Entry::Effects(_) | Entry::Part(..)) {
            self.notes.count_entry();
        }
        match entry {
            Entry::Position(position) if !is_skipped => {
                self.counting.restart(position);
            }
            Entry::Effects(requests) => {
                self.counting.count(in_log, is_skipped, false);
                if !is_skipped {
                    apply(*requests);
                }
            }
            Entry::Part(part, requests) => {
                let is_dropped = self.is_dropped(part.id);
                self.counting.count(in_log, is_skipped, is_dropped);
                if !is_skipped && !is_dropped {
                    apply(*requests);
                }
            }
            Entry::Position(_)
            | Entry::Reached(_)
            | Entry::Dropped { .. }
            | Entry::Skipped { .. }
            | Entry::EarlierRunsSettled
            | Entry::SnapshotBegin(_)
            | Entry::SnapshotEnd { .. }
            | Entry::Piece(_) => {}
        }
    }

    /// Records the rollbacks that earlier recoveries have logged.
    fn note_what_does_not_count(&mut self, entry: &Entry<'_>, position: u64) {
        match Decision::of(entry) {
            Some(Decision::Skipped(above)) => self.skipped.push((position, above)),
            Some(Decision::Ended(ends)) => self.rollbacks.add(position, ends),
            Some(Decision::Dropped(run, transactions)) => {
                self.dropped.entry(run).or_default().extend(transactions);
            }
            None => {}
        }
    }

    fn is_skipped(&self, frame: &Frame<'_>, entry: &Entry<'_>) -> bool {
        if self.skipped.is_empty() {
            return false;
        }
        let epoch = epoch_of(frame, entry);
        let mut skipped = self.skipped.iter();
        skipped.any(|(before, above)| frame.position < *before && epoch > *above)
    }

    fn is_dropped(&self, id: TransactionId) -> bool {
        let all = [&self.dropped, &self.newly_dropped];
        let mut of_run = all.into_iter().filter_map(|dropped| dropped.get(&self.run));
        of_run.any(|dropped| dropped.contains(&id))
    }
}
