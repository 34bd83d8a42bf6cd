//! Handles elections while this member is partially synced, that is, while a snapshot is replacing its keys. A member
//! must not become primary in that state (decision 0017).
//!
//! A partially synced member serves no reads and acknowledges nothing. So the election only has to remember the log
//! position at which reads stopped.

use super::Elector;
use crate::replication::CatchUp;
use kevy_proto::time::Instant;

impl Elector {
    /// Records that the node has stopped serving reads for a full sync. Its position has already been reported.
    pub(super) fn note_hidden(&mut self) {
        self.has_news = true;

        // If this process has not replicated yet, the unfinished sync is left over from the previous run, so there is no earlier position
        // to remember. Startup has already treated that as data loss, unless an operator started a new cluster on the data.
        if !self.has_fetched {
            return;
        }
        if self.hidden_at.is_none() {
            tracing::info!(
                "This member is partially synced, and cannot be elected until the sync is complete"
            );
        }
        self.hidden_at.get_or_insert(self.position);
    }

    /// Records that the sync is complete, and the node is about to serve reads again.
    pub(super) fn note_consistent(&mut self) {
        self.has_news = true;

        if self.hidden_at.take().is_some() {
            tracing::info!("The sync is complete; this member can be elected again");
        }
    }

    /// Whether this member has been partially synced and without a primary for an election timeout. That can prevent an election, so the
    /// member then restarts and rolls back to its data from before the sync.
    pub(super) fn is_stranded(&mut self, now: Instant) -> bool {
        if self.hidden_at.is_none()
            || self.leads()
            || self.domain().leader(self.members()).is_some()
        {
            self.stranded_since = None;
            return false;
        }
        *self.stranded_since.get_or_insert(now)
            + self.group.peers().config().timing.election_timeout
            <= now
    }

    /// The winner's progress in fetching missing entries from its voters. Once it has all, its data is consistent even
    /// if reads are still off.
    pub(crate) fn catch_up_progress(&self) -> CatchUp {
        CatchUp {
            has_fetched_all: self.has_fetched_all(),
        }
    }
}
