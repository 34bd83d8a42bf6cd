//! Merges per-shard replication positions into one, so that members can still be compared in an election after conversion.

use kevy_proto::replication::{Branch, History, HistoryId, Position};

/// Merges the shards' replication positions into one. It sums their offsets, and also the offsets at which each primary's run of writes
/// (a history branch) starts.
pub(super) fn merge(shards: &[Option<Position>]) -> Option<Position> {
    if shards.iter().flatten().any(Position::is_doubtful) {
        return Some(Position::doubtful());
    }
    let mut shards: Vec<Position> = shards.iter().cloned().collect::<Option<_>>()?;
    if shards.iter().all(|shard| shard.history.is_unknown()) {
        return Some(Position::empty());
    }
    for shard in &mut shards {
        // A replica copies its primary's list of replication ids (branches), so some may start beyond its own offset. Drop those.
        shard.history.cut(shard.offset);
    }
    Some(add_up(&shards).unwrap_or_else(Position::doubtful))
}

/// Sums the shards' positions. Returns `None` if they have entries of unrelated histories.
fn add_up(shards: &[Position]) -> Option<Position> {
    let offset = sum(shards.iter().map(|shard| shard.offset))?;
    let newest = shards
        .iter()
        .map(|shard| &shard.history)
        .filter(|history| shards.iter().all(|shard| leads_through(history, shard)))
        .max_by_key(|history| (history.tip().map(|tip| tip.epoch), history.branches().len()))?;
    // A shard that lacks a history branch (one primary's run of writes) wrote nothing in it, so on that shard the branch starts where the
    // next one does.
    let mut starts: Vec<u64> = shards.iter().map(|shard| shard.offset).collect();
    let mut branches = Vec::new();
    for branch in newest.branches().iter().rev() {
        let mut is_on_all = true;
        for (start, shard) in starts.iter_mut().zip(shards) {
            match find(&shard.history, branch.id) {
                Some(own) => *start = own.start.min(*start),
                None => is_on_all = false,
            }
        }
        let start = sum(starts.iter().copied())?;
        // Elections rank members by their newest history branch (one primary's run of writes). Omit an empty branch that only some shards
        // have joined, or this member could outrank one that has all earlier entries.
        if is_on_all || start < offset {
            branches.push(Branch { start, ..*branch });
        }
    }
    let mut history = History::unknown();
    for branch in branches.iter().rev() {
        history.fork(branch.id, branch.epoch, branch.start);
    }
    let Some(epoch) = history.tip().map(|tip| tip.epoch) else {
        return (offset == 0).then(Position::empty);
    };
    // Different per-shard offsets can have the same sum. To tell such states apart, start a new replication id (branch) that is a hash of
    // all shards' positions.
    history.fork(name_of_state(shards), epoch, offset);
    Some(Position { history, offset })
}

fn sum(mut numbers: impl Iterator<Item = u64>) -> Option<u64> {
    numbers.try_fold(0, u64::checked_add)
}

fn find(history: &History, id: HistoryId) -> Option<&Branch> {
    history.branches().iter().find(|branch| branch.id == id)
}

/// Whether `history` contains the branch (one primary's run of writes) that wrote the shard's last entry, or any later branch of that
/// shard.
fn leads_through(history: &History, shard: &Position) -> bool {
    let branches = shard.history.branches();
    let last_written = branches
        .iter()
        .rposition(|branch| branch.start < shard.offset);
    let mut since = branches[last_written.unwrap_or(0)..].iter();
    shard.offset == 0 || since.any(|branch| find(history, branch.id).is_some())
}

