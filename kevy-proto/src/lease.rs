//! Quorums, failure detection, heartbeat rounds, promises and leases. Elections and scopes add who may hold a lease.
//!
//! A holder sends numbered rounds of [`Heartbeats`]. A member that receives one makes a [`Promise`] to support nobody else for
//! `down_after`, and acknowledges the round. The holder's [`Lease`] counts from when it *sent* the newest round that a [`quorum`] has
//! acknowledged, and is shorter than `down_after`. So it ends before those promises do (docs/decisions/0011-elections.md).
//!
//! Members are identified by their index in the member table.

pub use crate::contact::Contact;
use crate::rounds::Rounds;
use crate::time::Instant;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

/// The expiry time of a lease that never ends, because its holder is a quorum by itself.
pub(crate) const FOREVER: Instant = Instant::from_nanos(u64::MAX);

/// More than half of all configured members, whether or not they are up.
pub const fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// Decides whether a set of members is a quorum: a majority of the group and, during a membership change, also a majority of the new
/// member list (docs/decisions/0023-changing-members.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quorum {
    own: usize,
    current: Voters,
    next: Voters,
}

/// One list of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Voters {
    /// A bit for each member that is in the member table.
    places: u64,
    /// The number of members, including those that the table lacks.
    count: usize,
}

fn bits(places: impl Iterator<Item = usize>) -> u64 {
    places.fold(0, |bits, at| bits | 1_u64.unbounded_shl(at as u32))
}

impl Voters {
    fn new(places: impl Iterator<Item = Option<usize>> + Clone) -> Self {
        Self {
            count: places.clone().count(),
            places: bits(places.flatten()),
        }
    }

    fn is_majority(self, members: u64) -> bool {
        (self.places & members).count_ones() as usize >= quorum(self.count)
    }
}

impl Quorum {
    /// Requires a majority of all `members`. `own` is this member's index.
    pub fn of_table(own: usize, members: usize) -> Self {
        Self::new(own, (0..members).map(Some))
    }

    /// Requires a majority of the members at these indexes of the member table. `None` is a member that the table lacks: it counts towards
    /// the group's size, but never towards a majority.
    pub fn new(own: usize, places: impl Iterator<Item = Option<usize>> + Clone) -> Self {
        let current = Voters::new(places);
        Self {
            own,
            current,
            next: current,
        }
    }

    /// Also requires a majority of the members at these indexes, for a membership change.
    #[must_use]
    pub fn and(self, places: impl Iterator<Item = Option<usize>> + Clone) -> Self {
        let next = Voters::new(places);
        Self { next, ..self }
    }

    /// Whether this member and `peers` are a quorum.
    pub fn is_met(&self, peers: impl Iterator<Item = usize>) -> bool {
        self.is_met_by(peers.chain([self.own]))
    }

    /// Whether `members` are a quorum.
    pub fn is_met_by(&self, members: impl Iterator<Item = usize>) -> bool {
        let members = bits(members);
        self.current.is_majority(members) && self.next.is_majority(members)
    }

    /// Whether every majority of the current member list, and of any pending one, includes one of `members`.
    pub(crate) fn intersects(&self, members: impl Iterator<Item = usize>) -> bool {
        let members = bits(members);
        [self.current, self.next].iter().all(|list| {
            (list.places & members).count_ones() as usize + quorum(list.count) > list.count
        })
    }

    /// Whether a member belongs to the group. One that is being added does not yet.
    pub fn is_voter(&self, member: usize) -> bool {
        self.current.places & bits([member].into_iter()) != 0
    }

    /// How many members the group has.
    pub fn members(&self) -> usize {
        self.current.count
    }
}

/// A member's heartbeat rounds since its start, and its peers' acknowledgements of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeats {
    down_after: Duration,
    rounds: Rounds,
    next_round: Instant,
    acks: Acks,
    /// Represents any promise not to vote that the member made before it restarted, and has therefore forgotten.
    forgotten: Promise,
}

impl Heartbeats {
    /// Creates the state for a member that starts at `now`. The first heartbeat is due at once.
    pub fn new(members: usize, rounds: Rounds, down_after: Duration, now: Instant) -> Self {
        Self {
            down_after,
            rounds,
            next_round: now,
            acks: Acks::new(members),
            forgotten: Promise {
                until: now + down_after,
            },
        }
    }

    /// When the next round of heartbeats is due.
    pub fn next_round(&self) -> Instant {
        self.next_round
    }

