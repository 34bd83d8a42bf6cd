//! Requests that change the deadlines of fields, and arrive after those have passed.

use super::{SNAPSHOT, Scripted, await_replica, follow, redis, run_all};
use kevy_tests::contents::run;
use kevy_tests::process;
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;

/// Sends an `HPERSIST` that arrives after the deadline of three of its fields, of which the primary removes `gone`.
fn send_late_persist(primary: &mut Scripted) {
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is set");
    let passed = now.as_millis() - 60_000;
    primary.send(&format!(
        "SELECT 1; HSET h kept 1 gone 1 expired 1 live 1; HPEXPIREAT h {passed} FIELDS 3 kept gone expired; \
         HEXPIRE h 999 FIELDS 1 live; HPERSIST h FIELDS 4 kept gone expired live; HDEL h gone; SELECT 0"
    ));
}

fn await_stream(primary: &mut Scripted, kevy: &Node) {
    primary.send("SET later 1");
    let is_there = || (kevy.connect().run("GET later") == Reply::bulk("1")).then_some(());
    process::poll(is_there).expect("the stream is applied");
}

/// The times to live of the fields of [`send_late_persist`], in `hash`.
fn late_times(kevy: &Node, hash: &str) -> Vec<Reply> {
    let mut client = kevy.connect();
    run(&mut client, "SELECT 1");
    let times = client.run(&format!("HTTL {hash} FIELDS 4 kept gone expired live"));
    times.items().to_vec()
}

#[test]
fn a_cut_over_keeps_the_fields_of_a_late_persist_if_the_primary_does_not_answer() {
    let (mut kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    primary.attach(&kevy);
    primary.send_snapshot(SNAPSHOT.len());
    send_late_persist(&mut primary);
    await_stream(&mut primary, &kevy);
    run(&mut kevy.connect(), "REPLICAOF NO ONE");
    kevy.await_log("so they are kept: it does not answer", 1);
    for _ in 0..2 {
        assert_eq!(late_times(&kevy, "h"), [-1, -2, -1, -1].map(Reply::Integer));
        kevy.kill();
        kevy.start_again();
    }
}

#[test]
fn a_field_that_was_persisted_just_before_its_deadline_stays_although_the_request_arrives_late() {
    let (kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    primary.attach(&kevy);
    primary.send_snapshot(SNAPSHOT.len());
    send_late_persist(&mut primary);
    let _lookup = primary.answer("HEXISTS", b":0\r\n:1\r\n");
    let expected = [-1, -2, -2, -1].map(Reply::Integer);
    process::poll(|| (late_times(&kevy, "h") == expected).then_some(())).unwrap();
    await_stream(&mut primary, &kevy);
}

#[test]
fn a_field_that_a_paused_primary_has_not_removed_stays_expired_after_the_cut_over() {
    let (redis, mut primary) = redis(&["--enable-debug-command", "local"]);
    if matches!(primary.run("HTTL h FIELDS 1 f"), Reply::Error(_)) {
        return eprintln!("skipped: this redis-server has no deadlines of fields");
    }
    run_all(
        &mut primary,
        "DEBUG SET-ACTIVE-EXPIRE 0; CONFIG SET requirepass sesame",
    );
    let kevy = Node::primary(2, "");
    run(&mut kevy.connect(), "CONFIG SET masterauth sesame");
    follow(&kevy, redis.port());
    kevy.await_info("master_link_status", "up");
    run_all(
        &mut primary,
        "SELECT 1; HSET h kept 1 expired 1 live 1; HEXPIRE h 999 FIELDS 2 kept live; HPEXPIRE h 1 FIELDS 1 expired; \
         DEBUG SLEEP 0.01; HPERSIST h FIELDS 3 kept expired live",
    );
    await_replica(&mut primary);
    run(&mut primary, "CLIENT PAUSE 600000 WRITE");
    run(&mut kevy.connect(), "REPLICAOF NO ONE");
    assert_eq!(late_times(&kevy, "h"), [-1, -2, -2, -1].map(Reply::Integer));
}

#[test]
fn the_late_fields_of_a_new_deadline_are_asked_for_where_their_key_has_moved() {
    let (kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    primary.attach(&kevy);
    primary.send_snapshot(SNAPSHOT.len());
    primary.send(
        "HSET h kept 1 expired 1 live 1; HPEXPIREAT h 5 FIELDS 2 kept expired; \
         HPEXPIREAT h 70000000000000 FIELDS 3 kept expired live",
    );
    // The primary is ahead of its stream, and has nothing under the old name.
    let _first = primary.answer("HEXISTS", b":0\r\n:0\r\n");
    primary.send("RENAME h moved; MOVE moved 2; SWAPDB 1 2");
    let _second = primary.answer("HEXISTS", b":0\r\n:1\r\n");
    let mut client = kevy.connect();
    run(&mut client, "SELECT 1");
    let expected = [70_000_000_000_000, -2, 70_000_000_000_000].map(Reply::Integer);
    let mut times = || client.run("HPEXPIRETIME moved FIELDS 3 kept expired live");
    process::poll(|| (times().items() == expected).then_some(())).unwrap();
    assert_eq!(kevy.info("master_link_ambiguous_commands"), "0");
}

#[test]
fn a_valkey_may_rename_and_copy_a_hash_whose_fields_have_all_expired() {
    let (kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    primary.attach(&kevy);
    let (magic, rest) = SNAPSHOT.split_at(9);
    let snapshot = [magic, b"\xfa\x0avalkey-ver\x059.1.0", rest].concat();
    primary.write(&[format!("${}\r\n", snapshot.len()).as_bytes(), &snapshot].concat());
    primary.send(
        "HSET h expired 1 live 1; HPEXPIREAT h 5 FIELDS 1 expired; COPY h partial; HDEL h expired live; \
         COPY h x REPLACE; RENAME h y",
    );
    await_stream(&mut primary, &kevy);
    assert_eq!(kevy.connect().run("EXISTS h x y"), Reply::Integer(0));
    assert_eq!(kevy.info("master_link_ambiguous_commands"), "3");
}
