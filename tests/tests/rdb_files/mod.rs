//! Keys come from Redis and go back: its RDB files of every type and encoding, its append-only directories and files, and
//! the RDB files that kevy exports. redis-server writes and reads them; each key is compared by commands.

mod at_start;
mod backup;
mod beside_log;
mod newer;
mod saving;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use kevy_tests::clients::tool;
use kevy_tests::connection::Connection;
use kevy_tests::contents::{State, assert_same, fill, run, state};
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Ended, Redis, Spec, run_kevy};
use tempfile::TempDir;

fn directory() -> TempDir {
    TempDir::new().expect("a temporary directory")
}

fn text(path: &Path) -> String {
    path.to_str()
        .expect("a path of plain characters")
        .to_owned()
}

// ---- encodings -------------------------------------------------------------------------------------------------------

/// Sets Redis's limits so that the next values are in other encodings.
fn configure(connection: &mut Connection, limits: &[(&str, &str)]) {
    for (name, value) in limits {
        assert_eq!(
            connection.ask(&["CONFIG", "SET", name, value]),
            Reply::ok(),
            "{name}"
        );
    }
}

const TABLES: &[(&str, &str)] = &[
    ("list-max-listpack-size", "2"),
    ("set-max-intset-entries", "0"),
    ("hash-max-listpack-entries", "0"),
    ("zset-max-listpack-entries", "0"),
    ("stream-node-max-entries", "2"),
];

const COMPACT: &[(&str, &str)] = &[
    ("list-max-listpack-size", "-5"),
    ("set-max-intset-entries", "100000"),
    ("hash-max-listpack-entries", "100000"),
    ("hash-max-listpack-value", "100000"),
    ("zset-max-listpack-entries", "100000"),
    ("stream-node-max-entries", "0"),
];

/// All that Redis 7.0 has.
const ENCODINGS: [&str; 9] = [
    "embstr",
    "hashtable",
    "int",
    "intset",
    "listpack",
    "quicklist",
    "raw",
    "skiplist",
    "stream",
];

/// In which encodings the keys are.
fn encodings(connection: &mut Connection, keys: &State) -> String {
    let mut found = BTreeSet::new();
    for key in keys.keys() {
        let reply = connection.ask(&[&b"OBJECT"[..], b"ENCODING", key]);
        let Reply::Bulk(name) = reply else {
            panic!("{reply:?} is no encoding");
        };
        found.insert(String::from_utf8_lossy(&name).into_owned());
    }
    found.into_iter().collect::<Vec<_>>().join(" ")
}

// ---- steps -----------------------------------------------------------------------------------------------------------

fn kevy(arguments: &[&str]) -> Ended {
    run_kevy(arguments, &[])
}

fn succeeds(arguments: &[&str]) -> Ended {
    let ended = kevy(arguments);
    assert_eq!(ended.code, Some(0), "{arguments:?}: {}", ended.stderr);
    ended
}

/// Imports `source`, and returns what a kevy with `threads` shards shows of it, and what the import said.
fn imported(source: &Path, threads: u16) -> (State, String) {
    let data = directory();
    let (source, dir) = (text(source), text(data.path()));
    let arguments = ["import", &source, "--dir", &dir];
    let said = succeeds(&arguments).stdout;
    let server = Spec::threads(threads).durable().start_in(data);
    (state(&mut server.connect()), said)
}

/// What the Redis shows that is started with these files.
fn reloaded(directory: TempDir, arguments: &[&str]) -> (State, TempDir) {
    let redis = Redis::start_in(directory, arguments);
    let shown = state(&mut redis.connect());
    (shown, redis.stop())
}

fn await_rewrite(connection: &mut Connection) {
    let is_over = || {
        let Reply::Bulk(info) = connection.run("INFO persistence") else {
            panic!("INFO is a text");
        };
        let info = String::from_utf8_lossy(&info).into_owned();
        let quiet = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
        quiet.iter().all(|line| info.contains(line)).then_some(())
    };
    poll(is_over).expect("the rewrite ends");
}

// ---- RDB files -------------------------------------------------------------------------------------------------------

