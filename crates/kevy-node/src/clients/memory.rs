//! Accounts for client memory. Above `maxmemory-clients`, the largest client of all shards is disconnected.

use super::{Clients, Session};
use crate::base::{Env, Slot};
use crossbeam_utils::CachePadded;
use kevy_proto::ids::ShardId;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

/// A session's memory is counted in multiples of this size, so that most requests do not change the count.
const STEP_BYTES: usize = 1024;
/// When `maxmemory-clients` is exceeded, a shard disconnects its own largest client, unless another shard has one that is larger by
/// more than this fraction (1/8). That avoids waking the other shard.
const TOLERANCE_PART: usize = 8;
/// If a shard has more clients than this, `INFO` reports their buffers as of the last cron.
const CLIENTS_READ_AT_ONCE: usize = 64;

/// The client memory of each shard, readable by all shards.
#[derive(Debug)]
pub(super) struct SharedMemory(Box<[CachePadded<Published>]>);

#[derive(Debug, Default)]
struct Published {
    bytes: AtomicUsize,
    largest_bytes: AtomicUsize,
}

/// The memory of one shard's sessions. It is counted only under `maxmemory-clients`.
#[derive(Debug, Default)]
pub(super) struct Memory {
    bytes: usize,
    /// The sessions that may be evicted, ordered by size.
    by_size: BTreeSet<(usize, u32)>,
    sampled: Buffers,
}

/// Buffer sizes and counts of a shard's sessions, for `INFO`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Buffers {
    pub(crate) largest_input: usize,
    pub(crate) largest_output: usize,
    pub(crate) all: usize,
    /// How many sessions have subscriptions, and how many watch keys.
    pub(crate) subscribers: usize,
    pub(crate) watchers: usize,
}

impl SharedMemory {
    pub(super) fn new(shards: u16) -> Self {
        Self((0..shards).map(|_| CachePadded::default()).collect())
    }
}

impl Session {
    /// Estimates the memory of the session's requests, replies, watched keys and subscriptions.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.request_bytes()
            + self.replies.len_bytes()
            + self.watched_bytes
            + self.subscribed.memory_bytes()
    }

    /// As `memory_bytes`, with the session itself, and with the unused room in its buffers.
    fn held_bytes(&self) -> usize {
        size_of::<Self>()
            + self.memory_bytes()
            + self
                .blocked
                .as_ref()
                .map_or(0, |blocked| blocked.memory_bytes())
            + self.decoder.heap_bytes()
            + (self.input.capacity() - self.input.len())
            + self.replies.spare_bytes()
    }

    /// Whether `maxmemory-clients` may close the session. A backup is exempt, because it is
    /// produced only as fast as it is read.
    pub(super) fn is_evictable(&self) -> bool {
        !(self.client.no_evict || self.sync.is_sending)
    }
}

impl Clients {
    /// Recomputes a session's memory for `maxmemory-clients`. Returns whether it has grown.
    #[inline]
    pub(crate) fn count_memory(&mut self, env: &Env, slot: Slot) -> bool {
        env.client_memory_bytes() > 0 && self.recount(env, slot)
    }

    /// Recounts all sessions after the settings have changed.
    pub(crate) fn count_all_memory(&mut self, env: &Env) {
        if env.client_memory_bytes() > 0 || self.memory.bytes > 0 {
            self.slots()
                .into_iter()
                .for_each(|slot| _ = self.recount(env, slot));
        }
    }

    #[inline(never)]
    fn recount(&mut self, env: &Env, slot: Slot) -> bool {
        let Some(Some(session)) = self.sessions.get_mut(slot.index()) else {
            return false;
        };
        let bytes = match env.client_memory_bytes() {
            0 => 0,
            _ => (size_of::<Session>() + session.memory_bytes()).next_multiple_of(STEP_BYTES),
        };
        let counted = (bytes, bytes > 0 && session.is_evictable());
        let before = std::mem::replace(&mut session.counted, counted);
        self.replace_count(env, slot, before, counted);
        counted > before
    }

    pub(super) fn replace_count(
        &mut self,
        env: &Env,
        slot: Slot,
        old: (usize, bool),
        new: (usize, bool),
    ) {
        if old == new {
            return;
        }
        let memory = &mut self.memory;
        memory.bytes = memory.bytes - old.0 + new.0;
        memory.by_size.remove(&(old.0, slot.0));
        memory.by_size.extend(new.1.then_some((new.0, slot.0)));
        if let Some(published) = self.shared.memory.0.get(env.id().index()) {
            published.bytes.store(memory.bytes, SeqCst);
            (published.largest_bytes)
                .store(memory.by_size.last().map_or(0, |largest| largest.0), SeqCst);
        }
    }

    /// Returns the next session to close while `maxmemory-clients` is exceeded. If that session is on another shard,
    /// wakes the shard instead.
    pub(crate) fn poll_evicted(&self, env: &mut Env) -> Option<Slot> {
        let all = || self.shared.memory.0.iter();
        let bytes: usize = all().map(|shard| shard.bytes.load(SeqCst)).sum();
        if bytes as u64 <= env.client_memory_bytes() {
            return None;
        }
        let (largest, shard) = all()
            .map(|shard| shard.largest_bytes.load(SeqCst))
            .zip(0..)
            .max()?;
        match self.memory.by_size.last() {
            Some(&(bytes, slot)) if bytes + bytes / TOLERANCE_PART >= largest => {
                // This returns `None` for a session that is running a command, since it is out of the table. It is checked again
                // afterwards.
                return self.session(Slot(slot)).map(|session| session.slot);
            }
            Some(_) | None if largest > 0 => env.wake(ShardId(shard)),
            Some(_) | None => {}
        }
        None
    }

    /// Samples the sessions' buffers for `INFO`. The cron calls this.
    pub(crate) fn sample_buffers(&mut self) {
        self.memory.sampled = self.read_buffers();
    }

    pub(crate) fn buffers(&self) -> Buffers {
        if self.sessions.len() <= CLIENTS_READ_AT_ONCE {
            return self.read_buffers();
        }
        self.memory.sampled
    }

    fn read_buffers(&self) -> Buffers {
        self.sessions()
            .fold(Buffers::default(), |sum, session| Buffers {
                largest_input: sum.largest_input.max(session.input_bytes()),
                largest_output: sum.largest_output.max(session.replies.len_bytes()),
                all: sum.all + session.held_bytes(),
                subscribers: sum.subscribers + usize::from(session.subscribed.any()),
                watchers: sum.watchers + usize::from(!session.watched.is_empty()),
            })
    }

    pub(super) fn check_memory(&self) {
        let counted = || self.sessions().map(|session| session.counted);
        assert_eq!(
            counted().map(|counted| counted.0).sum::<usize>(),
            self.memory.bytes
        );
        assert_eq!(
            counted().filter(|counted| counted.1).count(),
            self.memory.by_size.len()
        );
    }
}
