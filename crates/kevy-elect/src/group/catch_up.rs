//! Before it accepts writes, an election winner fetches the newest data that any reachable member has.
//!
//! A member that has stored the winner's term acknowledges nothing of earlier terms, so the position that it reports is final.
//! The winner has every acknowledged write once it has reached the final position of
//! * one member of the newest in-sync set. It knows that set, because a majority has stored it and a majority has voted; or
//! * without scopes, each of a majority of the members.
//!
//! Only *trusted* members count here: those that still have every write that they ever acknowledged.
//!
//! A member restored from an old disk image looks like one that was merely down, so it is trusted. That is harmless if the winner reaches
//! any member that has the newer writes. Otherwise those writes are lost. Also, if restored members and members that missed a later term
//! form a majority, they can elect a second winner of that term, until the two sides reconnect.

use super::domain::Role;
use super::{Domain, Duty, Peers};
use crate::Event;
use crate::mark;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use kevy_proto::domain::{Copy, Position, Purpose, Regions, RoleName, Status, Stem};
use kevy_proto::election::NodeId;
use kevy_proto::mutant;
use kevy_proto::time::Instant;

#[derive(Clone, Debug, Hash)]
pub(super) struct CatchingUp {
    since: Instant,
    step: Step,
    /// When the catch-up last made progress. Its timeout counts from then.
    progress_at: Instant,
    /// The members that the winner no longer fetches from, because a fetch from them stalled.
    skipped: BTreeSet<usize>,
    /// The `(key prefix, member index)` pairs whose keys have already been fetched and merged.
    merged: BTreeSet<(Stem, usize)>,
}

#[derive(Clone, Debug, PartialEq, Hash)]
enum Step {
    Waiting,
    /// The winner could start writing, but waits because the member at this index may have newer data.
    Awaiting(usize),
    Fetching(Fetch),
    Ready,
}

/// Keys that the winner needs from another member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fetch {
    /// The index of the member to fetch from.
    pub from: usize,
    /// Selects the keys to fetch, by prefix.
    pub region: Regions<bool>,
    /// Whether the fetched keys replace the local ones, or are added to them.
    pub purpose: Purpose,
    /// The replication position that the source member reported.
    pub target: Option<Position>,
}

/// Why an election winner could not start accepting writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// These keys have never had a writer, and the listed members, which have not reported yet, may hold some of them.
    AwaitsMembers(Vec<NodeId>),
    /// Every reachable member may lack acknowledged writes under this key prefix.
    NoCurrentCopy(Stem),
    /// The named member has the newest data, but a different `scopes` setting.
    OtherTable(NodeId),
}

/// One member's reported replication state for one key prefix.
#[derive(Clone, Copy)]
pub(super) struct Report {
    pub(super) index: usize,
    pub(super) copy: Copy,
    pub(super) is_trusted: bool,
}

impl CatchingUp {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            since: now,
            step: Step::Waiting,
            progress_at: now,
            skipped: BTreeSet::new(),
            merged: BTreeSet::new(),
        }
    }

    pub(super) fn duty(&self) -> Duty<'_> {
        match &self.step {
            Step::Waiting | Step::Awaiting(_) => Duty::Wait,
            Step::Fetching(fetch) => Duty::Fetch(fetch),
            Step::Ready => Duty::Ready,
        }
    }
}

impl Domain {
    /// Whether an election winner may fetch the data of the member at `index`. An untrusted member may run on another group's data
    /// directory. Groups with scopes detect that by their stored in-sync sets, and the others rely on [`super::Local::related`].
    pub(super) fn is_usable(&self, peers: &Peers, index: usize, status: &Status) -> bool {
        if peers.has_in_sync_sets() {
            return true;
        }
        // The member that has gathered the keys of all scopes is the only voter. Its position does not show the scopes' last term, so a
        // disk image from before them can look newer.
        let term = status.copies.outer().position.unwrap_or_default().term;
        if peers.quorum().members() == 1 && term < self.local.written_in {
            mark!(gathered_keys_outrank_an_old_image if term > 0 && status.ballot.is_trusted);
            return false;
        }
        status.ballot.is_trusted || self.local.related.contains(&index)
    }

    /// Why an election winner could not start writing, judging by the last heartbeats of the live members.
    pub fn obstacle(&self, peers: &Peers) -> Option<Obstacle> {
        self.regions()
            .into_iter()
            .find_map(|stem| self.obstacle_of(peers, stem))
    }

    /// As [`Domain::obstacle`], but only for the keys under the prefix `stem`.
    pub fn obstacle_of(&self, peers: &Peers, stem: &Stem) -> Option<Obstacle> {
        self.survey(peers, stem, None).err()
    }

