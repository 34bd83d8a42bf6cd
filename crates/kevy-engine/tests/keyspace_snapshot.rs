//! Checks that a snapshot holds the state at its start despite concurrent writes, and that
//! replaying the later effects yields the current state. RDB dumps must hold their starting state
//! too.

use crate::runner::{CountedFiles, NOW, divide, empty, replay, run_args};
use kevy_engine::digest::Digest;
use kevy_engine::keyspace::{DumpProgress, DumpReader, Expiry, RenameByName, SnapshotProgress};
use kevy_engine::rdb::Encoded;
use kevy_engine::rdb::file::{FileReader, FileVersion, FileWriter, Item, Step};
use kevy_engine::value::EncodingLimits;
use kevy_engine::{Effects, Keyspace};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::rng::Rng;
use kevy_proto::time::UnixMillis;
use std::collections::BTreeMap;

const PREFIXES: [&str; 4] = ["l1", "s", "l", "many1"];

type State = BTreeMap<(u32, Vec<u8>), (Vec<u8>, Option<UnixMillis>)>;

/// Every key with its `DUMP` payload and deadline. The payload bytes of sets and hashes are sorted,
/// to ignore element order.
fn state(keyspace: &Keyspace) -> State {
    let databases = keyspace.databases().into_iter();
    let entries = databases.flat_map(|of| keyspace.entries_of(of).map(move |entry| (of, entry)));
    let entries = entries.map(|(database, entry)| {
        let encoded = Encoded::of(entry, NOW.unix.0).expect("no entry is vacant");
        let mut payload = encoded.into_payload();
        if ["set", "hash"].contains(&entry.type_name()) {
            payload.truncate(payload.len() - 10);
            payload.sort_unstable();
        }
        (
            (database, entry.key().to_vec()),
            (payload.clone(), entry.deadline()),
        )
    });
    entries.collect()
}

fn random_request(rng: &mut Rng) -> RequestBuffer {
    let kind = rng.below(14);
    let key = format!(
        "{}{}",
        ["s", "l", "h", "z", "t", "x"][rng.below(6) as usize],
        rng.below(60)
    );
    let text = format!("{}", rng.below(1000));
    let (key, text) = (key.as_str(), text.as_str());
    let long = "y".repeat(rng.below(100) as usize);
    let words: Vec<&str> = match (kind, &key[..1]) {
        (0, _) => vec!["DEL", key],
        (1, _) => vec!["PEXPIREAT", key, "1800000000000"],
        (2, _) => vec!["PERSIST", key],
        (3, "s") => vec!["APPEND", key, &long],
        (4, _) => vec!["RENAME", key, "s1"],
        (5, "l") => vec!["LPOP", key],
        (6, "h") => vec!["HPEXPIREAT", key, "1800000000000", "FIELDS", "1", text],
        (_, "s") => vec!["SET", key, text],
        (_, "l") => vec!["RPUSH", key, text, &long],
        (_, "h") => vec!["HSET", key, text, &long],
        (_, "z") => vec!["ZADD", key, text, &long],
        (_, "t") => vec!["SADD", key, text],
        (_, _) => vec!["XADD", key, "*", text, &long],
    };
    RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()))
}

/// Runs a random request in a random database. Some requests involve two databases, or flush one.
fn change(keyspace: &mut Keyspace, effects: &mut Effects, databases: u64, rng: &mut Rng) {
    keyspace.select(rng.below(databases) as u32);
    let [one, other] = [0; 2].map(|_| rng.below(databases).to_string());
    let key = format!("l{}", rng.below(60));
    let words = match rng.below(100) {
        // Never flush the last non-empty database, since that would cancel the snapshot.
        0 if keyspace.databases().len() > 1 => vec!["FLUSHDB"],
        1 | 2 => vec!["SWAPDB", &one, &other],
        3..10 => vec!["MOVE", &key, &one],
        10..15 => vec!["COPY", &key, "l1", "DB", &one, "REPLACE"],
        _ => {
            run_args(keyspace, effects, random_request(rng).args());
            return;
        }
    };
    let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
    run_args(keyspace, effects, request.args());
}

