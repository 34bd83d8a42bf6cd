//! An elected primary signs the id of its history branch. After a restart, its log then proves that it has won that epoch itself, and
//! has not merely stood for election and followed the winner.

use super::Replication;
use kevy_proto::election::NodeId;
use kevy_proto::replication::{Epoch, HistoryId};

/// The id of the branch that `member` begins in `epoch`. Its low half is `random`, and its high half the FNV-1a hash of all three.
pub(super) fn signed_branch(member: NodeId, epoch: Epoch, random: u64) -> HistoryId {
    let numbers = [random, epoch.0].map(u64::to_le_bytes);
    let bytes = member.as_bytes().iter().chain(numbers.as_flattened());
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    HistoryId(u128::from(hash) << 64 | u128::from(random))
}

impl Replication {
    /// Whether the log shows that `member` was the primary of `epoch`.
    pub(crate) fn was_led_by(&self, member: NodeId, epoch: Epoch) -> bool {
        self.history().branches().iter().any(|branch| {
            branch.epoch == epoch && branch.id == signed_branch(member, epoch, branch.id.0 as u64)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_fits_one_member_and_one_epoch() {
        let sign = |name, epoch| signed_branch(NodeId::new(name).unwrap(), Epoch(epoch), 7);
        assert_eq!(sign("a", 3).0 as u64, 7);
        assert_ne!(sign("a", 3), sign("b", 3));
        assert_ne!(sign("a", 3), sign("a", 4));
    }
}
