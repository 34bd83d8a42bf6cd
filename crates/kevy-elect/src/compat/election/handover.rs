//! A primary gives its place to a member of its choice.
//!
//! ```text
//! owner                   primary                          target                 others
//!   | hand_over              |                                |                      |
//!   | ---------------------> | waits until the target has all |                      |
//!   | <-------- StepDown --- | ---------- HANDOVER 5 -------> | -- OFFER 6, 5 is --> |
//!   |                        | <--------- OFFER 6 ----------- |    given up          |
//!   | <- Follow target ----- |                                |                      |
//! ```
//!
//! The owner has stopped writes before, and handed in the positions that they led to. Until the target has them all, a handover
//! can be taken back. From then on the epoch is given up for good, which is known to the target alone for a while: only it is
//! free to stand, and those it asks learn from its offer that they are free to vote. If nothing comes of it, the old primary tells
//! everybody, and there is an election in which it takes part.

use super::Election;
use crate::compat::role::Handing;
use crate::{Effect, Role};
use core::time::Duration;
use kevy_proto::election::{NodeId, Vote};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// This member was primary, and has asked another to take its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Handed {
    /// The place of the one that shall be primary.
    pub(super) target: usize,
    /// The epoch that was given up.
    pub(super) epoch: Epoch,
    /// What everybody may know to be given up.
    pub(super) announced: Epoch,
    /// When the others are told.
    until: Instant,
}

/// Why there is no handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandoverRefused {
    /// This member is not primary, or is fenced.
    #[error("this member is not the primary, or has lost its quorum")]
    NotPrimary,
    /// The target is not in the table, or is this member.
    #[error("the target is not another member")]
    Target,
    /// The target is down.
    #[error("the target is down")]
    Down,
    /// There is one already.
    #[error("a handover is already in progress")]
    Busy,
    /// There is none that could still be taken back.
    #[error("there is no handover that can be aborted")]
    Nothing,
}

impl Election {
    /// Gives the primacy to `target` as soon as that has all that is here, within `timeout`. Writes must have been stopped, and the
    /// positions handed in. [`Effect::HandoverEnded`] tells what came of it.
    ///
    /// # Errors
    /// Why nothing has begun.
    pub fn hand_over(
        &mut self,
        target: &NodeId,
        timeout: Duration,
        now: Instant,
    ) -> Result<(), HandoverRefused> {
        let membership = &self.config.0.membership;
        let index = membership.index_of(target);
        let index =
            index.filter(|index| *index != membership.own_index() && self.is_eligible(target));
        if !self.may_acknowledge(now) {
            return Err(HandoverRefused::NotPrimary);
        }
        let target = index.ok_or(HandoverRefused::Target)?;
        if self.peers[target].is_down() {
            return Err(HandoverRefused::Down);
        }
        let Role::Primary(reign) = &mut self.role else {
            return Err(HandoverRefused::NotPrimary);
        };
        if reign.handing.is_some() {
            return Err(HandoverRefused::Busy);
        }
        let until = now + timeout;
        reign.handing = Some(Handing { target, until });
        self.advance(now);
        Ok(())
    }

    /// Asks the followers how far they are, ahead of the next heartbeat, in a round that began no earlier than `since`.
    pub fn probe_followers(&mut self, since: Instant, now: Instant) {
        let rounds = self.heartbeats.rounds();
        if rounds.sent_at(rounds.last()) < Some(since) {
            self.begin_round(now);
        }
        for index in self.others() {
            self.peers[index].due.heartbeat = true;
        }
    }

    /// The followers that have everything, and have answered a round that began no earlier than `since`.
    pub fn caught_up_followers(&self, since: Instant) -> impl Iterator<Item = NodeId> {
        let is_caught_up = move |index: &usize| {
            let peer = &self.peers[*index];
            !peer.is_down()
                && self.quorum.is_voter(*index)
                && self.lease.granted_at(*index) >= Some(since)
                && peer
                    .positions
                    .as_ref()
                    .is_some_and(|theirs| theirs.covers(&self.positions))
        };
        self.others()
            .filter(is_caught_up)
            .map(|index| self.id_of(index))
    }

