//! The first election of a group. The winner's data replaces that of all other members, but replication offsets are
//! comparable only within one history. So members with unrelated data wait until an operator has chosen between them.
//! Also, a member that is still empty does not replace a first primary that started with data.

use super::Elector;
use super::machine::position_of;
use kevy_proto::domain::RoleName;
use kevy_proto::election::{LogPosition, NodeId};
use kevy_proto::replication::{Epoch, History, HistoryId};
use kevy_proto::time::Instant;

/// When a group switches from per-prefix writers (scopes) back to elections, its last primary may have writes that no other member has.
/// So the others wait for that member, for this multiple of `down_after`, before they run for election.
const TAKE_BACK_TIMEOUT: u32 = 12;

#[derive(Debug)]
pub(super) struct Bootstrap {
    /// The replication history ids of this member's data. Empty if it has no data, and after the first election unless it needs a resync.
    branches: Vec<HistoryId>,
    /// All members with data, if any two of them have no replication history in common.
    unrelated: Vec<NodeId>,
    /// Whether any member may have data, in which case an empty member must not become the first primary. False only if this process has
    /// seen the group form with all members empty.
    may_have_data: bool,
    /// When a member that still uses scopes was last heard from. Set after the group has switched from scopes
    /// back to elections, until a primary is known.
    taken_back: Option<Instant>,
    has_reported_scopes: bool,
}

impl Bootstrap {
    pub(super) fn new(
        history: &History,
        position: LogPosition,
        taken_back: Option<Instant>,
        entropy: u64,
    ) -> Self {
        let mut branches: Vec<_> = history.branches().iter().map(|branch| branch.id).collect();
        if position.offset == 0 {
            branches.clear();
        } else if history.is_unknown() {
            // Standalone or imported data gets a random history id, which no other member shares.
            branches = vec![HistoryId(entropy.into())];
        }
        Self {
            branches,
            unrelated: Vec::new(),
            may_have_data: true,
            has_reported_scopes: false,
            taken_back,
        }
    }

    pub(super) fn note_member_with_scopes(&mut self, id: NodeId, now: Instant) {
        self.taken_back = self.taken_back.map(|_| now);
        if !std::mem::replace(&mut self.has_reported_scopes, true) {
            tracing::warn!(
                "Member {id} has [cluster] scopes, and takes no part in elections until all have the same setting"
            );
        }
    }

    pub(super) fn branches(&self) -> Vec<HistoryId> {
        self.branches.clone()
    }

    /// The names of the members with unrelated data, separated by commas.
    pub(super) fn unrelated(&self) -> String {
        let names: Vec<_> = self.unrelated.iter().map(NodeId::as_str).collect();
        names.join(",")
    }
}

impl Elector {
    /// Whether this member must not run for election because it is empty: winning would wipe the data that another member may have
    /// brought to the new group. If only members that will not run are ahead, it runs, and fetches their data.
    pub(super) fn awaits_data(&self) -> bool {
        let cannot_stand = |index: usize| {
            let heard = self.discovery.heard()[index].as_ref();
            let declines = heard.is_some_and(|heard| heard.has_priority_zero);
            self.status(index).is_some_and(|status| {
                status.role == RoleName::Follower && (declines || !status.ballot.is_trusted)
            })
        };
        self.lacks_data() && !self.maybe_ahead().all(cannot_stand)
    }

    /// Whether this member is empty, and another may have brought data to the new group.
    pub(super) fn lacks_data(&self) -> bool {
        self.bootstrap.may_have_data
            && self.epoch() > Epoch(0)
            && self.position.offset == 0
            && self.maybe_ahead().next().is_some()
    }

    /// Whether this member must not run for election, because the group has just switched from per-prefix writers (scopes) to elections,
    /// and the last primary may have newer writes.
    pub(super) fn awaits_last_primary(&self) -> bool {
        self.epoch() > Epoch(0)
            && self.bootstrap.taken_back.is_some()
            && self.maybe_ahead().next().is_some()
    }

    /// The other voters that are ahead of this member, or whose position is unknown.
    fn maybe_ahead(&self) -> impl Iterator<Item = usize> {
        let voters = self
            .members()
            .others()
            .filter(|index| self.members().quorum().is_voter(*index));
        voters.filter(|index| {
            self.position_at(*index)
                .is_none_or(|theirs| theirs > position_of(self.position))
        })
    }

    /// Returns whether this member must not run for election. The first election waits until all members have sent a
    /// heartbeat, and their data has a common history.
    pub(super) fn drive_bootstrap(&mut self, now: Instant) -> bool {
        let is_anyone_ahead = self
            .members()
            .others()
            .any(|index| self.position_at(index) > Some(position_of(self.position)));
        let is_trusted = self.domain().ballot().is_trusted;
        let (epoch, primary, bootstrap) = (self.epoch(), self.primary(), &mut self.bootstrap);
        if epoch > Epoch(0) {
            if is_trusted {
                bootstrap.branches.clear();
            }
            bootstrap.unrelated.clear();
            let patience = self.group.peers().config().timing.down_after * TAKE_BACK_TIMEOUT;

            bootstrap.taken_back = bootstrap
                .taken_back
                .filter(|at| now < *at + patience && primary.is_none());
            return self.awaits_last_primary() || self.awaits_data();
        }
        let (membership, mut holders, mut are_all_heard) = (&self.membership, Vec::new(), true);
        for (member, heard) in membership.members().iter().zip(self.discovery.heard()) {
            match heard {
                _ if member.id == membership.own().id => {
                    holders.push((member.id, &bootstrap.branches));
                }
                Some(heard) => holders.push((member.id, &heard.branches)),
                None if !membership.configured().contains(&member.id) => {}
                None => are_all_heard = false,
            }
        }
        holders.retain(|(_, branches)| !branches.is_empty());
        // `holders` lists the members that announce replication ids, which a member stops doing once an election has begun. So also assume
        // that there is data if some member's log position is ahead of ours.
        bootstrap.may_have_data = !are_all_heard || !holders.is_empty() || is_anyone_ahead;
        let are_related = holders.iter().all(|(_, one)| {
            holders
                .iter()
                .all(|(_, other)| one.iter().any(|branch| other.contains(branch)))
        });
        let unrelated = holders
            .iter()
            .map(|(id, _)| *id)
            .filter(|_| !are_related)
            .collect();
        if std::mem::replace(&mut bootstrap.unrelated, unrelated) != bootstrap.unrelated
            && !are_related
        {
            tracing::error!(
                "No primary is elected, because the members {} hold unrelated data. `kevy status` counts their keys. \
                 Stop each whose data you do not want, run `kevy reset` on its directory, and start it again",
                bootstrap.unrelated()
            );
        }
        let is_behind = bootstrap.may_have_data && bootstrap.branches.is_empty();
        !(are_all_heard && are_related) || is_behind
    }
}
