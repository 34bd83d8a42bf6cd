//! What the stream for Redis replicas holds, and what it costs.

use super::*;
use kevy_proto::rng::Rng;
use kevy_tests::server::{Server, Spec};

fn followed(threads: u16) -> (Server, Redis) {
    let (kevy, redis) = (Spec::threads(threads).durable().start(), redis(&[]));
    follow(redis.port(), kevy.port());
    (kevy, redis)
}

fn count(port: u16, name: &str) -> u64 {
    field(port, name).parse().expect("a number")
}

#[track_caller]
fn assert_follows(kevy: &Server, redis: &Redis) {
    await_redis(kevy.port());
    assert_equal(kevy.port(), redis.port());
    assert_eq!(count(redis.port(), "unexpected_error_replies"), 0);
    assert_eq!(count(kevy.port(), "sync_full"), 1);
}

#[test]
fn large_results_reach_a_redis_as_their_requests_in_the_order_of_all_shards() {
    const LINES: [&str; 12] = [
        "SETBIT b# 80000 1",
        "SETRANGE b# N00 N",
        "BITOP XOR b# b# b# b#",
        "bitop not b# b#",
        "SADD s# N",
        "SUNIONSTORE s# s# all",
        "SDIFFSTORE s# all s#",
        "ZUNIONSTORE z# 3 z# s# all WEIGHTS 0.1 0.7 3",
        "ZRANGESTORE z# z# 1 -1",
        "SORT all LIMIT N 1000 STORE l#",
        "COPY z# z# DB 1 REPLACE",
        "EVAL return(redis.pcall('RENAME',KEYS[1],KEYS[2])~=nil) 2 z# z#",
    ];
    let ((kevy, redis), mut rng) = (followed(4), Rng::from_seed(1));
    let members: Vec<_> = (0..2000).map(|number| number.to_string()).collect();
    let mut client = kevy.connect();
    run(&mut client, &format!("SADD all {}", members.join(" ")));
    await_redis(kevy.port());
    let before = count(redis.port(), "slave_repl_offset");
    for round in 0..60 {
        let lines = (0..10).map(|_| {
            let line =
                LINES[rng.below(12) as usize].replace(" N", &format!(" {}", 1 + rng.below(90)));
            let letters = line.chars().map(|letter| match letter {
                '#' => char::from(b'0' + rng.below(5) as u8),
                letter => letter,
            });
            letters.collect::<String>()
        });
        let lines = lines.collect::<Vec<_>>().join(";");
        run_all(
            kevy.port(),
            &if round % 2 == 0 {
                format!("MULTI;{lines};EXEC")
            } else {
                lines
            },
        );
    }
    assert_follows(&kevy, &redis);
    let sent = count(redis.port(), "slave_repl_offset") - before;
    assert!(sent < 600 * 1000, "{sent} bytes");
}

#[test]
fn one_transaction_above_the_output_limit_costs_a_redis_no_full_sync() {
    let (kevy, redis) = followed(2);
    let mut client = kevy.connect();
    client.ask(&[
        "CONFIG",
        "SET",
        "client-output-buffer-limit",
        "replica 1mb 0 0",
    ]);
    client.ask(&["SET", "k", &"v".repeat(3 << 20)]);
    assert_follows(&kevy, &redis);
}

#[test]
fn trimming_acknowledged_entries_leaves_the_same_stream_on_a_redis() {
    let (kevy, redis) = followed(2);
    for (key, last) in [
        ("s", "XADD s 9-0 f 1"),
        ("t", "RENAME t b"),
        ("u", "COPY u c"),
        ("v", "XDEL v 1-0"),
    ] {
        let lines = "XADD K 1-0 f 1; XADD K 2-0 f 1; XADD K 3-0 f 1; XGROUP CREATE K g 0; XREADGROUP GROUP g c STREAMS K >; XACK K g 2-0";
        let lines = lines
            .replace(" K ", &format!(" {key} "))
            .replace(" f 1", &format!(" f {}", "1".repeat(600)));
        run_all(
            kevy.port(),
            &format!("{lines}; MULTI; XTRIM {key} MAXLEN 0 ACKED; {last}; EXEC"),
        );
    }
    assert_follows(&kevy, &redis);
    for (key, id) in [("s", "0-0"), ("b", "0-0"), ("c", "0-0"), ("v", "1-0")] {
        let info = redis.connect().run(&format!("XINFO STREAM {key}"));
        assert_eq!(info.at("max-deleted-entry-id").text(), id, "{key}");
    }
}

#[test]
fn a_group_that_has_read_more_entries_than_were_added_is_the_same_on_a_redis() {
    let (kevy, redis) = followed(2);
    run_all(
        kevy.port(),
        "XADD s 1-0 f 1; XADD s 2-0 f 1; XGROUP CREATE s g 1-0 ENTRIESREAD 2; XREADGROUP GROUP g c STREAMS s >; COPY s t",
    );
    assert_follows(&kevy, &redis);
    for key in ["s", "t"] {
        let info = redis.connect().run(&format!("XINFO STREAM {key} FULL"));
        assert_eq!(info.at("entries-added").integer(), 2, "{key}");
        assert_eq!(
            info.at("groups").items()[0].at("entries-read").integer(),
            3,
            "{key}"
        );
    }
}

#[test]
fn what_is_kept_for_a_redis_that_has_left_is_reported_and_bounded_by_maxmemory() {
    let (kevy, redis) = followed(2);
    let (port, value) = (kevy.port(), "v".repeat(1 << 20));
    run_all(port, "CONFIG SET maxmemory 80mb");
    drop(redis);
    await_field(port, "connected_slaves", |count| count == "0");
    let write = || (0..3).for_each(|_| _ = kevy.connect().ask(&["SET", "k", &value]));
    write();
    await_field(port, "mem_replication_backlog", |bytes| {
        bytes.parse::<u64>().unwrap() >= 3 << 20
    });
    assert!(count(port, "mem_not_counted_for_evict") >= 3 << 20);
    write();
    await_field(port, "mem_replication_backlog", |bytes| bytes == "0");
}
