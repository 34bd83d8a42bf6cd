//! A group fails over when its primary cannot go on, and only then; and a planned hand-over shows clients no unknown error.
#![allow(clippy::unwrap_used, reason = "a test reports by panicking")]

use kevy_tests::connection::{Connection, request};
use kevy_tests::members::{ASYNCHRONOUS, Members};
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

const SYNCHRONOUS: &str = "min_replicas_to_write = 1\n";

fn electing() -> (Members, usize) {
    let members = Members::start(3, 2, SYNCHRONOUS);
    members.write_everywhere("SET first 1");
    let primary = members.primary();
    (members, primary)
}

/// `a` writes `bill:`, with `b` as its standby.
fn scoped(cluster: &str) -> Members {
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b", cluster), SYNCHRONOUS);
    members.write(0, "SET bill:first 1");
    members.await_copy(1, "bill:", "standby");
    members
}

fn set_disk_full(members: &Members, index: usize, is_full: bool) {
    let limit = Rlimit {
        current: is_full.then_some(0),
        maximum: getrlimit(Resource::Fsize).maximum,
    };
    let pid = Pid::from_raw(members.pid(index) as i32);
    prlimit(pid, Resource::Fsize, limit).expect("it is our process");
}

/// Sends a write that the member cannot log.
fn fill_disk(members: &Members, index: usize, key: &str) -> Connection {
    set_disk_full(members, index, true);
    let mut client = members.connect(index);
    client.send(&request(&["SET", key, "unlogged"])).unwrap();
    client
}

#[test]
fn a_primary_with_a_full_disk_is_replaced_and_can_lead_again_when_it_has_room() {
    let (members, sick) = electing();
    let _waiting = fill_disk(&members, sick, "k");
    let healthy = members.primary_but(sick);
    members.write(healthy, "SET k kept");
    set_disk_full(&members, sick, false);
    members.write_everywhere("SET back 1");
    let failover = format!("FAILOVER TO 127.0.0.1 {}", members.port(sick));
    members.await_reply(healthy, &failover, |reply| *reply == Reply::ok());
    members.await_reply(sick, "GET k", |reply| *reply == Reply::bulk("kept"));
}

#[test]
fn a_member_with_a_full_disk_is_no_target_of_a_failover() {
    let (members, primary) = electing();
    let sick = (primary + 1) % 3;
    set_disk_full(&members, sick, true);
    members.write(primary, "SET k v");
    let failover = format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 1", members.port(sick));
    // Longer than it takes to count as sick.
    members
        .connect(primary)
        .run("XREAD BLOCK 4000 STREAMS nothing $");
    let refusal = members.connect(primary).run(&failover);
    assert!(refusal.error().contains("is full"), "{refusal:?}");
}

#[test]
fn if_all_disks_are_full_the_primary_stays_and_answers_reads() {
    let (members, primary) = electing();
    let epoch = members.info(primary, "election_epoch");
    (0..3).for_each(|index| set_disk_full(&members, index, true));
    let _waiting = fill_disk(&members, primary, "k");
    members.await_reply(primary, "INFO persistence", |reply| {
        reply.text().contains("aof_last_write_status:err")
    });
    // Longer than a failover from a sick disk takes.
    members
        .connect((primary + 1) % 3)
        .run("XREAD BLOCK 9000 STREAMS nothing $");
    assert_eq!(members.connect(primary).run("GET first"), Reply::bulk("1"));
    (0..3).for_each(|index| set_disk_full(&members, index, false));
    members.write_everywhere("SET back 1");
    assert_eq!(members.info(primary, "election_epoch"), epoch);
}

#[test]
fn a_scope_writer_with_a_full_disk_leaves_its_scope_to_the_standby() {
    let members = scoped("");
    let _waiting = fill_disk(&members, 0, "bill:k");
    members.write(1, "SET bill:k kept");
    assert_eq!(members.connect(1).run("GET bill:first"), Reply::bulk("1"));
}

/// Runs a command that outlasts the lease and `min_replicas_max_lag_ms` on each of `slow`, with writes before and behind it.
fn assert_slow_commands_depose_nobody(
    members: &Members,
    writer: usize,
    slow: &[usize],
    keys: &[String],
) {
    let mut client = members.connect(writer);
    let mut others: Vec<_> = (slow.iter().filter(|index| **index != writer))
        .map(|index| members.connect(*index))
        .collect();
    for other in &mut others {
        other.send(b"DEBUG SLEEP 6\r\n").unwrap();
    }
    let mut lines = vec![format!("SET {} before", keys[0])];
    lines.extend(slow.contains(&writer).then(|| "DEBUG SLEEP 11".into()));
    lines.extend(keys.iter().map(|key| format!("SET {key} behind")));
    client
        .send((lines.join("\r\n") + "\r\n").as_bytes())
        .unwrap();
    for line in &lines {
        assert_eq!(client.read().unwrap(), Reply::ok(), "{line}");
    }
    for other in &mut others {
        assert_eq!(other.read().unwrap(), Reply::ok());
    }
    assert_eq!(client.ask(&["SET", &keys[0], "after"]), Reply::ok());
    for words in (0..3).map(|index| members.words(index)) {
        assert!(
            !words.contains("is down") && !words.contains("fenced"),
            "{words}"
        );
    }
}

