//! Between winning and opening writes.
//!
//! An entry that was acknowledged under `min_replicas >= N / 2` is on a majority, and any majority that elects has one of them.
//! So whoever has, shard by shard, all that *some* majority of its voters had when they voted, itself included, has every
//! acknowledged entry. An elected member first tries to have all that *any* voter had, and makes do with a majority of them only
//! when the others are down or time is up. With less than that it gives up, and another election finds another majority.

use super::Election;
use crate::compat::role::{Catching, Reign};
use crate::{Effect, Missing, Mutation, Report, Role};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use kevy_proto::election::{NodeId, Positions, ShardPosition};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// How the voters stand to what is here.
struct Survey {
    /// Who had no more than what is here.
    covered: Vec<usize>,
    /// Who had more and is heard.
    ahead: Vec<usize>,
    /// Who had more and is down.
    lost: Vec<usize>,
}

impl Election {
    /// A majority has voted for this member.
    pub(super) fn win(&mut self, accepted: BTreeMap<usize, Positions>, now: Instant) {
        let epoch = self.epoch();
        self.role = Role::Elected(Catching {
            until: now + self.timing().catch_up,
            accepted,
            told: Vec::new(),
            caught_up: false,
        });
        self.begin_lease();
        self.begin_round(now);
        let missing = self.missing();
        if let Role::Elected(catching) = &mut self.role {
            catching.told.clone_from(&missing);
        }
        self.effects.push_back(Effect::Won { epoch, missing });
    }

    /// What was missing has been fetched, and the owner is ready to write. `positions`: how far the shards are now.
    pub fn handle_caught_up(&mut self, positions: Positions, now: Instant) {
        self.positions = positions;
        let nothing_left = self.is_overdue(now) || self.missing().is_empty();
        let epoch = self.epoch();
        if let Role::Elected(catching) = &mut self.role {
            catching.caught_up = nothing_left;
            if !nothing_left {
                catching.told.clear();
                self.report(Report::NotCaughtUp { epoch });
            }
        }
        self.advance(now);
    }

    fn is_overdue(&self, now: Instant) -> bool {
        match &self.role {
            Role::Elected(catching) => catching.until <= now,
            Role::Starting | Role::Follower(_) | Role::Candidate(_) | Role::Primary(_) => false,
        }
    }

    pub(super) fn tend_catching(&mut self, now: Instant) {
        let Role::Elected(catching) = &self.role else {
            return;
        };
        let (overdue, ready) = (catching.until <= now, catching.caught_up);
        let hopeless = catching.until + self.timing().catch_up <= now;
        let survey = self.survey(&catching.accepted);
        let ahead = survey.ahead.iter().filter(|_| !overdue);
        let attainable = survey.covered.iter().chain(ahead).copied();
        if self.mutated(Mutation::OpenBeforeCatchUp) && self.has_lease(now) {
            return self.open(&survey);
        }
        if hopeless || !self.quorum().is_met(attainable) {
            return self.give_up(now);
        }
        let missing = if overdue { Vec::new() } else { self.missing() };
        let settled = missing.is_empty();
        self.tell(missing);
        if settled && ready && self.has_lease(now) {
            self.open(&survey);
        }
    }

    fn survey(&self, accepted: &BTreeMap<usize, Positions>) -> Survey {
        let (covered, beyond): (Vec<_>, Vec<_>) = accepted
            .iter()
            .partition(|(_, positions)| self.positions.covers(positions));
        let beyond = beyond.into_iter().map(|(index, _)| *index);
        let (lost, ahead) = beyond.partition(|index| self.peers[*index].is_down());
        Survey {
            covered: covered.into_iter().map(|(index, _)| *index).collect(),
            ahead,
            lost,
        }
    }

