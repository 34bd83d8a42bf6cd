//! Features leave batches on and take only the stores that they need. `INFO` shows how requests have run.

use super::info;
use kevy_tests::connection::{Connection, request};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};

/// Parts go to their owners, however many cores the machine has. The keys `a`, `b` and `c` are in three stores.
/// There is no log, with which a batch would be handed back if the machine stalled a shard.
fn start() -> (Server, Connection) {
    let server = Spec::threads(4).arg("--assumed-cores").arg("4").start();
    let mut client = server.connect();
    // Once all shards have answered, none holds requests back for its start.
    client.run("INFO");
    (server, client)
}

fn count(client: &mut Connection, field: &str) -> usize {
    info(client, "stats", field).parse().expect("a number")
}

fn send(client: &mut Connection, lines: &[String]) {
    let encode = |line: &String| request(&line.split(' ').collect::<Vec<_>>());
    client
        .send(&lines.iter().flat_map(encode).collect::<Vec<_>>())
        .expect("the server reads");
}

fn pipeline(client: &mut Connection, lines: &[String]) -> Vec<Reply> {
    send(client, lines);
    lines
        .iter()
        .map(|_| client.read().expect("a reply"))
        .collect()
}

/// So many lines, in which `#` counts.
fn numbered(line: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|n| line.replace('#', &n.to_string()))
        .collect()
}

fn tracker(server: &Server, options: &str) -> Connection {
    let mut client = server.connect();
    client.run("HELLO 3");
    assert_eq!(
        client.run(&format!("CLIENT TRACKING {options}")),
        Reply::ok()
    );
    client
}

/// The next reply, and the keys that are invalidated before it.
fn read_tracked(client: &mut Connection) -> (Reply, Vec<String>) {
    let mut keys = Vec::new();
    loop {
        let reply = client.read().expect("a reply");
        let Reply::Push(message) = &reply else {
            return (reply, keys);
        };
        keys.extend(message[1].items().iter().map(Reply::text));
    }
}

fn invalidated(client: &mut Connection) -> Vec<String> {
    send(client, &["PING".into()]);
    read_tracked(client).1
}

fn await_field(client: &mut Connection, field: &str, value: &str) {
    let has_value = |_| {
        std::thread::sleep(std::time::Duration::from_millis(2));
        info(client, "default", field) == value
    };
    assert!((0..10_000).any(has_value), "{field} is not {value}");
}

fn block(worker: &mut Connection, client: &mut Connection, line: &str) {
    send(worker, &[line.into()]);
    await_field(client, "blocked_clients", "1");
}

#[test]
fn invalidations_of_a_batch_come_in_the_order_of_its_keys() {
    let (server, mut client) = start();
    let mut reader = tracker(&server, "ON");
    pipeline(&mut reader, &numbered("MGET x# y#", 256));
    pipeline(&mut client, &numbered("MSET x# 1 y# 1", 256));
    assert_eq!(
        invalidated(&mut reader).join(" "),
        numbered("x# y#", 256).join(" ")
    );
    assert_eq!(count(&mut client, "requests_batched"), 512);
}

#[test]
fn a_reader_never_holds_two_halves_of_different_writes() {
    let (server, mut client) = start();
    client.run("MSET a x b x c x");
    let (mut reader, mut copies) = (tracker(&server, "ON"), std::collections::BTreeMap::new());
    let writer = std::thread::spawn(move || {
        for lines in numbered("MSET a # b # c #", 50_000).chunks(64) {
            pipeline(&mut client, lines);
        }
    });
    for length in [1, 1, 2, 12, 200]
        .into_iter()
        .cycle()
        .take_while(|_| !writer.is_finished())
    {
        let keys: Vec<_> = (0..length)
            .map(|_| fastrand::char('a'..='c').to_string())
            .collect();
        send(
            &mut reader,
            &keys
                .iter()
                .map(|key| format!("GET {key}"))
                .collect::<Vec<_>>(),
        );
        for key in keys {
            let (value, gone) = read_tracked(&mut reader);
            copies.retain(|key, _| !gone.contains(key));
            assert!(
                copies.values().all(|copy| *copy == value),
                "{key} is {value:?} beside {copies:?}"
            );
            copies.insert(key, value);
        }
    }
    writer.join().unwrap();
}

#[test]
fn events_of_a_batch_come_as_from_one_shard() {
    let lines = numbered(
        "MSET x# 1 y# 2 z# 3;MULTI;RPUSH a v;INCR x#;INCR z#;EXEC;DEL z# x# y#;MGET y# x#",
        32,
    );
    let lines: Vec<_> = lines.join(";").split(';').map(String::from).collect();
    let [one, several] =
        [(Spec::threads(1).start(), 0), (start().0, lines.len())].map(|(server, batched)| {
            let [mut client, mut subscriber, mut worker] = [(); 3].map(|()| server.connect());
            client.run("CONFIG SET notify-keyspace-events KEAnm");
            block(&mut worker, &mut client, "BLPOP a 0");
            subscriber.run("PSUBSCRIBE *");
            let mut frames = pipeline(&mut client, &lines);
            client.run("PUBLISH end end");
            frames.extend(
                std::iter::repeat_with(|| subscriber.read().unwrap())
                    .take_while(|event| event.items()[3].text() != "end"),
            );
            assert_eq!(count(&mut client, "requests_batched"), batched);
            frames
        });
    assert_eq!(one, several);
}

