//! One keep-alive connection to another member's election port. Each end is identified by the token that its heartbeats announce.
//!
//! ```text
//! connection   magic  from:u64  to:u64  ping*    the tokens of both ends; little-endian
//! ping         kind:u8  sent_at:u64              the receiver echoes it
//! ```

use super::{BUSY_AFTER_HEARTBEATS, KeepAlives, State};
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The first bytes of a keep-alive connection. They are invalid as the length of an election frame, so the two cannot be confused.
pub const KEEP_ALIVE_MAGIC: [u8; 4] = *b"\xffKA1";

/// A ping that only shows that the connection works.
const IDLE: u8 = 0;
/// A ping that is sent because the sender is blocked by a slow command.
const BUSY: u8 = 1;
/// A ping that is sent because the receiver is blocked by a slow command.
const ANSWER: u8 = 2;

/// How many idle pings are sent per `down_after`, the timeout of a silent connection.
const IDLE_PINGS: u32 = 4;
/// The maximum number of incoming keep-alive connections per member.
const ACCEPTED_PER_MEMBER: usize = 4;

/// A connection whose pings keep leases valid while a slow command blocks heartbeats. The server drives it with [`KeepAlive::step`],
/// outside the shard threads.
#[derive(Debug)]
pub struct KeepAlive {
    shared: Arc<KeepAlives>,
    end: End,
    input: Vec<u8>,
    heard_at: Instant,
}

#[derive(Clone, Copy, Debug)]
enum End {
    To {
        member: usize,
        number: u64,
        pinged_at: Option<Instant>,
    },
    /// An accepted connection, with the index of its member once that is known.
    From(Option<usize>),
}

impl KeepAlives {
    /// Creates the state of a connection that was made to `member`.
    pub fn connected(self: &Arc<Self>, member: usize, now: Instant) -> KeepAlive {
        let state = &mut *self.state.lock();
        state.last_link += 1;
        let (number, pinged_at) = (state.last_link, None);
        state.peers[member].link = Some(number);
        let end = End::To {
            member,
            number,
            pinged_at,
        };
        self.link(end, Vec::new(), now)
    }

    /// Accepts a connection whose `input` starts with [`KEEP_ALIVE_MAGIC`]. Returns `None` if there are too many connections.
    pub fn accepted(self: &Arc<Self>, input: Vec<u8>, now: Instant) -> Option<KeepAlive> {
        let state = &mut *self.state.lock();
        (state.accepted_links < state.peers.len() * ACCEPTED_PER_MEMBER).then(|| {
            state.accepted_links += 1;
            self.link(End::From(None), input, now)
        })
    }

    fn link(self: &Arc<Self>, end: End, input: Vec<u8>, now: Instant) -> KeepAlive {
        KeepAlive {
            shared: Arc::clone(self),
            end,
            input,
            heard_at: now,
        }
    }

    fn kind_of_ping(&self, state: &State, member: usize, now: Instant) -> u8 {
        let patience = state.timing.heartbeat * BUSY_AFTER_HEARTBEATS;
        let is_busy = |turn: &super::Turn| turn.began() + patience <= now;
        let is_hung = (self.turns.iter())
            .any(|turn| is_busy(turn) && turn.is_in_disk_call.load(Ordering::Relaxed));
        if state.is_yielding || is_hung || self.is_stuck_by(&state.timing, now) {
            IDLE
        } else if is_busy(&self.turns[0]) {
            BUSY
        } else if now < state.peers[member].busy_until {
            ANSWER
        } else {
            IDLE
        }
    }
}

impl KeepAlive {
    /// Handles any received `bytes`, and appends the bytes to send to `out`. Returns the longest delay until the next
    /// call, or `None` if the connection must close. `clock` reads the shards' monotonic clock.
    pub fn step(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        clock: impl FnOnce() -> Instant,
    ) -> Option<Duration> {
        self.input.extend_from_slice(bytes);
        let shared = Arc::clone(&self.shared);
        let state = &mut *shared.state.lock();
        if !self.input.is_empty() {
            shared.changes.fetch_add(1, Ordering::SeqCst);
        }
        let (now, own, timing) = (clock(), state.token?, state.timing);
        let wait = match self.end {
            End::From(member) => {
                self.echo(state, (own, member), out, now)?;
                timing.down_after
            }
            End::To {
                member,
                number,
                mut pinged_at,
            } => {
                let peer = &mut state.peers[member];
                let (token, run) = peer.run.filter(|_| peer.link == Some(number))?;
                while let Some((kind, sent_at)) = self.next_ping(now) {
                    if kind > ANSWER || Some(sent_at) > pinged_at {
                        return None;
                    } else if kind != IDLE {
                        peer.contact.echo(run, sent_at, timing.lease, now);
                    }
                }
                if pinged_at.is_none() {
                    out.extend(KEEP_ALIVE_MAGIC);
                    out.extend([own, token].into_iter().flat_map(u64::to_le_bytes));
                }
                let kind = shared.kind_of_ping(state, member, now);
                let interval = match kind {
                    IDLE => timing.down_after / IDLE_PINGS,
                    _ => timing.heartbeat / 2,
                };
                if pinged_at.is_none_or(|at| at + interval <= now) {
                    out.push(kind);
                    out.extend(now.nanos.to_le_bytes());
                    pinged_at = Some(now);
                }
                self.end = End::To {
                    member,
                    number,
                    pinged_at,
                };
                timing.heartbeat
            }
        };
        (now < self.heard_at + timing.down_after).then_some(wait)
    }