    /// All key prefixes for which this member or a peer tracks a separate replication state.
    pub fn regions(&self) -> BTreeSet<&Stem> {
        let others = self
            .heard
            .iter()
            .flatten()
            .flat_map(|heard| heard.status.copies.stems());
        others
            .chain(self.local.copies.stems())
            .chain(self.ballot.in_sync.stems())
            .collect()
    }

    /// Records that the winner's fetch has made progress. A fetch that stalls for the `catch_up` timeout is abandoned.
    pub fn note_progress(&mut self, now: Instant) {
        if let Role::CatchingUp(state) = &mut self.role {
            state.progress_at = now;
        }
    }

    /// Gives the current fetch up without waiting for its timeout, because its source cannot be reached.
    pub fn abandon_fetch(&mut self) {
        if let Role::CatchingUp(state) = &mut self.role
            && let Step::Fetching(Fetch { from, .. }) = state.step
        {
            state.skipped.insert(from);
        }
    }

    /// Records that the current fetch ([`Purpose::Merge`]) has added another member's keys, so that it is not repeated.
    pub fn note_merged(&mut self) {
        if let Role::CatchingUp(state) = &mut self.role
            && let Step::Fetching(fetch) = core::mem::replace(&mut state.step, Step::Waiting)
        {
            state
                .merged
                .insert((fetch.region.selected().clone(), fetch.from));
        }
    }

    pub(super) fn catch_up(&mut self, peers: &Peers) {
        let Role::CatchingUp(state) = &self.role else {
            return;
        };
        let (step, term) = (self.next_step(peers, state), self.term());
        // A member that was recovering during the vote may have supplied data of a later term. The next term lies above that.
        let is_later = |copy: &Copy| copy.position.is_some_and(|position| position.term > term);
        if step == Step::Ready && self.local.copies.values().any(is_later) {
            return self.resign();
        }
        let Role::CatchingUp(state) = &mut self.role else {
            return;
        };
        if step != state.step {
            (state.step, state.progress_at) = (step, peers.now);
        }
        match state.step {
            _ if peers.now < state.progress_at + peers.timing().catch_up => {}
            Step::Ready => {}
            Step::Fetching(Fetch { from, .. }) | Step::Awaiting(from)
                if state.skipped.insert(from) =>
            {
                state.progress_at = peers.now;
                self.report(Event::Skipped(term, peers.id(from)));
            }
            // The catch-up has timed out, so resign. No member has discarded any data yet, so another winner may succeed.
            Step::Fetching(_) | Step::Awaiting(_) | Step::Waiting => {
                self.report(Event::GaveUp(term));
                self.resign();
                self.backoff_until = peers.now + peers.timing().election_timeout;
            }
        }
    }

    fn next_step(&self, peers: &Peers, state: &CatchingUp) -> Step {
        let (regions, mut awaited) = (self.regions(), None);
        // If this member is still applying a full sync, wait for it before accepting writes. Do not wait for one that arrived only in
        // part, because it will never complete.
        let will_be_whole =
            |copy: &Copy| copy.is_installing && !(peers.has_in_sync_sets() && copy.is_partial());
        let mut is_waiting =
            !self.lease.is_valid(peers.now) || self.local.copies.values().any(will_be_whole);
        for stem in &regions {
            mutant!(peers, OpenBeforeCatchUp => break);
            match self.survey(peers, stem, Some(state)) {
                Ok(Some(Report {
                    index: from, copy, ..
                })) => {
                    mutant!(peers, SkipMerge if *stem != self.local.copies.stem() => continue);
                    let purpose = if copy.position.is_some() {
                        Purpose::CatchUp
                    } else {
                        Purpose::Merge
                    };
                    let region = Regions::select(regions.iter().copied(), stem);
                    return Step::Fetching(Fetch {
                        from,
                        region,
                        purpose,
                        target: copy.position,
                    });
                }
                Ok(None) => {
                    awaited = awaited.or_else(|| {
                        peers
                            .others()
                            .find(|index| self.is_worth_awaiting(peers, state, stem, *index))
                    });
                }
                Err(_) => is_waiting = true,
            }
        }
        if is_waiting {
            Step::Waiting
        } else {
            awaited.map_or(Step::Ready, Step::Awaiting)
        }
    }