fn an_rdb_file_is_imported(compression: &str, threads: u16) {
    let redis = Redis::start_in(directory(), &["--rdbcompression", compression]);
    let mut connection = redis.connect();
    fill(&mut connection, "usual:", 700);
    configure(&mut connection, TABLES);
    fill(&mut connection, "tables:", 300);
    configure(&mut connection, COMPACT);
    fill(&mut connection, "compact:", 700);
    run(&mut connection, "SAVE");
    let expected = state(&mut connection);
    assert_eq!(encodings(&mut connection, &expected), ENCODINGS.join(" "));
    let files = redis.stop();
    let (found, said) = imported(&files.path().join("dump.rdb"), threads);
    assert_same(&found, &expected);
    assert_eq!(said, format!("imported {} keys\n", expected.len()));
}

#[test]
fn an_rdb_file_with_every_type_and_encoding_is_imported() {
    an_rdb_file_is_imported("yes", 3);
}

#[test]
fn an_rdb_file_without_compression_is_imported() {
    an_rdb_file_is_imported("no", 1);
}

#[test]
fn redis_loads_what_kevy_exports() {
    let server = Spec::threads(2).durable().start();
    let mut connection = server.connect();
    fill(&mut connection, "kevy:", 700);
    run(&mut connection, "SET gone v PX 1");
    let (status, data) = server.stop(Signal::TERM);
    assert!(status.success(), "{status}");
    let files = directory();
    let path = files.path().join("export.rdb");
    let (rdb, dir) = (text(&path), text(data.path()));
    let said = succeeds(&["export", "--rdb", &rdb, "--dir", &dir]).stdout;
    let server = Spec::threads(2).durable().start_in(data);
    let expected = state(&mut server.connect());
    let count = expected.len();
    assert_eq!(
        said,
        format!("exported {count} keys to {rdb} (RDB version 10)\n")
    );

    let check = Command::new(tool("redis-check-rdb"))
        .arg(&path)
        .output()
        .expect("it runs");
    let words = String::from_utf8_lossy(&check.stdout).into_owned();
    assert!(
        check.status.success() && words.contains("RDB looks OK"),
        "{words}"
    );
    assert!(words.contains(&format!("{count} keys read")), "{words}");
    let (found, files) = reloaded(files, &["--dbfilename", "export.rdb"]);
    assert_same(&found, &expected);
    // And back again.
    let (again, _) = imported(&files.path().join("export.rdb"), 1);
    assert_same(&again, &expected);
}

#[test]
fn deadlines_of_fields_come_back() {
    let server = Spec::threads(1).durable().start();
    let mut connection = server.connect();
    for line in [
        "HSET hash a 1 b 2 c 3",
        "HPEXPIREAT hash 4000000000123 FIELDS 2 a b",
    ] {
        run(&mut connection, line);
    }
    let (_, data) = server.stop(Signal::TERM);
    let files = directory();
    let rdb = text(&files.path().join("export.rdb"));
    let said = succeeds(&["export", "--rdb", &rdb, "--dir", &text(data.path())]).stdout;
    assert_eq!(said, format!("exported 1 keys to {rdb} (RDB version 12)\n"));
    let data = directory();
    succeeds(&["import", &rdb, "--dir", &text(data.path())]);
    let server = Spec::threads(2).durable().start_in(data);
    let found = server.connect().run("HPEXPIRETIME hash FIELDS 3 a b c");
    let at = Reply::Integer(4_000_000_000_123);
    assert_eq!(
        found,
        Reply::Array(vec![at.clone(), at, Reply::Integer(-1)])
    );
}

// ---- append-only files -----------------------------------------------------------------------------------------------

