//! What one server replies to `CHANGES`.

use super::*;
use kevy_client::Options;
use kevy_tests::connection::request;
use kevy_tests::members::Members;
use kevy_tests::replicas::Node;
use kevy_tests::server::run_kevy;

#[test]
fn an_event_names_its_key_database_cause_and_client_in_both_protocols() {
    let server = server();
    let (mut writer, mut reader) = (server.connect(), Reader::now(server.port(), ""));
    let start = reader.cursor.clone();
    let before = writer.run("TIME").items()[0].text().parse::<i64>().unwrap() * 1000;
    run_all(
        &mut writer,
        "CLIENT SETNAME shop; SELECT 2; incrby n 5; PEXPIRE n 1",
    );
    let events = reader.take(3);
    let [counted, _, expired] = &events[..] else {
        panic!("{events:?}");
    };
    assert_eq!(effects(&events)[0], "SET n 5");
    assert_eq!(
        (counted.database, counted.key.as_deref()),
        (2, Some(&b"n"[..]))
    );
    assert_eq!(
        (&*counted.cause, counted.command.as_deref()),
        ("command", Some("INCRBY"))
    );
    assert!(counted.client.as_ref().unwrap().contains("name=shop") && counted.time_ms >= before);
    assert_eq!((&*expired.cause, &expired.client), ("expired", &None));
    assert_eq!(effects(&events)[2], "DEL n");

    let resp3 = Options::default().with_resp3();
    (reader.client, reader.cursor) = (
        Client::connect_with("127.0.0.1", server.port(), &resp3).unwrap(),
        start,
    );
    assert_eq!(reader.drain(), events);
}

#[test]
fn the_cursor_0_gives_a_reset_and_all_keys_before_the_changes() {
    let server = Spec::threads(3).durable().start();
    run_all(
        &mut server.connect(),
        "SET a 1; RPUSH b x y; SET other 1; CONFIG SET changes yes",
    );
    let mut reader = Reader::at(server.port(), "0", "PREFIX a PREFIX b COUNT 1");
    let reset = reader.call().unwrap();
    assert_eq!(
        (&*reset[0].cause, effects(&reset)),
        ("reset", vec!["FLUSHALL".into()])
    );
    run_all(&mut server.connect(), "APPEND a 2; SET other 2");
    let events = reader.drain();
    let (mut keys, causes) = (effects(&events), events.iter().map(|event| &*event.cause));
    keys[..3].sort();
    assert_eq!(keys, ["DEL b", "RPUSH b x y", "SET a 1", "APPEND a 2"]);
    assert!(causes.eq(["snapshot", "snapshot", "snapshot", "command"]));
}

#[test]
fn an_effect_never_depends_on_a_key_outside_the_prefixes() {
    let server = server();
    let (mut writer, mut reader) = (server.connect(), Reader::now(server.port(), "PREFIX in"));
    let long = "x".repeat(2000);
    run_all(
        &mut writer,
        &format!("SET out {long}; COPY out in1; SADD outset {long}; SUNIONSTORE in2 outset"),
    );
    run_all(&mut writer, "RENAME out in3; RENAME in1 out; MOVE in3 1");
    let mut seen = effects(&reader.drain());
    seen.retain(|effect| !effect.starts_with("DEL"));
    let expected =
        ["SET in1", "SADD in2", "SET in3", "SET in3"].map(|start| format!("{start} {long}"));
    assert_eq!(seen, expected);
}