    /// Whether a member may have newer data that it cannot send yet. Waiting for it is not needed for safety, but saves writes that a
    /// failover would otherwise lose.
    fn is_worth_awaiting(
        &self,
        peers: &Peers,
        state: &CatchingUp,
        stem: &str,
        index: usize,
    ) -> bool {
        mutant!(peers, ElectPastBetter => return false);
        if !peers.is_healthy(index) || state.skipped.contains(&index) {
            return false;
        }
        let heard = self.heard[index].as_ref();
        let position = heard
            .filter(|heard| heard.is_same_shape && self.is_usable(peers, index, &heard.status))
            .and_then(|heard| heard.status.copies.get(stem).position);
        if position > self.local.copies.get(stem).position {
            return true;
        }
        // A member that has not reported in this term may be further ahead than its last heartbeat said, so wait up to `down_after` for
        // it. Skip the wait if the old writer chose this member as its successor, and so sent it all writes.
        let may_be_ahead = heard.is_none_or(|heard| {
            let is_follower = heard.status.role != RoleName::Recovering && position.is_some();
            is_follower && heard.status.ballot.term < self.term() && peers.is_connected(index)
        });
        may_be_ahead
            && peers.now < state.since + peers.timing().down_after
            && self
                .successor()
                .is_none_or(|successor| successor.id != peers.own_id())
    }

    /// Collects each member's replication state for the prefix `stem`. An election winner uses only positions reported
    /// in its own term, which are final, even if the member has failed since.
    fn reports(&self, peers: &Peers, stem: &str, is_winner: bool) -> Vec<Report> {
        let others = peers.others().filter_map(|index| {
            let status = &self.heard[index]
                .as_ref()
                .filter(|heard| heard.is_same_shape)?
                .status;
            let counts = if is_winner {
                status.ballot.term == self.term()
            } else {
                !peers.is_down(index)
            };
            mutant!(peers, ElectPastBetter if is_winner && status.ballot.vote != self.ballot.vote
                => return None);
            let report = Report {
                index,
                copy: *status.copies.get(stem),
                is_trusted: status.ballot.is_trusted,
            };
            (counts && self.is_usable(peers, index, status) && status.role != RoleName::Recovering)
                .then_some(report)
        });
        let own = Report {
            index: peers.own(),
            copy: *self.local.copies.get(stem),
            is_trusted: self.ballot.is_trusted,
        };
        // The caller picks the last of equal positions. Listing this member last avoids fetching data that it already has.
        others.chain([own]).collect()
    }

    /// Checks that every acknowledged write under the prefix `stem` is reachable. Returns the member to fetch from next, if any.
    fn survey(
        &self,
        peers: &Peers,
        stem: &Stem,
        winner: Option<&CatchingUp>,
    ) -> Result<Option<Report>, Obstacle> {
        let reports = self.reports(peers, stem, winner.is_some());
        let can_supply = |report: &&Report| {
            let is_skipped = winner.is_some_and(|state| state.skipped.contains(&report.index));
            report.index == peers.own()
                || !(peers.is_down(report.index) || report.copy.is_installing || is_skipped)
        };
        let best = *reports
            .iter()
            .filter(can_supply)
            .max_by_key(|report| report.copy.position)
            .expect("this member reports");
        let is_ahead =
            |index: &usize| self.differs_and_is_ahead(peers, *index, stem, best.copy.position);
        if let Some(index) = peers.others().find(is_ahead) {
            return Err(Obstacle::OtherTable(peers.id(index)));
        }
        let covered: Vec<_> = reports
            .iter()
            .filter(|report| report.copy.position <= best.copy.position)
            .copied()
            .collect();
        let coverage = self.check_coverage(peers, stem, &covered, best.copy.position);
        mutant!(peers, TakeOverStale, coverage = Ok(()));
        coverage?;
        if best.copy.position.is_some() {
            mark!(empty_winner_fetches_untrusted_copy if winner.is_some() && !best.is_trusted && !peers.has_in_sync_sets()
                && self.local.copies.get(stem).position.is_none_or(|own| own.offset == 0));
            return Ok(Some(best).filter(|best| best.index != peers.own()));
        }
        // Without replication positions the members' data cannot be ranked, so the winner merges the keys of all members.
        let is_merged = |index| {
            index == peers.own()
                || winner.is_some_and(|state| state.merged.contains(&(stem.clone(), index)))
        };
        Ok(reports
            .into_iter()
            .find(|report| report.copy.has_unknown_keys && !is_merged(report.index)))
    }

    /// Whether the member at `index` has other scopes, so that it cannot replicate to this one, and knows of writes after `best`.
    fn differs_and_is_ahead(
        &self,
        peers: &Peers,
        index: usize,
        stem: &Stem,
        best: Option<Position>,
    ) -> bool {
        let status = self.differing_status_of(peers, index);
        let Some(status) = status.filter(|_| peers.stream_port(index).is_none()) else {
            return false;
        };
        if peers.has_in_sync_sets() {
            // While members restart one by one with a new setting, a writer with the old one writes until its lease ends.
            return status.copies.get(stem).position > best;
        }
        mutant!(peers, IgnoreLaterScopes => return false);
        // A scope has had a writer since the last primary, so the members without scopes run on old disk images.
        let mut sets = status.ballot.in_sync.values().flatten();
        peers.quorum().is_voter(index)
            && sets.any(|set| set.start.term > best.unwrap_or_default().term)
    }
}
