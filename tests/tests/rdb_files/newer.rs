//! Files of Redis 8.8 and Valkey 9.1 (`tests/data/rdb`), pipes, compressed files and libraries of functions.

use super::{directory, kevy, succeeds, text};
use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec, bare_kevy};
use std::fs::{self, File};
use std::path::PathBuf;
use tempfile::TempDir;

pub(super) fn sample(name: &str) -> PathBuf {
    repository().join("tests/data/rdb").join(name)
}

/// The strings and integers of a reply, however they are nested.
fn words(reply: &Reply) -> String {
    match (reply.as_items(), reply.as_integer()) {
        (Some(items), _) => items.iter().map(words).collect::<Vec<_>>().join(" "),
        (None, Some(number)) => number.to_string(),
        (None, None) => reply.text(),
    }
}

/// Checks what every sample holds.
pub(super) fn assert_holds_sample(connection: &mut Connection) {
    for (line, expected) in [
        ("FCALL seven 0", "7"),
        ("MGET string expiring", "value value"),
        ("PEXPIRETIME expiring", "4000000000000"),
        ("LRANGE list 0 -1", "a 1"),
        ("SMEMBERS set", "a"),
        ("ZSCORE zset a", "1.5"),
        ("HMGET hash a b", "1 2"),
        ("HPEXPIRETIME hash FIELDS 2 a b", "4000000000123 -1"),
        ("XRANGE stream - +", "1-1 f v 2-1 f w"),
        (
            "XREADGROUP GROUP group alice STREAMS stream 1-1",
            "stream 2-1 f w",
        ),
    ] {
        assert_eq!(words(&connection.run(line)), expected, "{line}");
    }
}

/// The data directory that an import makes, and what it says.
fn import(source: &str, flags: &[&str]) -> (TempDir, String) {
    let data = directory();
    let arguments = ["import", source, "--dir", &text(data.path())];
    let said = succeeds(&[&arguments, flags].concat()).stdout;
    (data, said)
}

#[test]
fn files_of_redis_8_are_imported() {
    for name in ["redis-8.8.rdb", "redis-8.8.aof"] {
        let (data, said) = import(&text(&sample(name)), &[]);
        assert!(
            said.starts_with("imported 8 keys and 1 function libraries"),
            "{said}"
        );
        let server = Spec::threads(2).durable().start_in(data);
        let mut connection = server.connect();
        assert_holds_sample(&mut connection);
        assert_eq!(connection.run("XLEN produced"), Reply::Integer(2));
        let info = connection.run("XINFO STREAM produced");
        assert_eq!(
            info.items()[16..18],
            [Reply::bulk("idmp-maxsize"), Reply::Integer(10)],
            "{name}"
        );
        assert_eq!(
            connection.run("XPENDING stream group 1-1 1-1 1").items()[0].items()[2],
            Reply::Integer(-1),
            "{name}"
        );
        let released = connection.run("XAUTOCLAIM stream group bob 1000000000000 0 JUSTID");
        assert_eq!(words(&released.items()[1]), "1-1", "{name}");
    }
}

#[test]
fn the_entries_read_of_a_group_are_limited_as_redis_8_did_when_it_logged_them() {
    let (files, mut log) = (directory(), fs::read(sample("redis-8.8.rdb")).unwrap());
    // The dump becomes the preamble of a log. A checksum of zero is not checked.
    let flag = log.windows(9).position(|of| of == b"aof-base\xc0").unwrap() + 9;
    log[flag] = 1;
    log.last_chunk_mut::<8>().unwrap().fill(0);
    for request in [
        "SELECT 0",
        "XADD new 1-1 f v",
        "XGROUP CREATE new g 0 ENTRIESREAD 9",
    ] {
        let words: Vec<_> = request
            .split(' ')
            .map(|word| format!("${}\r\n{word}\r\n", word.len()))
            .collect();
        log.extend(format!("*{}\r\n{}", words.len(), words.concat()).bytes());
    }
    let path = files.path().join("appendonly.aof");
    fs::write(&path, log).unwrap();
    let server = Spec::threads(2)
        .durable()
        .start_in(import(&text(&path), &[]).0);
    let groups = server.connect().run("XINFO GROUPS new");
    assert_eq!(
        groups.items()[0].items()[8..10],
        [Reply::bulk("entries-read"), Reply::Integer(1)]
    );
}

