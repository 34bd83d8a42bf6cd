//! A cut-over makes a replica of a Redis a primary. The id of the history branch that it begins encodes the server that
//! was followed, so a restart does not follow that server again and discard the later writes.
//!
//! In a group, the primary also begins a branch when it starts to follow a Redis. A winner whose last entry is of such a branch has
//! no write of a client, and follows on.

use super::upstream::Upstream;
use kevy_proto::replication::HistoryId;

/// The high 32 bits of the branches with which an elected primary begins and ends a link.
const LINKED: u128 = 0x4c49_4e4b;
const UNLINKED: u128 = 0x4355_544f;

/// FNV-1a, which every release computes alike.
fn fingerprint(upstream: &Upstream) -> u32 {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    upstream.to_string().bytes().fold(0x811c_9dc5, mix)
}

/// An id that names two servers: the one that was followed last, and the one of the configuration.
pub(super) fn branch_after(servers: [&Upstream; 2], random: u64) -> HistoryId {
    let [first, second] = servers.map(|server| u128::from(fingerprint(server)));
    HistoryId(first << 96 | second << 64 | u128::from(random))
}

/// Whether `branch` began with a cut-over from `upstream`.
pub(super) fn is_after(branch: HistoryId, upstream: &Upstream) -> bool {
    [96, 64]
        .map(|shift| (branch.0 >> shift) as u32)
        .contains(&fingerprint(upstream))
}

/// The branch in which an elected primary follows `upstream`, or has been cut over.
pub(super) fn group_branch(upstream: Option<&Upstream>, random: u64) -> HistoryId {
    let high = upstream.map_or(UNLINKED << 32, |upstream| {
        LINKED << 32 | u128::from(fingerprint(upstream))
    });
    HistoryId(high << 64 | u128::from(random))
}

/// Whether `branch` was made by `group_branch`.
pub(super) fn is_of_group(branch: HistoryId) -> bool {
    is_linked(branch) || branch.0 >> 96 == UNLINKED
}

pub(super) fn is_linked(branch: HistoryId) -> bool {
    branch.0 >> 96 == LINKED
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_over_branch_id_matches_only_the_two_servers_it_was_derived_from() {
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
