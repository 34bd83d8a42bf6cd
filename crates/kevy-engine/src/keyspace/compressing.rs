//! Chooses the values to [compress](super::compressed), and those to make plain again.
//!
//! Writes put their keys into a queue, which short steps work off. So the work follows the writes, and a value is tried once. A scan of all
//! tables refills the queue when that cannot be trusted: at the start, after it has overflowed, and after a dictionary was replaced.
//! Neither compressing nor expanding causes an effect, an event or an access.

mod steps;
mod warm;

use super::heat::Heat;
use super::{Entry, Keyspace, TableId};
use crate::compression::{Codec, Mode, SHORTEST_BYTES, STEP_BYTES, Urgency};
use crate::segmented::Place;
use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use kevy_proto::time::Instant;
use warm::Warm;

/// The queue of written keys holds an eighth of all keys, but a number within these bounds. A scan finds the keys that did not fit.
const QUEUED_KEYS: (usize, usize) = (2048, 64 * 1024);
/// In a backlog, this many bytes of values count as one further value.
const BYTES_PER_VALUE: usize = 1024;
/// A command keeps this many expanded values cached at a time.
const CACHED_VALUES: usize = 16;
/// The scores of all keys are halved this often, so that keys cool down in an idle server too.
const COOLING_INTERVAL: core::time::Duration = core::time::Duration::from_secs(10);

/// Names a key by its table and hash. A collision only makes the wrong key a candidate.
type Name = (TableId, u64);

/// The state of a keyspace that compresses values, or holds compressed ones.
#[derive(Debug)]
pub(super) struct Compression {
    codec: Box<dyn Codec>,
    mode: Mode,
    /// Whether each command's values are compressed at once, since a data set is being loaded.
    is_loading: bool,
    heat: Heat,
    next_cooling: Instant,
    queue: VecDeque<Name>,
    /// The size of the values that writes have queued since the queue was last empty.
    queued_bytes: usize,
    warm: Warm,
    /// Each command that ends with more memory in use than this compresses values itself.
    ceiling_bytes: usize,
    /// The keys that stay plain because a snapshot or a transfer was in the middle of their values.
    captured: BTreeSet<Name>,
    /// The position of the running scan, and whether a further one must follow it.
    scan: Option<Position>,
    needs_scan: bool,
    /// How many keys are taken from the queue before the scan goes on.
    scan_delay: usize,
    /// The position of the next samples for the codec, and how many entries were visited for them so far.
    sampling: (Position, usize),
    /// The codec's generation when the last scan was ordered.
    generation: u64,
    /// The compressed entries that the running command has looked up, and how many of them were dealt with already.
    looked_up: Vec<Name>,
    uncached: usize,
    /// How much more memory may be spent on making values plain, until the host renews the amount.
    spare_bytes: usize,
    expansions: u64,
    output: Vec<u8>,
}

/// A position in the hash order of all tables.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    table: TableId,
    next: u64,
}

impl Keyspace {
    /// Sets which values are compressed. `codec` is called if the keyspace has none yet.
    pub fn set_compression(&mut self, mode: Mode, codec: impl FnOnce() -> Box<dyn Codec>) {
        let state = match &mut self.compression {
            Some(state) => state,
            none => none.insert(Compression::new(codec())),
        };
        if core::mem::replace(&mut state.mode, mode) != mode {
            state.needs_scan = true;
            state.warm.clear();
        }
    }

    /// Drops all state of compression. No keyspace from which this one gets keys may hold a compressed value any more.
    pub fn end_compression(&mut self) {
        self.compression = None;
    }

    /// Sets whether values are compressed as soon as they are written, so that a data set that is being loaded never lies plain.
    pub fn set_loading(&mut self, is_loading: bool) {
        if let Some(state) = &mut self.compression {
            state.is_loading = is_loading;
        }
    }

