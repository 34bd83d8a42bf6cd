//! A server that finds Redis's files in its directory.

use super::newer::{assert_holds_sample, sample};
use super::{directory, succeeds, text};
use kevy_tests::connection::request;
use kevy_tests::contents::run;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

/// A new volume that holds a sample as `dump.rdb`.
fn with_dump(name: &str) -> TempDir {
    let data = directory();
    fs::create_dir(data.path().join("lost+found")).expect("the directory is writable");
    fs::copy(sample(name), data.path().join("dump.rdb")).expect("the directory is writable");
    data
}

fn refusal(directory: &Path) -> String {
    let ended = Spec::threads(2).durable().end_in(directory);
    assert_eq!(ended.code, Some(1));
    ended.stdout + &ended.stderr
}

#[test]
fn a_dump_is_loaded_once_and_left_untouched() {
    let server = Spec::threads(3)
        .durable()
        .start_in(with_dump("valkey-9.1.rdb"));
    assert_holds_sample(&mut server.connect());
    assert_eq!(server.connect().run("DEL string"), Reply::Integer(1));
    let (_, data) = server.stop(Signal::TERM);
    let server = Spec::threads(3).durable().start_in(data);
    assert_eq!(
        server.connect().run("EXISTS string list"),
        Reply::Integer(1)
    );
    let dump = fs::read(server.directory().join("dump.rdb")).expect("it is there");
    assert_eq!(dump, fs::read(sample("valkey-9.1.rdb")).expect("a sample"));
}

#[test]
fn a_dump_that_is_newer_than_the_data_gives_a_warning() {
    let spec = Spec::threads(1).durable();
    let (_, mut data) = spec
        .clone()
        .start_in(with_dump("redis-8.8.rdb"))
        .stop(Signal::TERM);
    let hour = Duration::from_hours(1);
    for (written, is_newer) in [
        (SystemTime::now() - hour, false),
        (SystemTime::now() + hour, true),
    ] {
        let dump = fs::File::open(data.path().join("dump.rdb")).expect("it is there");
        dump.set_modified(written).expect("it is ours");
        let mut server = spec.clone().start_in(data);
        assert_eq!(server.process().stderr().contains("Not loading"), is_newer);
        data = server.stop(Signal::TERM).1;
    }
}

#[test]
fn a_server_without_a_log_loads_a_dump_and_writes_nothing() {
    for threads in [1, 3] {
        let server = Spec::threads(threads).start_in(with_dump("redis-8.8.rdb"));
        for _ in 0..threads {
            assert_holds_sample(&mut server.connect());
        }
        assert!(!server.directory().join("kevy.layout").exists());
    }
}

#[test]
fn an_append_only_directory_takes_precedence_over_a_dump() {
    let data = with_dump("valkey-9.1.rdb");
    let log = data.path().join("appendonlydir");
    fs::create_dir(&log).expect("the directory is writable");
    fs::copy(sample("redis-8.8.aof"), log.join("1.incr.aof")).expect("the directory is writable");
    fs::write(log.join("a.manifest"), "file 1.incr.aof seq 1 type i\n")
        .expect("the directory is writable");
    let server = Spec::threads(2).durable().start_in(data);
    assert_eq!(server.connect().run("XLEN produced"), Reply::Integer(2));
}

#[test]
fn what_a_crash_left_of_a_load_never_counts() {
    let data = directory();
    let path = |name: &str| data.path().join(name);
    for name in [
        "kevy.importing",
        "1.shard-0.1.snapshot",
        "1.shard-7.1.snapshot",
    ] {
        fs::write(path(name), vec![b'x'; 100_000]).expect("the directory is writable");
    }
    let said = refusal(data.path());
    assert!(said.contains("an import into it was interrupted"), "{said}");
    fs::copy(sample("redis-8.8.rdb"), path("dump.rdb")).expect("the directory is writable");
    let server = Spec::threads(2).durable().start_in(data);
    assert_holds_sample(&mut server.connect());
    assert!(!server.directory().join("kevy.importing").exists());
    assert!(!server.directory().join("1.shard-7.1.snapshot").exists());

    // Without the marker, such files may be data whose layout was lost.
    let (_, data) = server.stop(Signal::TERM);
    fs::remove_file(data.path().join("kevy.layout")).expect("it is there");
    let said = refusal(data.path());
    assert!(
        said.contains("log or snapshot files but no kevy.layout"),
        "{said}"
    );
    assert!(data.path().join("1.shard-0.manifest").exists());
}

