//! Prefetches the keys of a pipeline, of several connections or of one command, so that their cache misses overlap and latches are held for less long.

use crate::base::ConnectionKind;
use crate::base::Slot;
use crate::clients::Session;
use crate::exec::Unit;
use crate::exec::parse::command_table::Class;
use crate::exec::parse::lookahead::Window;
use crate::shard::Shard;
use crate::store::Stores;
use kevy_engine::Command;
use kevy_engine::keyspace::{Keyspace, Prefetch};
use kevy_proto::command::Keys;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Span};
use kevy_proto::slot::SlotMap;

pub(crate) const BATCH_KEYS: usize = Keyspace::PREFETCHED_KEYS;

/// How many keys of one command are prefetched. More would push the first out of the cache.
const COMMAND_KEYS: usize = 512;
/// A multi-key write with up to this many arguments has too few keys for prefetching to pay off, so it is prefetched together with the
/// rest of its pipeline.
const SHORT_WRITE_ARGUMENTS: usize = 17;
/// Prefetching is off below this many keys in the process, since they fit in the CPU cache.
const FEWEST_KEYS: usize = 8192;
/// A connection's first request is prefetched only if it has at most this many arguments.
const MOST_ARGUMENTS: usize = 64;
/// Longer keys are not prefetched, because prefetching hashes a key a second time.
const LONGEST_KEY_BYTES: usize = 256;

/// A shard's state for prefetching keys into the CPU cache.
#[derive(Debug, Default)]
pub(in crate::exec) struct Prefetcher {
    is_worthwhile: bool,
    /// The keys being prefetched, and the store of each. They are separate vectors because pairs would be copied unaligned, which stalls
    /// the processor.
    keys: Vec<Prefetch>,
    stores: Vec<ShardId>,
    /// The table positions of the keys prefetched last, and how many of these hints were consumed.
    found: Vec<Prefetch>,
    used: usize,
    /// How many upcoming multi-key commands were already prefetched together with their pipeline.
    covered_commands: usize,
    /// A scratch buffer, kept to reuse its allocation.
    spans: Vec<Span>,
}

impl Prefetcher {
    /// Shrinks the buffers, which a request with many keys may have grown.
    pub(in crate::exec) fn release_buffers(&mut self) {
        self.keys.shrink_to_fit();
        self.stores.shrink_to_fit();
        (self.found, self.used, self.spans) = (Vec::new(), 0, Vec::new());
    }

    /// Runs the first prefetch stage for a key, which loads its hash table segment.
    #[inline]
    fn begin(&mut self, id: ShardId, keyspace: &Keyspace, key: &[u8]) {
        self.stores.push(id);
        self.keys.push(keyspace.prefetch_segment(key));
    }

    /// As `begin`, but returns false if another shard has latched the store.
    #[inline]
    fn try_begin(&mut self, stores: &mut Stores, id: ShardId, database: u32, key: &[u8]) -> bool {
        if key.len() > LONGEST_KEY_BYTES {
            return true;
        }
        let is_latched = stores.holds(id) || stores.try_latch(id);
        if is_latched {
            self.begin(id, stores.get(id).database(database), key);
        }
        is_latched
    }

    /// Starts prefetching all keys of the short multi-key writes, such as `MSET`, at the front of the decoded requests.
    #[inline(never)]
    fn begin_short_writes(
        &mut self,
        stores: &mut Stores,
        (map, database): (SlotMap, u32),
        window: &Window,
        input: &[u8],
    ) {
        for (request, spans) in window.iter() {
            let is_short_write = matches!(request.traits.class, Class::Split(_))
                && request.traits.may_write
                && spans.len() <= SHORT_WRITE_ARGUMENTS;
            let keys = is_short_write.then(|| request.command().keys);
            let Some(Keys::Range { first, step, .. }) = keys else {
                return;
            };
            let (args, first, step) = (Args::new(input, spans), first as usize, step as usize);
            for key in (first..args.len()).step_by(step).map(|at| args.at(at)) {
                if !self.try_begin(stores, map.owner_of_key(key), database, key) {
                    return;
                }
            }
            self.covered_commands += usize::from(args.len() > first + step);
        }
    }

    /// Takes the prefetched table positions of the next `count` keys. They stay valid while only `MGET` runs.
    #[inline]
    pub(super) fn take_hints(&mut self, count: usize) -> &[Prefetch] {
        let first = self.used;
        self.used += count;
        self.found.get(first..).unwrap_or_default()
    }

    /// Runs the remaining prefetch stages, each for all keys before the next.
    fn finish(&mut self, stores: &Stores) {
        if let [id] = *stores.held() {
            let keyspace = &stores.latched(id).keyspace;
            self.take_steps(|_| keyspace);
        } else {
            self.take_steps(|id| &stores.latched(id).keyspace);
        }
        std::mem::swap(&mut self.keys, &mut self.found);
        self.used = 0;
        self.keys.clear();
        self.stores.clear();
    }

    #[inline]
    fn take_steps<'a>(&mut self, keyspace: impl Fn(ShardId) -> &'a Keyspace) {
        for (id, key) in self.stores.iter().zip(&self.keys) {
            keyspace(*id).prefetch_slot(key);
        }
        for (id, key) in self.stores.iter().zip(&mut self.keys) {
            keyspace(*id).prefetch_entry(key);
        }
        for (id, key) in self.stores.iter().zip(&self.keys) {
            keyspace(*id).prefetch_bytes(key);
        }
    }
}

