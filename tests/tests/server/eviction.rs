//! A server at `maxmemory`: which keys go, what it remembers of their use, and which clients go.

use crate::server::info;
use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::run;
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use kevy_tests::slots::key_on_each_shard;
use std::ops::Range;

/// Sends a command for each of the keys `{prefix}{n}`, in pipelines. Returns the sum of the integer replies.
fn for_keys(client: &mut Connection, line: &str, prefix: &str, numbers: Range<usize>) -> i64 {
    let (numbers, mut sum): (Vec<_>, _) = (numbers.collect(), 0);
    for some in numbers.chunks(200) {
        let lines = some
            .iter()
            .map(|n| line.replace("KEY", &format!("{prefix}{n}")) + "\r\n");
        client
            .send(lines.collect::<String>().as_bytes())
            .expect("it is sent");
        for _ in some {
            let reply = client.read().expect("a reply");
            assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
            sum += reply.as_integer().unwrap_or(0);
        }
    }
    sum
}

fn counted_bytes(client: &mut Connection) -> u64 {
    let text = client.run("INFO memory").text();
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
    };
    field("used_memory:").expect("a field") - field("mem_not_counted_for_evict:").expect("a field")
}

#[test]
fn unused_keys_of_one_shard_go_for_writes_to_another() {
    for policy in [
        "allkeys-lfu",
        "volatile-lfu",
        "allkeys-tinylfu",
        "volatile-ttl",
    ] {
        let server = Spec::spread(2).start();
        let (mut client, tags) = (server.connect(), key_on_each_shard("t", 2));
        let [unused, busy] = [0, 1].map(|shard| format!("{{{}}}", tags[shard]));
        run(
            &mut client,
            &format!("CONFIG SET maxmemory-policy {policy} lfu-decay-time 0"),
        );
        let use_keys = |client: &mut Connection, numbers: Range<usize>| {
            for step in numbers.step_by(100) {
                for line in ["SET KEY v EX 9000", "GET KEY", "GET KEY"] {
                    for_keys(client, line, &busy, step..step + 100);
                }
            }
        };
        for_keys(&mut client, "SET KEY v EX 5000", &unused, 0..12_000);
        use_keys(&mut client, 0..6000);
        let limit = counted_bytes(&mut client);
        run(&mut client, &format!("CONFIG SET maxmemory {limit}"));
        use_keys(&mut client, 6000..12_000);
        assert!(counted_bytes(&mut client) <= limit, "{policy}");
        assert!(
            for_keys(&mut client, "EXISTS KEY", &unused, 0..12_000) < 6500,
            "{policy}"
        );
        // A new key is no better than an unused one until it is read.
        let busy_left = for_keys(&mut client, "EXISTS KEY", &busy, 0..12_000);
        assert!(busy_left > 11_900, "{policy}: {busy_left}");
    }
}

#[test]
fn random_eviction_takes_the_same_part_of_every_shard() {
    let server = Spec::spread(4).start();
    let (mut client, tags) = (server.connect(), key_on_each_shard("t", 4));
    let groups =
        [(0, 12_000), (1, 3000), (2, 3000)].map(|(at, keys)| (format!("{{{}}}", tags[at]), keys));
    for (prefix, keys) in &groups {
        for_keys(&mut client, "SET KEY v", prefix, 0..*keys);
    }
    let limit = counted_bytes(&mut client) / 2;
    run(
        &mut client,
        &format!("CONFIG SET maxmemory-policy allkeys-random maxmemory {limit}"),
    );
    assert!(poll(|| (counted_bytes(&mut client) <= limit).then_some(())).is_some());
    for (prefix, keys) in &groups {
        let percent = for_keys(&mut client, "EXISTS KEY", prefix, 0..*keys) * 100 / *keys as i64;
        assert!((44..56).contains(&percent), "{prefix}: {percent}");
    }
}

#[test]
fn a_new_key_of_any_type_has_the_first_count_and_a_second_write_adds_one() {
    let server = Spec::spread(2).start();
    let mut client = server.connect();
    run(
        &mut client,
        "CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0 lfu-decay-time 0",
    );
    run(&mut client, "SADD {k}source 1 2");
    for line in [
        "SET {k} v",
        "APPEND {k} v",
        "PFADD {k} a",
        "HSET {k} f v",
        "RPUSH {k} a",
        "SADD {k} a",
        "ZADD {k} 1 a",
        "XADD {k} * f v",
        "SUNIONSTORE {k} {k}source",
        "ZUNIONSTORE {k} 1 {k}source",
        "SORT {k}source STORE {k}",
    ] {
        run(&mut client, "DEL {k}");
        for count in [5, 6] {
            run(&mut client, line);
            assert_eq!(
                client.run("OBJECT FREQ {k}").as_integer(),
                Some(count),
                "{line}"
            );
        }
    }
}

