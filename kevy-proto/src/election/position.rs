//! A member's log position on each shard.

use crate::replication::Epoch;
use alloc::vec::Vec;

/// The maximum number of shards whose positions a message can carry.
pub const MAX_SHARDS: usize = 1024;

/// The position of one shard's log, ordered by epoch and then by offset. An epoch has only one primary, so a log at a larger position
/// contains every possibly acknowledged write of a log at a smaller one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardPosition {
    /// The epoch of the log's last entry. A newly elected primary first writes an entry on every shard.
    pub epoch: Epoch,
    /// The number of entries up to this position.
    pub offset: u64,
}

/// The log positions of all shards of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Positions(Vec<ShardPosition>);

/// The sort key for comparing candidates: the oldest epoch of any shard, then the sum of the offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rank {
    /// The oldest epoch of any shard. A member with one shard in an old epoch ranks below a member whose shards are all in the newest.
    pub epoch: Epoch,
    /// How many entries all shards have.
    pub offsets: u128,
}

/// There are no shards, or more than [`MAX_SHARDS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("positions must cover 1 to {MAX_SHARDS} shards")]
pub struct PositionsFault;

impl Positions {
    /// Positions of shard 0 and the following ones.
    ///
    /// # Errors
    /// If there are none, or more than [`MAX_SHARDS`].
    pub fn new(shards: Vec<ShardPosition>) -> Result<Self, PositionsFault> {
        if shards.is_empty() || shards.len() > MAX_SHARDS {
            return Err(PositionsFault);
        }
        Ok(Self(shards))
    }

    /// `shards` empty shards, at least one and at most [`MAX_SHARDS`].
    pub fn empty(shards: u16) -> Self {
        let count = usize::from(shards).clamp(1, MAX_SHARDS);
        Self(alloc::vec![ShardPosition::default(); count])
    }

    /// The position of each shard, from shard 0.
    pub fn shards(&self) -> &[ShardPosition] {
        &self.0
    }

    /// The sort key for comparing candidates.
    pub fn rank(&self) -> Rank {
        let epochs = self.0.iter().map(|shard| shard.epoch);
        Rank {
            epoch: epochs.min().unwrap_or_default(),
            offsets: self.0.iter().map(|shard| u128::from(shard.offset)).sum(),
        }
    }

    /// Whether every shard is at or beyond its position in `other`.
    pub fn covers(&self, other: &Self) -> bool {
        let pairs = self.0.iter().zip(&other.0);
        self.0.len() == other.0.len() && pairs.into_iter().all(|(own, other)| own >= other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn of(shards: &[(u64, u64)]) -> Positions {
        let shard = |(epoch, offset): &(u64, u64)| ShardPosition {
            epoch: Epoch(*epoch),
            offset: *offset,
        };
        Positions::new(shards.iter().map(shard).collect()).unwrap()
    }

    #[test]
    fn candidates_rank_by_their_lowest_shard_epoch_then_by_the_sum_of_their_offsets() {
        assert!(of(&[(2, 1), (2, 1)]).rank() > of(&[(1, 90), (2, 90)]).rank());
        assert!(of(&[(2, 1), (2, 9)]).rank() > of(&[(2, 5), (2, 4)]).rank());
        assert_eq!(of(&[(2, 4), (2, 5)]).rank(), of(&[(2, 5), (2, 4)]).rank());
        let largest = u64::MAX;
        assert_eq!(
            of(&[(1, largest), (1, largest)]).rank().offsets,
            2 * u128::from(largest)
        );
    }

    #[test]
    fn a_member_is_as_up_to_date_as_another_only_if_it_is_on_every_shard() {
        assert!(of(&[(2, 5), (2, 5)]).covers(&of(&[(2, 5), (1, 9)])));
        assert!(!of(&[(2, 9), (2, 4)]).covers(&of(&[(2, 1), (2, 5)])));
        assert!(!of(&[(2, 9)]).covers(&of(&[(2, 1), (2, 5)])));
    }

    #[test]
    fn a_list_of_shard_positions_is_rejected_if_empty_or_longer_than_max_shards() {
        assert_eq!(Positions::new(vec![]), Err(PositionsFault));
        assert!(Positions::new(vec![ShardPosition::default(); MAX_SHARDS]).is_ok());
        assert!(Positions::new(vec![ShardPosition::default(); MAX_SHARDS + 1]).is_err());
    }
}