#[test]
fn a_snapshot_plus_later_logged_writes_gives_the_current_state() {
    for seed in 0..450 {
        let (mut rng, databases) = (Rng::from_seed(seed), [1, 3][seed as usize % 2]);
        let mut keyspace = Keyspace::new(seed);
        keyspace.set_database_count(databases as u32);
        if seed % 3 == 0 {
            keyspace.set_rename_by_name(RenameByName::WithinPartition);
        }
        if seed >= 300 {
            divide(&mut keyspace, &PREFIXES);
        }
        if seed % 5 == 0 {
            keyspace.set_large_value_bytes([16, 1][seed as usize % 3 / 2]);
            CountedFiles::of(&mut keyspace);
        }
        for _ in 0..rng.below(400) {
            change(&mut keyspace, &mut Effects::off(), databases, &mut rng);
        }
        // Some seeds use a large table, which snapshots scan a segment at a time. Long values make
        // steps end in the middle of a segment.
        let is_large = seed % 100 < 3;
        for number in 0..if is_large { 5000 } else { 0 } {
            let (key, value) = (format!("many{number}"), vec![b'v'; seed as usize * 2]);
            keyspace.set_string(
                key.as_bytes(),
                &value,
                Expiry::Never,
                NOW,
                &mut Effects::off(),
            );
        }
        let least = if is_large { 64 } else { 1 };
        let before = state(&keyspace);
        keyspace.begin_snapshot();
        let mut restored = empty();
        let mut since = Effects::on();
        loop {
            for _ in 0..rng.below(20) {
                change(&mut keyspace, &mut since, databases, &mut rng);
            }
            if seed >= 420 {
                divide(&mut keyspace, &PREFIXES[rng.below(4) as usize..]);
            }
            let mut effects = Effects::on();
            let progress = keyspace.advance_snapshot(least + rng.below(20) as usize, &mut effects);
            replay(&mut restored, &effects);
            match progress {
                SnapshotProgress::Running => {}
                SnapshotProgress::Complete(entries) => {
                    assert_eq!(entries, before.len() as u64, "seed {seed}");
                    break;
                }
                SnapshotProgress::Gone => panic!("nobody gave it up"),
            }
        }
        assert!(!keyspace.has_snapshot());
        assert_eq!(state(&restored), before, "seed {seed}");
        replay(&mut restored, &since);
        assert_eq!(state(&restored), state(&keyspace), "seed {seed}");
        assert_eq!(keyspace.len(), state(&keyspace).len(), "seed {seed}");
    }
}

#[test]
fn a_snapshot_is_abandoned_when_all_keys_are_removed() {
    let mut keyspace = Keyspace::new(1);
    for _ in 0..100 {
        run_args(
            &mut keyspace,
            &mut Effects::off(),
            random_request(&mut Rng::from_seed(1)).args(),
        );
    }
    keyspace.begin_snapshot();
    keyspace.clear();
    let progress = keyspace.advance_snapshot(10, &mut Effects::on());
    assert_eq!(progress, SnapshotProgress::Gone);
}

/// A random request in one of three databases; now and then one that concerns whole databases.
fn change_databases(keyspace: &mut Keyspace, rng: &mut Rng, flushes: bool) {
    keyspace.select(rng.below(3) as u32);
    let other = rng.below(3).to_string();
    let request = |words: &[&str]| RequestBuffer::from_slices(words.iter().map(|it| it.as_bytes()));
    let request = match rng.below(200) {
        0 if flushes => request(&["FLUSHALL"]),
        1..=3 if flushes => request(&["FLUSHDB"]),
        4..=9 => request(&["SWAPDB", "1", &other]),
        10..=19 => request(&["MOVE", "s1", &other]),
        _ => random_request(rng),
    };
    run_args(keyspace, &mut Effects::off(), request.args());
}

/// Database, key, deadline, and the digest of the value, whose encoding depends on whether it was written in pieces.
type Record = (u64, Vec<u8>, Option<UnixMillis>, String);

