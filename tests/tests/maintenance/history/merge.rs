//! `kevy undo --merge` repairs collections that were written again.

use super::undo::{position, run_all, start, undo, undone};
use super::*;
use kevy_tests::connection::Connection;
use std::sync::atomic::{AtomicBool, Ordering};

/// The words of a reply, however it is nested.
pub(super) fn flat(reply: &Reply) -> String {
    match (reply.as_items(), reply.as_integer()) {
        (Some(items), _) => items.iter().map(flat).collect::<Vec<_>>().join(" "),
        (_, Some(number)) => number.to_string(),
        _ if *reply == Reply::Null => "-".into(),
        _ => reply.text(),
    }
}

/// Runs the commands before, of and after a mistake, which are separated by `|`. Returns the flags that choose the mistake.
fn make_mistake(client: &mut Connection, story: &str) -> [String; 4] {
    // The snapshot keeps the undo from learning how an earlier story has used a list.
    run_all(client, &["FLUSHALL", "SAVE"]);
    let mut times = story.split('|').map(|part| {
        run_all(client, &part.split(';').map(str::trim).collect::<Vec<_>>());
        now()
    });
    let [since, until, _] = [(); 3].map(|()| times.next().expect("three parts"));
    ["--since".into(), since, "--until".into(), until]
}

#[rustfmt::skip]
const STORIES: &[(&str, &str, &str, &str)] = &[
    ("HSET k a 1 b 1 | DEL k | HSET k b 2 c 2", "HMGET k a b c", "1 2 2", "later values:\n  db0 k b\n"),
    ("HSET k a 1 b 1 | HSET k a 9 junk 9; HDEL k b | HINCRBY k c 1", "HMGET k a b c junk", "1 1 1 -", ""),
    ("HSET k a 1; HPEXPIREAT k 9000000000000 FIELDS 1 a | DEL k | HSET k b 1", "HPEXPIRETIME k FIELDS 2 a b", "9000000000000 -1", ""),
    ("HSET k a 1; PEXPIREAT k 9000000000000 | FLUSHALL | HSET k b 1", "PEXPIRETIME k", "9000000000000", ""),
    ("HSET k a 1 | EXPIRE k 9999 | HSET k b 1", "TTL k", "-1", ""),
    ("HSET k a 1 | EXPIRE k 9999; HDEL k a | HSET k b 1; PEXPIREAT k 9000000000000", "PEXPIRETIME k", "9000000000000", ""),
    ("PING | HSET k junk 1 | HSET k a 1", "HKEYS k", "a", ""),
    ("SADD k 1 2 3 | SREM k 1 2; SADD k 9 | SADD k 2 4; SREM k 2", "SMEMBERS k", "1 3 4", "db0 k 2\n"),
    ("SADD k 1 2 | SREM k 1 | SPOP k 5", "SMEMBERS k", "1", ""),
    ("ZADD k 1 a 2 b inf c | UNLINK k | ZINCRBY k 5 b; ZADD k 0.5 d 0 e; ZPOPMIN k", "ZRANGE k 0 -1 WITHSCORES", "d 0.5 a 1 b 5 c inf", "db0 k b\n"),
    ("ZADD k 1 a 2 b 3 c | ZREMRANGEBYSCORE k 1 2; ZADD k 0.1 c | ZADD k 4 d", "ZRANGE k 0 -1 WITHSCORES", "a 1 b 2 c 3 d 4", ""),
    ("RPUSH k a b a | DEL k | RPUSH k c a d; LPOP k", "LRANGE k 0 -1", "a b a a d", ""),
    ("LPUSH k a b | DEL k | LPUSH k c d", "LRANGE k 0 -1", "d c b a", ""),
    ("LPUSH k a b | DEL k | LPUSH k c d; LPOP k", "LRANGE k 0 -1", "b a c", ""),
    ("RPUSH k a b | RPUSH k junk; LPOP k | RPUSH k c a", "LRANGE k 0 -1", "a b c a", ""),
    ("RPUSH k a b | RPUSH k a a | RPUSH k c", "LRANGE k 0 -1", "a b c", ""),
    ("SET k 41 | DEL k | INCRBY k 3; DECR k; EXPIRE k 9999", "GET k", "43", ""),
    ("SET k 41 | FLUSHDB | EVAL redis.call('incr','k') 0; EVAL redis.call('incr','k') 0", "GET k", "43", ""),
    ("RPUSH k a b | DEL k | RPUSH k c; LPUSH k d", "LRANGE k 0 -1", "a b d c", "cannot be told"),
    ("RPUSH k a b c | LREM k 0 b | RPUSH k d; LSET k 0 e; LINSERT k AFTER e f; LTRIM k 0 -2", "LRANGE k 0 -1", "b e f c", "cannot be told"),
    ("XADD k 1 f a; XADD k 2 f b | DEL k | XADD k 3 f c", "XRANGE k - +", "1-0 f a 2-0 f b 3-0 f c", ""),
    ("XADD k 1 f a | XTRIM k MAXLEN 0; XADD k 2 f junk | XADD k 3 f b; XADD k MAXLEN 2 4 f c", "XRANGE k - +", "1-0 f a 3-0 f b 4-0 f c", ""),
    ("XADD k 1 f a; XADD k 2 f b; XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 1 STREAMS k > | DEL k | XADD k 3 f c; XGROUP CREATE k h $", "XREADGROUP GROUP g c STREAMS k k 0 >", "k 1-0 f a k 2-0 f b 3-0 f c", ""),
    ("XADD k 1 f a; XGROUP CREATE k g 0 | DEL k | XADD k 2 f b; XGROUP CREATE k g $", "XLEN k", "2", "db0 k group:g\n"),
];