impl Shard {
    /// Decides whether prefetching pays, assuming that every store has about `keys` keys.
    pub(crate) fn note_key_count(&mut self, keys: usize) {
        self.exec.prefetcher.is_worthwhile = keys * usize::from(self.shards()) >= FEWEST_KEYS;
    }

    /// Prefetches the keys at these positions of `args`. The caller must hold the latches of their stores.
    #[inline]
    pub(in crate::exec) fn prefetch_keys(
        &mut self,
        unit: &Unit,
        args: Args<'_>,
        keys: impl Iterator<Item = (usize, ShardId)>,
    ) {
        let prefetcher = &mut self.exec.prefetcher;
        if !prefetcher.is_worthwhile {
            return;
        }
        if prefetcher.covered_commands > 0 {
            prefetcher.covered_commands -= 1;
            return;
        }
        let database = unit.selection.database;
        for (position, id) in keys.take(COMMAND_KEYS) {
            if prefetcher.keys.len() == BATCH_KEYS {
                prefetcher.finish(&self.stores);
            }
            let keyspace = self.stores.get(id).database(database);
            prefetcher.begin(id, keyspace, args.at(position));
        }
        prefetcher.finish(&self.stores);
    }

    /// Prefetches the keys of a command of independent keys, such as `MGET`, if it has several and
    /// all are in store `id`.
    #[inline(never)]
    pub(in crate::exec) fn prefetch_keys_in(
        &mut self,
        unit: &Unit,
        id: ShardId,
        command: &Command,
        args: Args<'_>,
    ) {
        if let Keys::Range { first, step, .. } = command.keys
            && let (first, step) = (first as usize, step as usize)
            && args.len() > first + step
        {
            let positions = (first..args.len()).step_by(step);
            self.prefetch_keys(unit, args, positions.map(|position| (position, id)));
        }
    }

    /// Prefetches keys of store `id`, the only store in use.
    #[inline]
    pub(in crate::exec) fn prefetch_in(&mut self, unit: &Unit, id: ShardId, keys: &[&[u8]]) {
        let prefetcher = &mut self.exec.prefetcher;
        if prefetcher.is_worthwhile {
            let keyspace = self.stores.get(id).database(unit.selection.database);
            let keys = keys
                .iter()
                .take(COMMAND_KEYS)
                .filter(|key| key.len() <= LONGEST_KEY_BYTES);
            for key in keys {
                prefetcher.keys.push(keyspace.prefetch_segment(key));
            }
            prefetcher.stores.resize(prefetcher.keys.len(), id);
            prefetcher.finish(&self.stores);
        }
    }

    /// Prefetches the keys of newly decoded requests, up to the first whose store another shard has latched. Called between commands.
    pub(in crate::exec) fn prefetch_window(
        &mut self,
        session: &Session,
        window: &Window,
        input: &[u8],
    ) {
        if !self.exec.prefetcher.is_worthwhile
            || self.exec.is_serving_while_busy
            || (self.has_many_active() && !matches!(session.peer.door, ConnectionKind::Shard(_)))
        {
            return;
        }
        let (map, prefetcher) = (self.env.map(), &mut self.exec.prefetcher);
        prefetcher.covered_commands = 0;
        if matches!(window.get(0).traits.class, Class::Split(_)) {
            let database = session.selection.database;
            prefetcher.begin_short_writes(&mut self.stores, (map, database), window, input);
        }
        for (id, key) in window.keys(input, map) {
            if !prefetcher.try_begin(&mut self.stores, id, session.selection.database, key) {
                break;
            }
        }
        prefetcher.finish(&self.stores);
        self.stores.release_stores();
    }

    /// Prefetches the first argument, usually the key, of each connection's first request. Called before those inputs are handled.
    pub(crate) fn prefetch_inputs<'a>(&mut self, inputs: impl Iterator<Item = (Slot, &'a [u8])>) {
        // These requests are likely to be batched, so prefetch only from this shard's store. The other shards prefetch their own keys.
        let only = (self.is_gathering() || self.has_many_active()).then(|| self.env.id());
        if !self.exec.prefetcher.is_worthwhile || !self.stores.has_joined() {
            return;
        }
        self.stores.release();
        let (map, prefetcher) = (self.env.map(), &mut self.exec.prefetcher);
        let mut spans = std::mem::take(&mut prefetcher.spans);
        for (slot, input) in inputs {
            spans.clear();
            if let Some(session) = self.clients.session(slot)
                && session
                    .decoder
                    .decode_whole(input, 0, MOST_ARGUMENTS, &mut spans)
                    .is_some()
                && let Some(key) = Args::new(input, &spans).get(1)
                && let (id, database) = (map.owner_of_key(key), session.selection.database)
                && only.is_none_or(|own| id == own)
                && !prefetcher.try_begin(&mut self.stores, id, database, key)
            {
                break;
            }
        }
        prefetcher.spans = spans;
        prefetcher.finish(&self.stores);
        self.stores.release_stores();
    }
}