#[test]
fn files_of_valkey_9_are_imported() {
    for name in ["valkey-9.1.rdb", "valkey-9.1.aof"] {
        let (data, _) = import(&text(&sample(name)), &[]);
        assert_holds_sample(&mut Spec::threads(2).durable().start_in(data).connect());
    }
}

#[test]
fn a_type_that_kevy_lacks_is_refused_by_key_unless_it_is_skipped() {
    for name in ["redis-8.8-unsupported.rdb.gz", "redis-8.8-unsupported.aof"] {
        let (source, data) = (text(&sample(name)), directory());
        let refused = kevy(&["import", &source, "--dir", &text(data.path())]);
        let named = [
            ("sparse", "array"),
            ("array", "array"),
            ("vectors", "vectorset"),
        ]
        .map(|(key, kind)| format!("the key \"{key}\" has the type {kind}, which"));
        assert_eq!(refused.code, Some(1));
        assert!(
            named.iter().any(|part| refused.stderr.contains(part)),
            "{}",
            refused.stderr
        );
        let (data, said) = import(&source, &["--skip-unsupported"]);
        let left_out =
            "left out: 2 keys of the type array\nleft out: 1 keys of the type vectorset\n";
        assert!(
            said.starts_with("imported 7 keys") && said.ends_with(left_out),
            "{said}"
        );
        assert_holds_sample(&mut Spec::threads(2).durable().start_in(data).connect());
    }
}

#[test]
fn an_export_for_valkey_goes_through_gzip_and_pipes() {
    let (data, _) = import(&text(&sample("redis-8.8.rdb")), &[]);
    let (dir, files) = (text(data.path()), directory());
    let export = ["export", "--dir", &dir, "--target", "valkey", "--rdb"];
    let piped = bare_kevy().args(export).arg("-").output().expect("it runs");
    // As Valkey 9.1 writes the hash.
    let hash = b"\x16\x04hash\x02\x01a\xc0\x01\x7b\x40\x94\x52\xa3\x03\0\0\x01b\xc0\x02\xff\xff\xff\xff\xff\xff\xff\xff";
    assert!(piped.stdout.starts_with(b"VALKEY080"));
    assert!(piped.stdout.windows(hash.len()).any(|part| part == hash));

    let path = files.path().join("export.rdb.gz");
    succeeds(&[&export[..], &[&text(&path)]].concat());
    let from_pipe = || {
        let (data, mut command) = (directory(), bare_kevy());
        command.args(["import", "-", "--dir", &text(data.path())]);
        let ended = command
            .stdin(File::open(&path).expect("it is there"))
            .output()
            .expect("it runs");
        (
            data,
            ended.status.code(),
            String::from_utf8_lossy(&ended.stderr).into_owned(),
        )
    };
    let (data, code, _) = from_pipe();
    assert_eq!(code, Some(0));
    assert_holds_sample(&mut Spec::threads(2).durable().start_in(data).connect());

    let whole = fs::read(&path).expect("it is there");
    for (length, part) in [(whole.len() - 3, "cannot read -"), (0, "- is empty")] {
        fs::write(&path, &whole[..length]).expect("the directory is writable");
        let (data, code, said) = from_pipe();
        assert!(code == Some(1) && said.contains(part), "{said}");
        assert!(!data.path().join("kevy.layout").exists());
    }
}

#[test]
fn redis_loads_the_libraries_that_are_left() {
    let server = Spec::threads(2).durable().start();
    let mut connection = server.connect();
    for name in ["kept", "deleted"] {
        let code = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return 7 end)"
        );
        assert_eq!(
            connection.ask(&["FUNCTION", "LOAD", &code]),
            Reply::bulk(name)
        );
    }
    assert_eq!(connection.run("FUNCTION DELETE deleted"), Reply::ok());
    let (_, data) = server.stop(Signal::TERM);
    let files = directory();
    let rdb = text(&files.path().join("dump.rdb"));
    let said = succeeds(&["export", "--rdb", &rdb, "--dir", &text(data.path())]).stdout;
    assert_eq!(
        said,
        format!("exported 0 keys and 1 function libraries to {rdb} (RDB version 10)\n")
    );
    let redis = Redis::start_in(files, &[]);
    let mut connection = redis.connect();
    assert_eq!(connection.run("FCALL kept 0"), Reply::Integer(7));
    assert_eq!(
        connection.run("FCALL deleted 0").error(),
        "ERR Function not found"
    );
}