    /// Bounds the memory of plain values until the next call. Once the keyspace has grown by `growth_bytes`, each command compresses as
    /// much as it adds, so that a transaction or a script cannot outrun compression. When memory is short, values that are used often
    /// stay plain only up to `warm_bytes`.
    pub fn limit_plain_values(&mut self, growth_bytes: usize, warm_bytes: usize) {
        let used_bytes = self.used_bytes();
        if let Some(state) = &mut self.compression {
            state.ceiling_bytes = used_bytes.saturating_add(growth_bytes);
            state.warm.limit_bytes(warm_bytes);
        }
    }

    /// Does the periodic work of compression. Until the next call, values that become plain may take `spare_bytes` more memory. Returns how
    /// many values were expanded for commands since the last call.
    pub fn tend_compression(&mut self, now: Instant, spare_bytes: usize) -> u64 {
        self.drop_cached_values();
        let keys = self.len();
        let Some(state) = &mut self.compression else {
            return 0;
        };
        state.spare_bytes = spare_bytes;
        state.warm.fit(keys);
        state.codec.tend();
        state.heat.fit(keys);
        if now >= state.next_cooling {
            state.next_cooling = now + COOLING_INTERVAL;
            state.heat.cool();
        }
        if state.heat.take_cooled() {
            (state.warm).move_cooled(|hash| state.heat.is_warm(hash), &mut state.queue);
            state.queue.extend(core::mem::take(&mut state.captured));
        }
        if state.queue.is_empty() {
            state.queue.shrink_to(0);
            state.output = Vec::new();
        }
        core::mem::take(&mut state.expansions)
    }

    /// About how many values wait for a step of this urgency. A scan counts as many, and so does a large value.
    #[inline]
    pub fn compression_backlog(&self, urgency: Urgency) -> usize {
        (self.compression.as_ref()).map_or(0, |state| state.backlog(urgency))
    }

    /// How many entries have an expanded copy cached. That is none between commands, once [`Keyspace::tend_compression`] has run.
    pub fn count_cached_values(&self) -> usize {
        let entries = self.tables().flat_map(|table| table.entries.iter());
        entries.filter(|entry| entry.is_cached()).count()
    }
}

impl Keyspace {
    /// Notes that a command has found the key at `place`.
    #[inline]
    pub(super) fn note_lookup(&mut self, hash: u64, place: Place) {
        if self.compression.is_some() {
            self.record_lookup(hash, place);
        }
    }

    #[inline(never)]
    fn record_lookup(&mut self, hash: u64, place: Place) {
        let name = (self.table_id(), hash);
        let is_compressed =
            (self.table.get(place)).is_some_and(|it| it.compressed_kind().is_some());
        let Some(state) = &mut self.compression else {
            return;
        };
        if self.touching {
            state.heat.note(hash);
        }
        if !is_compressed {
            return;
        }
        // The earlier names stay listed, because the command may borrow their values again without a lookup.
        let earlier = state.uncached..state.looked_up.len();
        state.looked_up.push(name);
        if earlier.len() >= CACHED_VALUES {
            state.uncached = earlier.end;
            self.with_compression(|state, keyspace| {
                earlier.for_each(|at| _ = state.uncache(keyspace, state.looked_up[at]));
            });
        }
    }

    /// Notes that the key with this hash was added or changed, and that its value now takes about `bytes`.
    #[inline]
    pub(super) fn note_written(&mut self, hash: u64, bytes: usize) {
        if self.compression.is_some() {
            self.record_written(hash, bytes);
        }
    }

    #[inline(never)]
    fn record_written(&mut self, hash: u64, bytes: usize) {
        let (name, keys) = ((self.table_id(), hash), self.table.len());
        let Some(state) = &mut self.compression else {
            return;
        };
        if (bytes < SHORTEST_BYTES && state.mode != Mode::Eager) || state.mode == Mode::Off {
            return;
        }
        // The full queue is tested first, because the key's score is a cache miss that heavy writes should not pay.
        if state.queue.len() >= (keys / 8).clamp(QUEUED_KEYS.0, QUEUED_KEYS.1) {
            state.needs_scan = true;
        } else if state.spares(hash, Urgency::Background) {
            state.warm.insert(name, bytes);
        } else {
            state.queued_bytes = bytes + usize::from(!state.queue.is_empty()) * state.queued_bytes;
            state.queue.push_back(name);
        }
    }

