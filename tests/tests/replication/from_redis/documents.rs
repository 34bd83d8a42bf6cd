//! JSON commands whose result depends on the version of Redis's module.

use super::{SNAPSHOT, Scripted};
use kevy_tests::connection::request;
use kevy_tests::contents::run;
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use std::io::Write;

/// The module 2.8 leaves `id2` in place.
const AMBIGUOUS: &str = r#"MULTI; SELECT 1; JSON.SET k $ {"id":1,"id2":2}; PEXPIREAT k 4000000000000; JSON.DEL k $.*; EXEC"#;
const REFUSAL: &[u8] = b"-NOPERM secret\r\n";
const REASON: &str = "\"k\": it answers -NOPERM. Its user needs";

/// Starts a kevy that has received [`AMBIGUOUS`]. Also returns the reply to `DUMP` for the document `{"id2":5}`.
fn followed() -> (Node, Scripted, Vec<u8>) {
    let (kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    kevy.connect().ask(&["JSON.SET", "k", "$", r#"{"id2":5}"#]);
    let Reply::Bulk(payload) = kevy.connect().run("DUMP k") else {
        panic!("the key exists")
    };
    run(&mut kevy.connect(), "DEL k");
    primary.attach(&kevy);
    primary.send_snapshot(SNAPSHOT.len());
    primary.send(AMBIGUOUS);
    (kevy, primary, bulk(&payload))
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// The replication offset after [`AMBIGUOUS`] and `later`.
fn offset_after(later: &str) -> usize {
    let lines = AMBIGUOUS.split(';').chain(later.split_terminator(';'));
    lines
        .map(|line| request(&line.split_whitespace().collect::<Vec<_>>()).len())
        .sum()
}

/// The reply to the `EXEC` of a fetch.
fn fetched(offset: usize, dumps: &[&[u8]]) -> Vec<u8> {
    let info = format!(
        "master_replid:{}\r\nmaster_repl_offset:{offset}\r\n",
        "a".repeat(40)
    );
    [
        format!("*{}\r\n", 1 + dumps.len()).into_bytes(),
        bulk(info.as_bytes()),
        dumps.concat(),
    ]
    .concat()
}

fn assert_document(kevy: &Node, database: u32, name: &str, text: &str) {
    let mut client = kevy.connect();
    run(&mut client, &format!("SELECT {database}"));
    assert_eq!(client.ask(&["JSON.GET", name]).text(), text);
    assert_eq!(
        client.ask(&["PEXPIRETIME", name]),
        Reply::Integer(4_000_000_000_000)
    );
}

#[test]
fn a_fetched_document_applies_at_the_offset_at_which_the_primary_read_it() {
    let (kevy, mut primary, dump) = followed();
    let mut fetch = primary.answer("EXEC", b"");
    // The first increment fails on kevy, whose document lacks the member.
    let before = "JSON.NUMINCRBY k .id2 3; PING";
    let all = format!("{before}; JSON.NUMINCRBY k .id2 10");
    primary.send(&all);
    fetch
        .write_all(&fetched(offset_after(before), &[&dump]))
        .unwrap();
    kevy.await_info("slave_repl_offset", &offset_after(&all).to_string());
    assert_document(&kevy, 1, "k", r#"{"id2":15}"#);
    assert_eq!(kevy.info("master_link_pending_documents"), "0");
}

#[test]
fn a_document_that_was_moved_meanwhile_is_fetched_under_its_new_name() {
    let (kevy, mut primary, dump) = followed();
    let (moves, null) = ("RENAME k new; SWAPDB 1 2", b"$-1\r\n");
    let _first = primary.answer("EXEC", &fetched(offset_after(moves), &[null]));
    primary.send(moves);
    // The keys are `new` in database 1, and `k` and `new` in database 2.
    let _second = primary.answer("EXEC", &fetched(offset_after(moves), &[null, null, &dump]));
    kevy.await_info("master_link_pending_documents", "0");
    assert_document(&kevy, 2, "new", r#"{"id2":5}"#);
}

#[test]
fn a_cut_over_waits_for_the_fetch_of_a_document() {
    let (mut kevy, primary, dump) = followed();
    let (mut fetch, mut client) = (primary.answer("EXEC", b""), kevy.connect());
    client.send(&request(&["REPLICAOF", "NO", "ONE"])).unwrap();
    // kevy closes the link when the cut-over begins.
    _ = std::io::copy(&mut primary.link.unwrap(), &mut std::io::sink());
    fetch
        .write_all(&fetched(offset_after(""), &[&dump]))
        .unwrap();
    assert_eq!(client.read().unwrap(), Reply::ok());
    kevy.kill();
    kevy.start_again();
    assert_document(&kevy, 1, "k", r#"{"id2":5}"#);
}

#[test]
fn a_cut_over_from_a_silent_primary_names_the_document_that_may_differ() {
    let (mut kevy, primary, _) = followed();
    let _fetch = primary.answer("EXEC", b"");
    run(&mut kevy.connect(), "REPLICAOF NO ONE");
    kevy.await_log(
        "such as \"k\": it does not answer. Check with kevy compare",
        1,
    );
}

#[test]
fn the_link_stops_and_a_cut_over_fails_while_the_primary_refuses_to_dump_a_document() {
    let (mut kevy, primary, dump) = followed();
    let _fetches = [(); 5].map(|()| primary.answer("EXEC", REFUSAL));
    kevy.await_info("master_link_stopped", "1");
    assert!(kevy.info("master_link_error").contains(REASON));
    assert_eq!(kevy.info("master_link_pending_documents"), "1");
    let mut client = kevy.connect();
    client.send(&request(&["REPLICAOF", "NO", "ONE"])).unwrap();
    let _ping = primary.answer("PING", b"+PONG\r\n");
    assert!(client.read().unwrap().error().contains("repeat REPLICAOF"));
    assert_eq!(kevy.info("role"), "slave");
    // The document of a later offset would not fit the other keys.
    let forced = request(&["REPLICAOF", "NO", "ONE", "FORCE"]);
    client.send(&forced).unwrap();
    let _fetch = primary.answer("EXEC", &fetched(offset_after("SET later v"), &[&dump]));
    assert_eq!(client.read().unwrap(), Reply::ok());
    kevy.await_log("Check with kevy compare", 1);
}

#[test]
fn a_cut_over_that_the_primary_has_prevented_succeeds_once_it_is_gone() {
    let (mut kevy, mut primary, _) = followed();
    let (mut fetch, mut client) = (primary.answer("EXEC", b""), kevy.connect());
    client.send(&request(&["REPLICAOF", "NO", "ONE"])).unwrap();
    _ = std::io::copy(&mut primary.link.take().unwrap(), &mut std::io::sink());
    fetch.write_all(REFUSAL).unwrap();
    assert!(client.read().unwrap().error().contains(REASON));
    drop(primary);
    run(&mut client, "REPLICAOF NO ONE");
    kevy.await_log("Check with kevy compare", 1);
}