    /// The best target of a handover among the followers that `is_eligible` accepts: the furthest of those that answered last.
    pub fn best_follower(&self, is_eligible: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let followers = self.others().filter_map(|index| {
            let peer = &self.peers[index];
            Some((
                (self.lease.granted_at(index)?, peer.rank()?),
                self.id_of(index),
            ))
        });
        let best = followers
            .filter(|(_, id)| self.is_eligible(id) && is_eligible(id))
            .max_by_key(|(merit, _)| *merit);
        best.map(|(_, id)| id)
    }

    /// Takes a handover back.
    ///
    /// # Errors
    /// If there is none, or the epoch is given up already.
    pub fn abort_handover(&mut self) -> Result<(), HandoverRefused> {
        let Role::Primary(reign) = &mut self.role else {
            return Err(HandoverRefused::Nothing);
        };
        let handing = reign.handing.take().ok_or(HandoverRefused::Nothing)?;
        self.end_handover(handing.target, false);
        Ok(())
    }

    pub(super) fn tend_handover(&mut self, now: Instant) {
        if let Some(handed) = self.handed.take_if(|handed| handed.until <= now) {
            self.end_handover(handed.target, false);
        }
        let Role::Primary(reign) = &mut self.role else {
            return;
        };
        let Some(handing) = reign.handing else {
            return;
        };
        let peer = &self.peers[handing.target];
        let theirs = peer.positions.as_ref().filter(|_| !peer.is_down());
        if theirs.is_some_and(|theirs| theirs.covers(&self.positions)) {
            self.give_away(handing, now);
        } else if handing.until <= now {
            reign.handing = None;
            self.end_handover(handing.target, false);
        }
    }

    /// The target has everything: the epoch is given up.
    fn give_away(&mut self, handing: Handing, now: Instant) {
        let (epoch, announced) = (self.epoch(), self.resigned);
        self.role = Role::Follower(None);
        self.deposed(epoch, None, None);
        self.handed = Some(Handed {
            target: handing.target,
            epoch,
            announced,
            until: now + self.timing().election_timeout,
        });
        self.begin_round(now);
    }

    /// The primary has given up its epoch so that this member can have the next.
    pub(super) fn handle_handover(&mut self, epoch: Epoch, now: Instant) {
        if self.ballot.is_none() || epoch < self.epoch() {
            return;
        }
        if epoch > self.epoch() {
            self.adopt(epoch, Vote::None, now);
        }
        self.resigned = self.resigned.max(epoch);
        self.end_needless_wait(now);
        self.release_leader(now);
        if self.role == Role::Follower(None) && self.is_free(now) && !self.is_mixed() {
            self.stand(now);
        }
    }

    /// A member waits after its start because it may have forgotten a promise. None was for a later epoch than its ballot's,
    /// so all are void once that epoch is given up. This lets a rolling restart hand over to members that have just started.
    pub(super) fn end_needless_wait(&mut self, now: Instant) {
        let is_given_up = self
            .ballot
            .is_some_and(|ballot| Epoch(0) < ballot.epoch && ballot.epoch <= self.resigned);
        if is_given_up {
            self.heartbeats.end_startup(now);
            self.wake(now);
        }
    }

    /// Somebody leads a newer epoch.
    pub(super) fn conclude_handover(&mut self, leader: NodeId) {
        if let Some(handed) = self.handed.take() {
            let done = self.id_of(handed.target) == leader;
            self.end_handover(handed.target, done);
        }
    }

    /// What this member led is over, and it never leads it again.
    pub(super) fn deposed(&mut self, epoch: Epoch, by: Option<Epoch>, handing: Option<Handing>) {
        self.resigned = self.resigned.max(epoch);
        self.lease.revoke();
        self.effects.push_back(Effect::StepDown { epoch, by });
        if let Some(handing) = handing {
            self.end_handover(handing.target, false);
        }
    }

    fn end_handover(&mut self, target: usize, done: bool) {
        let target = self.id_of(target);
        self.effects
            .push_back(Effect::HandoverEnded { target, done });
    }
}
