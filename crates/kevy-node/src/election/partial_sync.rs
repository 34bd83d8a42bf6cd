//! Elections while this member is partially synced: its keys are being replaced by a snapshot. Nobody must begin a branch on that
//! (decision 0017).
//!
//! Such a state is hidden. From then on nothing is acknowledged, so all that the election has to keep is where the log was when the
//! keys were hidden.

use super::Elector;
use crate::replication::CatchUp;
use kevy_proto::time::Instant;

impl Elector {
    /// Notes that the node has stopped serving reads for a full sync, after reporting its position.
    pub(super) fn note_hidden(&mut self) {
        self.has_news = true;

        // A partial sync that was found at the start counts as a lost copy, unless an operator has begun the cluster anew on it.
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

    /// Notes that the sync is complete, and the node is about to serve reads again.
    pub(super) fn note_consistent(&mut self) {
        self.has_news = true;

        if self.hidden_at.take().is_some() {
            tracing::info!("The sync is complete; this member can be elected again");
        }
    }

    /// Whether this member has been partially synced, and without a primary, for an election timeout. That can keep a majority
    /// from electing one; a restart rolls it back to the checkpoint.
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

    /// How far this member has come with fetching from its voters. Once it has all, its state is consistent, hidden or not.
    pub(crate) fn catch_up_progress(&self) -> CatchUp {
        CatchUp {
            has_fetched_all: self.has_fetched_all(),
        }
    }
}
