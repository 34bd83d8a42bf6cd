//! A cut-over promotes a replica of a Redis to primary. The id of the new history branch encodes the address of that
//! Redis, so that a restart does not follow it again and discard the later writes.
//!
//! In a group, the primary also begins a branch when it starts to follow a Redis. If an election winner's last entry is
//! on such a branch, no client has written since, and the winner keeps following the Redis.

use super::upstream::Upstream;
use kevy_proto::replication::{HistoryId, Position};

/// Tags in the high 32 bits of a replication id. An elected primary switches to a `LINKED` id when it starts replicating from a Redis, and
/// to an `UNLINKED` id when it stops, so that its successor knows whether to continue.
const LINKED: u128 = 0x4c49_4e4b;
const UNLINKED: u128 = 0x4355_544f;
/// This tag replaces `LINKED` while the keys are only a part of the Redis's snapshot.
const PARTIAL: u128 = 0x5041_5254;

/// Hashes the address with FNV-1a, which gives the same result in every release.
fn fingerprint(upstream: &Upstream) -> u32 {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    upstream.to_string().bytes().fold(0x811c_9dc5, mix)
}

/// Makes the replication id for a promotion from a Redis replica. It encodes the last followed and the configured server, so that a
/// restart does not follow either again.
pub(super) fn branch_after(servers: [&Upstream; 2], random: u64) -> HistoryId {
    let [first, second] = servers.map(|server| u128::from(fingerprint(server)));
    HistoryId(first << 96 | second << 64 | u128::from(random))
}

/// Whether the replication id `branch` was made when this node stopped following the Redis `upstream` and became a primary.
pub(super) fn is_after(branch: HistoryId, upstream: &Upstream) -> bool {
    [96, 64]
        .map(|shift| (branch.0 >> shift) as u32)
        .contains(&fingerprint(upstream))
}

/// The history id for an elected primary that starts to follow the Redis `upstream`, or with `None` stops following.
pub(super) fn group_branch(
    upstream: Option<&Upstream>,
    is_partial: bool,
    random: u64,
) -> HistoryId {
    let tag = if is_partial { PARTIAL } else { LINKED };
    let high = upstream.map_or(UNLINKED << 32, |upstream| {
        tag << 32 | u128::from(fingerprint(upstream))
    });
    HistoryId(high << 64 | u128::from(random))
}

/// Whether the replication id `branch` marks where an elected primary started or stopped following a Redis.
pub(super) fn is_of_group(branch: HistoryId) -> bool {
    is_linked(branch) || branch.0 >> 96 == UNLINKED
}

pub(super) fn is_linked(branch: HistoryId) -> bool {
    branch.0 >> 96 == LINKED || is_partial(branch)
}

pub(super) fn is_partial(branch: HistoryId) -> bool {
    branch.0 >> 96 == PARTIAL
}

/// Whether a group's keys at `position` are only a part of a Redis's snapshot.
pub fn is_half_loaded(position: &Position) -> bool {
    // A branch opens with an empty entry, so the keys are still whole after the first entry of a load.
    [position.offset, position.offset.saturating_sub(1)]
        .into_iter()
        .all(|offset| {
            position
                .history
                .branch_of_entry(offset)
                .is_some_and(|branch| is_partial(branch.id))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replication_id_of_a_promoted_replica_identifies_the_redis_servers_that_it_followed() {
        let servers =
            ["old:6379", "old:6380", "new:6379"].map(|text| Upstream::parse(text).unwrap());
        let branch = branch_after([&servers[0], &servers[1]], 7);
        assert_eq!(branch.0 >> 96, 0xec4b_3393);
        assert_eq!(
            servers.map(|server| is_after(branch, &server)),
            [true, true, false]
        );
    }
}
