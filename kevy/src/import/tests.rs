//! Tests the import of synthetic valid and damaged files. Files from a real Redis are covered in the `tests` package.

use super::loader::Loader;
use super::placing::Placing;
use super::report::{Elsewhere, Report};
use super::source::Source;
use crate::transfer::{Progress, TransferError};
use futures_lite::future::block_on;
use kevy_engine::Keyspace;
use kevy_log::fs::FileDisk;
use kevy_log::{Opener, load_directory};
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

const NOW: Now = Now {
    monotonic: Instant::from_nanos(0),
    unix: UnixMillis(1_700_000_000_000),
};

/// A directory with these files.
fn directory(files: &[(&str, &[u8])]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        fs::write(directory.path().join(name), bytes).unwrap();
    }
    directory
}

fn load(path: &Path, database: Option<u64>) -> Result<(Keyspace, Report), TransferError> {
    let source = Source::find(path)?;
    let mut progress = Progress::new("import", source.size_bytes());
    let mut loader = Loader::new(1, NOW, database);
    for (path, is_last) in source.files() {
        loader.load(path, is_last, &mut progress)?;
    }
    let outcome = loader.finish();
    Ok((outcome.keyspace, outcome.report))
}

/// Loads one file.
fn one(bytes: &[u8], database: Option<u64>) -> Result<(Vec<String>, Report), TransferError> {
    let directory = directory(&[("file", bytes)]);
    let (keyspace, report) = load(&directory.path().join("file"), database)?;
    Ok((keys(&keyspace), report))
}

fn refused(bytes: &[u8]) -> String {
    one(bytes, None).map(|_| ()).unwrap_err().to_string()
}

/// Lists all keys as sorted `[database/]key=value` strings.
fn keys(keyspace: &Keyspace) -> Vec<String> {
    let mut shown = Vec::new();
    for database in keyspace.databases() {
        let tag = (database != 0).then(|| format!("{database}/"));
        let tag = tag.unwrap_or_default();
        shown.extend(keyspace.entries_of(database).map(|entry| {
            let value = entry.string().unwrap_or(b"(no string)");
            format!(
                "{tag}{}={}",
                entry.key().escape_ascii(),
                value.escape_ascii()
            )
        }));
    }
    shown.sort();
    shown
}

fn requests(lines: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for line in lines {
        let words = line.split(' ');
        bytes.extend(format!("*{}\r\n", words.clone().count()).bytes());
        for word in words {
            bytes.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
        }
    }
    bytes
}

/// An RDB file of these records, without a checksum.
fn rdb(records: &[&[u8]]) -> Vec<u8> {
    [b"REDIS0010", &records.concat()[..], &[0xff], &[0; 8]].concat()
}

const PREAMBLE: &[u8] = b"\xfa\x08aof-base\xc0\x01";
const KEY: &[u8] = b"\0\x01a\x01v";

#[test]
fn keys_are_loaded_unless_they_have_expired() {
    let past = [b"\xfc", &1_i64.to_le_bytes()[..], b"\0\x01b\x01v"].concat();
    let (keys, report) = one(&rdb(&[KEY, &past, b"\x02\x01c\0"]), None).unwrap();
    assert_eq!(keys, ["a=v"]);
    let expected = Report {
        keys: 1,
        expired: 1,
        empty: 1,
        unchecked: 1,
        ..Report::default()
    };
    assert_eq!(report, expected);
}

/// Imports a file, flushing each RDB key to disk as soon as it is read. Returns the keys of the resulting data directory.
fn streamed(bytes: &[u8]) -> Result<Vec<String>, TransferError> {
    let source = directory(&[("file", bytes)]);
    let target = tempfile::tempdir().unwrap();
    let opener = Opener {
        run: 1,
        seed: 1,
        now: NOW,
    };
    let placing = Placing::new(target.path(), &opener, None);
    let mut loader = Loader::new(1, NOW, None).place_in(placing);
    loader.memory_bytes = 1;
    let mut progress = Progress::new("import", 1);
    loader.load(&source.path().join("file"), true, &mut progress)?;
    let outcome = loader.finish();
    let is_rdb = bytes.starts_with(b"REDIS");
    assert_eq!(outcome.keyspace.is_empty(), is_rdb, "as soon as it is read");
    let (mut placing, mut rest) = (outcome.placing.unwrap(), outcome.keyspace);
    placing.place(&mut rest)?;
    placing.finish(&[])?;
    let mut disk = FileDisk::new(target.path());
    let keyspaces = block_on(load_directory(&mut disk, &opener)).unwrap();
    assert_eq!(
        outcome.report.keys,
        keyspaces.iter().map(|k| k.len() as u64).sum::<u64>()
    );
    let mut all: Vec<String> = keyspaces.iter().flat_map(keys).collect();
    all.sort();
    Ok(all)
}

