//! Keep-alive pings renew leases, and hold off elections, while a slow command blocks the thread that sends heartbeats.
//!
//! Each [`KeepAlive`] connection runs on its own thread and records its pings here as a [`Contact`]. The election reads the contacts
//! before it acts on a clock reading, and other shards use them to extend their leases (docs/decisions/0025-failing-over.md).

mod link;

pub use link::{KEEP_ALIVE_MAGIC, KeepAlive};

use kevy_elect::Timing;
use kevy_proto::lease::{Contact, Lease, Quorum};
use kevy_proto::time::Instant;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Shard 0 counts as busy once its event loop has been blocked for this many heartbeat intervals.
const BUSY_AFTER_HEARTBEATS: u32 = 2;
/// A shard counts as stuck once its event loop has been blocked for this multiple of `down_after` (30 s).
const STUCK_AFTER_DOWNS: u32 = 6;

/// The lease and liveness state that the shards share with the threads that ping other members during slow commands.
#[derive(Debug)]
pub struct KeepAlives {
    /// When each shard last began an iteration of its event loop.
    turns: Box<[Turn]>,
    /// The time of the last [`KeepAlives::note_progress`], in nanoseconds.
    progressed_at: AtomicU64,
    /// A change counter that lets readers skip locking `state` when no ping has arrived. A connection increments it under the lock, before
    /// it reads the clock to record a ping. So a thread that reads the clock and then finds it unchanged has missed no earlier ping.
    changes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Turn {
    began: AtomicU64,
    is_in_disk_call: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    timing: Timing,
    /// Identifies this run of the member. `None` before `start` and after `stop`.
    token: Option<u64>,
    is_yielding: bool,
    /// The state of each member, by member index. This member's entry is unused.
    peers: Vec<Peer>,
    last_link: u64,
    accepted_links: usize,
    held: Option<Held>,
    /// The latest lease expiry that any shard may have been told.
    latest_end: Instant,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    /// The token that identifies the member's current process, and when it was first received.
    run: Option<(u64, Instant)>,
    /// A heartbeat has arrived from the member since the last attempt to connect.
    is_heard: bool,
    connect_at: Instant,
    link: Option<u64>,
    /// Until this time the member wants pings, because a slow command blocks its heartbeats.
    busy_until: Instant,
    contact: Contact,
}

/// The leases that shard 0 last published to the other shards.
#[derive(Debug)]
struct Held {
    /// The name of each lease: a scope and its term, or 0 and an epoch in a group without scopes.
    names: Vec<(usize, u64)>,
    leases: Vec<Lease>,
    quorum: Quorum,
    /// The latest expiry of the leases that were published before `names` last changed. A shard that knows an expiry up to this time may
    /// still hold such an outdated lease, so pings must not extend it.
    others_end: Instant,
}

impl KeepAlives {
    /// Creates the state for a node with `shards` shards. Nothing happens before
    /// [`KeepAlives::start`].
    pub fn new(shards: u16) -> Self {
        Self {
            turns: (0..shards).map(|_| Turn::default()).collect(),
            progressed_at: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    /// Enables keep-alives. `token` identifies this run of the member, and is announced in its heartbeats.
    pub fn start(&self, token: u64, members: usize, timing: Timing) {
        let mut state = self.state.lock();
        (state.token, state.timing) = (Some(token), timing);
        state.peers = vec![Peer::default(); members];
    }

    /// Ends all connections. Call it before restarting the member, since the new run would not know of the leases that they extend.
    pub fn stop(&self) {
        self.state.lock().token = None;
    }

    /// Records that a shard begins an iteration of its event loop.
    #[inline]
    pub fn note_turn(&self, shard: usize, now: Instant) {
        self.turns[shard].began.store(now.nanos, Ordering::Relaxed);
    }

    /// Records that a search query has ended, for which all shards may have waited. They are not stuck, however many more follow.
    pub fn note_progress(&self, now: Instant) {
        self.progressed_at.store(now.nanos, Ordering::Relaxed);
    }

    /// Records that a shard enters or leaves a blocking disk call. Keep-alives do not extend leases during a stall in such a call.
    #[inline]
    pub fn note_disk_call(&self, shard: usize, is_inside: bool) {
        let flag = &self.turns[shard].is_in_disk_call;
        flag.store(is_inside, Ordering::Relaxed);
    }

    /// When a shard last looked for the results of its disk operations. That is `now` while it is blocked in one.
    pub fn polled_disk_at(&self, shard: usize, now: Instant) -> Instant {
        let turn = &self.turns[shard];
        if turn.is_in_disk_call.load(Ordering::Relaxed) {
            now
        } else {
            turn.began()
        }
    }

    /// Whether any shard's event loop has been blocked for too long.
    pub fn is_stuck(&self, now: Instant) -> bool {
        let state = self.state.lock();
        state.token.is_some() && self.is_stuck_by(&state.timing, now)
    }

    fn is_stuck_by(&self, timing: &Timing, now: Instant) -> bool {
        let limit = timing.down_after * STUCK_AFTER_DOWNS;
        let progressed_at = Instant::from_nanos(self.progressed_at.load(Ordering::Relaxed));
        (self.turns.iter()).any(|turn| turn.began().max(progressed_at) + limit <= now)
    }

    /// Suspends lease renewal by keep-alives while the member withholds its heartbeats so that another member takes over.
    pub fn set_yielding(&self, is_yielding: bool) {
        self.state.lock().is_yielding = is_yielding;
    }

    /// Records the keep-alive token in a member's heartbeat. `None` means that the member has no keep-alives.
    pub fn hear(&self, member: usize, token: Option<u64>, now: Instant) {
        let peer = &mut self.state.lock().peers[member];
        if peer.run.map(|(known, _)| known) != token {
            (peer.run, peer.link, peer.connect_at) = (token.map(|new| (new, now)), None, now);
        }
        peer.is_heard = token.is_some();
    }

    /// The index of the next member to which a keep-alive connection should be opened, if any.
    pub fn poll_connect(&self, now: Instant) -> Option<usize> {
        let state = &mut *self.state.lock();
        state.token?;
        let is_due = |peer: &Peer| peer.is_heard && peer.link.is_none() && peer.connect_at <= now;
        let member = state.peers.iter().position(is_due)?;
        let peer = &mut state.peers[member];
        (peer.is_heard, peer.connect_at) = (false, now + state.timing.down_after / 2);
        Some(member)
    }

    /// The keep-alive state of each member, or nothing if unchanged since the call that set `seen`. Call it after reading the clock.
    #[inline]
    pub fn poll_contacts(&self, seen: &mut u64) -> Vec<(usize, Contact)> {
        let changes = self.changes.load(Ordering::SeqCst);
        if std::mem::replace(seen, changes) == changes {
            return Vec::new();
        }
        let state = self.state.lock();
        let contacts = state.peers.iter().map(|peer| peer.contact).enumerate();
        contacts
            .filter(|(_, contact)| *contact != Contact::default())
            .collect()
    }

    /// Records all of this member's leases, so that keep-alive pings can extend them. Call it before publishing them to the shards. `told`
    /// is the latest expiry to be published.
    pub fn hold<'a>(
        &self,
        leases: impl Iterator<Item = ((usize, u64), &'a Lease)>,
        quorum: Quorum,
        told: Option<Instant>,
    ) {
        let (names, leases): (Vec<_>, _) =
            leases.map(|(name, lease)| (name, lease.clone())).unzip();
        let state = &mut *self.state.lock();
        let others_end = match &state.held {
            Some(held) if held.names == names => held.others_end,
            Some(_) | None => state.latest_end,
        };
        state.latest_end = state.latest_end.max(told.unwrap_or_default());
        state.held = Some(Held {
            names,
            leases,
            quorum,
            others_end,
        });
    }

    /// Extends `end`, the lease expiry that a shard knows, by any renewals from keep-alives.
    pub fn lease_end(&self, end: Instant) -> Instant {
        let state = &mut *self.state.lock();
        let length = state.timing.lease;
        let Some(held) = state.held.as_ref().filter(|held| held.others_end < end) else {
            return end;
        };
        let ends = held.leases.iter().map(|lease| {
            let mut lease = lease.clone();
            for (member, peer) in state.peers.iter().enumerate() {
                lease.extend(member, &peer.contact, length);
            }
            lease.renew(held.quorum, length);
            lease.end()
        });
        let later = ends.min().flatten().map_or(end, |later| later.max(end));
        state.latest_end = state.latest_end.max(later);
        later
    }
}

impl Turn {
    fn began(&self) -> Instant {
        Instant::from_nanos(self.began.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_wait_for_queries_are_not_stuck_while_those_keep_ending() {
        let (shared, timing) = (KeepAlives::new(2), Timing::default());
        let after = |downs| Instant::default() + timing.down_after * downs;
        shared.start(1, 3, timing);
        assert!(shared.is_stuck(after(STUCK_AFTER_DOWNS)));
        shared.note_progress(after(2));
        assert!(!shared.is_stuck(after(STUCK_AFTER_DOWNS + 1)));
        assert!(shared.is_stuck(after(STUCK_AFTER_DOWNS + 2)));
    }
}
