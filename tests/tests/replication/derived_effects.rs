//! A command that computes a large value from other keys is logged and replicated as that command.

use kevy_embedded::Store;
use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::process;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::Redis;

const REQUESTS: [&str; 14] = [
    "SUNIONSTORE {t}union {t}set {t}none",
    "ZUNIONSTORE {t}sum 2 {t}zset {t}set WEIGHTS 0.1 3",
    "ZUNIONSTORE {t}sum 2 {t}sum {t}sum",
    "ZRANGESTORE {t}range {t}zset 5 -5",
    "SORT {t}set DESC STORE {t}sorted",
    "BITOP NOT {t}inverse {t}bits",
    "COPY {t}zset {t}copy REPLACE",
    "COPY {t}set {t}set DB 3 REPLACE",
    // With two shards, `{a}` is on the same one as `{t}`, and `{b}` is on the other.
    "RENAME {t}copy {a}renamed",
    "COPY {t}zset {b}copy REPLACE",
    "ZUNIONSTORE {b}sum 2 {b}copy {t}set",
    "SINTERSTORE {b}common {t}set {t}union",
    "BITOP XOR {b}bits {t}bits {t}inverse",
    "RENAME {b}copy {t}returned",
];

/// Each input has tens of kilobytes.
fn fill(primary: &Node) -> Connection {
    let numbers = (0..5000).map(|number| number.to_string());
    let members = numbers.clone().collect::<Vec<_>>().join(" ");
    let scored: Vec<_> = numbers.map(|of| format!("{of}.5 {of}")).collect();
    let mut client = primary.connect();
    run(&mut client, &format!("SADD {{t}}set {members}"));
    run(&mut client, &format!("ZADD {{t}}zset {}", scored.join(" ")));
    run(&mut client, "SETRANGE {t}bits 50000 end");
    client
}

/// Returns how much the log has grown.
fn derive(primary: &Node) -> u64 {
    let (before, mut client) = (primary.count("aof_current_size"), primary.connect());
    REQUESTS.iter().for_each(|line| run(&mut client, line));
    primary.count("aof_current_size") - before
}

fn digest(node: &Node) -> String {
    node.connect().run("DEBUG DIGEST").text()
}

#[test]
fn small_records_rebuild_the_results_after_a_crash_and_on_a_replica() {
    let mut primary = Node::primary(2, "");
    let mut replica = Node::replica_of(&primary, "");
    fill(&primary);
    await_same(&primary, &replica);
    let bytes = derive(&primary);
    assert!(bytes < 2400, "{bytes} bytes were logged");
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 0);

    let expected = digest(&primary);
    for node in [&mut primary, &mut replica] {
        node.kill();
        node.start_again();
        assert_eq!(digest(node), expected);
    }
}

#[test]
fn watchers_and_blocked_clients_hear_of_a_derived_key() {
    let primary = Node::primary(2, "");
    let (replica, mut client) = (Node::replica_of(&primary, ""), fill(&primary));
    await_same(&primary, &replica);
    for (database, key, line) in [
        (0, "{t}inverse", "BITOP NOT {t}inverse {t}bits"),
        (3, "{t}other", "COPY {t}set {t}other DB 3"),
    ] {
        let mut watchers = [primary.connect(), replica.connect()];
        for watcher in &mut watchers {
            run(watcher, &format!("SELECT {database}"));
            run(watcher, &format!("WATCH {key}"));
        }
        run(&mut client, line);
        await_same(&primary, &replica);
        for watcher in &mut watchers {
            run(watcher, "MULTI");
            assert!(!matches!(watcher.run("EXEC"), Reply::Array(_)), "{line}");
        }
    }
    let mut blocked = primary.connect();
    blocked.send(b"BLPOP {t}sorted 0\r\n").unwrap();
    primary.await_info("blocked_clients", "1");
    run(&mut client, "SORT {t}set DESC STORE {t}sorted");
    assert_eq!(blocked.read().unwrap().items()[1].text(), "4999");
    await_same(&primary, &replica);
}

#[test]
fn an_embedded_replica_rebuilds_the_results_from_small_records() {
    let primary = Node::primary(2, "");
    fill(&primary);
    derive(&primary);
    // The store asks for all entries, which the backlog still has.
    let store = Store::open_replica(&format!("127.0.0.1:{}", primary.port_base())).unwrap();
    let await_store = || {
        let expected = kevy_embedded::Reply::Simple(digest(&primary).into());
        let is_same = || {
            store
                .command(&["DEBUG", "DIGEST"])
                .ok()
                .filter(|found| *found == expected)
        };
        assert!(process::poll(is_same).is_some());
    };
    await_store();
    assert_eq!(primary.count("sync_full"), 0);

    run(&mut primary.connect(), "ZADD {t}zset 7 new");
    assert!(derive(&primary) < 2000);
    await_store();
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn a_redis_gets_the_value_of_a_request_that_it_may_not_know() {
    let (primary, redis) = (Node::primary(2, ""), Redis::start());
    let (mut client, mut reader) = (fill(&primary), redis.connect());
    run(
        &mut reader,
        &format!("REPLICAOF 127.0.0.1 {}", primary.port()),
    );
    let is_up = || {
        reader
            .run("INFO replication")
            .text()
            .contains("master_link_status:up")
            .then_some(())
    };
    assert!(process::poll(is_up).is_some());
    // Redis before 8.2 does not know this operation.
    run(&mut client, "BITOP ONE {t}one {t}bits {t}none");
    let has_result = || (reader.run("STRLEN {t}one") == Reply::Integer(50_003)).then_some(());
    assert!(process::poll(has_result).is_some());
    run(&mut client, "CONFIG SET job-slower-than 0");
    run(&mut client, "BITOP ONE {t}job {t}bits {t}none");
    let has_result = || (reader.run("STRLEN {t}job") == Reply::Integer(50_003)).then_some(());
    assert!(process::poll(has_result).is_some());
    assert!(!reader.run("INFO commandstats").text().contains("bitop"));
}

#[test]
fn much_work_in_a_short_log_is_replaced_by_a_snapshot() {
    let primary = Node::primary(2, "[persistence]\nauto_aof_rewrite_min_size = \"1mb\"\n");
    let mut client = fill(&primary);
    for _ in 0..100 {
        run(&mut client, "ZUNIONSTORE {t}sum 2 {t}zset {t}set");
    }
    assert!(process::poll(|| (primary.count("aof_rewrites") > 0).then_some(())).is_some());
}
