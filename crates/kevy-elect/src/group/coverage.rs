//! Decides whether the copies that an election winner can reach have every acknowledged write. [`super::catch_up`] gives the rule.

use super::catch_up::{Obstacle, Report};
use super::{Domain, Peers};
use crate::mark;
use alloc::vec::Vec;
use kevy_proto::domain::{Copy, InSync, Position, Shape, Stem};
use kevy_proto::election::{NodeId, Vote};
use kevy_proto::mutant;

impl Domain {
    /// Whether a majority may have lost its disks. That majority may have stored a newer in-sync set, so every remaining copy may be
    /// stale.
    fn may_have_lost_majority(&self, peers: &Peers, stem: &Stem) -> bool {
        mutant!(peers, IgnoreLostMajority => return false);
        let (mut empty, mut unheard) = (Vec::new(), Vec::new());
        for (index, heard) in self.heard.iter().enumerate() {
            let (ballot, copies) = match heard {
                _ if index == peers.own() => (&self.ballot, &self.local.copies),
                Some(_) if peers.stream_port(index).is_some() => continue,
                Some(heard) => (&heard.status.ballot, &heard.status.copies),
                None => {
                    unheard.push(index);
                    continue;
                }
            };
            // A copy without its vote shows that only the election state is lost.
            let has_copy = copies.get(stem).position.is_some();
            if ballot.may_have_lost_sets() && ballot.vote == Vote::Unknown && !has_copy {
                empty.push(index);
            }
        }
        !empty.is_empty() && peers.quorum().is_met_by(empty.into_iter().chain(unheard))
    }

    /// Checks that the data at position `best` has every acknowledged write. `covered` lists the members that are not ahead of it.
    pub(super) fn check_coverage(
        &self,
        peers: &Peers,
        stem: &Stem,
        covered: &[Report],
        best: Option<Position>,
    ) -> Result<(), Obstacle> {
        let mut trusted = covered.iter().filter(|report| report.is_trusted);
        let voters = peers.others().filter(|index| peers.quorum.is_voter(*index));
        let missing: Vec<_> = voters
            .filter(|index| covered.iter().all(|report| report.index != *index))
            .map(|index| peers.id(index))
            .collect();
        let is_covered = match self.ballot.in_sync.get(stem) {
            _ if covered.iter().any(|report| report.copy.is_forced) => true,
            _ if !peers.has_in_sync_sets() => {
                peers.quorum().is_met_by(trusted.map(|report| report.index))
            }
            // The volumes may only be unmounted, so an operator must decide.
            Some(set)
                if set.start.term > 0
                    && self.may_have_lost_majority(peers, stem)
                    && !has_gathered_all_keys(peers, set, covered) =>
            {
                false
            }
            Some(set) if set.start.term > 0 => {
                // Without a member of the in-sync set, `best` is still accepted if all members have answered, since no newer data exists.
                // But data older than `set.end` is known to lack writes that may yet be recovered from the writer's disk, so an operator
                // must decide.
                let writer_has_keys = covered.iter().any(|report| {
                    peers.id(report.index) == set.writer && report.copy.has_unknown_keys
                });
                // `best` is `None` if no member has a replication position. The last writer's keys then count as complete, unless some
                // member has an unfinished full sync, which may be all that is left of the scope's real data.
                let is_undisputed =
                    writer_has_keys && !covered.iter().any(|report| report.copy.is_partial());
                mark!(partial_copy_disputes_unknown_keys if best.is_none() && missing.is_empty() && writer_has_keys && !is_undisputed);
                let is_last_copy = best.map_or(is_undisputed, |best| {
                    best >= set.end && !self.may_lack_lone_writes(peers, set, covered, best)
                });
                trusted.any(|report| self.is_witness(peers, set, report))
                    || (missing.is_empty() && is_last_copy)
            }
            Some(_) | None if missing.is_empty() => true,
            Some(_) | None if self.covers_elected_log(peers, covered, &missing) => true,
            Some(_) | None => return Err(Obstacle::AwaitsMembers(missing)),
        };
        is_covered
            .then_some(())
            .ok_or_else(|| Obstacle::NoCurrentCopy(stem.clone()))
    }

