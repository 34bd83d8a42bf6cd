//! Tracks the transactions that span logs, for programs that keep a log for each shard as releases before 0.2.0 did.
#![expect(deprecated, reason = "released items have to keep working")]

use super::{Journal, JournalConfig};
use crate::{Loader, Survey, SyncPolicy};
use kevy_proto::log::{Entry, SurveyedRun, TransactionPart, push_dropped, push_skipped};
use kevy_proto::time::Instant;

/// The transactions in this log that other logs may lack. A directory's only log has none, so its snapshots list just the current run.
#[derive(Debug)]
pub(super) struct Transactions(Survey);

impl Transactions {
    pub(super) fn none(run: u64) -> Self {
        Self::continuing(Survey::default(), run)
    }

    fn continuing(mut survey: Survey, run: u64) -> Self {
        survey.begin_run(run);
        Self(survey)
    }

    pub(super) fn settle_earlier_runs(&mut self) {
        self.0.note(&Entry::EarlierRunsSettled);
    }

    /// The server runs that a snapshot lists, and whether the recovery of the earlier ones is final.
    pub(super) fn for_snapshot(&self) -> (Vec<SurveyedRun>, bool) {
        (self.0.surveyed_runs(), self.0.has_settled_earlier_runs())
    }
}

impl Journal {
    /// Creates a journal that continues the log at `position`. Its first operations create a new segment. `base_bytes`
    /// is the size of the loaded snapshot.
    #[deprecated(note = "use `Journal::resume`")]
    pub fn new(
        config: JournalConfig,
        policy: SyncPolicy,
        position: u64,
        survey: Survey,
        base_bytes: u64,
        now: Instant,
    ) -> Self {
        let mut journal = Self::starting_at(config, policy, position, base_bytes, now);
        journal.transactions = Transactions::continuing(survey, journal.config.run);
        journal
    }

    pub(super) fn adopt_survey(&mut self, loader: &Loader) {
        let mut survey = loader.survey().clone();
        survey.forget_prerequisites();
        self.transactions = Transactions::continuing(survey, self.config.run);
    }

    /// Updates the state of cross-shard transactions for an appended entry.
    #[deprecated(note = "no transaction spans logs")]
    pub fn note(&mut self, entry: &Entry<'_>) {
        self.transactions.0.note(entry);
    }

    /// Looks at a part that is appended.
    #[deprecated(note = "no transaction spans logs")]
    pub fn note_part(&mut self, part: &TransactionPart) {
        self.transactions.0.note_part(part);
    }

    /// Logs and syncs the rollbacks that recovery made. Call it once the first segment of this run exists.
    #[deprecated(note = "one log is never rolled back")]
    pub fn log_dropped(&mut self, loader: &Loader, now: Instant, epoch: u64) {
        if let Some(ends) = loader.ends() {
            self.append(now, epoch, |out| ends.encode(out));
        }
        for (&run, transactions) in loader.newly_dropped() {
            let transactions: Vec<_> = transactions.iter().copied().collect();
            self.append(now, epoch, |out| push_dropped(out, run, &transactions));
            self.note(&Entry::Dropped { run, transactions });
        }
        if let Some(above) = loader.above() {
            self.append(now, epoch, |out| push_skipped(out, above));
            self.note(&Entry::Skipped { above });
        }
        self.request_sync();
    }
}
