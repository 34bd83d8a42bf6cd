//! Decides which entries of a per-shard log are loaded.
//!
//! The first pass (the *survey*) finds the end of the log, and the transactions that other logs may lack. The surveys of all logs are
//! compared, and the second pass leaves out what is rolled back.

use super::decisions::{Decision, epoch_of};
use super::prerequisites::Rollbacks;
use super::survey::{Survey, judge, short_ends, truncation};
use crate::LoadFault;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Entry, EntryFault, FileKind, Frame, Item};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the survey has found, and what is rolled back. It stays empty for a directory's only log.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    pass: Pass,
    survey: Survey,
    /// The transactions that this recovery or an earlier one has rolled back, by server run.
    dropped: BTreeMap<u64, BTreeSet<TransactionId>>,
    /// Earlier rollbacks as `(position, epoch)`: entries before that position and with a later commit epoch (logical time) are skipped.
    skipped: Vec<(u64, u64)>,
    rollbacks: Rollbacks,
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

impl Recovery {
    /// A recovery that begins with the survey.
    pub(crate) fn surveying() -> Self {
        Self {
            pass: Pass::Survey,
            ..Self::default()
        }
    }

    pub(crate) fn survey(&self) -> &Survey {
        &self.survey
    }

    pub(crate) fn note_epoch(&mut self, epoch: u64) {
        self.survey.note_epoch(epoch);
    }

    pub(crate) fn is_surveying(&self) -> bool {
        self.pass == Pass::Survey
    }

    /// Fails if the surveys have shown that a log has lost durable entries.
    pub(crate) fn check(&self) -> Result<(), LoadFault> {
        self.truncation.clone().map_or(Ok(()), Err)
    }

    pub(crate) fn begin_run(&mut self, run: u64) {
        if self.is_surveying() {
            self.survey.begin_run(run);
        }
    }

    pub(crate) fn note_end(&mut self, end: u64, in_file: (Arc<str>, u64)) {
        self.survey.note_end(end, in_file);
    }

    pub(crate) fn survey_item(&mut self, frame: &Frame<'_>, kind: FileKind, item: &Item<'_>) {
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

    /// Ends the survey, and decides from the `surveys` of all `shards` what is rolled back.
    pub(crate) fn begin_load(&mut self, surveys: &[Survey], shards: u16) {
        self.truncation = (0..shards).find_map(|shard| truncation(surveys, ShardId(shard)));
        if let Some(ends) = short_ends(surveys) {
            self.rollbacks.add(u64::MAX, ends);
        }
        let judgement = judge(surveys);
        for (run, transactions) in judgement.dropped {
            self.dropped.entry(run).or_default().extend(transactions);
        }
        self.skipped
            .extend(judgement.above.map(|above| (u64::MAX, above)));
        self.pass = Pass::Load;
    }

    /// Whether `entry` of a segment is rolled back.
    ///
    /// # Errors
    /// If a log that had no survey records a rollback. Only a transaction that spans logs is rolled back, so no release writes that
    /// into a directory's only log, and the entries that it cancels have been applied already.
    pub(crate) fn is_skipped(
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
    pub(crate) fn is_dropped(&self, run: u64, id: TransactionId) -> bool {
        self.dropped
            .get(&run)
            .is_some_and(|dropped| dropped.contains(&id))
    }
}
