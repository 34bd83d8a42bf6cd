//! Data directories that earlier versions of the format have left: each must be read for ever.
//!
//! `KEVY_BLESS=1 cargo test -p kevy-tests sample_files::` makes the files of the version that is written now anew. Once it
//! is released that must not happen any more: a new version gets a new directory.

use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::contents::{fill, run, state};
use kevy_tests::process::Signal;
use kevy_tests::server::Spec;
use kevy_tests::slots::key_on_each_shard;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const SHARDS: u16 = 2;
/// What every key held, one line each.
const CONTENTS: &str = "contents.txt";

/// The format that is written.
const FORMAT: u32 = 6;
/// The databases that its sample uses beside 0.
const DATABASES: [u32; 2] = [3, 7];

fn samples(format: u32) -> PathBuf {
    repository().join(format!("tests/data/format-{format}"))
}

/// Longest text that is kept as it is.
const SHOWN_BYTES: usize = 400;

/// A text; of a long one its beginning, its length and a hash (FNV-1a) of all of it.
fn shown(text: &str) -> String {
    let Some(beginning) = text.get(..SHOWN_BYTES).filter(|_| text.len() > SHOWN_BYTES) else {
        return text.to_owned();
    };
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    format!("{beginning}... {} bytes, {hash:016x}", text.len())
}

/// What the commands show of every key.
fn contents(connection: &mut Connection) -> String {
    let keys = state(connection);
    let mut lines: Vec<String> = keys
        .iter()
        .map(|(key, seen)| format!("{} {}\n", key.escape_ascii(), shown(&seen.join(" "))))
        .collect();
    let fields = connection.run("HPEXPIRETIME deadlines FIELDS 2 a b");
    lines.push(format!("deadlines of fields {fields:?}\n"));
    for database in DATABASES {
        run(connection, &format!("SELECT {database}"));
        for (key, seen) in state(connection) {
            lines.push(format!(
                "@{database} {} {}\n",
                key.escape_ascii(),
                shown(&seen.join(" "))
            ));
        }
    }
    lines.concat()
}

/// Part of it in a snapshot, part in the log: there a transaction over both shards, and changes to what the snapshot holds.
fn make(directory: &Path) {
    let server = Spec::threads(SHARDS)
        .durable()
        .start_in(TempDir::new().expect("a temporary directory"));
    let mut connection = server.connect();
    fill(&mut connection, "", 40);
    for line in [
        "COPY 3:hash hash DB 3",
        "COPY 3:list list DB 5",
        "COPY 3:set set DB 7",
        "SAVE",
    ] {
        run(&mut connection, line);
    }
    let pair = key_on_each_shard("pair:", SHARDS);
    for line in [
        "SET after snapshot".to_owned(),
        "HSET deadlines a 1 b 2".to_owned(),
        "HPEXPIREAT deadlines 4000000000000 FIELDS 1 a".to_owned(),
        "RPUSH 3:list more".to_owned(),
        "XADD 3:stream 99-1 f v".to_owned(),
        "DEL 3:set".to_owned(),
        format!("MSET {} one {} two", pair[0], pair[1]),
        "RENAME string renamed".to_owned(),
        "SELECT 7".to_owned(),
        "FLUSHDB".to_owned(),
        "SET moved v".to_owned(),
        "MOVE moved 3".to_owned(),
        "SWAPDB 5 7".to_owned(),
        "SELECT 0".to_owned(),
    ] {
        run(&mut connection, &line);
    }
    derive(&mut connection);
    let text = contents(&mut connection);
    let (_, written) = server.stop(Signal::TERM);
    fs::create_dir_all(directory).expect("a directory");
    for entry in fs::read_dir(directory).expect("a directory") {
        fs::remove_file(entry.expect("an entry").path()).expect("an old sample");
    }
    fs::write(directory.join(CONTENTS), text).expect("it can be written");
    copy(written.path(), directory, |name| {
        name == "kevy.layout" || name.contains(".shard-")
    });
}