#[test]
fn a_large_rename_comes_in_marked_pieces_without_their_deadline() {
    let server = server();
    let mut writer = server.connect();
    let elements = (0..3000).map(|number| format!("{number:0100}"));
    writer.ask(
        &["RPUSH".into(), "out".into()]
            .into_iter()
            .chain(elements)
            .collect::<Vec<String>>(),
    );
    let mut reader = Reader::now(server.port(), "PREFIX in");
    run(&mut writer, "RENAME out in");
    let events = reader.drain();
    let pieces = events.iter().filter(|event| event.effect[0] == b"RPUSH");
    assert!(pieces.clone().all(|event| event.cause == "staging"));
    assert_eq!(
        pieces.map(|event| event.effect.len() - 2).sum::<usize>(),
        3000
    );
    let renamed = events
        .iter()
        .find(|event| event.effect[0] == b"RENAME")
        .unwrap();
    assert_eq!(
        (&*renamed.cause, renamed.key.as_deref()),
        ("command", Some(&b"in"[..]))
    );
    assert!(events.iter().all(|event| event.effect[0] != b"PEXPIREAT"));
}

#[test]
fn a_transaction_is_whole_or_comes_in_marked_parts() {
    let server = server();
    let (mut writer, mut reader) = (server.connect(), Reader::now(server.port(), "COUNT 1"));
    run_all(
        &mut writer,
        "MULTI; SET a 1; SET b 2; SET c 3; EXEC; SET d 4",
    );
    assert_eq!(
        reader.replies().iter().map(Vec::len).collect::<Vec<_>>(),
        [3, 1]
    );

    let value = "v".repeat(1 << 20);
    run(&mut writer, "MULTI");
    for _ in 0..40 {
        writer.ask(&["RPUSH", "list", &value]);
    }
    run(&mut writer, "EXEC");
    let first = reader.call().unwrap();
    // The rest comes from the cursor alone, as it would on another member.
    let cursor = reader.cursor.clone();
    let rest = reader.replies();
    assert_eq!(Reader::at(server.port(), &cursor, "").replies(), rest);
    let parts =
        [&first, &rest[0], &rest[1]].map(|part| (part.len(), part.last().unwrap().is_partial));
    assert_eq!(parts, [(16, true), (16, true), (8, false)]);
}

#[test]
fn a_reader_of_values_gets_each_changed_key_once_as_it_is() {
    let server = server();
    let (mut writer, mut reader) = (server.connect(), Reader::now(server.port(), "VALUES"));
    run_all(
        &mut writer,
        "SET s a PXAT 4000000000000; APPEND s b; HSET h f 1; ZADD z 2 m; SET gone 1; DEL gone",
    );
    run_all(
        &mut writer,
        "RPUSH l x; RPUSH l y; SADD set m; XADD x 1-1 f v; JSON.SET j $ [1]; JSON.ARRAPPEND j $ 2",
    );
    let shown = |event: Change| {
        let (key, value) = (text(&event.key.unwrap()), event.value.unwrap());
        format!(
            "{key} {} {:?} {}",
            value.kind,
            value.deadline_ms,
            flat(&value.contents)
        )
    };
    let expected = [
        "s string Some(4000000000000) ab",
        "h hash None f 1",
        "z zset None m 2",
        "gone none None ",
        "l list None x y",
        "set set None m",
        "x stream None 1-1 f v",
        "j ReJSON-RL None [1,2]",
    ];
    assert_eq!(
        reader.drain().into_iter().map(shown).collect::<Vec<_>>(),
        expected
    );

    run_all(&mut writer, "FLUSHALL; SET k 1; SWAPDB 0 1");
    let last = reader.drain().split_off(2);
    let causes: Vec<_> = last
        .iter()
        .map(|event| (&*event.cause, event.database))
        .collect();
    assert_eq!(causes, [("reset", 0), ("snapshot", 1)]);
}

fn flat(reply: &Reply) -> String {
    if let Reply::Array(items) = reply {
        items.iter().map(flat).collect::<Vec<_>>().join(" ")
    } else {
        reply
            .as_bytes()
            .map_or_else(String::new, |bytes| text(bytes))
    }
}

