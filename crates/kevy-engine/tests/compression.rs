//! Values that are compressed in memory: which ones are, and that nothing shows it.

use crate::keyspace_snapshot::{exported, keys_of};
use crate::runner::{NOW, empty, replay, run_args};
use kevy_engine::compression::{Codec, Dictionary, Expander, Kind, Mode, Totals, Urgency};
use kevy_engine::digest::Digest;
use kevy_engine::keyspace::{DumpProgress, DumpReader, SnapshotProgress};
use kevy_engine::rdb::file::{FileVersion, FileWriter};
use kevy_engine::rdb::payload;
use kevy_engine::{Effects, Keyspace};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// Encodes each run of equal bytes as its length and its byte, and counts its calls.
#[derive(Clone, Debug)]
pub(crate) struct RunLengths {
    dictionary: Arc<Dictionary>,
    calls: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct Runs;

impl Expander for Runs {
    fn expand(&self, compressed: &[u8]) -> Vec<u8> {
        let runs = compressed.chunks(2);
        runs.flat_map(|run| vec![run[1]; run[0].into()]).collect()
    }
}

impl Codec for RunLengths {
    fn compress(&mut self, _: Kind, plain: &[u8], _: bool, out: &mut Vec<u8>) -> Arc<Dictionary> {
        self.calls.fetch_add(1, Relaxed);
        let runs = plain
            .chunk_by(PartialEq::eq)
            .flat_map(|run| run.chunks(255));
        out.extend(runs.flat_map(|run| [run.len() as u8, run[0]]));
        Arc::clone(&self.dictionary)
    }

    fn tend(&mut self) {}

    fn generation(&self) -> u64 {
        0
    }

    fn wanted_class(&self) -> Option<u8> {
        None
    }

    fn offer(&mut self, _: Kind, _: &[u8]) {}

    fn end_samples(&mut self) {}

    fn hurry(&mut self) {}
}

impl RunLengths {
    pub(crate) fn install(keyspace: &mut Keyspace, mode: Mode) -> Self {
        let codec = Self {
            dictionary: Dictionary::new(0, Runs),
            calls: Arc::default(),
        };
        keyspace.set_compression(mode, || Box::new(codec.clone()));
        codec
    }

    fn values(&self) -> u64 {
        self.dictionary.totals().values
    }
}

struct Store {
    keyspace: Keyspace,
    codec: RunLengths,
    now: Instant,
}

impl Store {
    fn new() -> Self {
        let mut keyspace = Keyspace::new(1);
        let codec = RunLengths::install(&mut keyspace, Mode::RarelyUsed);
        let now = Instant::default();
        let mut store = Self {
            keyspace,
            codec,
            now,
        };
        store.pass(0);
        store
    }

    /// Runs a request, in which `LONG` stands for a thousand equal bytes.
    fn run(&mut self, line: &str) {
        let line = line.replace("LONG", &"x".repeat(1000));
        let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
        let is_done = run_args(&mut self.keyspace, &mut Effects::off(), request.args());
        assert!(is_done, "{line}");
    }

    /// Lets time pass, and does all background work.
    fn pass(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
        self.keyspace.tend_compression(self.now, usize::MAX);
        self.drain(Urgency::Background);
    }

    fn drain(&mut self, urgency: Urgency) {
        for _ in 0..10_000 {
            self.keyspace.continue_compression(urgency);
        }
        assert_eq!(self.keyspace.compression_backlog(urgency), 0);
    }