#[test]
fn rdb_keys_are_streamed_to_disk_and_duplicates_are_detected() {
    let records: Vec<Vec<u8>> = (b'a'..=b'z')
        .map(|name| vec![0, 1, name, 1, b'v'])
        .collect();
    let mut records: Vec<&[u8]> = records.iter().map(Vec::as_slice).collect();
    let expected: Vec<String> = (b'a'..=b'z')
        .map(|name| format!("{}=v", char::from(name)))
        .collect();
    assert_eq!(streamed(&rdb(&records)).unwrap(), expected);
    let all = requests(&["SET a 1", "RENAME a b"]);
    assert_eq!(streamed(&all).unwrap(), ["b=1"]);
    records.push(KEY);
    let twice = streamed(&rdb(&records)).unwrap_err().to_string();
    assert!(twice.contains("duplicate key"), "{twice}");
    assert!(one(&rdb(&records), None).is_err_and(|error| error.to_string() == twice));
}

#[test]
fn import_takes_all_databases_unless_one_is_chosen() {
    let bytes = rdb(&[b"\xfe\0", KEY, b"\xfe\x03", KEY, b"\0\x01b\x01w"]);
    assert_eq!(one(&bytes, None).unwrap().0, ["3/a=v", "3/b=w", "a=v"]);
    let (keys, report) = one(&bytes, Some(3)).unwrap();
    assert_eq!(keys, ["a=v", "b=w"]);
    assert_eq!(report.elsewhere().as_str(), "database 0: 1 keys");
    let lines = ["SELECT 0", "SET a 1", "SELECT 2", "SET a 2", "SET b 2"];
    let aof = requests(&lines);
    assert_eq!(one(&aof, None).unwrap().0, ["2/a=2", "2/b=2", "a=1"]);
    for (line, expected) in [
        ("MOVE b 1", &["1/b=2", "2/a=2", "a=1"][..]),
        ("SWAPDB 0 2", &["2/a=1", "a=2", "b=2"]),
        ("COPY b a DB 0 REPLACE", &["2/a=2", "2/b=2", "a=2"]),
    ] {
        let aof = requests(&[&lines[..], &[line]].concat());
        assert_eq!(one(&aof, None).unwrap().0, expected);
        let words = one(&aof, Some(2)).unwrap_err().to_string();
        assert!(words.contains("it moves keys between databases"), "{words}");
    }
    assert!(refused(&requests(&["SELECT 1048576"])).contains("names database 1048576"));
    assert_eq!(one(&aof, Some(2)).unwrap().0, ["a=2", "b=2"]);
    assert_eq!(one(&aof, Some(0)).unwrap().0, ["a=1"]);
    let flushed = requests(&[&lines[..], &["FLUSHALL", "SET c 2"]].concat());
    assert_eq!(one(&flushed, Some(0)).unwrap().0, [""; 0]);
}

#[test]
fn aof_import_drops_expired_keys_only_after_replaying_all_commands() {
    let bytes = requests(&[
        "SELECT 0",
        "SET a 1",
        "PEXPIREAT a 1600000000000",
        "INCR a",
        "PERSIST a",
        "SET gone 1",
        "PEXPIREAT gone 1600000000000",
        "MULTI",
        "RENAME a b",
        "SUNIONSTORE none c",
        "EXEC",
        "PUBLISH channel word",
    ]);
    let (keys, report) = one(&bytes, None).unwrap();
    assert_eq!(keys, ["b=2"]);
    assert_eq!((report.requests, report.expired), (8, 1));
    assert_eq!(report.not_kept["PUBLISH"], 1);
}

#[test]
fn aof_commands_apply_to_keys_whose_deadline_in_the_rdb_base_has_passed() {
    let past = |key: &[u8]| [b"\xfc", &1_i64.to_le_bytes()[..], b"\0\x01", key, b"\x01v"].concat();
    let base = rdb(&[PREAMBLE, &past(b"a"), &past(b"b"), &past(b"c")]);
    let tail = requests(&["PERSIST a", "PEXPIREAT b 1800000000000", "APPEND c w"]);
    assert_eq!(
        one(&[&base[..], &tail].concat(), None).unwrap().0,
        ["a=v", "b=v"]
    );

    let manifest = b"file base.rdb seq 1 type b\nfile incr.aof seq 1 type i\n";
    let files = directory(&[
        ("base.rdb", &base),
        ("incr.aof", &tail),
        ("appendonly.aof.manifest", manifest),
    ]);
    let (keyspace, report) = load(files.path(), None).unwrap();
    assert_eq!(keys(&keyspace), ["a=v", "b=v"]);
    assert_eq!(report.expired, 1);
}

