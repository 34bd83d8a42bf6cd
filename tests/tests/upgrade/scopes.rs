//! The directories that clusters with scopes of release 0.1.0 left keep every key (`tests/data/scopes-0.1.0/README.md`).

use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::members::Members;
use kevy_tests::process::Signal;
use kevy_tests::reply::{self, Reply};
use kevy_tests::server::Spec;
use std::collections::BTreeSet;
use std::fs;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// A read whose first argument is its key, and the reply as [`shown`].
type Read = (&'static str, &'static str);

/// What only the writer had, apart from its numbered keys.
const WRITER: [Read; 10] = [
    ("GET bill:string", "writer"),
    ("PEXPIRETIME bill:string", "-1"),
    ("GET bill:expiring", "writer"),
    ("PEXPIRETIME bill:expiring", "4000000000000"),
    ("LRANGE bill:list 0 -1", "[x y z]"),
    ("HGETALL bill:hash", "[f v]"),
    ("SMEMBERS bill:set", "[m]"),
    ("ZRANGE bill:zset 0 -1 WITHSCORES", "[one 1.5 two 2]"),
    ("XRANGE bill:stream - +", "[[1-1 [f v]] [2-1 [f w]]]"),
    ("XPENDING bill:stream g", "[1 1-1 1-1 [[alice 1]]]"),
];
const NUMBERED_KEYS: usize = 20;
/// The writer's values of the keys that the fallback wrote too.
const CONTESTED: [Read; 2] = [
    ("GET bill:both", "writer"),
    ("LRANGE bill:retyped 0 -1", "[writer]"),
];
const FALLBACK: [Read; 3] = [
    ("GET bill:both", "fallback"),
    ("HGETALL bill:retyped", "[by fallback]"),
    ("GET bill:new", "fallback"),
];
/// Written to find the writer of `bill:`.
const PROBE: &str = "bill:probe";

fn upgrade(fixture: &str, handback: &str) -> Members {
    open(
        &format!("scopes-0.1.0/{fixture}"),
        "kevy scopes 1",
        handback,
    )
}

fn open(fixture: &str, format: &str, handback: &str) -> Members {
    let fixture = repository().join("tests/data").join(fixture);
    let mut members = Members::new(3, 2, "[persistence]\nappendfsync = \"always\"\n");
    let handback = format!("handback = \"{handback}\"\n");
    members.set_scopes("bill:=a|b, own:=a, auth:=c", &handback);
    for index in [A, B, C] {
        let directory = fixture.join(Members::name(index).to_string());
        for file in fs::read_dir(directory).expect("a fixture") {
            let file = file.expect("a file");
            let to = members.directory(index).join(file.file_name());
            fs::copy(file.path(), to).expect("a copy");
        }
        assert_eq!(format_line(&members, index), format);
    }
    members.start_all()
}

fn format_line(members: &Members, index: usize) -> String {
    let file = fs::read(members.directory(index).join("scopes.meta")).expect("a scopes.meta");
    let text = String::from_utf8_lossy(kevy_proto::slotted::content(&file));
    text.lines().next().expect("a line").to_owned()
}

fn shown(reply: &Reply) -> String {
    if let Some(items) = reply.as_items() {
        let items: Vec<_> = items.iter().map(shown).collect();
        format!("[{}]", items.join(" "))
    } else if let Some(number) = reply.as_integer() {
        number.to_string()
    } else if let Reply::Bulk(_) = reply {
        reply.text()
    } else {
        format!("{reply:?}")
    }
}

/// Checks the reads, and returns their keys.
fn assert_reads(client: &mut Connection, reads: &[Read]) -> BTreeSet<String> {
    let check = |(line, expected): &Read| {
        assert_eq!(shown(&client.run(line)), *expected, "{line}");
        line.split(' ').nth(1).expect("a key").to_owned()
    };
    reads.iter().map(check).collect()
}

fn keys(client: &mut Connection, pattern: &str) -> BTreeSet<String> {
    let found = client.ask(&["KEYS", pattern]);
    found.items().iter().map(Reply::text).collect()
}

/// Checks that `bill:` consists of the writer's own keys, the probe and `rest`.
fn assert_scope(members: &Members, index: usize, rest: &[Read]) {
    let mut client = members.connect(index);
    let mut expected = assert_reads(&mut client, &[&WRITER, rest].concat());
    for number in 0..NUMBERED_KEYS {
        let key = format!("bill:n:{number}");
        assert_eq!(
            shown(&client.ask(&["GET", &key])),
            number.to_string(),
            "{key}"
        );
        expected.insert(key);
    }
    expected.insert(PROBE.into());
    assert_eq!(keys(&mut client, "bill:*"), expected);
}

