//! What goes together, and what a state says of transactions.

use super::cuts::CUT;
use crate::TransactionKey;
use kevy_proto::ids::ShardId;
use kevy_proto::log::SurveyedRun;
use kevy_proto::replication::HistoryId;

/// Parts to let go, on several shards at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// Of which shards: the generation of the notices, and the last part, for [`crate::Sink::release`].
    pub shards: Vec<(ShardId, u64, u64)>,
    /// Which parts these are.
    pub parts: Vec<ReleasedPart>,
    /// Whether the state is consistent when all have let go. If not, it is not to be shown before [`crate::Together::is_consistent`].
    pub consistent: bool,
}

/// A part that is let go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleasedPart {
    /// Whose transaction.
    pub key: TransactionKey,
    /// Who takes part in it.
    pub participants: Vec<ShardId>,
    /// Where this part is.
    pub shard: ShardId,
    /// Its offset there.
    pub offset: u64,
    /// Earlier transactions of its coordinator, before this number, are on this shard once it is.
    pub settled_below: u64,
}

/// What a shard's state, from its files or from a snapshot, says of transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contained {
    /// By branch and coordinator: transactions below this number are durable at all participants, so their parts are here.
    pub settled_below: Vec<(HistoryId, ShardId, u64)>,
    /// The parts of others that are here, and who takes part in each.
    pub parts: Vec<(TransactionKey, Vec<ShardId>)>,
    /// What the other shards had logged when all parts of what is named above, and of what is settled, were there.
    pub others: Vec<(ShardId, u64)>,
}

impl Contained {
    /// For a snapshot from a stream with cuts. What it contains does not matter: the next cut that all shards reach is consistent.
    pub fn before_cut() -> Self {
        Self {
            others: vec![(CUT, 0)],
            ..Self::default()
        }
    }

    /// What a snapshot of `branch` contains, by its first entry and the offsets that it names for the `others`.
    pub fn of_snapshot(
        branch: Option<HistoryId>,
        run: SurveyedRun,
        others: Vec<(ShardId, u64)>,
    ) -> Self {
        let Some(history) = branch else {
            return Self::default();
        };
        let settled = |(coordinator, below)| (history, coordinator, below);
        let part = |(id, participants)| (TransactionKey { history, id }, participants);
        Self {
            settled_below: run.settled_below.into_iter().map(settled).collect(),
            parts: run.open.into_iter().map(part).collect(),
            others,
        }
    }
}

impl Release {
    /// Whether `next` can go with it: none of its shards has received its entries anew in between.
    pub(crate) fn is_followed_by(&self, next: &Self) -> bool {
        next.shards.iter().all(|(shard, generation, _)| {
            let mut same = self.shards.iter().filter(|(other, ..)| other == shard);
            same.all(|(_, before, _)| before == generation)
        })
    }

    pub(crate) fn append(&mut self, next: Self) {
        for (shard, generation, up_to) in next.shards {
            match self.shards.iter_mut().find(|(other, ..)| *other == shard) {
                Some((.., last)) => *last = up_to.max(*last),
                None => self.shards.push((shard, generation, up_to)),
            }
        }
        self.parts.extend(next.parts);
        self.consistent = next.consistent;
    }
}