#[test]
fn a_dump_that_cannot_be_loaded_stops_the_start_and_can_be_imported_in_place() {
    let data = with_dump("redis-8.8-unsupported.rdb.gz");
    for _ in 0..2 {
        let said = refusal(data.path());
        assert!(said.contains("`kevy import --skip-unsupported`"), "{said}");
    }
    let (dump, dir) = (text(&data.path().join("dump.rdb")), text(data.path()));
    succeeds(&["import", &dump, "--dir", &dir, "--skip-unsupported"]);
    assert_holds_sample(&mut Spec::threads(2).durable().start_in(data).connect());
}

#[test]
fn a_new_volume_takes_an_import() {
    let data = directory();
    fs::create_dir(data.path().join("lost+found")).expect("the directory is writable");
    let source = text(&sample("valkey-9.1.rdb"));
    let said = succeeds(&["import", &source, "--dir", &text(data.path())]).stdout;
    assert_eq!(said, "imported 7 keys and 1 function libraries\n");
}

#[test]
fn the_dump_that_the_settings_name_is_loaded_and_a_log_that_redis_would_ignore_is_not() {
    let data = directory();
    fs::copy(sample("redis-8.8.rdb"), data.path().join("6379.rdb")).expect("a sample");
    fs::write(data.path().join("appendonly.aof"), "out of date")
        .expect("the directory is writable");
    let flags = [
        "--dbfilename",
        "6379.rdb",
        "--appendonly",
        "no",
        "--save",
        "60 1",
    ];
    let spec = flags
        .into_iter()
        .fold(Spec::threads(2).durable(), Spec::arg);
    assert_holds_sample(&mut spec.start_in(data).connect());
}

/// The directory of a Redis whose append-only file has `k` as "aof", and whose dump has it as "dump".
fn with_both_files() -> TempDir {
    let redis = Redis::start_in(directory(), &["--appendonly", "yes"]);
    run(&mut redis.connect(), "SET k aof");
    let redis = Redis::start_in(redis.stop(), &[]);
    run(&mut redis.connect(), "SET k dump");
    run(&mut redis.connect(), "SAVE");
    redis.stop()
}

fn set_modified(path: &Path, time: SystemTime) {
    let file = fs::File::open(path).expect("it is there");
    file.set_modified(time).expect("it is ours");
}

fn date_append_only_files(data: &Path, suffix: &str, time: SystemTime) {
    let files = data.join("appendonlydir").read_dir().expect("it is there");
    let paths = files.flatten().map(|file| file.path());
    for path in paths.filter(|path| text(path).ends_with(suffix)) {
        set_modified(&path, time);
    }
}

#[test]
fn the_dump_wins_if_it_was_begun_after_the_last_write_unless_appendonly_is_named() {
    let (now, hour) = (SystemTime::now(), Duration::from_hours(1));
    for (written, config, expected) in [
        (now - hour, "", "dump"),
        (now + hour, "", "aof"),
        (now - hour, "hz 10", "dump"),
        (now + hour, "hz 10", "aof"),
        (now - hour, "appendonly yes", "aof"),
        (now + hour, "appendonly no", "dump"),
    ] {
        let data = with_both_files();
        date_append_only_files(data.path(), "", now - hour);
        date_append_only_files(data.path(), ".incr.aof", written);
        // The dump's modification time does not count.
        set_modified(&data.path().join("dump.rdb"), now + 2 * hour);
        let mut spec = Spec::threads(1).durable();
        if !config.is_empty() {
            fs::write(data.path().join("redis.conf"), config).expect("it is writable");
            spec = spec.arg("--config").arg(data.path().join("redis.conf"));
        }
        let found = spec.start_in(data).connect().run("GET k");
        assert_eq!(found, Reply::bulk(expected), "{config:?} {written:?}");
    }
}

#[test]
fn the_start_is_refused_if_a_copy_has_hidden_which_of_redis_files_is_newer() {
    let data = with_both_files();
    let base = data.path().join("appendonlydir/appendonly.aof.1.base.rdb");
    fs::copy(sample("redis-8.8.rdb"), base).expect("a sample, which is older than the dump");
    date_append_only_files(data.path(), "", SystemTime::now() + Duration::from_hours(1));
    let said = refusal(data.path());
    assert!(said.contains("it is not clear whether dump.rdb"), "{said}");
}

#[test]
fn a_truncated_append_only_file_is_refused_under_aof_load_truncated_no() {
    let data = directory();
    let file = [&request(&["SET", "k", "v"])[..], b"*3\r\n$3\r\nSET"].concat();
    fs::write(data.path().join("appendonly.aof"), file).expect("the directory is writable");
    let spec = Spec::threads(1).durable();
    let strict = spec.clone().arg("--aof-load-truncated").arg("no");
    let said = strict.end_in(data.path()).stderr;
    assert!(said.contains("aof-load-truncated is no"), "{said}");
    assert_eq!(spec.start_in(data).connect().run("GET k"), Reply::bulk("v"));
}
