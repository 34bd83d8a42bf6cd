//! A store: one shard's keys and related state, protected by one mutex (its latch).

use super::KeyRef;
use super::effect_forms::EffectForms;
use super::log_buffer::LogBuffer;
use super::ordered_keys::OrderedKeys;
use super::readers::TrackingTable;
use super::redis_feed::Tap;
use super::waiters::Waiters;
use super::watches::Watches;
use super::{compression_mode, set_compression};
use crate::base::Env;
use crate::compression::Dictionaries;
use hashbrown::HashMap;
use kevy_config::Settings;
use kevy_engine::Effects;
use kevy_engine::compression::Mode;
use kevy_engine::keyspace::{ExpiryMode, Keyspace, Policy};
use kevy_member::group::Changed;
use kevy_proto::log::key_of_effect;
use kevy_proto::resp::Args;
use kevy_proto::time::Now;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

/// One shard's keys and related state, protected by one latch. Each field keeps its own invariants; commands borrow several at once.
#[derive(Debug)]
// The alignment prevents false sharing: stores are allocated side by side but used on different cores.
#[repr(align(128))]
pub(crate) struct Store {
    pub(crate) keyspace: Keyspace,
    pub(super) dictionaries: Arc<Dictionaries>,
    pub(super) compresses: bool,
    pub(crate) log: LogBuffer,
    /// Keyspaces that are being loaded to replace `keyspace`, indexed by [`Replacement`].
    replacements: [Option<Box<Keyspace>>; 2],
    /// Set while the keys are loaded at the start, if those that exceed `maxmemory` are to be set aside.
    pub(crate) spill: Option<Box<kevy_log::Spill>>,
    /// The id of the snapshot pass that is iterating over `keyspace`, or 0 if there is none.
    pub(crate) walk: u64,
    /// The scopes that the uncommitted writes in `log` change.
    pub(crate) changed: Changed,
    /// Collects this store's commits for Redis replicas, while this server has any.
    pub(super) tap: Option<Box<Tap>>,
    pub(super) forms: EffectForms,
    pub(crate) watches: Watches,
    pub(crate) tracking: TrackingTable,
    pub(crate) waiters: Waiters,
    /// Whether the process shut down in the middle of a script that had written to this store.
    pub(crate) is_abandoned: bool,
    /// The number of keys loaded at startup or by the last full sync.
    pub(crate) loaded_keys: usize,
    /// Changes since the start of the process.
    changes: u64,
    /// Whether `maxmemory` is set. The shared memory counters are maintained only if it is.
    pub(super) is_limited: bool,
    /// The bytes that this store has added to the process-wide memory counter.
    pub(super) reported_bytes: usize,
    pub(super) credit_bytes: usize,
    pub(super) policy: Policy,
    /// The number of evictable keys at the last sample; `None` if the published eviction scores are outdated.
    pub(super) ranked_keys: Option<usize>,
}

/// The reason for loading a second keyspace, which will replace the store's live one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    FullSync,
    Reload,
}

impl Store {
    pub(crate) fn replacement(&mut self, why: Replacement) -> &mut Option<Box<Keyspace>> {
        &mut self.replacements[why as usize]
    }

    pub(crate) fn new(
        keyspace: Keyspace,
        settings: &Settings,
        ordered_keys: Arc<OrderedKeys>,
        dictionaries: Arc<Dictionaries>,
    ) -> Self {
        let mut store = Self {
            keyspace,
            dictionaries,
            compresses: false,
            log: LogBuffer::default(),
            replacements: [None, None],
            spill: None,
            walk: 0,
            changed: Changed::default(),
            tap: None,
            forms: EffectForms::default(),
            watches: Watches::default(),
            tracking: TrackingTable::default(),
            waiters: Waiters::new(ordered_keys),
            is_abandoned: false,
            loaded_keys: 0,
            changes: 0,
            is_limited: false,
            reported_bytes: 0,
            credit_bytes: 0,
            policy: Policy::NoEviction,
            ranked_keys: None,
        };
        store.configure(settings);
        store
    }