    /// Notes that `entry` is about to be inserted. It may come from another key or keyspace, and be compressed already.
    #[inline]
    pub(super) fn note_inserted(&mut self, hash: u64, entry: &mut Entry) {
        if let Some(state) = &mut self.compression {
            entry.uncache();
            state.needs_scan |= state.mode == Mode::Off && entry.compressed_kind().is_some();
            self.record_written(hash, entry.plain_bytes());
        }
    }

    /// Makes the string at `place` plain for an edit that adds about `more_bytes`.
    #[inline]
    pub(super) fn prepare_string(&mut self, hash: u64, place: Place, more_bytes: usize) {
        self.expand_at(place);
        if self.compression.is_some()
            && let Some(entry) = self.table.get_mut(place)
        {
            entry.set_incompressible(false);
            let bytes = entry.memory_bytes() + more_bytes;
            self.record_written(hash, bytes);
        }
    }

    /// Notes that whole tables were moved, so that the queued names may be wrong.
    pub(super) fn note_tables_moved(&mut self) {
        if let Some(state) = &mut self.compression {
            state.needs_scan = true;
        }
    }

    /// Whether the end of a command leaves work for the keyspace.
    #[inline]
    pub(crate) fn settles_commands(&self) -> bool {
        self.is_lrm() || self.compression.is_some()
    }

    /// Ends a command for compression.
    #[inline]
    pub(crate) fn settle_compression(&mut self) {
        let Some(state) = &self.compression else {
            return;
        };
        let (is_eager, is_loading) = (state.mode == Mode::Eager, state.is_loading);
        let ceiling_bytes = state.ceiling_bytes;
        self.drop_cached_values();
        if self.used_bytes().saturating_sub(STEP_BYTES) > ceiling_bytes {
            self.compress_down_to(ceiling_bytes);
        }
        while is_eager && self.compression_backlog(Urgency::Memory) > 0 {
            self.continue_compression(Urgency::Memory);
        }
        if is_loading {
            self.compress_loaded();
        }
    }

    /// Does work in proportion to the excess over the ceiling. What that does not remove raises the ceiling, so that values which do not
    /// compress are paid for only once.
    #[cold]
    fn compress_down_to(&mut self, ceiling_bytes: usize) {
        for _ in 0..2 * (self.used_bytes() - ceiling_bytes) / STEP_BYTES {
            if self.used_bytes() <= ceiling_bytes || self.compression_backlog(Urgency::Memory) == 0
            {
                break;
            }
            self.continue_compression(Urgency::Memory);
        }
        let used_bytes = self.used_bytes();
        if let Some(state) = &mut self.compression {
            state.ceiling_bytes = ceiling_bytes.max(used_bytes);
        }
    }

    /// Drops the expanded copies that lookups have left. A value that has become hot is made plain instead.
    #[inline]
    pub(super) fn drop_cached_values(&mut self) {
        if (self.compression.as_ref()).is_some_and(|state| !state.looked_up.is_empty()) {
            self.with_compression(|state, keyspace| {
                while let Some(name) = state.looked_up.pop() {
                    state.promote_or_uncache(keyspace, name);
                }
                state.uncached = 0;
                state.looked_up.shrink_to(QUEUED_KEYS.0);
            });
        }
    }

    /// Lends the state beside the keyspace. The selected table stays the same, whichever ones `work` selects.
    #[inline(never)]
    fn with_compression<T: Default>(
        &mut self,
        work: impl FnOnce(&mut Compression, &mut Self) -> T,
    ) -> T {
        let Some(mut state) = self.compression.take() else {
            return T::default();
        };
        let result = self.in_table(self.table_id(), |keyspace| work(&mut state, keyspace));
        self.compression = Some(state);
        result
    }