    fn is_small(&self, key: &str) -> bool {
        self.keyspace
            .held(key.as_bytes())
            .expect("the key")
            .memory_bytes()
            < 200
    }
}

fn digest(keyspace: &Keyspace) -> Digest {
    let mut all = Digest::default();
    keyspace
        .iter()
        .for_each(|it| all ^= Digest::of_key(it, NOW));
    all
}

#[test]
fn long_strings_and_small_hashes_are_compressed_and_other_values_are_not() {
    let mut store = Store::new();
    for line in [
        "SET string LONG EX 100",
        "APPEND edited LONG",
        "HSET hash a LONG b 2",
        "SET short xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
        "SETRANGE huge 300000 x",
        "HSETEX expiring EX 100 FIELDS 1 a LONG",
        "RPUSH list LONG",
    ] {
        store.run(line);
    }
    let (before, plain_bytes) = (digest(&store.keyspace), store.keyspace.used_bytes());
    store.pass(0);
    let Totals {
        values,
        plain_bytes: was_bytes,
        stored_bytes,
    } = store.codec.dictionary.totals();
    assert_eq!(values, 3);
    assert!(
        ["string", "edited", "hash"]
            .iter()
            .all(|key| store.is_small(key))
    );
    let saved_bytes = plain_bytes - store.keyspace.used_bytes();
    assert_eq!(saved_bytes as u64, was_bytes - stored_bytes);
    assert_eq!(digest(&store.keyspace), before);
    store.run("FLUSHALL");
    assert_eq!(store.codec.dictionary.totals(), Totals::default());
}

#[test]
fn a_value_is_plain_while_it_is_used_often() {
    let mut store = Store::new();
    store.run("MSET hot LONG cold LONG");
    store.pass(0);
    (0..100).for_each(|_| store.run("GET hot"));
    store.run("GET cold");
    store.pass(1);
    assert_eq!(
        ["hot", "cold"].map(|key| store.is_small(key)),
        [false, true]
    );
    store.drain(Urgency::Memory);
    assert!(!store.is_small("hot"));
    (0..5).for_each(|_| store.pass(10));
    assert!(store.is_small("hot"));
}

#[test]
fn a_hot_value_is_compressed_before_a_write_is_refused_and_stays_so_without_room() {
    let mut store = Store::new();
    (0..100).for_each(|_| store.run("SET hot LONG"));
    store.pass(0);
    assert!(!store.is_small("hot"));
    store.keyspace.tend_compression(store.now, 0);
    store.drain(Urgency::LastResort);
    (0..100).for_each(|_| store.run("GET hot"));
    assert!(store.is_small("hot"));
}

#[test]
fn values_that_do_not_compress_are_tried_once() {
    let (mut store, mut rng) = (Store::new(), Rng::from_seed(1));
    let noise: Vec<u8> = (0..1000).map(|_| rng.next_u64() as u8).collect();
    let request = RequestBuffer::from_slices([&b"SET"[..], b"noise", &noise]);
    run_args(&mut store.keyspace, &mut Effects::off(), request.args());
    store.run(&format!("SET runless {}", "ab".repeat(500)));
    let plain_bytes = store.keyspace.used_bytes();
    (0..10).for_each(|_| store.pass(10));
    assert_eq!(store.codec.calls.load(Relaxed), 1);
    assert_eq!(store.keyspace.used_bytes(), plain_bytes);
    store.run("SETRANGE noise 0 LONG");
    store.pass(0);
    assert!(store.is_small("noise"));
}

#[test]
fn keys_that_overflow_the_queue_or_change_their_database_are_found() {
    let mut store = Store::new();
    store.keyspace.set_database_count(2);
    (0..5000).for_each(|n| store.run(&format!("SET {n} LONG")));
    store.pass(0);
    assert_eq!(store.codec.values(), 5000);
    store.run("SET moved LONG");
    store.run("SWAPDB 0 1");
    store.pass(0);
    assert_eq!(store.codec.values(), 5001);
}

#[test]
fn a_compressed_value_can_be_renamed_to_a_key_of_any_length() {
    for length in [1, 65_535, 65_536] {
        let (mut store, key) = (Store::new(), "k".repeat(length));
        store.run("SET old LONG EX 100");
        store.pass(0);
        store.run(&format!("RENAME old {key}"));
        store.pass(0);
        let entry = store.keyspace.held(key.as_bytes()).unwrap();
        assert_eq!(entry.string().unwrap(), [b'x'; 1000]);
        assert!(entry.deadline().is_some());
        assert_eq!(store.keyspace.used_bytes(), entry.memory_bytes());
    }
}

#[test]
fn snapshots_dumps_and_digests_leave_no_expanded_copies() {
    let mut store = Store::new();
    for n in 0..5000 {
        store.run(&format!("SET s{n} LONG"));
        store.run(&format!("HSET h{n} a LONG"));
    }
    store.run("SETRANGE long 200000 x");
    store.pass(0);
    let (keyspace, mut copy) = (&mut store.keyspace, empty());
    keyspace.begin_snapshot();
    let mut progress = SnapshotProgress::Running;
    while progress == SnapshotProgress::Running {
        let mut effects = Effects::on();
        progress = keyspace.advance_snapshot(100, &mut effects);
        assert!(effects.encoded().bytes().len() < 400_000);
        replay(&mut copy, &effects);
    }
    assert_eq!(digest(&copy), digest(keyspace));
    for entry in keyspace.iter() {
        let plain = copy.held(entry.key()).unwrap();
        assert_eq!(payload::of(entry, 0), payload::of(plain, 0));
    }
    assert_eq!(
        (keyspace.count_cached_values(), store.codec.values()),
        (0, 10_001)
    );
}

#[test]
fn turning_compression_off_expands_values_as_far_as_memory_allows() {
    let mut store = Store::new();
    (0..100).for_each(|n| store.run(&format!("SET {n} LONG")));
    store.pass(0);
    store.keyspace.set_compression(Mode::Off, || unreachable!());
    store.keyspace.tend_compression(store.now, 9_000);
    store.drain(Urgency::Background);
    assert_eq!(store.codec.values(), 90);
    store.pass(0);
    assert_eq!(store.codec.values(), 0);
}

#[test]
fn steady_writes_of_other_values_do_not_keep_old_ones_plain() {
    let mut store = Store::new();
    // These overflow the queue, so that only a scan finds the last of them.
    (0..5000).for_each(|key| store.run(&format!("SET {key} LONG")));
    for step in 0..200 {
        // A step takes fewer keys than these from the queue.
        for key in 0..700 {
            store.run(&format!("SET brief:{step}:{key} LONG"));
            store.run(&format!("DEL brief:{step}:{key}"));
        }
        store.keyspace.continue_compression(Urgency::Background);
    }
    assert_eq!(store.codec.values(), 5000);
}

#[test]
fn commands_compress_what_they_expand_once_the_keyspace_has_grown_by_its_allowance() {
    let mut store = Store::new();
    (0..1000).for_each(|key| store.run(&format!("SETRANGE {key} 20000 x")));
    store.pass(60);
    let before = store.keyspace.used_bytes();
    store.keyspace.limit_plain_values(100_000, 100_000);
    for key in (0..1000).chain(0..1000) {
        store.run(&format!("APPEND {key} x"));
        assert!(store.keyspace.used_bytes() < before + 300_000);
    }
}

#[test]
fn large_values_that_are_used_often_stay_plain_only_within_their_bytes() {
    let mut store = Store::new();
    (0..1000).for_each(|key| store.run(&format!("SET {key} v")));
    store.pass(60);
    for key in (0..2000).map(|count| count % 20) {
        store.run(&format!("SETRANGE hot:{key} 20000 x"));
    }
    store.pass(0);
    assert_eq!(store.codec.values(), 0);
    store.keyspace.limit_plain_values(usize::MAX, 100_000);
    assert!(store.keyspace.compression_backlog(Urgency::Memory) > 200);
    store.drain(Urgency::Memory);
    assert!((15..20).contains(&store.codec.values()));
}

#[test]
fn values_that_change_ahead_of_a_snapshot_or_a_dump_wait_compressed() {
    let mut store = Store::new();
    (0..1000).for_each(|key| store.run(&format!("SETRANGE {key} 20000 x")));
    store.run("SETRANGE 0 200000 x");
    store.pass(60);
    let (before, file) = (digest(&store.keyspace), exported(&store.keyspace));
    let reader = DumpReader::new(FileVersion::Redis7_4, NOW.unix, 1_000_000);
    store.keyspace.begin_snapshot();
    store.keyspace.begin_dump(&reader);
    (0..400).for_each(|key| store.run(&format!("APPEND {key} y")));
    (400..800).for_each(|key| store.run(&format!("DEL {key}")));
    assert!(store.keyspace.snapshot_backlog_bytes() > 16_000_000);

    let (mut copy, mut progress) = (empty(), SnapshotProgress::Running);
    while progress == SnapshotProgress::Running {
        let mut effects = Effects::on();
        progress = store.keyspace.advance_snapshot(10, &mut effects);
        assert!(effects.encoded().bytes().len() < 500_000);
        replay(&mut copy, &effects);
    }
    assert_eq!(
        (progress, digest(&copy)),
        (SnapshotProgress::Complete(1000), before)
    );

    let (mut writer, mut progress) = (
        FileWriter::new(FileVersion::Redis7_4),
        DumpProgress::Running,
    );
    while progress == DumpProgress::Running {
        let records;
        (records, progress) = store.keyspace.advance_dump(&reader);
        records.iter().for_each(|it| writer.records(it, None));
    }
    assert_eq!(keys_of(&writer.finish()), keys_of(&file));
}
