//! Elections while this member is partially synced: a snapshot has replaced one shard and not yet the others, or parts of
//! transactions were applied alone. Nobody must begin a branch on that (decision 0017).
//!
//! Such a state is hidden. From then on nothing is acknowledged, so all that the election has to keep is where the shards were
//! when they were hidden.

use super::Elector;
use crate::base::Env;
use crate::replication::CatchUp;
use kevy_elect::Role;
use kevy_proto::election::Positions;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;

impl Elector {
    /// A shard shows nothing, and has just told how far it is.
    pub(super) fn note_hidden(&mut self, env: &Env, from: ShardId) {
        let now = self.now(env);
        // A partial sync that was found at the start counts as a lost copy, unless an operator has begun the cluster anew on it.
        if !self.has_fetched {
            return;
        }
        if !self.election.is_mixed() {
            tracing::info!(
                "This member is partially synced, and cannot be elected until the sync is complete"
            );
        }
        let mut before = self.positions.clone();
        self.hidden_at.entry(from).or_insert(before[from.index()]);
        for (shard, position) in &self.hidden_at {
            before[shard.index()] = *position;
        }
        self.election
            .handle_mixture(Positions::new(before).ok(), now);
    }

    /// The state is whole, and about to be shown.
    pub(super) fn note_consistent(&mut self, env: &Env) {
        let now = self.now(env);
        if self.election.is_mixed() {
            tracing::info!("The sync is complete; this member can be elected again");
            self.hidden_at.clear();
            self.election.handle_mixture(None, now);
        }
    }

    /// Whether this member has been partially synced, and without a primary, for an election timeout. That can keep a majority
    /// from electing one; a restart rolls it back to the checkpoint.
    pub(super) fn is_stranded(&mut self, now: Instant) -> bool {
        let election = &self.election;
        if !election.is_mixed()
            || election.role().leads()
            || matches!(election.role(), Role::Follower(Some(_)))
        {
            self.stranded_since = None;
            return false;
        }
        *self.stranded_since.get_or_insert(now) + election.config().timing.election_timeout <= now
    }

    /// How far this member has come with fetching from its voters. Once it has all, its state is consistent, hidden or not: each
    /// voter had all parts of a transaction or none, and so has who takes the furthest of them in each shard.
    pub(crate) fn catch_up_progress(&self) -> CatchUp {
        CatchUp {
            is_under_way: self.pursuit.is_some(),
            has_fetched_all: self.has_reached(&self.targets),
        }
    }
}