    /// Whether `best` is a follower's copy, and may lack writes that the writer of `set` has acknowledged alone. By default a writer goes on
    /// while no follower is in sync. If it comes back without its copy, its volume may only be unmounted.
    fn may_lack_lone_writes(
        &self,
        peers: &Peers,
        set: &InSync,
        covered: &[Report],
        best: Position,
    ) -> bool {
        // An untrusted member may run on the writer's own directory.
        let mut holders = covered
            .iter()
            .filter(|report| report.copy.position == Some(best));
        self.local.min_replicas.is_none()
            && set.followers.is_empty()
            && holders.all(|report| peers.id(report.index) != set.writer && report.is_trusted)
    }

    /// Whether the copy in `report` has every acknowledged write. After a change of `scopes`, a follower qualifies only if writes have
    /// waited for it. Even then the last writer is preferred while it is up, because it also has the writes that nobody acknowledged.
    fn is_witness(&self, peers: &Peers, set: &InSync, report: &Report) -> bool {
        let id = peers.id(report.index);
        let is_writer_down = peers
            .index_of(&set.writer)
            .is_some_and(|at| peers.is_down(at));
        self.is_in_sync(set, id, report.copy)
            || (is_writer_down && self.was_awaited(set, id, report.copy))
    }

    /// Whether the writer of `set` has acknowledged no write without the follower `id`. That holds across a change of `scopes`.
    pub fn was_awaited(&self, set: &InSync, id: NodeId, copy: Copy) -> bool {
        let has_joined = |(member, joined_at): &(NodeId, Position)| {
            *member == id && copy.position >= Some(*joined_at)
        };
        self.local.min_replicas != Some(0) && set.followers.iter().any(has_joined)
    }

    /// Whether the first term of a scope may begin without the `missing` members. That is safe if the group has had an elected primary,
    /// whose acknowledged writes have reached a majority, and a majority has reported its copy of that log.
    fn covers_elected_log(&self, peers: &Peers, covered: &[Report], missing: &[NodeId]) -> bool {
        let has_log = |report: &&Report| {
            report.is_trusted
                && report
                    .copy
                    .position
                    .is_some_and(|position| position.term > 0)
        };
        let is_down = |id| peers.index_of(id).is_some_and(|index| peers.is_down(index));
        let holders = covered.iter().filter(has_log).map(|report| report.index);
        // An unset minimum proves nothing here, because the log may be from a release whose primary waited for nobody by default.
        self.local.min_replicas.unwrap_or(0) >= peers.quorum.members() / 2
            && missing.iter().all(is_down)
            && peers.quorum().is_met_by(holders)
    }

    /// Whether the in-sync `set` guarantees that member `id` has every acknowledged write. A member that is behind the
    /// position at which it joined was restored from a backup. After a change of `scopes`, only the writer qualifies.
    pub fn is_in_sync(&self, set: &InSync, id: NodeId, copy: Copy) -> bool {
        let followers = set
            .followers
            .iter()
            .copied()
            .filter(|_| set.shape == self.shape());
        followers
            .chain([(set.writer, set.start)])
            .any(|(member, joined_at)| member == id && copy.position >= Some(joined_at))
    }
}

/// Whether the writer of `set` has gathered all keys after the removal of the last scope, and still has them. The other members then set
/// their data aside on purpose, so their empty directories are no sign of missing volumes.
fn has_gathered_all_keys(peers: &Peers, set: &InSync, reports: &[Report]) -> bool {
    let stems = [Stem::from("")];
    let has_gathered = set.shape == Shape::of(&stems[0], &stems)
        && reports.iter().any(|report| {
            peers.id(report.index) == set.writer
                && report.is_trusted
                && report.copy.position >= Some(set.end)
        });
    mark!(majority_is_empty_after_leaving_scope_mode if has_gathered);
    has_gathered
}
