//! A full disk, made with `RLIMIT_FSIZE`. It also holds for the file behind standard error.

use crate::overload::set_limit;
use kevy_tests::connection::Connection;
use kevy_tests::members::Members;
use kevy_tests::process::{Process, Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec, bare_kevy};
use rustix::process::Resource;
use std::io::Write;
use std::process::Command;

const MISCONF: &str = "MISCONF Errors writing to the AOF file: File too large";

fn spec() -> Spec {
    Spec::threads(3).durable()
}

fn restarted_on_a_full_disk(is_torn: bool) -> Server {
    let server = spec().start();
    assert_eq!(server.connect().run("MSET a 1 b 2 c 3"), Reply::ok());
    assert_eq!(server.connect().run("PFADD seen x"), Reply::Integer(1));
    let (_, directory) = server.stop(Signal::TERM);
    if is_torn {
        let segment = directory.path().join("1.shard-0.3.log");
        let file = std::fs::File::options().append(true).open(segment);
        file.and_then(|mut file| file.write_all(b"torn"))
            .expect("the last segment");
    }
    spec().ulimit("-S -f 0").start_in(directory)
}

fn values(texts: [&str; 3]) -> Reply {
    Reply::Array(texts.map(Reply::bulk).into())
}

#[test]
fn a_start_on_a_full_disk_serves_reads_and_later_writes() {
    for is_torn in [false, true] {
        let mut server = restarted_on_a_full_disk(is_torn);
        let mut client = server.connect();
        assert_eq!(client.run("MGET a b c"), values(["1", "2", "3"]));
        assert_eq!(client.run("PFCOUNT seen"), Reply::Integer(1));
        for refused in [
            "SET a 9",
            "FLUSHALL",
            "SAVE",
            "REPLICAOF NO ONE",
            "WAITAOF 1 0 0",
        ] {
            assert_eq!(client.run(refused).error(), MISCONF, "{refused}");
        }
        let script = client.ask(&["EVAL", "return redis.call('DEL', 'b')", "0"]);
        assert!(script.error().starts_with(MISCONF), "{script:?}");
        let info = client.run("INFO persistence").text();
        assert!(
            info.contains("aof_last_write_status:err") && info.contains("\nloading:0"),
            "{info}"
        );

        set_limit(&mut server, Resource::Fsize, None);
        poll(|| (client.run("MSET a 4 b 5") == Reply::ok()).then_some(())).expect("writes resume");
        let server = spec().start_in(server.stop(Signal::TERM).1);
        assert_eq!(server.connect().run("MGET a b c"), values(["4", "5", "3"]));
    }
}

#[test]
fn a_server_that_never_had_room_stops_cleanly() {
    let (status, directory) = restarted_on_a_full_disk(true).stop(Signal::TERM);
    assert!(status.success(), "{status}");
    let server = spec().start_in(directory);
    assert_eq!(server.connect().run("MGET a b c"), values(["1", "2", "3"]));
}

#[test]
fn changes_stay_unsaved_after_a_failed_snapshot() {
    let mut server = Spec::threads(1).durable().start();
    let mut client = server.connect();
    set_limit(&mut server, Resource::Fsize, Some(50_000));
    // Even compressed, this exceeds the limit.
    assert_eq!(
        client.run("SETRANGE large 1999999 x"),
        Reply::Integer(2_000_000)
    );
    assert_eq!(client.run("SAVE").error(), "ERR");
    let info = client.run("INFO persistence").text();
    assert!(info.contains("rdb_changes_since_last_save:1\r"), "{info}");
    set_limit(&mut server, Resource::Fsize, None);
    assert_eq!(client.run("SAVE"), Reply::ok());
}