#[test]
fn every_listener_of_a_prefix_hears_of_a_batch_and_noloop_only_of_others() {
    let (server, mut client) = start();
    let mut listeners =
        ["ON BCAST PREFIX x", "ON BCAST PREFIX x NOLOOP"].map(|options| tracker(&server, options));
    listeners[1].run("SET x 1");
    assert_eq!(listeners.each_mut().map(|of| invalidated(of).len()), [1, 0]);
    pipeline(&mut client, &numbered("MSET x# 1 y# 1", 10));
    for listener in &mut listeners {
        let mut keys = invalidated(listener);
        keys.sort();
        assert_eq!(keys, numbered("x#", 10));
    }
    assert_eq!(count(&mut client, "requests_batched"), 10);
    client.run(&format!("MSET {}", numbered("x# 1", 5000).join(" ")));
    assert_eq!(
        listeners.each_mut().map(|of| invalidated(of).len()),
        [5000; 2]
    );
}

#[test]
fn a_lower_limit_of_tracked_keys_is_reached_and_each_dropped_key_is_invalidated() {
    let (server, mut client) = start();
    let mut reader = tracker(&server, "ON");
    pipeline(&mut reader, &numbered("GET x#", 20_000));
    client.run("CONFIG SET tracking-table-max-keys 100");
    await_field(&mut client, "tracking_total_keys", "100");
    assert_eq!(invalidated(&mut reader).len(), 19_900);
}

#[test]
fn scripts_run_in_batches_under_every_policy() {
    let (_server, mut client) = start();
    let digest = client
        .ask(&["SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"])
        .text();
    for (round, policy) in (1..).zip(["noeviction", "volatile-lru", "volatile-ttl", "allkeys-lfu"])
    {
        client.run(&format!(
            "CONFIG SET maxmemory 1gb maxmemory-policy {policy}"
        ));
        assert_eq!(
            pipeline(
                &mut client,
                &numbered(&format!("EVALSHA {digest} 1 x#"), 64)
            ),
            vec![Reply::Integer(round); 64]
        );
    }
    assert_eq!(count(&mut client, "requests_batched"), 256);
}

#[test]
fn batched_scripts_that_allocate_much_are_stopped_by_maxmemory() {
    let (_server, mut client) = start();
    client.run("CONFIG SET maxmemory 4mb maxmemory-policy noeviction");
    let source =
        "local s = 'x' for i = 1, 20 do s = s .. s end return redis.call('set', KEYS[1], s)";
    let digest = client.ask(&["SCRIPT", "LOAD", source]).text();
    let replies = pipeline(
        &mut client,
        &numbered(&format!("EVALSHA {digest} 1 x#"), 128),
    );
    let written = replies
        .iter()
        .filter(|reply| **reply == Reply::ok())
        .count();
    // Each store may have one script at work when the limit is reached.
    assert!((3..=8).contains(&written), "{written}");
    assert_eq!(client.run("DBSIZE"), Reply::Integer(written as i64));
}

#[test]
fn a_function_runs_in_batches_until_it_is_replaced_by_one_with_state() {
    let (server, mut client) = start();
    let mut load = |body: &str| {
        let code = format!(
            "#!lua name=app\nlocal n = 0 redis.register_function('f', function(keys) {body} end)"
        );
        assert_eq!(
            client.ask(&["FUNCTION", "LOAD", "REPLACE", &code]).text(),
            "app"
        );
    };
    let (mut caller, calls) = (server.connect(), numbered("FCALL f 1 x#", 256));
    for step in [1, 2] {
        load(&format!(
            "redis.call('del', keys[1]) return redis.call('incrby', keys[1], {step})"
        ));
        assert_eq!(
            pipeline(&mut caller, &calls),
            vec![Reply::Integer(step); 256]
        );
    }
    load("n = n + 1 return n");
    assert!(
        pipeline(&mut caller, &calls)
            .into_iter()
            .eq((1..=256).map(Reply::Integer))
    );
    assert_eq!(
        ["requests_batched", "requests_exclusive_script"].map(|field| count(&mut client, field)),
        [512, 256]
    );
}

#[test]
fn a_monitor_stops_batches_and_a_full_slow_log_does_not() {
    let (server, mut client) = start();
    client.run("CONFIG SET slowlog-log-slower-than 0");
    pipeline(&mut client, &numbered("SET x# 1", 64));
    let log = client.run("SLOWLOG GET 64");
    assert!(
        log.items()
            .iter()
            .rev()
            .map(|entry| entry.items()[3].items()[1].text())
            .eq(numbered("x#", 64))
    );
    let mut monitor = server.connect();
    monitor.run("MONITOR");
    pipeline(&mut client, &numbered("SET x# 1", 32));
    assert_eq!(
        ["requests_batched", "requests_direct_monitor"].map(|field| count(&mut client, field)),
        [64, 32]
    );
}

