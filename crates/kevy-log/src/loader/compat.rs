//! Loads one of the per-shard logs of releases before 0.2.0, which takes two passes.
//!
//! The first pass (the *survey*) finds the end of the log, and the transactions that other logs may lack. The caller compares the surveys
//! of all logs, and the second pass leaves out what is rolled back.
#![expect(deprecated, reason = "old directories have to keep opening")]

use super::{Loader, Reader};
use crate::compat::decisions::{Decision, epoch_of};
use crate::compat::prerequisites::{Ends, Rollbacks};
use crate::compat::survey::{Judgement, Survey, judge, short_ends, truncation};
use crate::{Files, LoadFault, Manifest};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Entry, EntryFault, FileKind, Frame, Item, SEGMENT_HEADER_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the survey has found, and what is rolled back. It stays empty for a directory's only log.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    pass: Pass,
    survey: Survey,
    /// The transactions that the log records as rolled back, by server run.
    dropped: BTreeMap<u64, BTreeSet<TransactionId>>,
    /// Further transactions that this recovery rolls back.
    newly_dropped: BTreeMap<u64, BTreeSet<TransactionId>>,
    /// Earlier rollbacks as `(position, epoch)`: entries before that position and with a later commit epoch (logical time) are skipped.
    skipped: Vec<(u64, u64)>,
    /// This recovery rolls back all entries with a later commit epoch (logical time) than this.
    above: Option<u64>,
    rollbacks: Rollbacks,
    /// Where each shard's log ends. Set only if this recovery found an entry that depends on a write that another log has lost.
    ends: Option<Ends>,
    /// Set if any shard's log has lost durable entries. No shard may then start writing.
    truncation: Option<LoadFault>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Pass {
    /// The log is loaded without a survey.
    #[default]
    Only,
    Survey,
    Load,
}

impl Loader {
    /// A loader for the files that `manifest` names, which begins with the first pass.
    #[deprecated(note = "a directory has one log; use `load_directory` or `kevy-embedded`")]
    pub fn new(files: Files, manifest: Manifest) -> Self {
        let mut loader = Self::of_only_log(files, manifest);
        loader.recovery.pass = Pass::Survey;
        loader
    }

    /// The state of cross-shard transactions that the first pass found.
    #[deprecated(note = "one log needs no survey")]
    pub fn survey(&self) -> &Survey {
        &self.recovery.survey
    }

    /// Starts the second pass, which skips entries that depend on a write lost from any log. `surveys` has one element per shard.
    #[deprecated(note = "one log needs no survey")]
    pub fn recover(&mut self, surveys: &[Survey]) {
        let recovery = &mut self.recovery;
        recovery.ends = short_ends(surveys);
        recovery.truncation =
            (0..self.manifest.shards).find_map(|shard| truncation(surveys, ShardId(shard)));
        if let Some(ends) = &recovery.ends {
            recovery.rollbacks.add(u64::MAX, ends.clone());
        }
        self.begin_load(&judge(surveys));
    }

    /// As [`Loader::recover`], but drops only incomplete transactions and what follows them.
    #[deprecated(note = "one log needs no survey")]
    pub fn begin_load(&mut self, judgement: &Judgement) {
        self.recovery.begin_load(judgement);
        (self.counting, self.notes) = Default::default();
        self.at = 0;
        self.reader = Reader::default();
        self.position = self.manifest.snapshot.map(|snapshot| snapshot.position);
        self.run = 0;
    }

    /// The transactions that this recovery rolls back, by run.
    #[deprecated(note = "one log is never rolled back")]
    pub fn newly_dropped(&self) -> &BTreeMap<u64, BTreeSet<TransactionId>> {
        &self.recovery.newly_dropped
    }

    /// The commit epoch (logical time) after which this recovery rolls back all entries, if any.
    #[deprecated(note = "one log is never rolled back")]
    pub fn above(&self) -> Option<u64> {
        self.recovery.above
    }

    pub(crate) fn ends(&self) -> Option<&Ends> {
        self.recovery.ends.as_ref()
    }

