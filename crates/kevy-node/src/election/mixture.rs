//! Elections while the shards of this member hold what no primary had: a snapshot has replaced one and not yet the others, or parts
//! of transactions had to go alone. Nobody must begin a branch on that (decision 0017).
//!
//! Such a state is hidden. From then on nothing is acknowledged, so all that the election has to keep is where the shards were
//! when they were hidden.

use crate::shard::Shard;
use kevy_elect::Role;
use kevy_proto::election::Positions;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

impl Shard {
    /// This shard is hidden, or shown again.
    pub(crate) fn tell_election_hidden(&mut self, is_hidden: bool) {
        if let Some(sink) = self.replication.as_mut().and_then(|r| r.sink_mut()) {
            sink.withhold_acks(is_hidden);
        }
        self.tell_election_position();
    }

    /// A shard shows nothing, and has just told how far it is.
    pub(crate) fn note_hidden(&mut self, from: ShardId) {
        let now = self.clock();
        // A mixture that was found at the start counts as a lost copy, unless an operator has begun the cluster anew on it.
        let Some(elector) = self.elector_mut().filter(|elector| elector.has_fetched) else {
            return;
        };
        if !elector.election.is_mixed() {
            tracing::info!(
                "This member is partially synced, and cannot be elected until the sync is complete"
            );
        }
        let mut before = elector.positions.clone();
        elector
            .hidden_at
            .entry(from)
            .or_insert(before[from.index()]);
        for (shard, position) in &elector.hidden_at {
            before[shard.index()] = *position;
        }
        elector
            .election
            .handle_mixture(Positions::new(before).ok(), now);
    }

    /// The state is whole, and about to be shown.
    pub(crate) fn note_whole(&mut self) {
        let now = self.clock();
        if let Some(elector) = self.elector_mut()
            && elector.election.is_mixed()
        {
            tracing::info!("The sync is complete; this member can be elected again");
            elector.hidden_at.clear();
            elector.election.handle_mixture(None, now);
        }
    }

    /// A mixture that no primary completes can keep a majority from electing one. A restart rolls it back to the checkpoint.
    pub(super) fn roll_back_if_stranded(&mut self, now: Instant) {
        let Some(elector) = self.elector_mut() else {
            return;
        };
        let election = &elector.election;
        if !election.is_mixed()
            || election.role().leads()
            || matches!(election.role(), Role::Follower(Some(_)))
        {
            elector.stranded_since = None;
            return;
        }
        let due =
            *elector.stranded_since.get_or_insert(now) + election.config().timing.election_timeout;
        if due <= now && self.restart(self.settings.clone()) {
            tracing::warn!(
                "The primary was lost during a resync: reloading the previous copy to take part in elections"
            );
        }
    }

    /// Whether this member was elected and fetches from its voters.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.elector()
            .is_some_and(|elector| elector.pursuit.is_some())
    }

    /// Whether everything is here that this member began to fetch since it was elected. Then its state is whole, hidden or not: each
    /// voter had all parts of a transaction or none, and so has who takes the furthest of them in each shard.
    pub(crate) fn has_fetched_all(&self) -> bool {
        self.elector()
            .is_some_and(|elector| elector.has_reached(&elector.targets))
    }

    /// Gives up the epoch in which this member was about to lead.
    pub(crate) fn resign(&mut self, epoch: Epoch) {
        let now = self.clock();
        if let Some(elector) = self.elector_mut() {
            elector.election.resign(epoch, now);
        }
    }
}