/// Changes of many kinds, some of them over several keys and in transactions.
fn change(connection: &mut Connection) {
    fill(connection, "later:", 300);
    for line in [
        "MULTI",
        "SET m 1",
        "INCR m",
        "RENAME later:string renamed",
        "DEL first:string",
        "EXEC",
        "SET volatile v EX 100000",
        "GETEX volatile PERSIST",
        "EXPIRE later:number 0",
        "SPOP later:300:set 5",
        "LMOVE later:300:list first:300:list LEFT RIGHT",
        "SUNIONSTORE union first:3:set later:300:set",
        "SORT first:300:shorts ALPHA STORE sorted",
        "XAUTOCLAIM later:300:stream g carol 0 0 COUNT 5",
        // Not past what the group has read: Redis 7.0 would count trimmed entries in its lag.
        "XTRIM first:300:stream MAXLEN ~ 190",
        // Her one pending entry is deleted, so Redis 7.0 would lose her when it reads a rewritten file; Redis 8 does not.
        "XREADGROUP GROUP g alice STREAMS first:3:stream >",
        "INCRBYFLOAT float 1.5",
        "LMPOP 1 later:3:list LEFT COUNT 2",
        "PUBLISH channel message",
    ] {
        run(connection, line);
    }
}

fn an_append_only_directory_is_imported(preamble: &str, base: &str) {
    let arguments = [
        "--appendonly",
        "yes",
        "--aof-use-rdb-preamble",
        preamble,
        "--aof-timestamp-enabled",
        "yes",
    ];
    let redis = Redis::start_in(directory(), &arguments);
    let mut connection = redis.connect();
    fill(&mut connection, "first:", 300);
    if preamble == "no" {
        // Requests cannot say that a deleted entry is pending.
        run(&mut connection, "XACK first:3:stream g 1-2");
        run(&mut connection, "XACK first:300:stream g 1-2");
    }
    run(&mut connection, "BGREWRITEAOF");
    await_rewrite(&mut connection);
    change(&mut connection);
    // Not what Redis 7.0 itself reads from its files: it forgets how many entries a group has read.
    let expected = state(&mut connection);
    let files = redis.stop();
    let log = files.path().join("appendonlydir");
    let (found, _) = imported(&log, 3);
    assert_same(&found, &expected);

    // As it was before Redis 7: one file, beginning with an RDB file or not.
    let single = files.path().join("single.aof");
    let parts = [base, "appendonly.aof.2.incr.aof"];
    let parts = parts.map(|name| fs::read(log.join(name)).expect("Redis has written it"));
    fs::write(&single, parts.concat()).expect("the directory is writable");
    let (found, _) = imported(&single, 1);
    assert_same(&found, &expected);

    // A tail that was cut off is left out, and told of.
    let last = log.join("appendonly.aof.2.incr.aof");
    let whole = fs::read(&last).expect("Redis has written it");
    let torn = [
        &whole[..],
        b"*1\r\n$5\r\nMULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\nm\r\n$1\r\n9\r\n",
    ]
    .concat();
    fs::write(&last, torn).expect("the directory is writable");
    let (found, said) = imported(&log, 2);
    assert_same(&found, &expected);
    assert!(
        said.contains("left out: 42 bytes of an unfinished"),
        "{said}"
    );
}

#[test]
fn an_append_only_directory_with_an_rdb_base_is_imported() {
    an_append_only_directory_is_imported("yes", "appendonly.aof.2.base.rdb");
}

#[test]
fn an_append_only_directory_of_requests_is_imported() {
    an_append_only_directory_is_imported("no", "appendonly.aof.2.base.aof");
}

// ---- what is refused -------------------------------------------------------------------------------------------------

#[test]
fn databases_keep_their_numbers_there_and_back() {
    let redis = Redis::start();
    let mut connection = redis.connect();
    let states = |connection: &mut Connection| {
        [0, 5, 15].map(|database| {
            run(connection, &format!("SELECT {database}"));
            state(connection)
        })
    };
    for database in [0, 5, 15] {
        run(&mut connection, &format!("SELECT {database}"));
        fill(&mut connection, "", 20 + database);
    }
    run(&mut connection, "SAVE");
    let expected = states(&mut connection);
    let server = Spec::threads(3).durable().start_in(redis.stop());
    let imported = states(&mut server.connect());
    let (data, files) = (server.stop(Signal::TERM).1, directory());
    let rdb = text(&files.path().join("dump.rdb"));
    succeeds(&["export", "--rdb", &rdb, "--dir", &text(data.path())]);
    let exported = states(&mut Redis::start_in(files, &[]).connect());
    for (at, expected) in expected.iter().enumerate() {
        assert_same(&imported[at], expected);
        assert_same(&exported[at], expected);
    }
}