    /// Whether the first pass is done with the snapshot. That pass needs only the first frame, which lists the transactions.
    pub(super) fn is_surveyed_snapshot(&self) -> bool {
        let is_snapshot = matches!(self.files.get(self.at), Some((_, FileKind::Snapshot)));
        let is_read = self.reader.offset > SEGMENT_HEADER_BYTES as u64;
        is_snapshot && is_read && self.recovery.is_surveying()
    }

    pub(super) fn survey_frame(
        &mut self,
        frame: &Frame<'_>,
        kind: FileKind,
    ) -> Result<(), LoadFault> {
        if kind == FileKind::Log {
            self.recovery.survey.note_epoch(frame.epoch);
        }
        self.read_items(frame, |loader, item| {
            loader.recovery.survey_item(frame, kind, &item);
            Ok(())
        })
    }
}

impl Recovery {
    pub(super) fn is_surveying(&self) -> bool {
        self.pass == Pass::Survey
    }

    /// Fails if the surveys have shown that a log has lost durable entries.
    pub(super) fn check(&self) -> Result<(), LoadFault> {
        self.truncation.clone().map_or(Ok(()), Err)
    }

    pub(super) fn begin_run(&mut self, run: u64) {
        if self.is_surveying() {
            self.survey.begin_run(run);
        }
    }

    pub(super) fn note_end(&mut self, end: u64, in_file: (Arc<str>, u64)) {
        self.survey.note_end(end, in_file);
    }

    fn survey_item(&mut self, frame: &Frame<'_>, kind: FileKind, item: &Item<'_>) {
        let Item::Entry(entry) = item else {
            return self.survey.note_activity();
        };
        // In a log, `Reached` entries hold the dependencies on other logs. In a snapshot, they hold replication offsets instead.
        if kind == FileKind::Snapshot && matches!(entry, Entry::Reached(_)) {
            return;
        }
        match Decision::of(entry) {
            Some(Decision::Skipped(above)) => self.skipped.push((frame.position, above)),
            Some(Decision::Ended(ends)) => self.rollbacks.add(frame.position, ends),
            Some(Decision::Dropped(run, transactions)) => {
                self.dropped.entry(run).or_default().extend(transactions);
            }
            None => {}
        }
        self.survey.note(entry);
        if kind == FileKind::Log {
            self.survey.note_closing(entry);
        }
    }

    fn begin_load(&mut self, judgement: &Judgement) {
        self.newly_dropped.clone_from(&judgement.dropped);
        for (run, known) in &self.dropped {
            if let Some(dropped) = self.newly_dropped.get_mut(run) {
                dropped.retain(|id| !known.contains(id));
            }
        }
        self.newly_dropped.retain(|_, dropped| !dropped.is_empty());
        self.above = judgement.above;
        self.skipped
            .extend(self.above.map(|above| (u64::MAX, above)));
        self.pass = Pass::Load;
    }

    /// Whether `entry` of a segment is rolled back.
    ///
    /// # Errors
    /// If a log that had no survey records a rollback. Only a transaction that spans logs is rolled back, so no release writes that
    /// into a directory's only log, and the entries that it cancels have been applied already.
    pub(super) fn is_skipped(
        &mut self,
        frame: &Frame<'_>,
        entry: &Entry<'_>,
    ) -> Result<bool, EntryFault> {
        if self.pass == Pass::Only {
            let is_rollback = matches!(entry, Entry::Skipped { .. })
                || matches!(entry, Entry::Dropped { transactions, .. } if !transactions.is_empty());
            return if is_rollback {
                Err(EntryFault::Malformed)
            } else {
                Ok(false)
            };
        }
        let skips = |(before, above): &(u64, u64)| {
            frame.position < *before && epoch_of(frame, entry) > *above
        };
        Ok(self.rollbacks.is_void(frame.position, entry) || self.skipped.iter().any(skips))
    }

    /// Whether the transaction `id` of server run `run` is rolled back.
    pub(super) fn is_dropped(&self, run: u64, id: TransactionId) -> bool {
        let all = [&self.dropped, &self.newly_dropped];
        let mut of_run = all.into_iter().filter_map(|dropped| dropped.get(&run));
        of_run.any(|dropped| dropped.contains(&id))
    }
}