#[test]
fn a_merge_brings_back_what_nobody_has_touched_since_and_names_the_rest() {
    let (_server, mut client, port) = start();
    for (story, read, expected, words) in STORIES {
        let range = make_mistake(&mut client, story);
        let range = range.each_ref().map(String::as_str);
        assert!(
            undone(port, &range, 4).contains("add --merge") || story.contains("SPOP"),
            "{story}"
        );
        let (flags, code) = (
            [&range[..], &["--merge"]].concat(),
            if words.contains("db0") { 4 } else { 0 },
        );
        let printed = undone(port, &flags, code);
        assert!(
            printed.contains(words) && printed.contains("merged 1 key"),
            "{story}\n{printed}"
        );
        assert_eq!(
            printed.contains("cannot be told"),
            *words == "cannot be told",
            "{story}"
        );
        // A second run finds nothing left to do.
        let digest = client.run("DEBUG DIGEST");
        let again = undo(port, &[&flags[..], &["--yes"]].concat());
        assert_eq!(
            (again.code, client.run("DEBUG DIGEST")),
            (Some(code), digest),
            "{story}\n{again:?}"
        );
        assert_eq!(flat(&client.run(read)), *expected, "{story}");
    }
}

#[test]
fn a_key_that_the_application_has_replaced_or_deleted_is_not_merged() {
    let (_server, mut client, port) = start();
    for story in [
        "HSET k a 1 b 1 | HDEL k a | DEL k; HSET k c 1",
        "HSET k a 1 | DEL k | RPUSH k a",
        "SET k a | DEL k | HSET k a 1",
        "SET k 41 | DEL k | INCR k; SET k 2",
        "SET k 41 | SET k 7 | INCR k",
        "SET k 41 | DEL k | EVAL redis.call('set','k',1) 0",
        "SET k 41 | DEL k | INCR k; DEL k; INCR k",
        "SADD k a; SADD other b | DEL k | SADD k c; RENAME other k",
        "SADD k a b | SREM k a | SADD k c; SWAPDB 0 1; SADD k d",
    ] {
        let (range, digest) = (make_mistake(&mut client, story), client.run("DEBUG DIGEST"));
        let printed = undone(
            port,
            &[&range.each_ref().map(String::as_str)[..], &["--merge"]].concat(),
            4,
        );
        assert!(
            printed.contains("left as it is:\n  db0 k\n"),
            "{story}\n{printed}"
        );
        assert_eq!(client.run("DEBUG DIGEST"), digest, "{story}");
    }
}

#[test]
fn the_old_value_of_a_key_whose_elements_both_sides_have_changed_can_be_copied() {
    let (_server, mut client, port) = start();
    let range = make_mistake(&mut client, "HSET k a 1 b 1 | DEL k | HSET k a 2 b 2");
    let flags = [
        &range.each_ref().map(String::as_str)[..],
        &["--merge", "--copy-to", "old:"],
    ]
    .concat();
    let printed = undone(port, &flags, 4);
    assert!(
        printed.contains("  db0 k a b\n") && !printed.contains("Already"),
        "{printed}"
    );
    assert_eq!(flat(&client.run("HMGET old:k a b")), "1 1");
    assert_eq!(flat(&client.run("HMGET k a b")), "2 2");
}

#[test]
fn keys_that_are_written_all_the_time_are_merged_from_the_history_of_a_follower() {
    const OLD: usize = 10_000;
    let (members, is_over) = (Members::start(3, 2, ""), AtomicBool::new(false));
    let primary = members.primary();
    members.write(primary, "SET ready 1");
    let add = |client: &mut Connection, from: usize, to: usize| {
        let script = "for i = ARGV[1] + 1, ARGV[2] do redis.call('hset', 'h', i, i) redis.call('zadd', 'z', i, i) \
            redis.call('rpush', 'l', i) redis.call('xadd', 'x', i .. '-0', 'f', i) end";
        assert_eq!(
            client.ask(&["EVAL", script, "0", &from.to_string(), &to.to_string()]),
            Reply::Null
        );
    };
    let (mut client, port) = (members.connect(primary), members.port((primary + 1) % 3));
    add(&mut client, 0, OLD);
    client.run("UNLINK h z l x");
    add(&mut client, OLD, OLD + 1);
    let count = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let counts = (OLD + 1..1_000_000).take_while(|_| !is_over.load(Ordering::SeqCst));
            counts.inspect(|at| add(&mut client, *at, at + 1)).count() + OLD + 1
        });
        let at = position(port, "unlink");
        let ended = undo(port, &[&at, "--merge", "--yes"]);
        is_over.store(true, Ordering::SeqCst);
        assert!(
            ended.code == Some(0) && ended.stdout.contains("merged 4 keys"),
            "{ended:?}"
        );
        writer.join().unwrap()
    });
    for read in ["HLEN h", "ZCARD z", "XLEN x"] {
        assert_eq!(client.run(read).integer(), count as i64, "{read}");
    }
    let expected: Vec<_> = (1..=count).map(|at| at.to_string()).collect();
    assert_eq!(flat(&client.run("LRANGE l 0 -1")), expected.join(" "));
    members.await_same();
}
