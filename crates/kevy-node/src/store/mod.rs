//! A shard's keys with everything that must change together with them, behind one latch (decision 0004).
//!
//! Any shard may latch any [`Store`] and run commands on it. The store's *owner* alone syncs its log, replicates it, takes
//! its snapshots and expires its keys.

mod admission;
mod latches;
mod ledger;
mod log_buffer;
mod readers;
mod waiters;
mod watches;
mod watermark;

pub(crate) use admission::{Admission, Admissions};
pub(crate) use latches::{Latches, Stores};
pub(crate) use ledger::Ledger;
pub(crate) use log_buffer::{LogBuffer, Records};
pub(crate) use readers::TrackingTable;
pub(crate) use waiters::{BlockedRequest, Waiters};
pub(crate) use watches::{WATCHED_KEYS_PER_CONNECTION, Watches};
pub(crate) use watermark::{Dependencies, Watermark};

use crate::settings::{MaxmemoryPolicy, Settings};
use kevy_engine::Effects;
use kevy_engine::keyspace::{EvictionPolicy, ExpiryMode, Keyspace};
use kevy_proto::time::Now;

/// What one latch guards. Each part keeps its own invariants; commands borrow several at once.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) keyspace: Keyspace,
    pub(crate) log: LogBuffer,
    pub(crate) watches: Watches,
    pub(crate) tracking: TrackingTable,
    pub(crate) waiters: Waiters,
    /// Changes since the start of the process.
    changes: u64,
    /// Whether `maxmemory` is set. Without it the shared counters are not kept up.
    is_limited: bool,
    /// This store's part of the process-wide count of memory.
    reported_bytes: usize,
}

impl Store {
    pub(crate) fn new(keyspace: Keyspace, settings: &Settings) -> Self {
        let mut store = Self {
            keyspace,
            log: LogBuffer::default(),
            watches: Watches::default(),
            tracking: TrackingTable::default(),
            waiters: Waiters::default(),
            changes: 0,
            is_limited: false,
            reported_bytes: 0,
        };
        store.configure(settings);
        store
    }

    /// Takes the settings that concern keys.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        self.is_limited = settings.server.maxmemory > 0;
        let keyspace = &mut self.keyspace;
        keyspace.set_access_tracking(eviction_policy(settings).tracking());
        keyspace.set_encoding_limits(settings.encoding.limits);
        keyspace.set_longest_string(settings.server.proto_max_bulk_len as usize);
        keyspace.want_events(settings.monitoring.notify_keyspace_events);
    }

    /// Whether a client watches, caches or waits for a key of this store.
    #[inline]
    pub(crate) fn is_observed(&self) -> bool {
        !self.watches.is_empty() || !self.tracking.is_idle() || !self.waiters.is_empty()
    }

    /// Whether `key` exists at `now`. An expired key stays in place, so nothing has to be logged.
    pub(crate) fn exists(&mut self, key: &[u8], now: Now) -> bool {
        exists(&mut self.keyspace, key, now)
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn count_changes(&mut self, count: u64) {
        self.changes += count;
    }
}

fn exists(keyspace: &mut Keyspace, key: &[u8], now: Now) -> bool {
    let mode = keyspace.expiry_mode();
    keyspace.set_expiry_mode(ExpiryMode::Hide);
    let exists = keyspace.is_alive(key, now, &mut Effects::off());
    keyspace.set_expiry_mode(mode);
    exists
}

/// The engine's name for `maxmemory-policy`.
pub(crate) fn eviction_policy(settings: &Settings) -> EvictionPolicy {
    match settings.server.maxmemory_policy {
        MaxmemoryPolicy::NoEviction => EvictionPolicy::NoEviction,
        MaxmemoryPolicy::AllkeysLru => EvictionPolicy::AllKeysLru,
        MaxmemoryPolicy::AllkeysLfu => EvictionPolicy::AllKeysLfu,
        MaxmemoryPolicy::AllkeysRandom => EvictionPolicy::AllKeysRandom,
        MaxmemoryPolicy::VolatileLru => EvictionPolicy::VolatileLru,
        MaxmemoryPolicy::VolatileLfu => EvictionPolicy::VolatileLfu,
        MaxmemoryPolicy::VolatileRandom => EvictionPolicy::VolatileRandom,
        MaxmemoryPolicy::VolatileTtl => EvictionPolicy::VolatileTtl,
    }
}