/// Runs each command that is logged as a request. The sample pins their results, which no release may change.
fn derive(connection: &mut Connection) {
    for number in 0..300 {
        let score = f64::from(number % 70) / 7.0;
        run(connection, &format!("SADD {{d}}set {number}"));
        run(
            connection,
            &format!("ZADD {{d}}zset {score} {}", 2 * number),
        );
        run(connection, &format!("PFADD {{d}}hll {number}"));
        run(connection, &format!("APPEND {{d}}bits {number}"));
    }
    for line in [
        "SUNIONSTORE {d}sunion {d}set {d}none",
        "SINTERSTORE {d}sinter {d}set {d}sunion",
        "SDIFFSTORE {d}sdiff {d}set {d}none",
        "ZUNIONSTORE {d}zunion 3 {d}zset {d}set {d}zset WEIGHTS 0.1 0.7 -0.3",
        "ZINTERSTORE {d}zinter 2 {d}zunion {d}zset AGGREGATE MAX",
        "ZDIFFSTORE {d}zdiff 2 {d}zunion {d}zset",
        "ZRANGESTORE {d}zrange {d}zset 9 (1 BYSCORE REV LIMIT 3 200",
        "SORT {d}set DESC STORE {d}sorted",
        "SORT {d}zset ALPHA STORE {d}alpha",
        "BITOP NOT {d}not {d}bits",
        "BITOP XOR {d}xor {d}bits {d}hll",
        "PFDEBUG TODENSE {d}hll",
        "PFMERGE {d}merged {d}hll",
        "COPY {d}zset {d}copy",
        "COPY {d}set {d}set DB 3",
        // `{b}` is on the other shard.
        "COPY {d}zset {b}copy",
        "ZUNIONSTORE {b}zunion 2 {b}copy {d}set",
        "RENAME {b}copy {d}renamed",
    ] {
        run(connection, line);
    }
}

fn copy(from: &Path, to: &Path, wanted: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let name = entry.file_name().into_string().expect("a plain name");
        if wanted(&name) {
            fs::copy(entry.path(), to.join(name)).expect("it can be copied");
        }
    }
}

#[test]
fn files_of_format_1_are_read() {
    read(1);
}

#[test]
fn files_of_format_2_are_read() {
    read(2);
}

#[test]
fn files_of_format_3_are_read() {
    read(3);
}

#[test]
fn files_of_format_4_are_read() {
    read(4);
}

#[test]
fn files_of_format_5_are_read() {
    read(5);
}

#[test]
fn files_of_format_6_are_read() {
    if std::env::var_os("KEVY_BLESS").is_some() {
        make(&samples(FORMAT));
    }
    read(6);
}

/// Written under `allkeys-lfu`, after 20 reads of one key with `lfu-log-factor 0`.
#[test]
fn access_counters_of_format_3_are_read() {
    let directory = TempDir::new().expect("a temporary directory");
    copy(
        &samples(3).with_file_name("format-3-access"),
        directory.path(),
        |_| true,
    );
    let spec = Spec::threads(1)
        .durable()
        .arg("--maxmemory-policy")
        .arg("allkeys-lfu");
    let server = spec.arg("--lfu-decay-time").arg("0").start_in(directory);
    let counter = |key| server.connect().ask(&["OBJECT", "FREQ", key]).as_integer();
    assert_eq!(["busy", "new"].map(counter), [Some(25), Some(5)]);
}

/// Its one consumer was last seen after it had got an entry.
#[test]
fn times_of_consumers_in_format_3_are_read() {
    let directory = TempDir::new().expect("a temporary directory");
    copy(
        &samples(3).with_file_name("format-3-consumers"),
        directory.path(),
        |_| true,
    );
    let server = Spec::threads(1).durable().start_in(directory);
    let stream = server.connect().run("XINFO STREAM s FULL");
    let consumer = &stream.at("groups").items()[0].at("consumers").items()[0];
    assert_eq!(
        ["seen-time", "active-time"].map(|name| consumer.at(name).integer()),
        [1_798_561_050_070, 1_798_561_049_048]
    );
}

/// The server was killed after a write to an announced segment, before the manifest listed that segment.
#[test]
fn a_segment_that_a_manifest_of_format_2_announces_is_read() {
    let directory = TempDir::new().expect("a temporary directory");
    copy(
        &samples(6).with_file_name("manifest-2"),
        directory.path(),
        |_| true,
    );
    let server = Spec::threads(1).durable().start_in(directory);
    let values = ["before", "after"].map(|key| server.connect().ask(&["GET", key]).text());
    assert_eq!(values, ["1", "2"]);
}

fn read(format: u32) {
    let expected = fs::read_to_string(samples(format).join(CONTENTS)).expect("the sample");
    assert!(expected.lines().count() > 20, "a sample of every type");
    let mut directory = TempDir::new().expect("a temporary directory");
    copy(&samples(format), directory.path(), |name| name != CONTENTS);
    for (start, threads) in [3, SHARDS, 1].into_iter().enumerate() {
        let mut server = Spec::threads(threads).durable().start_in(directory);
        let found = contents(&mut server.connect());
        for (found, expected) in found.lines().zip(expected.lines()) {
            assert_eq!(found, expected, "{threads} shards");
        }
        assert_eq!(found.lines().count(), expected.lines().count());
        // Formats before 5 have a log for each shard. Only the first start converts them, and it logs its progress.
        let log = server.process().stderr();
        for words in ["reading log 2 of 2", "keys to one log"] {
            assert_eq!(log.contains(words), start == 0 && format < 5, "{log}");
        }
        directory = server.stop(Signal::KILL).1;
    }
}