#[test]
fn slow_commands_depose_no_primary() {
    // With one shard, the command holds up the thread that sends heartbeats.
    let members = Members::start(3, 1, SYNCHRONOUS);
    members.write_everywhere("SET first 1");
    let (primary, keys) = (members.primary(), ["k".to_owned()]);
    assert_slow_commands_depose_nobody(&members, primary, &[primary], &keys);
    let followers = [(primary + 1) % 3, (primary + 2) % 3];
    assert_slow_commands_depose_nobody(&members, primary, &followers, &keys);
}

#[test]
fn slow_commands_depose_no_scope_writer() {
    let members = Members::start_with_scopes(3, 1, ("bill:=a|b", ""), SYNCHRONOUS);
    members.write(0, "SET bill:first 1");
    members.await_copy(1, "bill:", "standby");
    let keys = ["bill:k".to_owned()];
    assert_slow_commands_depose_nobody(&members, 0, &[0], &keys);
    assert_slow_commands_depose_nobody(&members, 0, &[1, 2], &keys);
}

#[test]
fn without_a_minimum_other_shards_acknowledge_writes_while_shard_0_is_busy() {
    let mut members = Members::new(3, 2, ASYNCHRONOUS);
    (0..3).for_each(|index| members.set_threads(index, 2));
    members.open_all_ports();
    let members = members.start_all();
    members.write_everywhere("SET first 1");
    let primary = members.primary();
    let connect = |shard| Connection::connect(members.shard_port(primary, shard)).unwrap();
    let (mut busy, mut other, keys) = (connect(0), connect(1), key_on_each_shard("k", 2));
    busy.run("CONFIG SET lua-time-limit 600000");
    let script = "while ARGV[1] do end return redis.call('GET', KEYS[1])";
    busy.ask(&["EVAL", script, "1", &keys[0]]);
    busy.send(&request(&["EVAL", script, "1", &keys[0], "for ever"]))
        .unwrap();
    // Until the lease that shard 0 has told of is over.
    other.ask(&["BLPOP", &keys[1], "5"]);
    assert_eq!(other.ask(&["SET", &keys[1], "v"]), Reply::ok());
    members.signal(primary, Signal::KILL);
}

/// The replies of a client that increments a counter until something else comes, or its connection ends.
fn count_until_refused(mut client: Connection, key: &str) -> (i64, Option<Reply>) {
    let mut count = 0;
    let end = poll(|| {
        (0..100).find_map(|_| match client.try_ask(&["INCR", key]) {
            Ok(Reply::Integer(_)) => {
                count += 1;
                None
            }
            other => Some(other.ok()),
        })
    });
    (count, end.expect("the primary hands over"))
}

#[test]
fn writes_wait_for_a_hand_over_and_then_get_what_their_clients_act_on() {
    let mut members = Members::new(3, 2, SYNCHRONOUS);
    (0..3).for_each(|index| members.set_threads(index, 2));
    members.open_all_ports();
    let members = members.start_all();
    members.write_everywhere("SET first 1");
    let (old, key) = (members.primary(), &key_on_each_shard("k", 2)[0]);
    let new = (old + 1) % 3;
    let (mut named, mut at_new) = (members.connect(old), members.connect(new));
    named.run("CLIENT SETINFO LIB-NAME stock");
    at_new.run("PING");
    let shard_port = |index| Connection::connect(members.shard_port(index, 0)).unwrap();
    let clients = [members.connect(old), named, shard_port(old)];
    let ends = std::thread::scope(|scope| {
        let counting = clients.map(|client| scope.spawn(|| count_until_refused(client, key)));
        members.await_reply(old, &format!("EXISTS {key}"), |reply| {
            *reply == Reply::Integer(1)
        });
        let failover = format!("FAILOVER TO 127.0.0.1 {}", members.port(new));
        assert_eq!(members.connect(old).run(&failover), Reply::ok());
        counting.map(|thread| thread.join().unwrap())
    });
    for ((_, end), expected) in ends.iter().zip(["READONLY", "READONLY", "MOVED"]) {
        assert!(
            end.as_ref()
                .is_none_or(|of| of.error().starts_with(expected)),
            "{end:?}"
        );
    }
    assert_eq!(at_new.read_to_end().unwrap(), b"");
    let count: i64 = ends.iter().map(|(count, _)| count).sum();
    assert_eq!(
        members.connect(new).ask(&["INCR", key]),
        Reply::Integer(count + 1)
    );

    members.await_following(old);
    let mut reader = shard_port(old);
    assert!(reader.ask(&["GET", key]).error().starts_with("MOVED"));
    reader.run("READONLY");
    assert!(matches!(reader.ask(&["GET", key]), Reply::Bulk(_)));
}

