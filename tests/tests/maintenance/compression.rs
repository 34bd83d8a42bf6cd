//! Closed segments are compressed while a start, the scrub and replicas still read them.

use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec, run_kevy};
use std::fs::File;
use std::os::unix::fs::FileExt;

/// With values of 100 KB, these keys make a segment that is long enough to be compressed.
const KEYS: i64 = 200;
const SEGMENT: &str = "1.shard-0.2.log";

fn primary() -> Spec {
    Spec::threads(2)
        .durable()
        .arg("--replication-role")
        .arg("primary")
}

fn field(server: &Server, name: &str) -> String {
    let info = server.connect().run("INFO").text();
    let value = info
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().to_owned()
}

fn digest(server: &Server) -> Reply {
    server.connect().run("DEBUG DIGEST")
}

/// Writes the keys, closes their segment by a restart, and waits until it has shrunk.
fn fill_and_compress(server: Server, signal: Signal) -> Server {
    let mut client = server.connect();
    for key in (0..KEYS).map(|number| format!("{number:05}")) {
        assert_eq!(client.ask(&["SET", &key, &key.repeat(20_000)]), Reply::ok());
    }
    let expected = digest(&server);
    let server = primary().start_in(server.stop(signal).1);
    let length = || {
        server
            .directory()
            .join(SEGMENT)
            .metadata()
            .expect("it keeps its name")
            .len()
    };
    poll(|| (length() < 100_000).then_some(())).expect("the segment is compressed");
    let server = primary().start_in(server.stop(Signal::TERM).1);
    assert_eq!(digest(&server), expected);
    server
}

#[test]
fn a_compressed_segment_serves_a_partial_resync_the_scrub_and_the_history() {
    let follower = |primary: &Server| {
        Spec::threads(1)
            .durable()
            .arg("--replicaof")
            .arg(format!("127.0.0.1 {}", primary.port()))
    };
    let server = primary().start();
    let replica = follower(&server).start();
    server.connect().run("SET first 1");
    poll(|| (digest(&replica) == digest(&server)).then_some(())).unwrap();
    let (_, directory) = replica.stop(Signal::TERM);
    let server = fill_and_compress(server, Signal::TERM);
    let replica = follower(&server).start_in(directory);
    poll(|| (replica.connect().run("DBSIZE") == Reply::Integer(KEYS + 1)).then_some(())).unwrap();
    assert_eq!(
        (digest(&replica), &*field(&server, "sync_full")),
        (digest(&server), "0")
    );

    server.connect().run("CONFIG SET scrub-rate 1gb");
    poll(|| (field(&server, "scrub_passes") != "0").then_some(())).unwrap();
    assert_eq!(field(&server, "scrub_damaged_files"), "0");
    let logged = run_kevy(
        &[
            "log",
            server.directory().to_str().unwrap(),
            "--match",
            "00150",
        ],
        &[],
    );
    assert!(
        logged.code == Some(0) && logged.stdout.contains("SET 00150"),
        "{}",
        logged.stderr
    );
}

#[test]
fn a_repair_keeps_the_writes_before_the_damage_in_a_compressed_segment() {
    let (_, directory) = fill_and_compress(primary().start(), Signal::KILL).stop(Signal::KILL);
    let file = File::options()
        .write(true)
        .open(directory.path().join(SEGMENT))
        .unwrap();
    file.write_all_at(b"rot", file.metadata().unwrap().len() - 10)
        .unwrap();
    let damaged = std::fs::read(directory.path().join(SEGMENT)).unwrap();
    let refused = Spec::threads(2).durable().end_in(directory.path());
    assert!(
        refused.code == Some(1) && refused.stderr.contains(SEGMENT),
        "{refused:?}"
    );
    let repaired = run_kevy(
        &["check", "--repair", directory.path().to_str().unwrap()],
        &[],
    );
    assert_eq!(repaired.code, Some(0), "{repaired:?}");
    let server = primary().start_in(directory);
    let kept = repaired
        .stdout
        .split_whitespace()
        .find(|word| word.contains(".log.damaged-"))
        .unwrap();
    assert!(
        std::fs::read(server.directory().join(kept)).unwrap() == damaged,
        "{repaired:?}"
    );
    // The last block holds only a part of the last value.
    assert_eq!(server.connect().run("DBSIZE"), Reply::Integer(KEYS - 1));
}
