//! Quorums, failure detection, heartbeat rounds, promises and leases. Elections and scopes add who may hold a lease.
//!
//! A holder sends numbered rounds of [`Heartbeats`]. A member that receives one makes a [`Promise`] to support nobody else for
//! `down_after`, and acknowledges the round. The holder's [`Lease`] counts from when it *sent* the newest round that a [`quorum`] has
//! acknowledged, and is shorter than `down_after`. So it ends before those promises do (docs/decisions/0011-elections.md).
//!
//! Members are identified by their index in the member table.

use crate::rounds::Rounds;
use crate::time::Instant;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

/// The end of a lease that needs no other member.
pub const FOREVER: Instant = Instant::from_nanos(u64::MAX);

/// More than half of all configured members, whether or not they are up.
pub const fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// A member's heartbeat rounds since its start, and its peers' acknowledgements of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeats {
    down_after: Duration,
    rounds: Rounds,
    next_round: Instant,
    acks: Acks,
    /// Stands in for any promise that the member made before its start.
    forgotten: Promise,
}

impl Heartbeats {
    /// For a member that starts at `now`. The first round is due at once.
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

    /// When the next round is due.
    pub fn next_round(&self) -> Instant {
        self.next_round
    }

    /// Begins a round, and schedules the next one after `interval`.
    pub fn begin_round(&mut self, interval: Duration, now: Instant) {
        self.rounds.begin(now);
        self.next_round = now + interval;
    }

    /// The recent rounds.
    pub fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    /// Records that `peer` has echoed `round`. Returns when the round was sent, unless it is too old or of an earlier run.
    pub fn acknowledge(&mut self, peer: usize, round: u64) -> Option<Instant> {
        let sent_at = self.rounds.sent_at(round)?;
        self.acks.record(peer, sent_at);
        Some(sent_at)
    }

    /// Whether `peer` has acknowledged a round that was sent within `down_after`.
    pub fn is_heard_by(&self, peer: usize, now: Instant) -> bool {
        self.acks.0[peer].is_some_and(|sent_at| now < sent_at + self.down_after)
    }

    /// When a lease of `length` would end if every acknowledgement granted it.
    pub fn heard_by_quorum_until(&self, quorum: usize, length: Duration) -> Option<Instant> {
        self.acks.expiry(quorum, length)
    }

    /// The promise to a holder that is heard at `now`.
    pub fn promise(&self, now: Instant) -> Promise {
        Promise {
            until: now + self.down_after,
        }
    }

    /// Whether a promise from before the start may still be active at `at`. Until then the member must not vote.
    pub fn is_starting(&self, at: Instant) -> bool {
        self.forgotten.is_active(at)
    }

    /// When [`Heartbeats::is_starting`] ends.
    pub fn startup_end(&self) -> Instant {
        self.forgotten.until
    }

    /// Ends the start-up wait, because no holder can rely on a promise from before the start any more.
    pub fn end_startup(&mut self, now: Instant) {
        self.forgotten.until = self.forgotten.until.min(now);
    }

    /// Whether a member that has lost its disk has heard enough to recover its votes: from all peers, or from enough with
    /// their state to intersect every quorum that it may have been part of.
    ///
    /// `witnesses` has an item for each peer that acknowledged a round sent after the start-up wait: whether it has its state.
    pub fn can_recover(
        &self,
        quorum: usize,
        witnesses: impl Iterator<Item = bool>,
        now: Instant,
    ) -> bool {
        if self.is_starting(now) {
            return false;
        }
        let (members, mut all, mut intact) = (self.acks.0.len(), 0, 0);
        for has_state in witnesses {
            all += 1;
            intact += usize::from(has_state);
        }
        debug_assert!(all <= members, "each peer counts once");
        intact + quorum > members || all + 1 >= members
    }
}

/// A promise to support no other holder. The default one has expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Promise {
    until: Instant,
}

impl Promise {
    /// Whether it still binds the member.
    pub fn is_active(self, now: Instant) -> bool {
        now < self.until
    }

