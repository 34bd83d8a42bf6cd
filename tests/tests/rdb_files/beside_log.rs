//! A server with a log keeps the RDB file in its directory current, for the backup scripts that were written for Redis.

use super::directory;
use super::saving::{await_info, info};
use kevy_tests::contents::{assert_same, fill, run, state};
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Server, Spec};
use std::fs;
use std::path::Path;

const DUMP: &str = "dump.rdb";

/// A server with a log, in the directory that a Redis has left.
fn moved() -> Server {
    let (redis, data) = (Redis::start_in(directory(), &[]), directory());
    run(&mut redis.connect(), "SET balance old");
    run(&mut redis.connect(), "SAVE");
    let home = redis.connect().run("CONFIG GET dir").items()[1].text();
    fs::copy(Path::new(&home).join(DUMP), data.path().join(DUMP)).expect("it is saved");
    Spec::threads(3).durable().start_in(data)
}

/// A Redis that has loaded a copy of the RDB file in `data`.
fn restored(data: &Path) -> Redis {
    let copy = directory();
    fs::copy(data.join(DUMP), copy.path().join(DUMP)).expect("it is there");
    Redis::start_in(copy, &[])
}

#[test]
fn each_kind_of_save_updates_the_file_and_takes_a_snapshot() {
    let server = moved();
    let mut client = server.connect();
    let requests = [
        &["SAVE"][..],
        &["BGSAVE"],
        &["CONFIG", "SET", "save", "1 1"],
    ];
    for (request, saves) in requests.into_iter().zip(1..) {
        fill(&mut client, &format!("key:{saves}:"), 100);
        assert!(!matches!(client.ask(request), Reply::Error(_)));
        await_info(&mut client, "rdb_saves", &saves.to_string());
        assert_eq!(info(&mut client, "aof_rewrites"), saves.to_string());
        assert_eq!(info(&mut client, "rdb_changes_since_last_save"), "0");
        let redis = restored(server.directory());
        assert_same(&state(&mut redis.connect()), &state(&mut client));
    }
}

#[test]
fn a_rewrite_of_the_log_does_not_pass_for_a_save_of_the_file() {
    let server = moved();
    let mut client = server.connect();
    let before = client.run("LASTSAVE").integer();
    poll(|| (client.run("TIME").items()[0].text() != before.to_string()).then_some(())).unwrap();
    run(&mut client, "SET balance new");
    run(&mut client, "BGREWRITEAOF");
    await_info(&mut client, "aof_rewrites", "1");
    assert_eq!(client.run("LASTSAVE").integer(), before);
    assert_eq!(client.run("SAVE"), Reply::ok());
    assert!(client.run("LASTSAVE").integer() > before);
}

#[test]
fn the_log_stays_the_newest_data_after_a_save() {
    let server = moved();
    run(&mut server.connect(), "SAVE");
    run(&mut server.connect(), "SET balance new");
    let mut data = server.stop(Signal::KILL).1;
    let without_log = Spec::threads(2).arg("--save").arg("3600 1");
    for spec in [Spec::threads(2).durable(), without_log] {
        let mut server = spec.start_in(data);
        assert_eq!(server.connect().run("GET balance"), Reply::bulk("new"));
        assert!(!server.process().stderr().contains("Not loading"));
        data = server.stop(Signal::KILL).1;
    }
}

#[test]
fn a_failed_save_keeps_the_old_file_and_a_removed_file_is_not_written_again() {
    let server = moved();
    let mut client = server.connect();
    fs::create_dir(server.directory().join("dump.rdb.tmp")).unwrap();
    assert_eq!(client.run("SAVE").error(), "ERR");
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "err");
    assert_eq!(client.run("SET balance new"), Reply::ok());
    let old = restored(server.directory()).connect().run("GET balance");
    assert_eq!(old, Reply::bulk("old"));
    fs::remove_file(server.directory().join(DUMP)).unwrap();
    assert_eq!(client.run("SAVE"), Reply::ok());
    assert!(!server.directory().join(DUMP).exists());
}

#[test]
fn a_replica_updates_the_file_only_while_it_follows_its_primary() {
    let mut primary = Node::primary(2, "");
    let mut replica = Node::replica_of(&primary, "");
    let (data, mut client) = (replica.server().directory().to_owned(), replica.connect());
    run(&mut primary.connect(), "SET balance new");
    poll(|| (client.run("GET balance") == Reply::bulk("new")).then_some(())).unwrap();
    fs::write(data.join(DUMP), "").unwrap();
    poll(|| (client.run("SAVE") == Reply::ok()).then_some(())).unwrap();
    assert_eq!(
        restored(&data).connect().run("GET balance"),
        Reply::bulk("new")
    );
    primary.kill();
    replica.await_info("master_link_status", "down");
    assert!(client.run("BGSAVE").error().starts_with("NOMASTERLINK"));
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "err");
}

#[test]
fn a_member_updates_the_file_only_if_it_has_all_scopes() {
    let mut members = Members::start_with_scopes(3, 2, ("a:=a|b", ""), "");
    members.write(0, "SET a:1 v");
    members.await_reply(1, "GET a:1", |reply| *reply == Reply::bulk("v"));
    fs::write(members.directory(1).join(DUMP), "").unwrap();
    members.await_reply(1, "SAVE", |reply| *reply == Reply::ok());
    let redis = restored(members.directory(1));
    assert_eq!(redis.connect().run("GET a:1"), Reply::bulk("v"));

    members = Members::start_with_scopes(3, 1, ("a:=a, b:=b, c:=c", ""), "");
    members.write(0, "SET a:1 v");
    fs::write(members.directory(0).join(DUMP), "").unwrap();
    members.await_reply(
        0,
        "BGSAVE",
        |reply| matches!(reply, Reply::Error(text) if text.contains("no complete copy of scope")),
    );
}