/// `FAILOVER` under the writes of client libraries, which are to see only a closed connection.
fn hand_over_under_libraries(members: &Members, old: usize) {
    let keys = key_on_each_shard("k", 2);
    let writers = keys.iter().cycle().take(16).map(|key| {
        let mut client = members.connect(old);
        client.run("CLIENT SETINFO LIB-NAME stock");
        (client, key)
    });
    let writers: Vec<_> = writers.collect();
    let ends: Vec<_> = std::thread::scope(|scope| {
        let counting: Vec<_> = writers
            .into_iter()
            .map(|(client, key)| scope.spawn(|| count_until_refused(client, key)))
            .collect();
        assert_eq!(members.connect(old).run("FAILOVER"), Reply::ok());
        counting
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    });
    assert!(ends.iter().all(|(_, end)| end.is_none()), "{ends:?}");
    // A write that was applied without a reply would be applied twice, since libraries send it again.
    let mut client = members.connect(members.writer_of("first"));
    let counts = keys.iter().map(|key| client.ask(&["GETDEL", key]));
    let applied = counts
        .filter(|count| *count != Reply::Null)
        .map(|count| count.text().parse::<i64>().unwrap());
    assert_eq!(
        applied.sum::<i64>(),
        ends.iter().map(|(count, _)| count).sum::<i64>()
    );
}

#[test]
fn a_hand_over_refuses_no_write_of_a_library_whichever_shard_has_its_key() {
    for (config, rounds) in [("", 20), (SYNCHRONOUS, 10)] {
        let members = Members::start(3, 2, config);
        for _ in 0..rounds {
            members.write_everywhere("SET first 1");
            let old = members.primary();
            hand_over_under_libraries(&members, old);
            members.await_following(old);
        }
    }
}

#[test]
fn with_scopes_a_hand_over_refuses_no_write_of_a_library() {
    let members = scoped("");
    for _ in 0..10 {
        let old = members.writer_of("first");
        for other in [1, 2] {
            members.await_reply((old + other) % 3, "INFO replication", |reply| {
                reply.text().contains("scopes_primary_copy:standby")
            });
        }
        hand_over_under_libraries(&members, old);
    }
}

#[test]
fn with_scopes_writes_wait_for_a_failover_and_then_the_connection_ends() {
    let members = scoped("");
    let old = members.writer_of("first");
    members.await_reply((old + 1) % 3, "INFO replication", |reply| {
        reply.text().contains("scopes_primary_copy:standby")
    });
    let client = members.connect(old);
    let (count, end) = std::thread::scope(|scope| {
        let counting = scope.spawn(|| count_until_refused(client, "n"));
        members.await_reply(old, "EXISTS n", |reply| *reply == Reply::Integer(1));
        assert_eq!(members.connect(old).run("FAILOVER"), Reply::ok());
        counting.join().unwrap()
    });
    assert_eq!(end, None);
    let mut client = members.connect(members.writer_of("first"));
    assert_eq!(client.run("INCR n"), Reply::Integer(count + 1));
}

#[test]
fn followers_name_the_last_primary_until_there_is_another() {
    let (members, primary) = electing();
    let (witness, ask) = (
        (primary + 1) % 3,
        "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster",
    );
    let last = members.connect(witness).run(ask);
    members.signal(primary, Signal::STOP);
    members.signal((primary + 2) % 3, Signal::STOP);
    members.await_reply(witness, "SENTINEL MASTER mymaster", |reply| {
        reply.at("flags").text().contains("s_down")
    });
    assert_eq!(members.connect(witness).run(ask), last);
    assert_eq!(last.items()[1].text(), members.port(primary).to_string());
}

#[test]
fn a_write_that_cannot_be_acknowledged_does_not_prevent_a_hand_over() {
    let members = Members::start(
        3,
        2,
        "min_replicas_to_write = 2\nmin_replicas_max_lag_ms = 600000\n",
    );
    members.write_everywhere("SET first 1");
    let old = members.primary();
    members.signal((old + 2) % 3, Signal::STOP);
    let mut waiting = members.connect(old);
    waiting.send(&request(&["SET", "k", "v"])).unwrap();
    members.await_reply((old + 1) % 3, "GET k", |reply| *reply == Reply::bulk("v"));
    let failover = format!(
        "FAILOVER TO 127.0.0.1 {} TIMEOUT 1900",
        members.port((old + 1) % 3)
    );
    members.await_reply(old, &failover, |reply| *reply == Reply::ok());
    assert!(waiting.read().is_err());
}
