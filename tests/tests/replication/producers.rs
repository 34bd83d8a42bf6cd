//! The entries that `XNACK` has released, and the message ids of idempotent producers, wherever a stream goes.
//!
//! `KEVY_BLESS=1` writes the samples anew, which must not happen once their format is released.

use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};
use std::fs;
use tempfile::TempDir;

/// The ids lie far ahead, so they do not expire.
fn fill(client: &mut Connection, key: &str) {
    for line in [
        "XADD KEY 9000000000000-0 n 0",
        "XCFGSET KEY IDMP-MAXSIZE 2",
        "XADD KEY IDMP p one * n 1",
        "XADD KEY IDMP p two * n 2",
        "XADD KEY IDMPAUTO p * n 3",
        "XADD KEY IDMP p two * n 2",
        "XGROUP CREATE KEY g 0",
        "XREADGROUP GROUP g worker STREAMS KEY >",
        "XNACK KEY g FAIL IDS 2 9000000000000-2 9000000000000-0",
        "XNACK KEY g SILENT IDS 1 9000000000000-1",
    ] {
        run(client, &line.replace("KEY", key));
    }
}

fn check(client: &mut Connection, key: &str) {
    let mut ask = |line: &str| client.run(&line.replace("KEY", key));
    let id = |seq: u8| Reply::bulk(&format!("9000000000000-{seq}"));
    let figures = [15, 17, 19, 21, 23, 25].map(|at| ask("XINFO STREAM KEY").items()[at].clone());
    assert_eq!(figures, [100, 2, 1, 2, 3, 1].map(Reply::Integer), "{key}");
    assert_eq!(ask("XINFO CONSUMERS KEY g").items().len(), 1);
    let claimed = ask("XREADGROUP GROUP g heir CLAIM 1000000000000 STREAMS KEY >");
    let claimed = claimed.items()[0].items()[1].items().iter();
    let claimed: Vec<_> =
        (claimed.map(|entry| (entry.items()[0].clone(), entry.items()[3].as_integer()))).collect();
    assert_eq!(
        claimed,
        [(id(2), Some(1)), (id(0), Some(1)), (id(1), Some(0))]
    );
    assert_eq!(ask("XADD KEY IDMP p two * n 2"), id(2));
    assert_eq!(ask("XADD KEY IDMPAUTO p * n 3"), id(3));
    assert_eq!(ask("XADD KEY IDMP p one * n 1"), id(4));
}

#[test]
fn they_survive_a_snapshot_the_log_and_a_dump_in_every_release() {
    let spec = || Spec::threads(2).durable();
    let server = spec().start();
    let mut client = server.connect();
    fill(&mut client, "saved");
    run(&mut client, "SAVE");
    fill(&mut client, "logged");
    let Reply::Bulk(payload) = client.run("DUMP logged") else {
        panic!("no payload");
    };
    assert_eq!(
        client.ask(&[&b"RESTORE"[..], b"restored", b"0", &payload]),
        Reply::ok()
    );
    let (_, written) = server.stop(Signal::TERM);

    let (sample, copy) = (
        repository().join("tests/data/streams-1"),
        TempDir::new().unwrap(),
    );
    let copy_all = |from: &std::path::Path, to: &std::path::Path| {
        fs::create_dir_all(to).unwrap();
        for file in from
            .read_dir()
            .unwrap()
            .flatten()
            .filter(|file| file.path().is_file())
        {
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    };
    if std::env::var_os("KEVY_BLESS").is_some() {
        copy_all(written.path(), &sample);
    }
    copy_all(&sample, copy.path());
    for directory in [written, copy] {
        let server = spec().start_in(directory);
        for key in ["saved", "logged", "restored"] {
            check(&mut server.connect(), key);
        }
    }
}

#[test]
fn they_survive_an_rdb_file_that_redis_7_0_loads_too() {
    let spec = || Spec::threads(2).arg("--save").arg("60 1");
    let server = spec().start();
    fill(&mut server.connect(), "s");
    let (_, written) = server.stop(Signal::TERM);
    let sample = repository().join("tests/data/rdb/streams-1.rdb");
    if std::env::var_os("KEVY_BLESS").is_some() {
        fs::copy(written.path().join("dump.rdb"), &sample).unwrap();
    }
    for file in [written.path().join("dump.rdb"), sample] {
        let directory = || {
            let directory = TempDir::new().unwrap();
            fs::copy(&file, directory.path().join("dump.rdb")).unwrap();
            directory
        };
        let (kevy, redis) = (
            spec().start_in(directory()),
            Redis::start_in(directory(), &[]),
        );
        check(&mut kevy.connect(), "s");
        assert_claimable_in_redis(&mut redis.connect(), "s");
    }
}

fn assert_claimable_in_redis(redis: &mut Connection, key: &str) {
    let claimed = redis.run(&format!("XAUTOCLAIM {key} g heir 1000000000000 0 JUSTID"));
    assert_eq!(claimed.items()[1].items().len(), 3, "{claimed:?}");
}

#[test]
fn they_survive_a_failover_and_a_redis_goes_on_following() {
    let (primary, replica, redis) = (
        Spec::threads(2).durable().start(),
        Spec::threads(3).durable().start(),
        Redis::start(),
    );
    let (mut client, mut followers) = (primary.connect(), [replica.connect(), redis.connect()]);
    fill(&mut client, "synced");
    for follower in &mut followers {
        run(follower, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        poll(|| {
            follower
                .run("INFO replication")
                .text()
                .contains("master_link_status:up")
                .then_some(())
        })
        .unwrap();
    }
    fill(&mut client, "streamed");
    run(&mut client, "SET done 1");
    for follower in &mut followers {
        poll(|| (follower.run("GET done") == Reply::bulk("1")).then_some(())).unwrap();
        run(follower, "REPLICAOF NO ONE");
    }
    for key in ["synced", "streamed"] {
        check(&mut followers[0], key);
        assert_claimable_in_redis(&mut followers[1], key);
    }
}
