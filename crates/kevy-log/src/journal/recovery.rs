//! What a journal logs at the start and at the end of a run.

use super::{Journal, JournalConfig};
use crate::{Loader, SyncPolicy};
use kevy_proto::log::{Entry, push_dropped, push_earlier_runs_settled, push_skipped};
use kevy_proto::time::Instant;

impl Journal {
    /// Continues the log that `loader` has loaded.
    pub fn resume(
        config: JournalConfig,
        policy: SyncPolicy,
        loader: &Loader,
        now: Instant,
    ) -> Self {
        let (end, mut survey) = (loader.end(), loader.survey().clone());
        survey.forget_prerequisites();
        Self::new(config, policy, end, survey, loader.snapshot_bytes(), now)
    }

    /// Logs and syncs what recovery has dropped, once the first segment has begun.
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

    /// Logs that recovery is final, once [`Journal::log_dropped`] is durable on all shards.
    pub fn settle_earlier_runs(&mut self, now: Instant, epoch: u64) {
        self.append(now, epoch, push_earlier_runs_settled);
        self.note(&Entry::EarlierRunsSettled);
    }

    /// Takes the next step of a clean shutdown; returns whether it is complete. A last frame follows once the log is durable, so
    /// that damage before that frame is not taken for a torn tail.
    pub fn close(&mut self, now: Instant, epoch: u64) -> bool {
        if self.synced() == self.end() {
            if std::mem::replace(&mut self.is_closed, true) {
                return true;
            }
            self.append(now, epoch, push_earlier_runs_settled);
        }
        self.request_sync();
        false
    }

    /// Whether [`Journal::close`] has appended the last frame.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }
}