    /// Begins a round of heartbeats, and schedules the next one after `interval`.
    pub fn begin_round(&mut self, interval: Duration, now: Instant) {
        self.rounds.begin(now);
        self.next_round = now + interval;
    }

    /// The numbers and send times of the recent heartbeat rounds.
    pub fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    /// Records that `peer` has acknowledged heartbeat `round`. Returns when the round was sent, unless it is too old or of an earlier run.
    pub fn acknowledge(&mut self, peer: usize, round: u64) -> Option<Instant> {
        let sent_at = self.rounds.sent_at(round)?;
        self.acks.record(peer, sent_at);
        Some(sent_at)
    }

    /// Whether `peer` has acknowledged a heartbeat that was sent within `down_after`.
    pub fn is_heard_by(&self, peer: usize, now: Instant) -> bool {
        self.acks.0[peer].is_some_and(|sent_at| now < sent_at + self.down_after)
    }

    /// Returns the promise to vote for nobody else that is owed to a lease holder whose heartbeat arrives at `now`.
    pub fn promise(&self, now: Instant) -> Promise {
        Promise {
            until: now + self.down_after,
        }
    }

    /// Whether a promise to a lease holder, made before this member restarted, may still be active at `at`. Until then the member must not
    /// vote.
    pub fn is_starting(&self, at: Instant) -> bool {
        self.forgotten.is_active(at)
    }

    /// When the wait after startup ends, during which the member must not vote.
    pub fn startup_end(&self) -> Instant {
        self.forgotten.until
    }

    /// Ends the start-up wait, because no lease can still depend on a promise not to vote from before the restart.
    pub fn end_startup(&mut self, now: Instant) {
        self.forgotten.until = self.forgotten.until.min(now);
    }

    /// Whether a member that has lost its disk can recover its election state. It must have heard from all peers, or from enough peers
    /// with intact state to intersect every quorum that it may have been part of.
    ///
    /// `witnesses` lists each peer that acknowledged a round sent after the start-up wait: its index, and whether its state is intact.
    pub fn can_recover(
        &self,
        quorum: Quorum,
        witnesses: impl Iterator<Item = (usize, bool)> + Clone,
        now: Instant,
    ) -> bool {
        let intact = witnesses.clone().filter(|(_, has_state)| *has_state);
        let members = self.acks.0.len();
        // Wait for non-voters too: a member that is being added may have the only remaining copy of the data.
        let has_heard_all = witnesses.count() + 1 >= members
            && (0..members).filter(|at| quorum.is_voter(*at)).count() == quorum.members();
        !self.is_starting(now) && (has_heard_all || quorum.intersects(intact.map(|(at, _)| at)))
    }
}

/// A promise not to support any other lease holder for a time. The default value has already expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Promise {
    until: Instant,
}

impl Promise {
    /// Whether the member must still refuse to vote for anyone but the lease holder.
    pub fn is_active(self, now: Instant) -> bool {
        now < self.until
    }

    /// Extends the promise to `down_after` past the lease holder's last keep-alive, if that series of pings began while it was active.
    pub fn extend(&mut self, holder: &Contact, down_after: Duration) {
        if let Some((_, last)) = holder.heard.filter(|(first, _)| self.is_active(*first)) {
            self.until = self.until.max(last + down_after);
        }
    }

    /// When the promise expires.
    pub fn end(self) -> Instant {
        self.until
    }
}

/// The right to acknowledge writes in one epoch or term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    grants: Acks,
    end: Option<Instant>,
}

impl Lease {
    /// A lease that no member has granted.
    pub fn new(members: usize) -> Self {
        Self {
            grants: Acks::new(members),
            end: None,
        }
    }

    /// Records that `peer` answered the heartbeat sent at `sent_at` with a promise to vote for nobody else. It counts from the next
    /// [`Lease::renew`].
    pub fn grant(&mut self, peer: usize, sent_at: Instant) {
        self.grants.record(peer, sent_at);
    }

    /// Uses keep-alive pings to extend the support of `peer` for this lease, up to the last ping that it has echoed. The first echo must
    /// have arrived while that support was valid, which proves that the peer has [extended](Promise::extend) its promise not to vote.
    pub fn extend(&mut self, peer: usize, contact: &Contact, length: Duration) {
        if let Some((granted, echoes)) = self.granted_at(peer).zip(contact.echoed)
            && echoes.run <= granted
            && echoes.first_received < granted + length
        {
            self.grant(peer, echoes.last_sent);
        }
    }