    /// What voters that are heard have beyond what is here, and which of them.
    fn missing(&self) -> Vec<Missing> {
        let Role::Elected(catching) = &self.role else {
            return Vec::new();
        };
        let own = self.positions.shards().iter().enumerate();
        let missing = own.filter_map(|(shard, own)| {
            let heard = |(index, _): &(&usize, &Positions)| !self.peers[**index].is_down();
            let voters = catching.accepted.iter().filter(heard);
            let theirs = voters.filter_map(|(_, positions)| positions.shards().get(shard));
            let target = theirs.max().filter(|theirs| *theirs > own)?;
            Some(Missing {
                shard: ShardId(shard as u16),
                target: *target,
                holders: self.holders(shard, *target, &catching.accepted),
            })
        });
        missing.collect()
    }

    /// The voters that are heard and have a shard exactly as far as this. Who is further may have a part of a transaction whose
    /// other parts are not fetched.
    fn holders(
        &self,
        shard: usize,
        target: ShardPosition,
        accepted: &BTreeMap<usize, Positions>,
    ) -> Vec<NodeId> {
        let holders = accepted.iter().filter(|(index, positions)| {
            positions.shards().get(shard) == Some(&target) && !self.peers[**index].is_down()
        });
        holders.map(|(index, _)| self.id_of(*index)).collect()
    }

    /// Tells the owner what to fetch, if that is more than, or from others than, it knows.
    fn tell(&mut self, missing: Vec<Missing>) {
        let epoch = self.epoch();
        let Role::Elected(catching) = &mut self.role else {
            return;
        };
        let ends = missing.is_empty() && !catching.told.is_empty() && !catching.caught_up;
        let grows = missing.iter().any(|one| !catching.told.contains(one));
        if grows {
            catching.caught_up = false;
        }
        if grows || (ends && self.positions_lack_told()) {
            self.effects.push_back(Effect::CatchUp {
                epoch,
                missing: missing.clone(),
            });
            if let Role::Elected(catching) = &mut self.role {
                catching.told = missing;
            }
        }
    }

    /// Whether something that the owner was told to fetch has not been fetched.
    fn positions_lack_told(&self) -> bool {
        let Role::Elected(catching) = &self.role else {
            return false;
        };
        let own = self.positions.shards();
        catching.told.iter().any(|missing| {
            let own = own.get(missing.shard.index());
            own.is_some_and(|own| *own < missing.target)
        })
    }

    fn open(&mut self, survey: &Survey) {
        let epoch = self.epoch();
        let without = survey.ahead.iter().chain(&survey.lost);
        let voters: Vec<_> = without.map(|index| self.id_of(*index)).collect();
        if !voters.is_empty() {
            self.report(Report::OpenedWithout { epoch, voters });
        }
        self.role = Role::Primary(Reign::default());
        self.effects.push_back(Effect::OpenWrites { epoch });
        for index in self.others() {
            self.peers[index].due.heartbeat = true;
        }
    }

    /// The owner cannot open writes in `epoch` after all: it is given up, if this member still leads it.
    pub fn resign(&mut self, epoch: Epoch, now: Instant) {
        if self.role.leads() && self.epoch() == epoch {
            self.give_up(now);
        }
    }

    /// Without what a majority has nothing may be written: some of it may have been acknowledged.
    fn give_up(&mut self, now: Instant) {
        let epoch = self.epoch();
        self.role = Role::Follower(None);
        self.report(Report::GaveUp { epoch });
        self.deposed(epoch, None, None);
        self.begin_round(now);
    }

    /// Tells the owner when the lease runs out, and when it is back.
    pub(super) fn tend_reign(&mut self, now: Instant) {
        let has_lease = self.has_lease(now) || self.mutated(Mutation::SkipLease);
        let epoch = self.epoch();
        let Role::Primary(reign) = &mut self.role else {
            return;
        };
        if reign.fenced == has_lease {
            reign.fenced = !has_lease;
            self.effects.push_back(if has_lease {
                Effect::Unfence { epoch }
            } else {
                Effect::Fence { epoch }
            });
        }
    }
}