    /// Selects the table of `name`, and finds its entry.
    fn find_named(&mut self, (id, hash): Name) -> Option<Place> {
        self.table_at(id)?;
        self.select_table(id);
        let is_it = |entry: &Entry| self.table.hash(entry.key()) == hash;
        self.table.find(hash, is_it)
    }

    /// Replaces the entry at `place` with another form of the same key and value. Returns the absolute change of its memory.
    fn replace_form(&mut self, place: Place, new: Entry) -> usize {
        let entry = self.table.get_mut(place).expect("it was just found");
        let (before, after) = (entry.memory_bytes(), new.memory_bytes());
        *entry = new;
        self.used_bytes = self.used_bytes - before + after;
        before.abs_diff(after)
    }

    /// Makes the value at `place` plain, if it is compressed. Returns the memory that this took.
    #[inline]
    pub(super) fn expand_at(&mut self, place: Place) -> usize {
        let plain = (self.table.get(place)).and_then(|it| it.expanded(self.large_value_bytes));
        plain.map_or(0, |plain| self.replace_form(place, plain))
    }
}

impl Compression {
    fn new(codec: Box<dyn Codec>) -> Box<Self> {
        Box::new(Self {
            generation: codec.generation(),
            codec,
            mode: Mode::Off,
            is_loading: false,
            heat: Heat::default(),
            next_cooling: Instant::default(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            warm: Warm::default(),
            ceiling_bytes: usize::MAX,
            captured: BTreeSet::new(),
            scan: None,
            needs_scan: true,
            scan_delay: 0,
            sampling: Default::default(),
            looked_up: Vec::new(),
            uncached: 0,
            spare_bytes: 0,
            expansions: 0,
            output: Vec::new(),
        })
    }

    fn wants_scan(&self) -> bool {
        self.scan.is_some() || self.needs_scan || self.generation != self.codec.generation()
    }

    fn backlog(&self, urgency: Urgency) -> usize {
        let is_scanning = self.wants_scan();
        if self.mode == Mode::Off {
            let may_expand = urgency == Urgency::Background && self.spare_bytes > 0;
            return usize::from(may_expand && (is_scanning || !self.queue.is_empty()));
        }
        if is_scanning || self.codec.wanted_class().is_some() {
            return QUEUED_KEYS.1;
        }
        let (warm, warm_bytes) = self.warm.excess(urgency);
        let queued_bytes = usize::from(!self.queue.is_empty()) * self.queued_bytes;
        self.queue.len() + warm + (queued_bytes + warm_bytes) / BYTES_PER_VALUE
    }

    /// Whether a plain value stays so because it is used often.
    fn spares(&self, hash: u64, urgency: Urgency) -> bool {
        self.mode == Mode::RarelyUsed
            && urgency != Urgency::LastResort
            && !self.is_loading
            && self.heat.is_warm(hash)
    }

    /// Drops the cached copy of a value. Returns whether there was one.
    fn uncache(&mut self, keyspace: &mut Keyspace, name: Name) -> bool {
        let place = keyspace.find_named(name);
        let entry = place.and_then(|place| keyspace.table.get_mut(place));
        let was_cached = entry.is_some_and(Entry::uncache);
        self.expansions += u64::from(was_cached);
        was_cached
    }

    fn promote_or_uncache(&mut self, keyspace: &mut Keyspace, name: Name) {
        let may_promote = self.mode != Mode::Eager && !self.is_loading && self.spare_bytes > 0;
        if self.uncache(keyspace, name)
            && may_promote
            && self.heat.is_hot(name.1)
            && let Some(place) = keyspace.find_named(name)
        {
            let bytes = keyspace.expand_at(place);
            self.spare_bytes = self.spare_bytes.saturating_sub(bytes);
            self.warm.insert(name, bytes);
        }
    }
}
