//! What is known of each shard's stream, and of each transaction.

use crate::{Position, TransactionKey};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::HistoryId;
use std::collections::{BTreeMap, VecDeque};

/// A shard's stream.
#[derive(Debug, Default)]
pub(super) struct Lane {
    /// Parts that wait, by offset.
    pub(super) waiting: VecDeque<(u64, TransactionKey)>,
    pub(super) generation: u64,
    /// The last part that was received in this generation.
    pub(super) received: u64,
    /// How far it has to come before the state can be consistent.
    pub(super) awaited: Option<Awaited>,
    /// The newest branch of its history.
    pub(super) tip: Option<HistoryId>,
    /// The branch of the snapshot that last replaced its keys.
    pub(super) snapshot: Option<HistoryId>,
    /// The primary has lost a tail of that branch, and the snapshot may hold parts from it. Set until the shard has joined a
    /// later branch or was replaced.
    pub(super) may_have_diverged: bool,
    /// What it was told to have applied last.
    pub(super) position: Option<Position>,
    /// Parts of transactions below are here, by branch and coordinator.
    pub(super) settled_below: BTreeMap<(HistoryId, ShardId), u64>,
}

/// What a shard has to come to because of other shards' snapshots.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) branch: Option<HistoryId>,
    pub(super) offset: u64,
    /// Transactions that these snapshots name: whoever has come as far has its parts of them. One that continued after a
    /// restart cannot know it otherwise.
    pub(super) named: Vec<TransactionKey>,
}

#[derive(Debug)]
pub(super) struct Transaction {
    pub(super) participants: Vec<ShardId>,
    /// What its parts say of others of its coordinator.
    pub(super) settled_below: u64,
    /// Whose parts wait, and where.
    pub(super) waiting: BTreeMap<ShardId, u64>,
    /// Whose parts were let go.
    pub(super) inside: Vec<ShardId>,
    /// Those of them whose keys are from a later branch's snapshot: the part is there if the transaction stands.
    pub(super) replaced: Vec<ShardId>,
}

impl Lane {
    /// Returns from which number on that is news.
    pub(super) fn settle(&mut self, key: &TransactionKey, below: u64) -> Option<u64> {
        let of = (key.history, key.id.coordinator);
        let known = self.settled_below.entry(of).or_default();
        let before = std::mem::replace(known, below.max(*known));
        (before < below).then_some(before)
    }

    /// Whether its part of a transaction is known to be here by what came later.
    pub(super) fn is_past(&self, key: &TransactionKey) -> bool {
        let of = (key.history, key.id.coordinator);
        let below = self.settled_below.get(&of);
        below.is_some_and(|below| key.id.sequence < *below)
    }

    /// Whether all that there is of a branch has been applied: what did not come of it never will.
    pub(super) fn is_behind(&self, branch: HistoryId, lanes: &[Self]) -> bool {
        let Some(position) = &self.position else {
            return false;
        };
        let branches = position.history.branches();
        match branches.iter().position(|known| known.id == branch) {
            Some(at) => branches
                .get(at + 1)
                .is_some_and(|next| position.offset >= next.start),
            // A branch that another shard knows may be one that this shard has not come to yet.
            None => !branches.is_empty() && !lanes.iter().any(|lane| lane.knows(branch)),
        }
    }

    fn knows(&self, branch: HistoryId) -> bool {
        self.position.as_ref().is_some_and(|position| {
            position
                .history
                .branches()
                .iter()
                .any(|known| known.id == branch)
        })
    }
}

impl Transaction {
    pub(super) fn is_done(&self) -> bool {
        self.participants.iter().all(|p| self.inside.contains(p))
    }

    /// Whether some parts were let go and others not.
    pub(super) fn is_open(&self) -> bool {
        !self.inside.is_empty() && !self.is_done()
    }

    pub(super) fn enter(&mut self, shard: ShardId) {
        if self.participants.contains(&shard) && !self.inside.contains(&shard) {
            self.inside.push(shard);
        }
    }
}

/// Whether one branch is known to come before another, by the history of any shard.
pub(super) fn precedes(lanes: &[Lane], earlier: HistoryId, later: HistoryId) -> bool {
    let mut positions = lanes.iter().filter_map(|lane| lane.position.as_ref());
    earlier != later
        && positions.any(|position| {
            let branches = position.history.branches().iter();
            branches
                .skip_while(|branch| branch.id != earlier)
                .any(|branch| branch.id == later)
        })
}

/// Whether a state is at or behind `offset` of a branch, or behind all of the branch that counts in its history.
pub(super) fn has_reached(position: &Position, branch: Option<HistoryId>, offset: u64) -> bool {
    let branches = position.history.branches();
    let Some(at) = branches.iter().position(|b| Some(b.id) == branch) else {
        // Neither side names branches.
        return branch.is_none() && position.offset >= offset;
    };
    let end = branches.get(at + 1).map_or(u64::MAX, |next| next.start);
    position.offset >= offset.min(end)
}

/// Whether entry `offset` of a branch is part of a state.
pub(super) fn is_in(position: &Position, branch: Option<HistoryId>, offset: u64) -> bool {
    let branches = position.history.branches();
    let Some(at) = branches.iter().position(|b| Some(b.id) == branch) else {
        return branch.is_none() && position.offset >= offset;
    };
    let end = branches.get(at + 1).map_or(u64::MAX, |next| next.start);
    position.offset >= offset && offset <= end
}