#[test]
fn access_data_survives_a_snapshot_and_a_dump() {
    for (policy, option, expected) in [
        ("allkeys-lfu", "FREQ", 11..12),
        ("allkeys-tinylfu", "FREQ", 10..12),
        ("volatile-lru", "IDLETIME", 11..300),
    ] {
        for has_log in [true, false] {
            let spec = |threads, policy| {
                let spec = Spec::spread(threads).arg("--maxmemory-policy").arg(policy);
                let spec = spec.arg("--lfu-decay-time").arg("0");
                if has_log { spec.durable() } else { spec }
            };
            let mut server = spec(2, policy).start();
            let mut client = server.connect();
            run(&mut client, "DEBUG POPULATE 20000");
            run(&mut client, "SET short v");
            for_keys(&mut client, "RPUSH long KEY", "element", 0..30_000);
            for key in ["short", "long"] {
                let Reply::Bulk(payload) = client.ask(&["DUMP", key]) else {
                    panic!("{key} exists");
                };
                let words = ["RESTORE", key, "0", "", "REPLACE", option, "11"];
                let mut words = words.map(str::as_bytes);
                words[3] = &payload;
                assert_eq!(client.ask(&words), Reply::ok());
            }
            run(&mut client, "SAVE");
            // With another number of shards, the keys are placed anew.
            for threads in [2, 3] {
                server = spec(threads, policy).start_in(server.stop(Signal::KILL).1);
                // This policy does not show its counters, so they are saved again and read under another.
                if policy == "allkeys-tinylfu" {
                    run(&mut server.connect(), "SAVE");
                    server = spec(threads, "allkeys-lfu").start_in(server.stop(Signal::KILL).1);
                }
                for key in ["short", "long"] {
                    let found = server.connect().ask(&["OBJECT", option, key]).as_integer();
                    assert!(
                        found.is_some_and(|of| expected.contains(&of)),
                        "{policy} {has_log} {threads} {key}: {found:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn the_largest_clients_of_all_shards_go_above_maxmemory_clients() {
    const MIB: usize = 1 << 20;
    let server = Spec::spread(3)
        .arg("--maxmemory-clients")
        .arg("10mb")
        .start();
    let (mut admin, value) = (server.connect(), "v".repeat(MIB));
    let queue = |mib: usize, first: &str| {
        let mut client = server.connect();
        run(&mut client, first);
        run(&mut client, "MULTI");
        for _ in 0..mib {
            _ = client.try_ask(&["SET", "k", &value]);
        }
        client
    };
    let mut clients = [
        queue(4, "CLIENT NO-EVICT on"),
        queue(3, "PING"),
        queue(1, "PING"),
    ];
    assert_eq!(info(&mut admin, "stats", "evicted_clients"), "0");
    let mut last = queue(2, "PING");
    let mut await_evicted = |count: &str| {
        poll(|| (info(&mut admin, "stats", "evicted_clients") == count).then_some(())).is_some()
    };
    assert!(await_evicted("1"));
    assert_eq!(
        clients.each_mut().map(|of| of.try_ask(&["EXEC"]).is_ok()),
        [true, false, true]
    );
    assert_eq!(last.run("EXEC").items().len(), 2);
    // One reply alone is too much.
    last.send(&request(&[&["MGET"], &["k"; 12][..]].concat()))
        .unwrap();
    assert!(await_evicted("2"));
    run(&mut admin, "CONFIG SET maxmemory-clients 0");
    assert_eq!(
        admin
            .ask(&[&["MGET"], &["k"; 12][..]].concat())
            .items()
            .len(),
        12
    );
}

#[test]
fn keys_of_a_followed_scope_push_no_own_keys_out() {
    const A: usize = 0;
    const B: usize = 1;
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b, auth:=b", ""), "");
    members.write(A, "SET bill:first 1");
    members.write(B, "SET auth:own 1");
    for member in [A, B] {
        members.write(
            member,
            "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru",
        );
    }
    let (mut a, value) = (members.connect(A), "v".repeat(20_000));
    for number in 0..100 {
        assert_eq!(
            a.ask(&["SET", &format!("bill:{number}"), &value]),
            Reply::ok()
        );
    }
    members.write(A, "SET bill:last 1");
    members.await_reply(B, "GET bill:last", |reply| *reply == Reply::bulk("1"));
    let mut b = members.connect(B);
    for number in 0..20 {
        assert_eq!(
            b.ask(&["SET", &format!("auth:{number}"), &value]),
            Reply::ok()
        );
    }
    assert_eq!(b.run("EXISTS auth:own auth:0 auth:19"), Reply::Integer(3));
    assert!(b.run("INFO stats").text().contains("evicted_keys:0\r"));
    for number in 20..100 {
        assert_eq!(
            b.ask(&["SET", &format!("auth:{number}"), &value]),
            Reply::ok()
        );
    }
    assert!((30..50).contains(&b.run("KEYS auth:*").items().len()));
    assert_eq!(
        b.run("KEYS bill:*").items().len(),
        a.run("KEYS bill:*").items().len()
    );
}