#[test]
fn nobody_waits_for_a_disk_that_fills_up_under_everysec() {
    let mut server = spec().start();
    let (mut writer, mut client) = (server.connect(), server.connect());
    assert_eq!(writer.run("MSET a 1 b 2 {a}c 3"), Reply::ok());
    set_limit(&mut server, Resource::Fsize, Some(10));
    writer.send(b"SET a 4\r\n").expect("it is sent");
    assert_eq!(writer.read_to_end().expect("it is disconnected"), b"");
    assert_eq!(client.run("MGET b {a}c b"), values(["2", "3", "2"]));
    for refused in ["GET a", "DBSIZE", "SET b 9"] {
        assert_eq!(client.run(refused).error(), MISCONF, "{refused}");
    }
    set_limit(&mut server, Resource::Fsize, None);
    poll(|| (client.run("SET b 5") == Reply::ok()).then_some(())).expect("writes resume");
    let server = spec().start_in(server.stop(Signal::KILL).1);
    assert_eq!(
        server.connect().run("MGET a b {a}c"),
        values(["4", "5", "3"])
    );
}

#[test]
fn the_log_goes_on_beyond_a_limit_on_the_size_of_files() {
    // 2 or 4 MB, by the shell's size of a block.
    let server = Spec::threads(1).durable().ulimit("-f 4096").start();
    let mut client = server.connect();
    assert_eq!(client.run("CONFIG SET appendfsync always"), Reply::ok());
    let value = "v".repeat(50_000);
    for key in 0..200 {
        assert_eq!(client.run(&format!("SET {key} {value}")), Reply::ok());
    }
    let (_, directory) = server.stop(Signal::KILL);
    let server = Spec::threads(1).durable().start_in(directory);
    assert_eq!(server.connect().run("DBSIZE"), Reply::Integer(200));
}

#[test]
fn the_log_goes_on_beyond_a_small_limit_on_the_size_of_files() {
    // 64 or 128 KiB, by the shell's size of a block.
    let server = Spec::threads(1).durable().ulimit("-f 128").start();
    let (mut client, value) = (server.connect(), "v".repeat(1000));
    for key in 0..300 {
        assert_eq!(client.run(&format!("SET {key} {value}")), Reply::ok());
    }
    let server = spec().start_in(server.stop(Signal::KILL).1);
    assert_eq!(server.connect().run("DBSIZE"), Reply::Integer(300));
}

#[test]
fn writes_succeed_until_their_own_bytes_reach_a_limit_which_the_error_names() {
    let mut server = Spec::threads(1).durable().start();
    let (mut client, value) = (server.connect(), "v".repeat(1000));
    set_limit(&mut server, Resource::Fsize, Some(100_000));
    for key in 0..90 {
        assert_eq!(client.run(&format!("SET {key} {value}")), Reply::ok());
    }
    assert!(
        client
            .try_ask(&["SET", "large", &value.repeat(10)])
            .is_err()
    );
    let log = server.process().stderr();
    assert!(
        log.contains("Raise the limit on the size of files"),
        "{log}"
    );
}

#[test]
fn a_member_with_scopes_that_starts_on_a_full_disk_refuses_failovers() {
    let mut members = Members::start_with_scopes(1, 3, ("bill:=a", ""), "");
    members.write(0, "SET bill:1 v");
    members.kill(0);
    let directory = members.directory(0);
    let mut limited = Command::new("sh");
    limited.env_clear().args([
        "-c",
        "ulimit -S -f 0 && exec \"$0\" --bind 127.0.0.1 --config kevy.toml --dir .",
    ]);
    limited
        .arg(bare_kevy().get_program())
        .current_dir(directory);
    let _member = Process::spawn("limited", limited, directory);
    let mut client = poll(|| Connection::connect(members.port(0)).ok()).expect("it listens");
    for line in [
        "SENTINEL FAILOVER mymaster",
        "SCOPE TAKEOVER bill:",
        "SCOPE LIST",
    ] {
        assert_eq!(
            client.run(line).error(),
            "LOADING this member is starting",
            "{line}"
        );
    }
}
