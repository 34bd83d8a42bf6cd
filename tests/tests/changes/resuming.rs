//! A stored cursor goes on through restarts, snapshots and failovers, or gets an error.

use super::*;
use kevy_tests::members::{ASYNCHRONOUS, Members};
use kevy_tests::process::Signal;
use kevy_tests::replicas::{Node, await_same};

#[test]
fn a_cursor_survives_snapshots_kills_and_another_number_of_shards() {
    let mut node = Node::standalone(2, ON);
    let mut cursor = Reader::now(node.port(), "").cursor;
    let first = cursor.clone();
    for round in 0..6 {
        run_all(
            &mut node.connect(),
            &format!("RPUSH list {round}; SAVE; RPUSH list again"),
        );
        if round % 2 == 0 {
            node.kill();
        } else {
            node.stop();
        }
        node.set_threads(1 + round % 3);
        node.start_again();
        let mut reader = Reader::at(node.port(), &cursor, "");
        assert_eq!(
            effects(&reader.drain()),
            [&format!("RPUSH list {round}"), "RPUSH list again"]
        );
        cursor = reader.cursor;
    }
    assert_eq!(Reader::at(node.port(), &first, "").drain().len(), 12);
}

#[test]
fn a_cursor_before_the_history_gets_an_error() {
    let server = server();
    let cursor = Reader::now(server.port(), "").cursor;
    let mut writer = server.connect();
    run_all(
        &mut writer,
        "CONFIG SET history-seconds 0 repl-backlog-size 16kb",
    );
    for _ in 0..3 {
        writer.ask(&["SET", "k", &"v".repeat(100_000)]);
        run(&mut writer, "SAVE");
    }
    let error = poll(|| Reader::at(server.port(), &cursor, "").call().err()).unwrap();
    assert!(
        error.starts_with("CHANGESGONE") && error.ends_with("the cursor 0"),
        "{error}"
    );
}

#[test]
fn a_write_that_was_logged_without_the_setting_is_never_skipped() {
    let server = server();
    let (mut writer, mut reader) = (server.connect(), Reader::now(server.port(), "PREFIX in"));
    run_all(
        &mut writer,
        &format!(
            "SET out {}; CONFIG SET changes no; COPY out in; CONFIG SET changes yes",
            "x".repeat(200_000)
        ),
    );
    let error = reader.insist().unwrap_err();
    assert!(
        error.starts_with("CHANGESGONE") && error.contains("changes yes"),
        "{error}"
    );
    let events = Reader::at(server.port(), "0", "PREFIX in").drain();
    assert_eq!(events.last().unwrap().key.as_deref(), Some(&b"in"[..]));
}

#[test]
fn a_reader_of_all_keys_goes_on_after_a_restart_and_is_reset_elsewhere() {
    let mut primary = Node::primary(2, ON);
    let replica = Node::replica_of(&primary, ON);
    run(&mut primary.connect(), "MSET a 1 b 2 c 3 d 4");
    await_same(&primary, &replica);
    let mut reader = Reader::at(primary.port(), "0", "COUNT 3");
    assert_eq!(reader.insist().unwrap().len(), 3);
    let elsewhere = Reader::at(replica.port(), &reader.cursor, "").drain();
    assert_eq!((&*elsewhere[0].cause, elsewhere.len()), ("reset", 5));

    primary.stop();
    primary.start_again();
    let rest = Reader::at(primary.port(), &reader.cursor, "").drain();
    assert_eq!(
        rest.iter().map(|event| &*event.cause).collect::<Vec<_>>(),
        ["snapshot"; 2]
    );
}