#[test]
fn a_blocked_reader_is_woken_only_by_a_key_of_its_prefixes() {
    let server = server();
    let cursor = Reader::now(server.port(), "").cursor;
    let (mut writer, mut reader) = (server.connect(), server.connect());
    reader
        .send(&request(&[
            "CHANGES", &cursor, "PREFIX", "in", "BLOCK", "0",
        ]))
        .unwrap();
    run_all(&mut writer, "SET out 1; SET out 2; SET in 3");
    let reply = reader.read().unwrap();
    assert_eq!(reply.items()[1].items()[0].at("key").text(), "in");
}

#[test]
fn the_number_of_calls_is_bounded_and_a_closed_one_frees_its_place() {
    let server = server();
    let mut reader = Reader::now(server.port(), "");
    let mut blocked = Vec::new();
    let error = (0..200).find_map(|_| {
        let mut other = server.connect();
        other
            .send(&request(&["CHANGES", &reader.cursor, "BLOCK", "0"]))
            .unwrap();
        blocked.push(other);
        reader.call().err()
    });
    let error = error.unwrap();
    assert!(blocked.len() >= 32);
    assert!(
        error.starts_with("TRYAGAIN this server is serving 32 readers"),
        "{error}"
    );
    drop(blocked);
    assert_eq!(reader.insist(), Ok(Vec::new()));
}

#[test]
fn a_connection_that_reads_no_replies_gets_no_more_events() {
    let server = server();
    let (mut writer, cursor) = (server.connect(), Reader::now(server.port(), "").cursor);
    writer.ask(&["SET", "k", &"v".repeat(1 << 20)]);
    let mut stalled = server.connect();
    stalled
        .send(&request(&["CHANGES", &cursor]).repeat(200))
        .unwrap();
    stalled.send(&request(&["SET", "done", "1"])).unwrap();
    poll(|| (writer.run("EXISTS done").integer() == 1).then_some(())).unwrap();
    let answered = (0..200).filter(|_| stalled.read().unwrap().as_items().is_some());
    let count = answered.count();
    assert!((1..50).contains(&count), "{count}");
}

#[test]
fn a_readers_lag_is_shown_until_it_has_caught_up() {
    let node = Node::standalone(2, ON);
    let mut reader = Reader::now(node.port(), "");
    run_all(&mut node.connect(), "SET a 1; SET b 2; SET c 3");
    node.await_info("changes_max_lag", "3");
    assert!(
        node.connect()
            .run("CLIENT LIST")
            .text()
            .contains(" changes-lag=3 changes-lag-ms=")
    );
    let status = run_kevy(&["status", &format!("127.0.0.1:{}", node.port())], &[]);
    assert!(status.stdout.contains(": 1. The slowest is "), "{status:?}");
    reader.drain();
    node.await_info("changes_max_lag", "0");
    drop(reader);
    node.await_info("changes_readers", "0");
}

#[test]
fn each_refusal_says_what_to_do() {
    let (off, on) = (Spec::threads(1).durable().start(), server());
    let without_log = Spec::threads(1).arg("--changes").arg("yes").start();
    let scoped = Members::start_with_scopes(3, 1, ("a:=a|b", ""), ON);
    let foreign = format!("CHANGES {:032x}-7", 1);
    for (port, line, words) in [
        (off.port(), "CHANGES $", "CONFIG SET changes yes"),
        (without_log.port(), "CHANGES $", "CONFIG SET appendonly yes"),
        (scoped.port(0), "CHANGES $", "scopes"),
        (on.port(), "CHANGES 17", "ERR invalid cursor: use $"),
        (on.port(), "CHANGES $ COUNT 0", "COUNT must be > 0"),
        (on.port(), "CHANGES $ BLOCK -1", "negative"),
        (on.port(), "CHANGES $ PREFIX", "syntax error"),
        (
            on.port(),
            &foreign,
            "CHANGESLOST the cursor is from other data",
        ),
    ] {
        let reply = Connection::connect(port).unwrap().run(line);
        assert!(reply.error().contains(words), "{line}: {reply:?}");
    }
}