    /// The send time of the newest heartbeat round that `peer` answered with a promise to vote for nobody else.
    pub fn granted_at(&self, peer: usize) -> Option<Instant> {
        self.grants.0[peer]
    }

    /// Makes the lease end `length` after the send time of the newest heartbeat for which a quorum has granted it.
    pub fn renew(&mut self, quorum: Quorum, length: Duration) {
        self.end = self.grants.expiry(quorum, length);
    }

    /// Ends the lease, but keeps the peers' grants, from which it can be renewed.
    pub(crate) fn revoke(&mut self) {
        self.end = None;
    }

    /// Ends the lease and forgets the grants, which do not count in another epoch or term.
    pub fn reset(&mut self) {
        self.revoke();
        self.grants.0.fill(None);
    }

    /// When the lease expires or has expired. None if it is revoked, or no quorum has granted it.
    pub fn end(&self) -> Option<Instant> {
        self.end
    }

    /// Whether writes may be acknowledged at `now`.
    pub fn is_valid(&self, now: Instant) -> bool {
        self.end.is_some_and(|end| now < end)
    }
}

/// The failure detector for one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Liveness {
    heard_at: Instant,
    is_down: bool,
}

impl Liveness {
    /// Creates a detector that treats the peer as last heard at `now`.
    pub fn new(now: Instant) -> Self {
        Self {
            heard_at: now,
            is_down: false,
        }
    }

    /// Records a message from the peer. Returns whether it was down.
    pub fn hear(&mut self, now: Instant) -> bool {
        core::mem::replace(self, Self::new(now)).is_down
    }

    /// Treats the peer's last keep-alive as a sign of life. A peer that is marked as down stays down until its next real message.
    pub fn extend(&mut self, contact: &Contact) {
        self.heard_at = self.heard_at.max(contact.heard_at().unwrap_or_default());
    }

    /// Marks the peer as down if it has been silent for `down_after`. Returns whether that is a change.
    pub fn expire(&mut self, down_after: Duration, now: Instant) -> bool {
        let has_failed = !self.is_down && self.is_silent_for(down_after, now);
        self.is_down |= has_failed;
        has_failed
    }

    /// When [`Liveness::expire`] is due, unless the peer is down already.
    pub fn deadline(&self, down_after: Duration) -> Option<Instant> {
        (!self.is_down).then(|| self.heard_at + down_after)
    }

    /// Whether the peer's last message is at least `duration` old.
    pub fn is_silent_for(&self, duration: Duration, now: Instant) -> bool {
        self.heard_at + duration <= now
    }

    /// Whether the peer is marked as down.
    pub fn is_down(&self) -> bool {
        self.is_down
    }
}

/// For each peer, when the newest heartbeat that it acknowledged was sent. This member's own entry stays empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Acks(Vec<Option<Instant>>);

impl Acks {
    fn new(members: usize) -> Self {
        Self(vec![None; members])
    }

    fn record(&mut self, peer: usize, sent_at: Instant) {
        self.0[peer] = self.0[peer].max(Some(sent_at));
    }