#[test]
fn a_promotion_that_undoes_shown_writes_gives_an_error() {
    let mut primary = Node::primary(2, ON);
    let mut replica = Node::replica_of(&primary, ON);
    run(&mut primary.connect(), "SET kept 1");
    await_same(&primary, &replica);
    let mut reader = Reader::now(primary.port(), "");
    let common = reader.cursor.clone();
    replica.stop();
    run(&mut primary.connect(), "SET lost 1");
    assert_eq!(effects(&reader.drain()), ["SET lost 1"]);
    primary.kill();
    replica.start_again();
    run_all(
        &mut replica.connect(),
        "REPLICAOF NO ONE; SET other 1; SET other 2",
    );
    let error = Reader::at(replica.port(), &reader.cursor, "")
        .insist()
        .unwrap_err();
    assert!(error.starts_with("CHANGESLOST"), "{error}");
    assert_eq!(
        effects(&Reader::at(replica.port(), &common, "").drain()),
        ["SET other 1", "SET other 2"]
    );
}

#[test]
fn a_write_that_a_failover_undoes_is_never_shown_although_it_was_acknowledged() {
    let mut members = Members::start(3, 2, &format!("{ASYNCHRONOUS}{ON}"));
    members.write_everywhere("SET first 1");
    let old = members.primary();
    let mut reader = Reader::now(members.port(old), "");
    let others: Vec<_> = (0..3).filter(|member| *member != old).collect();
    others.iter().for_each(|member| members.kill(*member));
    // The primary may have lost its lease already. It then refuses the write.
    members.connect(old).run("SET undone 1");
    assert_eq!(reader.call().unwrap_or_default(), []);
    members.signal(old, Signal::STOP);
    others
        .iter()
        .for_each(|member| members.start_again(*member));
    members.write(members.primary_but(old), "SET later 1");
    members.signal(old, Signal::CONT);
    let new = members.primary_but(old);
    for member in [new, 3 - new - old] {
        let events = Reader::at(members.port(member), &reader.cursor, "").take(1);
        assert_eq!(effects(&events), ["SET later 1"]);
    }
}

#[test]
fn every_member_gives_the_same_events_and_cursors() {
    let members = Members::start(3, 2, ON);
    members.write_everywhere("SET first 1");
    let start = Reader::now(members.port(members.primary()), "").cursor;
    run_all(
        &mut members.connect(members.primary()),
        "CLIENT SETNAME app; MSET a 1 b 2 c 3 d 4; SADD s x; SPOP s",
    );
    let [a, b, c] = [0, 1, 2].map(|member| {
        let mut reader = Reader::at(members.port(member), &start, "");
        let events = reader.take(6).into_iter();
        let events: Vec<_> = events
            .map(|event| (event.id, event.effect, event.client.unwrap()))
            .collect();
        (events, reader.cursor)
    });
    assert_eq!((a.0.len(), &a), (6, &b));
    assert_eq!(a, c);
}

#[test]
fn readers_go_on_after_the_feed_was_off_for_a_moment() {
    let server = server();
    run(&mut server.connect(), "SET a 1");
    let mut reader = Reader::at(server.port(), "0", "");
    reader.drain();
    run_all(
        &mut server.connect(),
        "CONFIG SET changes no; SET b 2; CONFIG SET changes yes",
    );
    assert_eq!(effects(&reader.drain()), ["SET b 2"]);
    let mut all = effects(&Reader::at(server.port(), "0", "").drain());
    all.sort();
    assert_eq!(all, ["FLUSHALL", "SET a 1", "SET b 2"]);
}

#[test]
fn a_replica_whose_primary_has_the_feed_off_does_not_claim_to_have_nothing_new() {
    let primary = Node::primary(2, ON);
    let replica = Node::replica_of(&primary, ON);
    await_same(&primary, &replica);
    let cursor = Reader::now(replica.port(), "").cursor;
    run_all(&mut primary.connect(), "CONFIG SET changes no; SET k 1");
    await_same(&primary, &replica);
    for (cursor, options) in [(&*cursor, ""), (&cursor, "BLOCK 0"), ("0", "")] {
        let error = Reader::at(replica.port(), cursor, options)
            .call()
            .unwrap_err();
        assert!(
            error.starts_with("TRYAGAIN") && error.ends_with("the primary has changes yes"),
            "{error}"
        );
    }
}