#[test]
fn an_append_only_file_may_begin_with_an_rdb_file() {
    let tail = requests(&["SELECT 0", "APPEND a w"]);
    let both = [rdb(&[PREAMBLE, KEY]), tail.clone()].concat();
    assert_eq!(one(&both, None).unwrap().0, ["a=vw"]);
    // Without the AOF preamble flag, the file's name decides what the requests are.
    let unmarked = [rdb(&[KEY]), tail.clone()].concat();
    assert!(refused(&unmarked).contains("commands follow the RDB data"));
    for (name, expected, trailing_bytes) in
        [("x.aof", "a=vw", 0), ("x.rdb", "a=v", tail.len() as u64)]
    {
        let (keyspace, report) =
            load(&directory(&[(name, &unmarked)]).path().join(name), None).unwrap();
        assert_eq!(
            (keys(&keyspace), report.trailing_bytes),
            (vec![expected.to_owned()], trailing_bytes)
        );
    }
}

#[test]
fn aof_import_skips_an_unfinished_transaction_at_the_end_of_the_file() {
    let bytes = requests(&["SET a 1", "MULTI", "SET a 2"]);
    let whole = requests(&["SET a 1"]).len();
    let (keys, report) = one(&bytes, None).unwrap();
    assert_eq!(keys, ["a=1"]);
    assert_eq!(report.torn_bytes, (bytes.len() - whole) as u64);
    let manifest = b"file 1.base.aof seq 1 type b\nfile 1.incr.aof seq 1 type i\n";
    let files = directory(&[
        ("x.manifest", manifest),
        ("1.base.aof", &bytes),
        ("1.incr.aof", &requests(&["SET b 1"])),
    ]);
    let words = load(files.path(), None)
        .map(|_| ())
        .unwrap_err()
        .to_string();
    let expected = format!("1.base.aof: at byte {whole}: the file ends in the middle");
    assert!(words.contains(&expected), "{words}");
}

#[test]
fn a_directory_is_read_in_the_order_of_its_manifest() {
    let manifest = b"file 2.base.rdb seq 2 type b\nfile 1.incr.aof seq 1 type h\n\
                     file 2.incr.aof seq 2 type i\nfile 3.incr.aof seq 3 type i\n";
    let files = directory(&[
        ("x.manifest", manifest),
        ("2.base.rdb", &rdb(&[PREAMBLE, KEY])),
        ("2.incr.aof", &requests(&["APPEND a 1"])),
        ("3.incr.aof", b""),
    ]);
    let (keyspace, _) = load(files.path(), None).unwrap();
    assert_eq!(keys(&keyspace), ["a=v1"]);
    fs::remove_file(files.path().join("2.incr.aof")).unwrap();
    let missing = load(files.path(), None).map(|_| ()).unwrap_err();
    assert!(matches!(missing, TransferError::Read { .. }), "{missing}");
    fs::write(files.path().join("y.manifest"), manifest).unwrap();
    let two = load(files.path(), None).map(|_| ()).unwrap_err();
    assert!(two.to_string().contains("holds 2 manifests"), "{two}");
}

#[test]
fn a_request_that_cannot_be_replayed_is_named_in_the_error() {
    for (line, part) in [
        ("NONE x 0", "NONE cannot be replayed: ERR unknown command"),
        ("EVAL x", "EVAL cannot be replayed"),
        ("LPUSH a 1", "LPUSH cannot be replayed: WRONGTYPE"),
        (
            "SUBSCRIBE a",
            "SUBSCRIBE cannot be replayed: it is not valid in an append-only file",
        ),
        ("SELECT x", "SELECT cannot be replayed"),
    ] {
        let words = refused(&requests(&["SET a 1", line]));
        assert!(
            words.contains("file: at byte 27: ") && words.contains(part),
            "{line}: {words}"
        );
    }
    assert!(refused(b"hello").contains("at byte 0: this is no RDB file"));
    assert!(refused(b"REDIS0010\0\x01a").contains("the file ends in the middle"));
}