/// Derives a replication id for the merged log: the 128-bit FNV-1a hash of each shard's offset and of the replication id of its last
/// entry. All members must compute the same id, in any release.
fn name_of_state(shards: &[Position]) -> HistoryId {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = (1 << 88) + 0x13b;
    let bytes = shards.iter().flat_map(|Position { history, offset }| {
        // Imported keys come from no log entry, so they are identified by the first replication id (branch) in the history.
        let first = history.branches().first().filter(|_| *offset > 0);
        let branch = history.branch_of_entry(*offset).or(first);
        let id = branch.map_or(0, |branch| branch.id.0);
        id.to_le_bytes().into_iter().chain(offset.to_le_bytes())
    });
    HistoryId(bytes.fold(BASIS, |hash, byte| {
        (hash ^ u128::from(byte)).wrapping_mul(PRIME)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::replication::Epoch;

    /// Builds a replication position whose history has one primary's run of writes (a branch) for each `(election epoch, start offset)`.
    /// The epoch also serves as the branch's id.
    fn at(offset: u64, branches: &[(u64, u64)]) -> Position {
        let mut history = History::unknown();
        for &(epoch, start) in branches {
            history.fork(HistoryId(epoch.into()), Epoch(epoch), start);
        }
        Position { history, offset }
    }

    fn merged(shards: [Position; 2]) -> Position {
        merge(&shards.map(Some)).expect("all shards have one")
    }

    fn outline(position: &Position) -> (u64, Vec<(u64, u64)>) {
        let branches = position.history.branches().iter();
        (
            position.offset,
            branches
                .map(|branch| (branch.epoch.0, branch.start))
                .collect(),
        )
    }

    /// Converting per-shard logs to one log merges their replication positions, each written `at(offset, [(id, start offset)])`.
    #[test]
    fn merging_shard_positions_sums_their_offsets_and_the_start_offsets_of_each_replication_id() {
        let both = merged([at(9, &[(1, 0), (2, 5)]), at(4, &[(1, 0), (2, 3)])]);
        assert_eq!(outline(&both), (13, vec![(1, 0), (2, 8), (2, 13)]));
        let one_behind = merged([at(2, &[(1, 0), (2, 3)]), at(9, &[(1, 0), (2, 5)])]);
        assert_eq!(outline(&one_behind), (11, vec![(1, 0), (2, 7), (2, 11)]));
    }

    /// Converting per-shard logs to one log merges their replication positions, each written `at(offset, [(id, start offset)])`.
    #[test]
    fn merging_keeps_a_replication_id_without_writes_only_if_all_shards_have_it() {
        let some = merged([at(5, &[(1, 0), (2, 5)]), at(2, &[(1, 0), (2, 3)])]);
        assert_eq!(outline(&some), (7, vec![(1, 0), (1, 7)]));
        let all = merged([at(5, &[(1, 0), (2, 5)]), at(3, &[(1, 0), (2, 3)])]);
        assert_eq!(outline(&all), (8, vec![(1, 0), (2, 8), (2, 8)]));
    }

    /// Converting per-shard logs to one log merges their replication positions, each written `at(offset, [(id, start offset)])`.
    #[test]
    fn merged_positions_share_a_replication_id_only_if_all_their_shard_positions_are_equal() {
        let name = |shards| merged(shards).history.tip().map(|tip| tip.id);
        let state = name([at(5, &[(1, 0)]), at(3, &[(1, 0)])]);
        assert_eq!(
            state,
            name([at(5, &[(1, 0), (2, 5)]), at(3, &[(1, 0), (2, 3)])])
        );
        assert_ne!(state, name([at(3, &[(1, 0)]), at(5, &[(1, 0)])]));
        assert_ne!(state, name([at(5, &[(2, 0)]), at(3, &[(2, 0)])]));
        assert_ne!(
            name([at(1, &[(1, 1)]), at(1, &[(1, 1)])]),
            name([at(1, &[(2, 1)]), at(1, &[(2, 1)])])
        );
    }

    /// Converting per-shard logs to one log merges their replication positions, each written `at(offset, [(id, start offset)])`.
    #[test]
    fn merging_preserves_unknown_missing_and_empty_replication_positions() {
        let (known, doubtful) = (at(5, &[(1, 0)]), Position::doubtful());
        assert_eq!(merged([known.clone(), doubtful.clone()]), doubtful);
        assert_eq!(merged([known.clone(), at(5, &[(2, 0)])]), doubtful);
        assert_eq!(merge(&[None, Some(doubtful.clone())]), Some(doubtful));
        assert_eq!(merge(&[Some(known), None]), None);
        assert_eq!(
            merged([Position::empty(), Position::empty()]),
            Position::empty()
        );
    }
}
