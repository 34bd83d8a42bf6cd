//! Records in a group's history whether it follows a Redis, or has been cut over.
//!
//! The primary begins a branch when it starts to follow a Redis. If an election winner's last entry is
//! on such a branch, no client has written since, and the winner keeps following the Redis.

use super::upstream::Upstream;
use kevy_proto::replication::{HistoryId, Position};
use kevy_replicate::fingerprint;

/// Tags in the high 32 bits of a replication id. An elected primary switches to a `LINKED` id when it starts replicating from a Redis, and
/// to an `UNLINKED` id when it stops, so that its successor knows whether to continue.
const LINKED: u128 = 0x4c49_4e4b;
const UNLINKED: u128 = 0x4355_544f;
/// This tag replaces `LINKED` while the keys are only a part of the Redis's snapshot.
const PARTIAL: u128 = 0x5041_5254;

/// The history id for an elected primary that starts to follow the Redis `upstream`, or with `None` stops following.
pub(super) fn group_branch(
    upstream: Option<&Upstream>,
    is_partial: bool,
    random: u64,
) -> HistoryId {
    let tag = if is_partial { PARTIAL } else { LINKED };
    let high = upstream.map_or(UNLINKED << 32, |upstream| {
        tag << 32 | u128::from(fingerprint(&upstream.to_string()))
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