#[test]
fn a_push_serves_a_pop_of_several_stores_from_its_own() {
    let (server, mut client) = start();
    let mut worker = server.connect();
    for (pop, push) in [
        ("BRPOP a b c 0", "LPUSH b job"),
        ("BLMPOP 0 3 a b c LEFT COUNT 2", "LPUSH b one two"),
        ("BZPOPMIN a b c 0", "ZADD b 1 job"),
        ("BZMPOP 0 3 c a b MAX", "ZADD b 1 job"),
    ] {
        block(&mut worker, &mut client, pop);
        let before = count(&mut client, "shard_transactions");
        client.run(push);
        assert_eq!(worker.read().unwrap().items()[0].text(), "b");
        assert_eq!(client.run("EXISTS b"), Reply::Integer(0));
        assert_eq!(count(&mut client, "shard_transactions"), before);
        assert_eq!(info(&mut client, "clients", "total_blocking_keys"), "0");
    }
    block(&mut worker, &mut client, "BRPOP a b c 0");
    pipeline(
        &mut client,
        &["MULTI", "LPUSH c job", "LPUSH b job", "EXEC", "LPUSH a job"].map(String::from),
    );
    assert_eq!(worker.read().unwrap().items()[0].text(), "b");
    assert_eq!(client.run("EXISTS a c"), Reply::Integer(2));
    assert_eq!(
        [
            "requests_exclusive_waiter",
            "requests_exclusive_transaction"
        ]
        .map(|field| count(&mut client, field)),
        [0, 0]
    );
}

#[test]
fn a_pop_fails_at_an_earlier_key_that_has_got_another_type() {
    for server in [Spec::threads(1).start(), start().0] {
        let (mut client, mut worker) = (server.connect(), server.connect());
        block(&mut worker, &mut client, "BRPOP a b 0");
        client.run("SET a text");
        client.run("LPUSH b job");
        assert!(worker.read().unwrap().error().starts_with("WRONGTYPE"));
    }
}

#[test]
fn a_change_of_one_group_among_several_reaches_its_blocked_consumer() {
    let (server, mut client) = start();
    client.run("XADD s 1 f v");
    let mut consumers = [0, 1, 2].map(|n| {
        client.run(&format!("XGROUP CREATE s g{n} $"));
        let mut consumer = server.connect();
        send(
            &mut consumer,
            &[format!(
                "XREADGROUP GROUP g{n} c COUNT 1 BLOCK 0 STREAMS s >"
            )],
        );
        consumer
    });
    await_field(&mut client, "blocked_clients", "3");
    client.run("XGROUP DESTROY s g0");
    assert!(consumers[0].read().unwrap().error().starts_with("NOGROUP"));
    client.run("XGROUP SETID s g1 0");
    assert_eq!(consumers[1].read().unwrap().items().len(), 1);
}

#[test]
fn keys_in_the_slot_of_an_awaited_one_are_written_in_batches() {
    let (server, mut client) = start();
    let mut worker = server.connect();
    block(&mut worker, &mut client, "BRPOP a b c 0");
    pipeline(&mut client, &numbered("MSET {a}# 1 {b}# 1", 64));
    assert_eq!(count(&mut client, "requests_batched"), 64);
}

#[test]
fn publishing_and_writing_several_stores_take_no_global_lock() {
    let (server, mut client) = start();
    let mut subscriber = server.connect();
    subscriber.run("SUBSCRIBE news");
    let before = count(&mut client, "shard_permit_locks");
    for _ in 0..100 {
        assert_eq!(client.run("PUBLISH news hello"), Reply::Integer(1));
        client.run("MSET a 1 b 2 c 3");
        pipeline(&mut client, &numbered("SET x# 1", 16));
    }
    // An `MSET` that meets a shard's periodic work waits for its latch under the global lock.
    let waits = count(&mut client, "shard_transactions_in_order");
    assert!(count(&mut client, "shard_permit_locks") - before <= waits);
    assert_eq!(count(&mut client, "shard_ticket_locks"), 0);
}

#[test]
fn a_message_does_not_overtake_a_subscription_at_an_idle_shard() {
    let (server, mut client) = start();
    let mut subscriber = server.connect();
    subscriber.run("PING");
    for channel in numbered("c#", 500) {
        // After these the subscriber's shard counts as idle.
        (0..3).for_each(|_| _ = client.run("PUBLISH nobody hello"));
        send(&mut subscriber, &[format!("SUBSCRIBE {channel}")]);
        assert_eq!(
            client.ask(&["PUBLISH", &channel, "hello"]),
            Reply::Integer(1)
        );
        (0..2).for_each(|_| _ = subscriber.read().unwrap());
    }
}