    /// When it expires.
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

    /// Records that `peer` answered the round sent at `sent_at` with a promise. It counts from the next [`Lease::renew`].
    pub fn grant(&mut self, peer: usize, sent_at: Instant) {
        self.grants.record(peer, sent_at);
    }

    /// When the newest round was sent that `peer` answered with a promise.
    pub fn granted_at(&self, peer: usize) -> Option<Instant> {
        self.grants.0[peer]
    }

    /// Makes the lease end `length` after the newest round that `quorum` members, including this one, have granted.
    pub fn renew(&mut self, quorum: usize, length: Duration) {
        self.end = self.grants.expiry(quorum, length);
    }

    /// Ends the lease, but keeps the grants.
    pub fn revoke(&mut self) {
        self.end = None;
    }

    /// Ends the lease and forgets the grants, which do not count in another epoch or term.
    pub fn reset(&mut self) {
        self.revoke();
        self.grants.0.fill(None);
    }

    /// When it expires or has expired. None if it is revoked, or no quorum has granted it.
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
    /// A peer counts as heard when this member starts.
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

/// For each peer, when the newest round that it acknowledged was sent. This member's own entry stays empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Acks(Vec<Option<Instant>>);

impl Acks {
    fn new(members: usize) -> Self {
        Self(vec![None; members])
    }

    fn record(&mut self, peer: usize, sent_at: Instant) {
        self.0[peer] = self.0[peer].max(Some(sent_at));
    }

    fn expiry(&self, quorum: usize, length: Duration) -> Option<Instant> {
        debug_assert!(quorum >= 1, "a quorum includes this member");
        let peers = quorum - 1;
        if peers == 0 {
            return Some(FOREVER);
        }
        let mut times: Vec<_> = self.0.iter().flatten().copied().collect();
        times.sort_unstable();
        Some(*times.iter().nth_back(peers - 1)? + length)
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
    fn a_lease_counts_from_the_newest_round_that_a_quorum_granted() {
        let mut lease = Lease::new(5);
        for (peer, sent_at, end) in [
            (1, 30, None),
            (2, 10, Some(50)),
            (3, 20, Some(60)),
            (1, 5, Some(60)),
        ] {
            lease.grant(peer, at(sent_at));
            lease.renew(3, LEASE);
            assert_eq!(lease.end(), end.map(at));
        }
        assert!(lease.is_valid(at(59)) && !lease.is_valid(at(60)));
        lease.revoke();
        assert_eq!((lease.end(), lease.granted_at(1)), (None, Some(at(30))));
        lease.reset();
        lease.renew(3, LEASE);
        assert_eq!(lease.end(), None);
    }

    #[test]
    fn a_single_member_needs_no_grant() {
        let mut lease = Lease::new(1);
        lease.renew(1, LEASE);
        assert_eq!(lease.end(), Some(FOREVER));
    }

    #[test]
    fn only_rounds_of_this_run_are_acknowledged() {
        let mut heartbeats = heartbeats(3);
        heartbeats.begin_round(Duration::from_nanos(2), at(7));
        assert_eq!(heartbeats.next_round(), at(9));
        assert_eq!(heartbeats.acknowledge(1, 100), None);
        assert!(!heartbeats.is_heard_by(1, at(8)));
        assert_eq!(heartbeats.acknowledge(1, 101), Some(at(7)));
        assert!(heartbeats.is_heard_by(1, at(56)) && !heartbeats.is_heard_by(1, at(57)));
    }

    #[test]
    fn recovery_needs_the_startup_wait_and_a_witness_of_every_quorum() {
        let recovers = |witnesses: &[bool], now| {
            heartbeats(5).can_recover(3, witnesses.iter().copied(), at(now))
        };
        assert!(!recovers(&[true; 4], 49));
        assert!(!recovers(&[true, true, false], 50));
        assert!(recovers(&[true; 3], 50));
        assert!(recovers(&[false; 4], 50));
    }

    #[test]
    fn each_change_of_liveness_is_reported_once() {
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