    /// Applies the settings that affect the keyspace.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        self.is_limited = settings.server.maxmemory > 0;
        self.credit_bytes =
            super::ranking::credit_bytes(settings.server.maxmemory, settings.server.threads);
        (self.policy, self.ranked_keys) = (settings.server.maxmemory_policy, None);
        let mode = compression_mode(settings);
        self.compresses = mode != Mode::Off;
        let keyspace = &mut self.keyspace;
        track_access(keyspace, settings);
        set_compression(keyspace, &self.dictionaries, mode);
        keyspace.set_encoding_limits(settings.encoding.limits);
        keyspace.set_bloom_defaults(settings.bloom);
        let capacity_bytes =
            super::allowance::capacity_bytes(settings.server.maxmemory, settings.persistence.aof);
        keyspace.set_memory_limit(capacity_bytes);
        (keyspace.query_pool()).set_limit(
            settings.search.query_memory_bytes,
            settings.server.maxmemory,
        );
        keyspace.set_longest_string(settings.server.proto_max_bulk_len as usize);
        keyspace.want_events(settings.monitoring.notify_keyspace_events);
        keyspace.want_garbage(true);
        self.forms.configure(settings);
        self.choose_effect_forms();
    }

    /// Applies a simulation's overrides.
    pub(crate) fn adopt_injection(&mut self, env: &Env) {
        if let Some(bytes) = env.large_value_bytes() {
            self.keyspace.set_large_value_bytes(bytes);
        }
    }

    /// The store's memory that counts towards `maxmemory`: the keys that this node writes, and the tracking table.
    #[inline]
    pub(super) fn own_bytes(&self) -> usize {
        self.keyspace.own_usage().bytes + self.tracking.heap_bytes()
    }

    /// Shrinks the tables of watched and awaited keys once most of those have gone.
    pub(crate) fn shrink_tables(&mut self) {
        self.watches.shrink();
        self.waiters.shrink();
    }

    /// Whether a client watches, caches or waits for a key of this store.
    #[inline]
    pub(crate) fn is_observed(&self) -> bool {
        !self.watches.is_empty() || !self.tracking.is_idle() || !self.waiters.is_empty()
    }

    /// Selects `database` and returns the keyspace. The selection may change between calls.
    #[inline]
    pub(crate) fn database(&mut self, database: u32) -> &mut Keyspace {
        self.keyspace.select(database);
        &mut self.keyspace
    }

    /// Whether `key` exists at `now`. An expired key stays in place, so nothing has to be logged.
    pub(crate) fn exists(&mut self, key: KeyRef<'_>, now: Now) -> bool {
        exists(&mut self.keyspace, key, now)
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn count_changes(&mut self, count: u64) {
        self.changes += count;
    }
}

/// Shrinks a map that is less than an eighth full. A small map is left alone, since it would soon grow again.
pub(super) fn shrink<K: Eq + Hash, V>(map: &mut HashMap<K, V, impl BuildHasher>) {
    const KEPT_BYTES: usize = 4096;
    // Compare the allocated bytes and not `capacity()`, which removals can lower although they free
    // no memory.
    if map.allocation_size() > KEPT_BYTES.max(8 * map.len() * size_of::<(K, V)>()) {
        map.shrink_to(2 * map.len());
    }
}

pub(crate) fn exists(keyspace: &mut Keyspace, key: KeyRef<'_>, now: Now) -> bool {
    keyspace.select(key.database);
    let mode = keyspace.expiry_mode();
    keyspace.set_expiry_mode(ExpiryMode::Hide);
    let exists = keyspace.is_alive(key.key, now, &mut Effects::off());
    keyspace.set_expiry_mode(mode);
    exists
}

/// Configures the access tracking that the eviction policy needs.
pub(crate) fn track_access(keyspace: &mut Keyspace, settings: &Settings) {
    keyspace.set_policy(settings.server.maxmemory_policy);
    keyspace.set_lfu_rates(
        settings.memory.lfu_log_factor,
        settings.memory.lfu_decay_time,
    );
    keyspace.set_eviction_samples(settings.memory.maxmemory_samples);
}

/// The key that an effect changes, or `None` if it changes whole databases. The result is meaningless for a `FUNCTION` effect.
pub(crate) fn key_of(effect: Args<'_>) -> Option<&[u8]> {
    if effect.at(0) == b"FUNCTION" {
        return effect.get(1);
    }
    key_of_effect(effect)
}
