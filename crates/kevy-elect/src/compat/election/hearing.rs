//! Heartbeats: who is there, who leads, to whom this member is bound, and until when its own lease lasts.

use super::Election;
use crate::compat::peer::Witness;
use crate::{Effect, Leader, Mutation, Report, Role};
use kevy_proto::election::{Ballot, Echo, Heartbeat, NodeId, Standing, Vote};
use kevy_proto::lease::{Contact, Lease};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

impl Election {
    /// Any message shows that its sender is up.
    pub(super) fn hear(&mut self, from: usize, now: Instant) {
        if self.peers[from].liveness.hear(now) {
            let id = self.id_of(from);
            self.effects.push_back(Effect::Up(id));
        }
    }

    /// Takes what keep-alives have shown of the member at this place. An owner that echoes them must hand in all from before
    /// `now` ahead of any call with that time.
    pub fn handle_contact(&mut self, from: usize, contact: &Contact) {
        let timing = self.timing();
        self.peers[from].liveness.extend(contact);
        if let Some((_, promise)) = self.promise.as_mut().filter(|_| self.promised_to == from) {
            promise.extend(contact, timing.down_after);
        }
        if self.role.leads() {
            self.lease.extend(from, contact, timing.lease);
            self.renew_lease();
        }
    }

    /// The lease behind [`Election::lease_end`].
    pub fn lease(&self) -> Option<&Lease> {
        self.lease_end().map(|_| &self.lease)
    }

    /// Finds out who is down.
    pub(super) fn watch_members(&mut self, now: Instant) {
        let down_after = self.timing().down_after;
        for index in self.others() {
            if self.peers[index].liveness.expire(down_after, now) {
                let id = self.id_of(index);
                self.effects.push_back(Effect::Down(id));
            }
        }
    }

    pub(super) fn handle_heartbeat(&mut self, from: usize, heartbeat: &Heartbeat, now: Instant) {
        if self.ballot.is_some() && heartbeat.epoch > self.epoch() {
            self.adopt(heartbeat.epoch, Vote::None, now);
        }
        self.observe(from, heartbeat);
        self.take_answer(from, heartbeat, now);
        self.resigned = self.resigned.max(heartbeat.resigned);
        if heartbeat.epoch < self.epoch() && !self.mutated(Mutation::TrustLowerEpochs) {
            // It learns of the higher epoch.
            self.peers[from].due.heartbeat = true;
            return;
        }
        if matches!(heartbeat.standing, Standing::Elected | Standing::Primary) {
            self.hear_leader(from, heartbeat, now);
        }
    }

    /// What a member says of itself: nothing that gives it any right.
    fn observe(&mut self, from: usize, heartbeat: &Heartbeat) {
        let peer = &mut self.peers[from];
        peer.free = heartbeat.free;
        peer.blank = heartbeat.blank;
        peer.positions = Some(heartbeat.positions.clone());
        peer.stream_port = heartbeat.stream_port;
        peer.echo = Some(Echo {
            round: heartbeat.round,
            promise: None,
        });
    }

    /// A member says which of this member's rounds it had: the send time of that round counts, not now.
    fn take_answer(&mut self, from: usize, heartbeat: &Heartbeat, now: Instant) {
        let Some(echo) = heartbeat.echo else {
            return;
        };
        let Some(sent_at) = self.heartbeats.acknowledge(from, echo.round) else {
            return;
        };
        let (epoch, leads) = (self.epoch(), self.role.leads());
        let trusting = self.mutated(Mutation::TrustLowerEpochs);
        let granted = leads && echo.promise.is_some_and(|of| of == epoch || trusting);
        let arrival = self.mutated(Mutation::LeaseFromArrival);
        let peer = &mut self.peers[from];
        if peer.witness.is_none_or(|witness| witness.after <= sent_at) {
            peer.witness = Some(Witness {
                after: sent_at,
                epoch: heartbeat.epoch,
                blank: heartbeat.blank,
            });
        }
        if granted {
            let counts_from = if arrival { now } else { sent_at };
            self.lease.grant(from, counts_from);
            self.renew_lease();
        }
    }

    pub(super) fn renew_lease(&mut self) {
        debug_assert!(self.role.leads(), "only the winner of an epoch has a lease");
        self.lease.renew(self.quorum(), self.timing().lease);
    }

    /// Starts the lease of a new epoch, which no peer has granted yet.
    pub(super) fn begin_lease(&mut self) {
        self.lease.reset();
        self.renew_lease();
    }

    pub(super) fn has_lease(&self, now: Instant) -> bool {
        self.role.leads() && self.lease.is_valid(now)
    }

