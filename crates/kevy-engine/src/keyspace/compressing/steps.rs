//! One bounded step of compression: samples for the codec, or else queued values in turn with parts of the scan.

use super::{Compression, Name, Position};
use crate::compression::{
    LONGEST_BYTES, Mode, SHORTEST_BYTES, STEP_BYTES, Urgency, is_worthwhile, looks_random,
};
use crate::keyspace::{Entry, HIDDEN_AT, Keyspace, LARGE_VALUE_BYTES, is_staging_key};
use crate::segmented::{POSITIONS, Place, position};

/// Finding a queued key takes as long as compressing this many bytes, and so does passing eight entries in a scan.
const VISIT_BYTES: usize = 64;
/// For each value that is loaded, this many may be compressed. So a backlog shrinks, but never stops the loading for long.
const VALUES_PER_LOADED: usize = 4;
/// While the queue has keys, at least this many are taken from it between two segments of a scan.
const LEAST_SCAN_DELAY: usize = 64;
/// The search for samples ends after visiting this many entries. A class that is rarer than that takes little memory.
const MOST_VISITED: usize = 1_000_000;
/// Samples are taken from a range of hashes in all tables, and then from the next range. A range has up to this many keys.
const KEYS_PER_RANGE: usize = 256;

/// What a step has done so far.
#[derive(Default)]
struct Work {
    /// The time spent, measured in bytes compressed.
    spent_bytes: usize,
    /// The part of that time that has changed the form of a value, or found samples.
    useful_bytes: usize,
}

impl Keyspace {
    /// Runs one step of compression. Returns how many hundredths of its work were useful. Looking for values and failing to compress them
    /// are not.
    pub fn continue_compression(&mut self, urgency: Urgency) -> usize {
        self.drop_cached_values();
        self.with_compression(|state, keyspace| {
            let mut work = Work::default();
            while work.spent_bytes < STEP_BYTES && state.backlog(urgency) > 0 {
                work.spent_bytes += VISIT_BYTES;
                state.advance(keyspace, urgency, &mut work);
            }
            100 * work.useful_bytes / work.spent_bytes.max(1)
        })
    }

    /// Compresses the value that was just loaded, and a few more if there is a backlog.
    pub fn compress_loaded(&mut self) {
        self.with_compression(|state, keyspace| {
            for _ in 0..VALUES_PER_LOADED {
                if state.backlog(Urgency::Memory) > 0 {
                    state.advance(keyspace, Urgency::Memory, &mut Work::default());
                }
            }
        });
    }

    /// The longest value that is compressed. Simulations scale it down together with the size of a large value.
    fn longest_compressed_bytes(&self) -> usize {
        (self.large_value_bytes)
            .saturating_mul(LONGEST_BYTES / LARGE_VALUE_BYTES)
            .min(LONGEST_BYTES)
    }
}

impl Compression {
    fn advance(&mut self, keyspace: &mut Keyspace, urgency: Urgency, work: &mut Work) {
        if let Some(class) = (self.codec.wanted_class()).filter(|_| self.mode != Mode::Off) {
            let before = work.spent_bytes;
            self.offer_samples(keyspace, class, work);
            work.useful_bytes += work.spent_bytes - before;
        } else if self.wants_scan() && (self.scan_delay == 0 || self.queue.is_empty()) {
            self.continue_scan(keyspace, work);
        } else if let Some(name) = self.queue.pop_front() {
            self.scan_delay = self.scan_delay.saturating_sub(1);
            self.convert(keyspace, name, urgency, work);
        } else if let Some(name) = self.warm.pop() {
            debug_assert_ne!(urgency, Urgency::Background);
            self.convert(keyspace, name, Urgency::LastResort, work);
        }
        if urgency > Urgency::Background {
            self.codec.hurry();
        }
    }

    /// Offers the values of one table in one range of hashes to the codec. So the samples are a random choice among all databases.
    fn offer_samples(&mut self, keyspace: &Keyspace, class: u8, work: &mut Work) {
        let (sizes, (at, visited)) = (self.sizes(keyspace), self.sampling);
        let end = at.next
            + POSITIONS / keyspace.len().div_ceil(KEYS_PER_RANGE).next_power_of_two() as u64;
        let mut tables = keyspace.tables_from(at.table);
        let entries = tables.next().map_or(&[][..], |table| {
            let entries = table.entries.segment_at(at.next).0;
            let is_of_class = |entry: &&Entry| match entry.dictionary() {
                Some(dictionary) => dictionary.class() == class,
                None => entry.memory_bytes() >= *sizes.start() && !entry.is_incompressible(),
            };
            for entry in entries.iter().filter(is_of_class) {
                if (at.next..end).contains(&position(table.entries.hash(entry.key())))
                    && self.codec.wanted_class().is_some()
                    && let Some((kind, plain)) = entry.flat(*sizes.end())
                    && sizes.contains(&plain.len())
                    && !looks_random(&plain)
                {
                    work.spent_bytes += VISIT_BYTES;
                    self.codec.offer(kind, &plain);
                }
            }
            entries
        });
        work.spent_bytes += entries.len() * VISIT_BYTES / 8;
        let next = match tables.next() {
            Some(table) => Position {
                table: table.id,
                ..at
            },
            None => Position {
                next: end,
                ..Position::default()
            },
        };
        self.sampling = (next, visited + entries.len());
        if next.next >= POSITIONS
            || self.sampling.1 >= MOST_VISITED
            || self.codec.wanted_class().is_none()
        {
            self.sampling = Default::default();
            self.codec.end_samples();
        }
    }