#[test]
fn one_database_can_be_chosen() {
    let redis = Redis::start_in(directory(), &["--databases", "16"]);
    let mut connection = redis.connect();
    for line in ["SET zero 0", "SELECT 5", "SET five 5", "SET six 6"] {
        run(&mut connection, line);
    }
    run(&mut connection, "SAVE");
    let files = redis.stop();
    let (source, data) = (text(&files.path().join("dump.rdb")), directory());
    let dir = text(data.path());
    let chosen = succeeds(&["import", &source, "--dir", &dir, "--database", "5"]);
    assert_eq!(
        chosen.stdout,
        "imported 2 keys\nleft out: database 0: 1 keys\n"
    );
}

#[test]
fn nothing_is_overwritten() {
    let redis = Redis::start();
    run(&mut redis.connect(), "SET key value");
    run(&mut redis.connect(), "SAVE");
    let files = redis.stop();
    let source = text(&files.path().join("dump.rdb"));
    let data = directory();
    let dir = text(data.path());
    let into = ["import", &source, "--dir", &dir];
    succeeds(&into);
    let again = kevy(&into);
    assert_eq!(again.code, Some(1));
    assert!(again.stderr.contains("is not empty"), "{}", again.stderr);
    let export = kevy(&["export", "--rdb", &source, "--dir", &dir]);
    assert_eq!(export.code, Some(1));
    assert!(
        export.stderr.contains("exists already"),
        "{}",
        export.stderr
    );
    let nothing = directory();
    let export = kevy(&["export", "--rdb", "new.rdb", "--dir", &text(nothing.path())]);
    assert_eq!(export.code, Some(1));
    assert!(
        export.stderr.contains("holds no kevy data"),
        "{}",
        export.stderr
    );
}

#[test]
fn what_cannot_be_read_leaves_no_data_directory() {
    let redis = Redis::start();
    fill(&mut redis.connect(), "", 10);
    run(&mut redis.connect(), "SAVE");
    let files = redis.stop();
    let path = files.path().join("dump.rdb");
    let whole = fs::read(&path).expect("Redis has written it");
    let mut changed = whole.clone();
    changed[whole.len() - 12] ^= 1;
    for (bytes, part) in [
        (&whole[..whole.len() / 2], "the file ends in the middle"),
        (&changed[..], "dump.rdb: at byte "),
        (
            b"REDIS0001\xff",
            "RDB version 1: kevy reads those of Redis from 2",
        ),
        (b"something else", "this is no RDB file"),
    ] {
        fs::write(&path, bytes).expect("the directory is writable");
        let data = directory();
        let ended = kevy(&["import", &text(&path), "--dir", &text(data.path())]);
        assert_eq!(ended.code, Some(1), "{part}");
        assert!(ended.stderr.contains(part), "{}", ended.stderr);
        let left = data.path().read_dir().expect("it is there");
        let left: Vec<_> = left
            .map(|entry| entry.expect("an entry").file_name())
            .collect();
        assert_eq!(left, ["kevy.lock"]);
    }
}

#[test]
fn a_wrong_command_line_exits_with_two() {
    for arguments in [
        &["import"][..],
        &["import", "dump.rdb"],
        &["import", "dump.rdb", "--dir", "d", "--threads", "2"],
        &["import", "dump.rdb", "--dir", "d", "--database", "x"],
        &["export", "--dir", "d"],
        &["export", "--rdb", "f"],
        &["--dir", "d", "import", "dump.rdb", "--dir", "e"],
    ] {
        assert_eq!(kevy(arguments).code, Some(2), "{arguments:?}");
    }
    let missing = kevy(&["import", "missing.rdb", "--dir", "d"]);
    assert_eq!(missing.code, Some(1));
    assert!(
        missing.stderr.contains("cannot read missing.rdb"),
        "{}",
        missing.stderr
    );
}