    /// The winner of an epoch speaks: this member is bound to it from now on.
    fn hear_leader(&mut self, from: usize, heartbeat: &Heartbeat, now: Instant) {
        let (id, epoch) = (self.id_of(from), heartbeat.epoch);
        if self.ballot.is_none() || epoch <= self.resigned {
            return;
        }
        if self.role.leads() {
            self.report(Report::TwoPrimaries { epoch, other: id });
            return;
        }
        let open = heartbeat.standing == Standing::Primary;
        self.role = Role::Follower(Some(Leader { id, open }));
        debug_assert!(
            self.lease.end().is_none(),
            "a lease holder makes no promise"
        );
        self.promise = Some((epoch, self.heartbeats.promise(now)));
        self.promised_to = from;
        let peer = &mut self.peers[from];
        if let Some(echo) = &mut peer.echo {
            echo.promise = Some(epoch);
        }
        peer.due.heartbeat = true;
        self.follow_leader();
        self.conclude_handover(id);
        if open {
            self.make_whole(heartbeat);
        }
    }

    /// Not before the epoch is durable: else a crash could make this member follow an older primary again, and discard what it
    /// acknowledged to this one.
    pub(super) fn follow_leader(&mut self) {
        if let (Role::Follower(Some(leader)), Some((epoch, _))) = (&self.role, self.promise)
            && let (primary, true) = (leader.id, leader.open && self.has_durable_epoch())
            && self.followed.replace((primary, epoch)) != Some((primary, epoch))
        {
            self.effects.push_back(Effect::Follow { primary, epoch });
        }
    }

    /// A lost copy is whole again when it has all that a primary had at some time after this member started: what was acknowledged
    /// before is in it, and what was acknowledged since did not count on this member unless it had it. The goal stays fixed, because
    /// under load the primary is ahead at every heartbeat. A change of members waits for the same.
    fn make_whole(&mut self, heartbeat: &Heartbeat) {
        let hollow = self.ballot.filter(|ballot| ballot.hollow);
        let since = match (hollow, self.resync) {
            (Some(_), _) => Instant::default(),
            (None, Some(resync)) if !resync.is_done => resync.since,
            (None, _) => return,
        };
        self.resync_goal
            .take_if(|(epoch, _)| *epoch != heartbeat.epoch);
        let echo = heartbeat
            .echo
            .and_then(|echo| self.heartbeats.rounds().sent_at(echo.round));
        if self.resync_goal.is_none() && echo >= Some(since) {
            self.resync_goal = Some((heartbeat.epoch, heartbeat.positions.clone()));
        }
        let goal = self.resync_goal.as_ref();
        if !goal.is_some_and(|(_, goal)| self.counted_positions().covers(goal)) {
            return;
        }
        self.resync_goal = None;
        let Some(ballot) = hollow else {
            return self.resync.iter_mut().for_each(|of| of.is_done = true);
        };
        let epoch = ballot.epoch;
        self.set_ballot(Ballot {
            hollow: false,
            ..ballot
        });
        self.report(Report::CopyWhole { epoch });
    }

    /// Whether this member is bound: not if the epoch it is bound to was given up.
    pub(super) fn is_bound(&self, now: Instant) -> bool {
        self.promise
            .is_some_and(|(epoch, promise)| promise.is_active(now) && epoch > self.resigned)
    }

    /// A leader that was not heard for too long, or gave up, is none any more.
    pub(super) fn release_leader(&mut self, now: Instant) {
        if matches!(self.role, Role::Follower(Some(_))) && !self.is_bound(now) {
            self.role = Role::Follower(None);
            let epoch = self.epoch();
            self.effects.push_back(Effect::LostPrimary { epoch });
            self.followed = None;
        }
    }

    /// A member without a ballot takes the newest epoch that enough others know, and counts its vote in it as given.
    ///
    /// Only answers from after the start-up wait count, because by then any candidacy that it voted for has ended.
    pub(super) fn learn_epoch(&mut self, now: Instant) {
        if self.ballot.is_some() {
            return;
        }
        let peers = self.peers.iter().enumerate();
        let witnesses = peers.filter_map(|(index, peer)| Some((index, peer.witness?)));
        let witnesses = witnesses.filter(|(_, of)| !self.heartbeats.is_starting(of.after));
        let have_ballots = witnesses.clone().map(|(index, of)| (index, !of.blank));
        if self
            .heartbeats
            .can_recover(self.quorum(), have_ballots, now)
        {
            let epochs = witnesses.map(|(_, witness)| witness.epoch);
            let epoch = epochs.max().unwrap_or_default();
            // In epoch 0 nothing was ever acknowledged.
            let hollow = epoch > Epoch(0);
            self.set_ballot(Ballot {
                epoch,
                vote: Vote::Unknown,
                hollow,
            });
            self.report(Report::BallotLearned { epoch });
        }
    }

    /// Whether a member has answered what was said within `down_after`: one that is heard need not hear.
    pub fn is_heard_by(&self, id: &NodeId, now: Instant) -> bool {
        let peer = self.config.0.membership.index_of(id);
        peer.is_some_and(|peer| self.heartbeats.is_heard_by(peer, now))
    }

    /// Until when this member knows that a majority, itself included, heard it: what a writer needs that is no primary.
    pub fn heard_by_majority_until(&self) -> Option<Instant> {
        self.heartbeats
            .heard_by_quorum_until(self.quorum(), self.timing().lease)
    }
}