    /// Echoes the received pings. Returns `None` if the tokens that identify the two processes are unknown or outdated, or if the peer
    /// violates the protocol.
    fn echo(
        &mut self,
        state: &mut State,
        (own, member): (u64, Option<usize>),
        out: &mut Vec<u8>,
        now: Instant,
    ) -> Option<()> {
        let member = if let Some(member) = member {
            member
        } else {
            let Some(hello) = self.take::<20>() else {
                return Some(());
            };
            let is_sender = |token: u64| token.to_le_bytes() == hello[4..12];
            let mut peers = state.peers.iter();
            let found = peers.position(|peer| peer.run.is_some_and(|(run, _)| is_sender(run)));
            found.filter(|_| own.to_le_bytes() == hello[12..])?
        };
        self.end = End::From(Some(member));
        let (peer, timing) = (&mut state.peers[member], state.timing);
        while let Some((kind, sent_at)) = self.next_ping(now) {
            match kind {
                IDLE => {}
                BUSY | ANSWER => peer.contact.hear(timing.down_after, now),
                _ => return None,
            }
            if kind == BUSY {
                peer.busy_until = now + timing.lease / 2;
            }
            out.push(kind);
            out.extend(sent_at.nanos.to_le_bytes());
        }
        Some(())
    }

    fn next_ping(&mut self, now: Instant) -> Option<(u8, Instant)> {
        let [kind, nanos @ ..] = self.take::<9>()?;
        self.heard_at = now;
        Some((kind, Instant::from_nanos(u64::from_le_bytes(nanos))))
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.input.first_chunk()?;
        self.input.drain(..N);
        Some(bytes)
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        let state = &mut *self.shared.state.lock();
        match self.end {
            End::From(_) => state.accepted_links -= 1,
            End::To { member, number, .. } => {
                state.peers[member].link.take_if(|link| *link == number);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_elect::Timing;
    use kevy_proto::lease::{Lease, Quorum};

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    /// Member 0 has a lease until 5 s, which member 1 has granted.
    struct Pair {
        members: [Arc<KeepAlives>; 2],
        links: [(KeepAlive, KeepAlive); 2],
    }

    impl Pair {
        fn new() -> Self {
            let members = [0, 1].map(|own| {
                let shared = Arc::new(KeepAlives::new(1));
                shared.start(own as u64, 2, Timing::default());
                shared.hear(1 - own, Some(1 - own as u64), at(0));
                shared
            });
            let links = [0, 1].map(|own| {
                let accepted = members[1 - own].accepted(Vec::new(), at(0)).unwrap();
                (members[own].connected(1 - own, at(0)), accepted)
            });
            let pair = Self { members, links };
            pair.hold(1);
            pair
        }

        fn hold(&self, epoch: u64) {
            let mut lease = Lease::new(2);
            lease.grant(1, at(1000));
            let leases = [((0, epoch), &lease)].into_iter();
            self.members[0].hold(leases, Quorum::of_table(0, 2), Some(at(5000)));
        }

        /// Runs until `seconds` while the event loop of member `busy` is blocked. Returns the end of the lease.
        fn run(&mut self, busy: usize, seconds: u64) -> Instant {
            for now in (1000..=seconds * 1000).step_by(200).map(at) {
                self.members[1 - busy].note_turn(0, now);
                for (to, from) in &mut self.links {
                    let (mut ping, mut echo) = (Vec::new(), Vec::new());
                    to.step(&[], &mut ping, || now).unwrap();
                    for byte in ping.chunks(1) {
                        from.step(byte, &mut echo, || now).unwrap();
                    }
                    to.step(&echo, &mut Vec::new(), || now).unwrap();
                }
            }
            self.members[0].lease_end(at(5000))
        }
    }

    #[test]
    fn keep_alives_extend_the_lease_while_either_member_is_busy_but_not_forever() {
        for busy in [0, 1] {
            assert_eq!(Pair::new().run(busy, 20), at(24_000));
            assert!(Pair::new().run(busy, 60) < at(36_000));
        }
    }

    #[test]
    fn keep_alives_do_not_extend_the_lease_of_a_member_with_a_hung_or_failing_disk() {
        let mut pair = Pair::new();
        pair.members[0].note_disk_call(0, true);
        assert_eq!(pair.run(0, 8), at(5000));
        let mut pair = Pair::new();
        pair.members[0].set_yielding(true);
        assert_eq!(pair.run(0, 8), at(5000));
    }

    #[test]
    fn keep_alives_do_not_extend_a_lease_from_an_earlier_election_epoch() {
        let mut pair = Pair::new();
        let end = pair.run(0, 8);
        pair.hold(2);
        assert_eq!(pair.members[0].lease_end(at(5000)), at(5000));
        pair.run(0, 9);
        assert_eq!(pair.members[0].lease_end(end), end);
    }

    #[test]
    fn a_keep_alive_connection_ends_when_its_member_restarts_or_stops() {
        let (pair, mut out) = (Pair::new(), Vec::new());
        let [(mut to, mut from), _] = pair.links;
        to.step(&[], &mut out, || at(0));
        pair.members[1].hear(0, Some(7), at(0));
        assert_eq!(from.step(&out, &mut Vec::new(), || at(0)), None);
        pair.members[0].stop();
        assert_eq!(to.step(&[], &mut out, || at(0)), None);
    }
}