    /// Queues the entries of one segment that may need another form. They go first, and as many written keys follow before the next
    /// segment, so that neither the scan nor steady writes keep the other waiting.
    fn continue_scan(&mut self, keyspace: &Keyspace, work: &mut Work) {
        let at = self.scan.take().unwrap_or_else(|| {
            (self.needs_scan, self.generation) = (false, self.codec.generation());
            Position::default()
        });
        let mut tables = keyspace.tables_from(at.table);
        let Some(table) = tables.next() else { return };
        let from = if table.id == at.table { at.next } else { 0 };
        let (entries, next) = table.entries.segment_at(from);
        work.spent_bytes += entries.len() * VISIT_BYTES / 8;
        let (shortest_bytes, is_off) = (*self.sizes(keyspace).start(), self.mode == Mode::Off);
        let selects = |entry: &Entry| match entry.dictionary() {
            Some(dictionary) => is_off || dictionary.is_outdated(),
            None => !is_off && entry.memory_bytes() >= shortest_bytes && !entry.is_incompressible(),
        };
        let queued = self.queue.len();
        for entry in entries.iter().filter(|entry| selects(entry)) {
            self.queue
                .push_front((table.id, table.entries.hash(entry.key())));
        }
        let rest = (next < POSITIONS).then_some((table.id, next));
        let following = rest.or_else(|| Some((tables.next()?.id, 0)));
        self.scan = following.map(|(table, next)| Position { table, next });
        self.scan_delay = (2 * (self.queue.len() - queued)).max(LEAST_SCAN_DELAY);
    }

    fn sizes(&self, keyspace: &Keyspace) -> core::ops::RangeInclusive<usize> {
        let shortest_bytes = match self.mode {
            Mode::Eager => 0,
            Mode::Off | Mode::RarelyUsed => SHORTEST_BYTES,
        };
        shortest_bytes..=keyspace.longest_compressed_bytes()
    }

    /// Gives the value of `name` the form that it should have.
    fn convert(&mut self, keyspace: &mut Keyspace, name: Name, urgency: Urgency, work: &mut Work) {
        let Some(place) = keyspace.find_named(name) else {
            return;
        };
        if self.mode == Mode::Off {
            let bytes = keyspace.expand_at(place);
            self.spare_bytes = self.spare_bytes.saturating_sub(bytes);
            work.spent_bytes += bytes / 2;
            work.useful_bytes += bytes / 2;
            return;
        }
        let entry = keyspace.table.get_mut(place).expect("it was just found");
        if let Some(dictionary) = entry.dictionary() {
            if dictionary.is_outdated() {
                self.compress(keyspace, place, work);
            }
        } else if entry.is_captured() {
            // A snapshot or a transfer is in the middle of the value. The next cooling queues it again.
            self.captured.insert(name);
        } else if self.spares(name.1, urgency) {
            self.warm.insert(name, entry.memory_bytes());
        } else if entry.deadline() != Some(HIDDEN_AT)
            && !entry.is_incompressible()
            && !is_staging_key(entry.key())
        {
            self.compress(keyspace, place, work);
        }
    }

    fn compress(&mut self, keyspace: &mut Keyspace, place: Place, work: &mut Work) {
        let sizes = self.sizes(keyspace);
        let entry = keyspace.table.get_mut(place).expect("it was just found");
        let flat = entry.flat(*sizes.end());
        let Some((kind, plain)) = flat.filter(|(_, plain)| sizes.contains(&plain.len())) else {
            return;
        };
        let is_eager = self.mode == Mode::Eager;
        let is_new = entry.compressed_kind().is_none();
        if is_new && !is_eager && looks_random(&plain) {
            // The test misses the cache in four places of the value.
            work.spent_bytes += 4 * VISIT_BYTES;
            return entry.set_incompressible(true);
        }
        let length = plain.len();
        work.spent_bytes += length;
        self.output.clear();
        let dictionary = self.codec.compress(kind, &plain, is_new, &mut self.output);
        let plain_bytes = entry.plain_bytes();
        let compressed = entry.with_compressed(kind, &self.output, dictionary);
        match compressed.filter(|new| is_eager || is_worthwhile(plain_bytes, new.memory_bytes())) {
            Some(new) => {
                keyspace.replace_form(place, new);
                work.useful_bytes += length;
            }
            // The old dictionary is about to go, so a value that the new one does not suit becomes plain.
            None => _ = keyspace.expand_at(place),
        }
    }
}