    fn expiry(&self, quorum: Quorum, length: Duration) -> Option<Instant> {
        if quorum.is_met(core::iter::empty()) {
            return Some(FOREVER);
        }
        // Find the latest time such that a quorum has acknowledged rounds sent at or after it.
        let since = |at: Instant| (0..self.0.len()).filter(move |peer| self.0[*peer] >= Some(at));
        let times = self.0.iter().flatten().copied();
        Some(times.filter(|at| quorum.is_met(since(*at))).max()? + length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_nanos(40);
    const DOWN_AFTER: Duration = Duration::from_nanos(50);

    fn at(nanos: u64) -> Instant {
        Instant::from_nanos(nanos)
    }

    fn heartbeats(members: usize) -> Heartbeats {
        Heartbeats::new(members, Rounds::new(100, 2), DOWN_AFTER, at(0))
    }

    #[test]
    fn a_quorum_is_more_than_half() {
        assert_eq!([1, 2, 3, 4, 5].map(quorum), [1, 2, 2, 3, 3]);
    }

    #[test]
    fn a_membership_change_needs_both_majorities_and_a_joining_member_has_no_vote() {
        let old = Quorum::new(3, [Some(0), Some(1), None].into_iter());
        assert!(old.is_met(0..2) && !old.is_met(0..1) && !old.is_voter(3));
        let joint = Quorum::of_table(0, 1).and((0..3).map(Some));
        assert!(joint.is_met(2..3) && !joint.is_met(0..0) && !joint.is_met_by(1..3));
        assert!(joint.intersects(0..2) && !joint.intersects(1..3));
    }

    #[test]
    fn a_lease_counts_from_the_newest_heartbeat_that_a_quorum_acknowledged() {
        let mut lease = Lease::new(5);
        for (peer, sent_at, end) in [
            (1, 30, None),
            (2, 10, Some(50)),
            (3, 20, Some(60)),
            (1, 5, Some(60)),
        ] {
            lease.grant(peer, at(sent_at));
            lease.renew(Quorum::of_table(0, 5), LEASE);
            assert_eq!(lease.end(), end.map(at));
        }
        assert!(lease.is_valid(at(59)) && !lease.is_valid(at(60)));
        lease.revoke();
        assert_eq!((lease.end(), lease.granted_at(1)), (None, Some(at(30))));
        lease.reset();
        lease.renew(Quorum::of_table(0, 5), LEASE);
        assert_eq!(lease.end(), None);
    }

    #[test]
    fn keep_alives_extend_a_lease_or_a_promise_not_to_vote_only_if_it_has_not_expired() {
        let extended = |run, times: &[u64]| {
            let (mut contact, mut lease) = (Contact::default(), Lease::new(2));
            for now in times {
                contact.hear(DOWN_AFTER, at(*now));
                contact.echo(at(run), at(now - 1), LEASE, at(*now));
            }
            let mut promise = heartbeats(2).promise(at(10));
            promise.extend(&contact, DOWN_AFTER);
            lease.grant(1, at(10));
            lease.extend(1, &contact, LEASE);
            (lease.granted_at(1).unwrap().nanos, promise.end().nanos)
        };
        assert_eq!(extended(0, &[49, 87]), (86, 137));
        assert_eq!(extended(0, &[50, 87]), (10, 137));
        assert_eq!(extended(0, &[49, 88]), (10, 138));
        assert_eq!(extended(0, &[49, 99]), (10, 60));
        assert_eq!(extended(11, &[49]), (10, 99));
    }

    #[test]
    fn a_single_member_holds_its_lease_without_any_peer() {
        let mut lease = Lease::new(1);
        lease.renew(Quorum::of_table(0, 1), LEASE);
        assert_eq!(lease.end(), Some(FOREVER));
    }

    #[test]
    fn acknowledgements_of_heartbeats_from_before_a_restart_are_ignored() {
        let mut heartbeats = heartbeats(3);
        heartbeats.begin_round(Duration::from_nanos(2), at(7));
        assert_eq!(heartbeats.next_round(), at(9));
        assert_eq!(heartbeats.acknowledge(1, 100), None);
        assert!(!heartbeats.is_heard_by(1, at(8)));
        assert_eq!(heartbeats.acknowledge(1, 101), Some(at(7)));
        assert!(heartbeats.is_heard_by(1, at(56)) && !heartbeats.is_heard_by(1, at(57)));
    }

    /// A member that lost its stored vote waits, and must hear from enough peers to overlap every majority that it may have voted in.
    #[test]
    fn lost_election_state_is_recovered_after_the_startup_wait_with_answers_from_every_quorum() {
        let recovers = |witnesses: &[bool], now| {
            heartbeats(5).can_recover(
                Quorum::of_table(0, 5),
                (1..).zip(witnesses.iter().copied()),
                at(now),
            )
        };
        assert!(!recovers(&[true; 4], 49));
        assert!(!recovers(&[true, true, false], 50));
        assert!(recovers(&[true; 3], 50));
        assert!(recovers(&[false; 4], 50));
    }

    #[test]
    fn a_peer_going_down_or_coming_back_is_reported_once() {
        let mut peer = Liveness::new(at(0));
        assert_eq!(
            [49, 50, 51].map(|now| peer.expire(DOWN_AFTER, at(now))),
            [false, true, false]
        );
        assert_eq!(peer.deadline(DOWN_AFTER), None);
        assert_eq!([60, 61].map(|now| peer.hear(at(now))), [true, false]);
        assert_eq!(peer.deadline(DOWN_AFTER), Some(at(111)));
    }
}