/// The keys of a file, sorted.
pub(crate) fn keys_of(file: &[u8]) -> Vec<Record> {
    let (mut reader, mut database, mut keys) =
        (FileReader::new(EncodingLimits::default()), 0, Vec::new());
    reader.push(file);
    loop {
        let found = match reader.next().expect("it is whole") {
            Step::Item(Item::Key(found)) => found,
            Step::Item(Item::Database(number)) => {
                database = number;
                continue;
            }
            Step::Item(_) => continue,
            Step::NeedsMore | Step::Ended => break,
        };
        let mut keyspace = empty();
        let mut access = keyspace.lookup_for_write(b"", NOW, &mut Effects::off());
        access.set_loaded(found.value, None);
        let digest = Digest::of_value(access.entry().expect("it was set"), NOW);
        keys.push((
            database,
            found.key.to_vec(),
            found.deadline,
            digest.to_string(),
        ));
    }
    reader.end().expect("it is whole");
    keys.sort();
    keys
}

pub(crate) fn exported(keyspace: &Keyspace) -> Vec<u8> {
    let mut writer = FileWriter::new(FileVersion::Redis7_4);
    for database in keyspace.databases() {
        writer.numbered_database(database, 0, 0);
        for entry in keyspace.entries_of(database) {
            writer.key(entry, NOW.unix.0).expect("the version suits");
        }
    }
    writer.finish()
}

#[test]
fn concurrent_rdb_dumps_each_hold_the_keys_as_of_their_start_despite_snapshots_and_flushes() {
    for seed in 0..90 {
        let (mut rng, mut keyspace) = (Rng::from_seed(seed), Keyspace::new(seed));
        keyspace.set_database_count(3);
        keyspace.set_large_value_bytes(1 + rng.below(40) as usize);
        CountedFiles::of(&mut keyspace);
        if seed >= 60 {
            divide(&mut keyspace, &PREFIXES);
        }
        let mut dumps = Vec::new();
        for _ in 0..2 {
            (0..rng.below(400)).for_each(|_| change_databases(&mut keyspace, &mut rng, false));
            let reader = DumpReader::new(FileVersion::Redis7_4, NOW.unix, usize::MAX);
            keyspace.begin_dump(&reader);
            dumps.push((
                reader,
                FileWriter::new(FileVersion::Redis7_4),
                exported(&keyspace),
            ));
        }
        keyspace.begin_snapshot();
        while !dumps.is_empty() {
            (0..rng.below(12)).for_each(|_| change_databases(&mut keyspace, &mut rng, true));
            keyspace.advance_snapshot(rng.below(20) as usize, &mut Effects::on());
            let at = rng.below(dumps.len() as u64) as usize;
            let (records, progress) = keyspace.advance_dump(&dumps[at].0);
            records
                .iter()
                .for_each(|records| dumps[at].1.records(records, None));
            if !matches!(progress, DumpProgress::Running | DumpProgress::InRecord) {
                let (_, writer, expected) = dumps.remove(at);
                assert_eq!(keys_of(&writer.finish()), keys_of(&expected), "seed {seed}");
            }
        }
    }
}

#[test]
fn a_dump_step_is_bounded_and_the_dump_fails_if_writes_overflow_its_buffer() {
    let (mut keyspace, value) = (Keyspace::new(1), vec![b'v'; 100_000]);
    let set_all = |keyspace: &mut Keyspace, count: u8| {
        for key in 0..count {
            let request = RequestBuffer::from_slices([&b"SET"[..], &[key], &value]);
            run_args(keyspace, &mut Effects::off(), request.args());
        }
    };
    set_all(&mut keyspace, 30);
    let expected = keys_of(&exported(&keyspace));
    let reader = DumpReader::new(FileVersion::Redis7_0, NOW.unix, 50_000);
    keyspace.begin_dump(&reader);
    // Overwriting one key must not fail the dump, since the buffer limit excludes the largest
    // record.
    set_all(&mut keyspace, 1);
    let (mut writer, mut file, mut progress) = (
        FileWriter::new(FileVersion::Redis7_0),
        Vec::new(),
        DumpProgress::Running,
    );
    while progress == DumpProgress::Running {
        let records;
        (records, progress) = keyspace.advance_dump(&reader);
        records
            .iter()
            .for_each(|records| writer.records(records, None));
        assert!(writer.waiting_bytes() < 500_000);
        file.extend(writer.take());
    }
    file.extend(writer.finish());
    assert_eq!(keys_of(&file), expected);
    keyspace.begin_dump(&reader);
    set_all(&mut keyspace, 2);
    assert_eq!(keyspace.advance_dump(&reader).1, DumpProgress::Outrun);
}