#[test]
fn a_key_of_an_unsupported_type_stays_skipped_through_later_aof_commands() {
    let bytes = requests(&[
        "SET replaced 1",
        "ARSET a 0 x",
        "RENAME a replaced",
        "COPY replaced copy",
        "TS.ADD document 1 1",
        "VADD reused VALUES 1 1 e",
        "VREM reused e",
        "APPEND reused 1",
    ]);
    let words = refused(&bytes);
    assert!(
        words.contains("at byte 34: the key \"a\" has the type array"),
        "{words}"
    );
    let source = directory(&[("file", &bytes)]);
    let mut loader = Loader::new(1, NOW, None).skip_unsupported(true);
    let mut progress = Progress::new("import", 1);
    loader
        .load(&source.path().join("file"), true, &mut progress)
        .unwrap();
    let outcome = loader.finish();
    assert_eq!(keys(&outcome.keyspace), ["reused=1"]);
    let expected = [
        ("keys of the type TS".into(), 1),
        ("keys of the type array".into(), 2),
    ];
    assert_eq!(outcome.report.not_kept, expected.into());
}

#[test]
fn a_library_that_does_not_compile_ends_the_import() {
    let words = refused(&rdb(&[b"\xf5\x0e#!lua name=a\n("]));
    assert!(
        words.contains("a library of functions cannot be loaded: ERR Error compiling"),
        "{words}"
    );
}

#[test]
fn the_report_counts_the_keys_and_commands_of_skipped_databases() {
    let aof = [
        rdb(&[PREAMBLE, b"\xfe\x01", KEY]),
        requests(&["SELECT 1", "SET b 1", "SET c 1"]),
    ];
    let (_, report) = one(&aof.concat(), Some(0)).unwrap();
    let expected = Elsewhere {
        keys: 1,
        requests: 2,
    };
    assert_eq!(report.elsewhere[&1], expected);
}

fn of_words(all: &[&[&str]]) -> Vec<u8> {
    let mut file = bytes::BytesMut::new();
    for words in all {
        kevy_proto::resp::encode_request(words.iter().map(|word| word.as_bytes()), &mut file);
    }
    file.into()
}

#[test]
fn scripts_in_an_append_only_file_run_and_keep_what_they_wrote_before_an_error() {
    const DOUBLE: &str = "redis.call('set', KEYS[1], redis.call('get', KEYS[1]) * 2)";
    const DIGEST: &str = "bc36778cdcc227a861049955cbf6edab4ec81510";
    let file = of_words(&[
        &["SET", "n", "3"],
        &["EVAL", DOUBLE, "1", "n"],
        &["EVALSHA", DIGEST, "1", "n"],
        &[
            "EVAL",
            "redis.call('select', 2) redis.call('publish', 'c', 'm') redis.call('set', 'far', ARGV[1])",
            "0",
            "x",
        ],
        &[
            "EVAL",
            "redis.call('set', 'half', 1) redis.call('lpush', 'n', 1) redis.call('del', 'n')",
            "0",
        ],
    ]);
    let (keys, report) = one(&file, None).unwrap();
    assert_eq!(keys, ["2/far=x", "half=1", "n=12"]);
    assert_eq!(report.failed_scripts.map(|(count, _)| count), Some(1));
    let unknown = of_words(&[&["EVAL", "redis.pcall('ts.add', 'k', 1, 1)", "0"]]);
    assert!(refused(&unknown).contains("the script calls ts.add"));
}

#[test]
fn an_unreadable_end_is_left_out_only_within_the_allowed_size() {
    let whole = of_words(&[&["SET", "a", "1"]]);
    let open = of_words(&[&["MULTI"], &["SET", "b", "1"]]);
    let directory = directory(&[("file", &[&whole[..], &open, &[0; 600]].concat())]);
    let tail = open.len() as u64 + 600;
    let load = |allowed| {
        let mut loader = Loader::new(1, NOW, None).allow_corrupt_tail(allowed);
        loader.load(
            &directory.path().join("file"),
            true,
            &mut Progress::new("import", 0),
        )?;
        Ok::<_, TransferError>(loader.finish())
    };
    let loaded = load(tail).unwrap();
    assert_eq!(
        (keys(&loaded.keyspace), loaded.report.corrupt_bytes),
        (vec!["a=1".into()], tail)
    );
    let refusal = load(tail - 1).map(drop).unwrap_err().to_string();
    assert!(
        refusal.contains(&format!("the last {tail} bytes")),
        "{refusal}"
    );
}