/// The other scopes are untouched, and the primary has every member's key under no scope.
fn assert_other_keys(members: &Members) {
    for (index, prefix, value) in [(A, "own:", "a"), (C, "auth:", "c")] {
        assert_eq!(members.writer_of(&format!("{prefix}probe")), index);
        let found = members.connect(index).run(&format!("GET {prefix}1"));
        assert_eq!(found, Reply::bulk(value), "{prefix}");
    }
    let primary = members.writer_of("free:probe");
    members.await_reply(primary, "MGET free:a free:b free:c", |reply| {
        shown(reply) == "[a b c]"
    });
}

/// Replays the writer's `unreplicated-*.resp` into an empty server, which must then hold the values that lost.
fn assert_set_aside(members: &Members) {
    let server = Spec::threads(1).start();
    let mut client = server.connect();
    for file in fs::read_dir(members.directory(A)).expect("a directory") {
        let path = file.expect("a file").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        if !name.starts_with("unreplicated-") || path.extension() != Some("resp".as_ref()) {
            continue;
        }
        let bytes = fs::read(&path).expect("a readable file");
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let length = reply::length(rest).expect("RESP").expect("a whole command");
            client.send(&rest[..length]).expect("a connection");
            let reply = client.read().expect("a reply");
            assert!(!matches!(reply, Reply::Error(_)), "{name}: {reply:?}");
            rest = &rest[length..];
        }
    }
    let expected = assert_reads(&mut client, &CONTESTED);
    assert_eq!(keys(&mut client, "bill:*"), expected);
}

fn restart_all(members: &mut Members) {
    for index in [A, B, C] {
        members.signal(index, Signal::TERM);
    }
    for index in [A, B, C] {
        members.await_exit(index);
        assert_eq!(
            format_line(members, index),
            "kevy scopes 3",
            "member {index}"
        );
    }
    for index in [A, B, C] {
        members.start_again(index);
    }
}

/// Waits for the hand-back, and checks the merged scope before and after a restart.
fn assert_merged(mut members: Members) {
    let probe = format!("SET {PROBE} probe");
    members.write(A, &probe);
    assert_scope(&members, A, &FALLBACK);
    assert_set_aside(&members);
    assert_other_keys(&members);
    restart_all(&mut members);
    members.write(A, &probe);
    assert_scope(&members, A, &FALLBACK);
    assert_other_keys(&members);
    // The fallback now has the merged scope, too.
    members.await_copy(B, "bill:", "standby");
    members.kill(A);
    assert_eq!(members.writer_of(PROBE), B);
    assert_scope(&members, B, &FALLBACK);
}

fn merges_by_a_move(fixture: &str) {
    let members = upgrade(fixture, "manual");
    assert_eq!(members.writer_of(PROBE), B);
    members.write(B, "MOVE-SCOPE bill: from b to a");
    assert_merged(members);
}

#[test]
fn an_empty_take_over_is_merged_by_auto_hand_back() {
    assert_merged(upgrade("taken-over", "auto"));
}

#[test]
fn an_empty_take_over_is_merged_by_a_move() {
    merges_by_a_move("taken-over");
}

#[test]
fn a_writer_that_had_returned_is_merged_by_auto_hand_back() {
    assert_merged(upgrade("writer-returned", "auto"));
}

#[test]
fn a_writer_that_had_returned_is_merged_by_a_move() {
    merges_by_a_move("writer-returned");
}

/// Either end of the move may get the scope, as long as it gets all of it and keeps it.
fn ends_at_one_writer(fixture: &str) {
    let mut members = upgrade(fixture, "manual");
    let writer = members.writer_of(PROBE);
    assert_ne!(writer, B, "the fallback had no keys");
    let check = |members: &Members| {
        assert_scope(members, writer, &CONTESTED);
        let elsewhere = format!("MISDIRECTED writer is 127.0.0.1:{}", members.port(writer));
        let other_end = if writer == A { C } else { A };
        members.await_reply(other_end, "SET bill:string other", |reply| {
            assert_ne!(*reply, Reply::ok(), "two members write the scope");
            reply.error() == elsewhere
        });
        assert_other_keys(members);
    };
    check(&members);
    restart_all(&mut members);
    members.write(writer, &format!("SET {PROBE} probe"));
    check(&members);
}

#[test]
fn a_move_that_the_source_had_committed_ends_at_one_writer() {
    ends_at_one_writer("move-committed");
}

#[test]
fn a_move_that_was_only_staged_ends_at_one_writer() {
    ends_at_one_writer("move-staged");
}

#[test]
fn a_take_over_in_format_2_is_handed_back() {
    let members = open("scopes-format-2", "kevy scopes 2", "auto");
    members.write(A, &format!("SET {PROBE} probe"));
    let reads = [
        ("GET bill:string", "writer"),
        ("GET bill:both", "fallback"),
        ("GET own:1", "a"),
    ];
    assert_reads(&mut members.connect(A), &reads);
    members.await_reply(C, "GET auth:1", |reply| shown(reply) == "c");
}
