//! Real threads behave as one server: pipelines, scripts, closing clients, `maxmemory`.

use kevy_tests::connection::{Connection, request};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use kevy_tests::slots::key_on_each_shard;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const CLIENTS: usize = 8;
const ROUNDS: usize = 300;

/// Four shards that all have clients, four of which two only compute, and four that adapt.
fn servers() -> impl Iterator<Item = Server> {
    [
        Spec::spread(4),
        Spec::spread(4).accept_shards(2),
        Spec::threads(4),
    ]
    .into_iter()
    .map(|spec| spec.durable().start())
}

fn pipeline(connection: &mut Connection, requests: &[&[&str]]) -> Vec<Reply> {
    let bytes: Vec<u8> = requests.iter().flat_map(|args| request(args)).collect();
    connection.send(&bytes).expect("it is sent");
    requests
        .iter()
        .map(|_| connection.read().expect("a reply"))
        .collect()
}

fn concurrently(server: &Server, client: impl Fn(&mut Connection, usize) + Sync) {
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let client = &client;
            scope.spawn(move || client(&mut server.connect(), number));
        }
    });
}

fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if holds() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("never: {what}");
}

#[test]
fn nobody_sees_a_later_command_of_a_pipeline_without_an_earlier_one() {
    for server in servers() {
        let keys = key_on_each_shard("k", 4);
        concurrently(&server, |connection, _| {
            for _ in 0..ROUNDS {
                let (first, second) = (&keys[3][..], &keys[0][..]);
                let replies = pipeline(
                    connection,
                    &[&["INCR", first], &["INCR", second], &["INCRBY", first, "0"]],
                );
                assert!(replies[1].integer() <= replies[2].integer(), "{replies:?}");
            }
        });
    }
}

#[test]
fn scripts_that_reach_for_each_others_stores_are_atomic() {
    let script = "redis.call('decr', KEYS[1]) string.gsub('x', 'x', function() redis.pcall('incr', ARGV[1]) end) \
                  table.sort({1, 2}, function(a, b) redis.call('get', ARGV[1]) return a < b end) return 1";
    for server in servers() {
        let keys = key_on_each_shard("k", 4);
        server
            .connect()
            .run(&format!("MSET {} 0", keys.join(" 0 ")));
        concurrently(&server, |connection, number| {
            for round in 0..ROUNDS {
                let (from, to) = (&keys[number % 4][..], &keys[round % 4][..]);
                let all = ["MGET", &keys[3], &keys[2], &keys[1], &keys[0]];
                let replies = pipeline(connection, &[&["EVAL", script, "1", from, to], &all]);
                assert_eq!(replies[0], Reply::Integer(1));
                let values = replies[1]
                    .items()
                    .iter()
                    .map(|value| value.text().parse::<i64>());
                assert_eq!(values.sum::<Result<i64, _>>(), Ok(0));
            }
        });
    }
}

#[test]
fn all_subscribers_hear_all_publishers_in_one_order() {
    for server in servers() {
        let mut subscribers: Vec<_> = (0..6).map(|_| server.connect()).collect();
        subscribers
            .iter_mut()
            .for_each(|subscriber| _ = subscriber.run("SUBSCRIBE c"));
        concurrently(&server, |connection, _| {
            for _ in 0..ROUNDS {
                let script = "return redis.call('publish', 'c', redis.call('incr', 'n'))";
                assert_eq!(connection.ask(&["EVAL", script, "0"]), Reply::Integer(6));
            }
        });
        for mut subscriber in subscribers {
            for number in 1..=CLIENTS * ROUNDS {
                assert_eq!(
                    subscriber.read().expect("a message").items()[2].text(),
                    number.to_string()
                );
            }
        }
    }
}

#[test]
fn a_timeout_that_races_with_a_push_loses_no_element() {
    for server in servers() {
        let keys = key_on_each_shard("k", 4);
        concurrently(&server, |connection, number| {
            for round in 0..ROUNDS {
                if number % 2 == 0 {
                    connection.ask(&["RPUSH", &keys[round % 2 * 3], "x"]);
                } else if connection
                    .ask(&["BLPOP", &keys[0], &keys[3], "0.001"])
                    .as_items()
                    .is_some()
                {
                    connection.ask(&["RPUSH", &keys[1], "x"]);
                }
            }
        });
        let lengths = keys
            .iter()
            .map(|key| server.connect().ask(&["LLEN", key]).integer());
        assert_eq!(lengths.sum::<i64>() as usize, CLIENTS / 2 * ROUNDS);
    }
}

#[test]
fn what_was_sent_is_answered_after_a_half_close_and_runs_after_a_close() {
    let writes = |prefix: &str| {
        let lines =
            (0..500).map(|n| format!("MSET {prefix}a{n} 1 {prefix}b{n} 1\r\nCLIENT UNPAUSE\r\n"));
        lines.flat_map(String::into_bytes).collect::<Vec<u8>>()
    };
    for server in servers() {
        let mut connection = server.connect();
        connection.send(&writes("half")).expect("it is sent");
        connection.finish_sending().expect("it closes");
        assert_eq!(
            connection.read_to_end().expect("replies"),
            b"+OK\r\n".repeat(1000)
        );
        server.connect().send(&writes("full")).expect("it is sent");
        let mut observer = server.connect();
        eventually("all writes have run", || {
            observer.run("DBSIZE").integer() == 2000
        });
    }
}

#[test]
fn maxmemory_is_one_limit_for_all_shards() {
    let server = Spec::spread(4).start();
    let mut connection = server.connect();
    connection.run("CONFIG SET maxmemory 4mb");
    let element = "x".repeat(100_000);
    let pushes = (0..100).take_while(|_| {
        connection
            .ask(&["RPUSH", "queue", &element])
            .as_integer()
            .is_some()
    });
    let pushes = pushes.count();
    assert!((30..=43).contains(&pushes), "{pushes}");
    for key in key_on_each_shard("k", 4) {
        assert!(
            connection
                .ask(&["SET", &key, "v"])
                .error()
                .starts_with("OOM")
        );
        let script = connection.ask(&["EVAL", "return redis.call('set', ARGV[1], 1)", "0", &key]);
        assert!(script.error().starts_with("OOM"));
    }
}

#[test]
fn an_idle_server_evicts_from_all_shards() {
    let server = Spec::spread(4).start();
    let (mut connection, mut subscriber) = (server.connect(), server.connect());
    let keys = key_on_each_shard("k", 4);
    connection.run(&format!("MSET {} 0", keys.join(" 0 ")));
    subscriber.run("SUBSCRIBE __keyevent@0__:evicted");
    connection.run("CONFIG SET notify-keyspace-events Ee maxmemory-policy allkeys-lru");
    connection.run("CONFIG SET maxmemory 1");
    let evicted: BTreeSet<_> = (0..4)
        .map(|_| subscriber.read().expect("an event").items()[2].text())
        .collect();
    assert_eq!(evicted, keys.into_iter().collect());
}

#[test]
fn scripts_see_the_whole_process() {
    let server = Spec::spread(4).start();
    let mut subscribers: Vec<_> = (0..8).map(|_| server.connect()).collect();
    subscribers
        .iter_mut()
        .for_each(|subscriber| _ = subscriber.run("SUBSCRIBE c"));
    let mut connection = server.connect();
    let mut eval = |script: &str| connection.ask(&["EVAL", script, "0"]);
    assert_eq!(
        eval("return redis.call('pubsub', 'numsub', 'c')[2]"),
        Reply::Integer(8)
    );
    assert_eq!(eval("return redis.call('wait', 1, 0)"), Reply::Integer(0));
    assert_eq!(
        eval("return redis.call('blpop', 'a', 'b', 0) or 5"),
        Reply::Integer(5)
    );
    let info =
        eval("for i = 1, 20 do redis.call('set', i, i) end return redis.call('info', 'keyspace')");
    assert!(info.text().contains("db0:keys=20,"), "{info:?}");
    assert!((0..100).any(|_| eval("return redis.call('time')[2] % 1000").integer() != 0));
    let digest = eval("return redis.sha1hex('return 7')").text();
    eval("return 7");
    concurrently(&server, |other, _| {
        assert_eq!(other.ask(&["EVALSHA", &digest, "0"]), Reply::Integer(7));
    });
}

#[test]
fn every_shard_answers_while_a_slow_script_holds_all_stores() {
    for server in servers() {
        let mut connection = server.connect();
        connection.run("CONFIG SET busy-reply-threshold 200");
        // The script begins while an earlier reply waits to be sent.
        connection
            .send(b"BLPOP none 0.01\r\nEVAL \"redis.call('dbsize') while true do end\" 0\r\n")
            .expect("it is sent");
        let keys = key_on_each_shard("k", 4);
        concurrently(&server, |other, number| {
            eventually("BUSY", || {
                other
                    .try_ask_bytes(&["GET", &keys[number % 4]])
                    .expect("a reply")
                    .starts_with(b"-BUSY")
            });
        });
        assert_eq!(server.connect().run("SCRIPT KILL"), Reply::ok());
        assert_eq!(connection.read_bytes().expect("a reply"), b"*-1\r\n");
        assert!(
            connection
                .read()
                .expect("a reply")
                .error()
                .contains("killed")
        );
        assert_eq!(connection.run("DBSIZE"), Reply::Integer(0));
    }
}

#[test]
fn a_shutdown_within_a_slow_script_keeps_nothing_of_its_transaction() {
    let server = Spec::spread(4).durable().start();
    let (mut connection, mut other) = (server.connect(), server.connect());
    connection.run("CONFIG SET busy-reply-threshold 10");
    let requests = b"MULTI\r\nSET a 1\r\nEVAL \"redis.call('set', 'z', 1) while true do end\" 0\r\nSET b 1\r\nEXEC\r\n";
    connection.send(requests).expect("it is sent");
    eventually("BUSY", || other.run("DBSIZE").as_integer().is_none());
    other.send(b"SHUTDOWN NOSAVE\r\n").expect("it is sent");
    let replies = connection.read_to_end().expect("replies");
    assert!(replies.ends_with(b"+QUEUED\r\n-ERR The server is shutting down\r\n"));
    let server = Spec::spread(4).durable().start_in(server.ended().1);
    assert_eq!(server.connect().run("DBSIZE"), Reply::Integer(0));
}

#[test]
fn no_key_expires_under_a_running_script() {
    // The keys are all alive or all gone when it begins, whichever the machine's speed makes it.
    let slow = "local first = redis.call('exists', 'k1') for i = 1, 6e7 do end \
                local n = 0 for i = 1, 100 do n = n + redis.call('exists', 'k' .. i) end return n - 100 * first";
    let fill = "for i = 1, 100 do redis.call('set', 'k' .. i, 1, 'px', 30) end";
    for server in servers() {
        let is_over = AtomicBool::new(false);
        concurrently(&server, |connection, number| {
            if number == 0 {
                let replies = pipeline(connection, &[&["EVAL", fill, "0"], &["EVAL", slow, "0"]]);
                is_over.store(true, Relaxed);
                assert_eq!(replies[1], Reply::Integer(0));
            }
            eventually("the script ends", || {
                connection.run(&format!("GET k{number}"));
                is_over.load(Relaxed)
            });
        });
    }
}

#[test]
fn info_in_a_script_counts_every_answered_request() {
    for server in servers() {
        let mut asker = server.connect();
        let mut others = Vec::new();
        for count in 1..=40 {
            let mut other = server.connect();
            other.run(&format!("INCR k{count}"));
            other.run("CLIENT TRACKING on");
            other.run("ECHO hello");
            others.push(other);
            let info = asker
                .ask(&["EVAL", "return redis.call('info', 'everything')", "0"])
                .text();
            for field in [
                format!("cmdstat_incr:calls={count},"),
                format!("cmdstat_echo:calls={count},"),
                format!("tracking_clients:{count}\r"),
            ] {
                assert!(info.contains(&field), "{field} in {info}");
            }
        }
    }
}

#[test]
fn pipelines_over_a_large_keyspace_get_their_own_replies() {
    for server in servers() {
        assert_eq!(server.connect().run("DEBUG POPULATE 40000"), Reply::ok());
        // Shards begin to prefetch at their next cron, so some rounds run before and some after that.
        concurrently(&server, |connection, client| {
            for round in 0..20 {
                let (mut bytes, mut expected) = (Vec::new(), Vec::new());
                for number in (0..100).map(|at| client * 5000 + round * 100 + at) {
                    let (key, value) = (format!("key:{number}"), format!("value:{number}"));
                    bytes.extend(request(&["GET", &key]));
                    bytes.extend(format!("APPEND \"{key}\" !\r\nPING\r\n").bytes());
                    bytes.extend(request(&["MGET", &key, "missing", "key:39999"]));
                    let values = [
                        Reply::bulk(&format!("{value}!")),
                        Reply::Null,
                        Reply::bulk("value:39999"),
                    ];
                    expected.extend([
                        Reply::bulk(&value),
                        Reply::Integer(value.len() as i64 + 1),
                        Reply::Simple("PONG".into()),
                        Reply::Array(values.into()),
                    ]);
                }
                let (head, tail) = bytes.split_at(bytes.len() - 7);
                connection.send(head).expect("it is sent");
                std::thread::sleep(Duration::from_millis(15));
                connection.send(tail).expect("it is sent");
                for expected in expected {
                    assert_eq!(connection.read().expect("a reply"), expected);
                }
            }
        });
    }
}

#[test]
fn a_standalone_node_never_has_enough_replicas() {
    const REFUSAL: &str = "NOREPLICAS Not enough good replicas to write.";
    for server in servers().chain([Spec::threads(4).start()]) {
        let mut client = server.connect();
        assert_eq!(client.run("MSET a 1 b 2"), Reply::ok());
        assert_eq!(
            client.run("CONFIG SET min-replicas-to-write 1"),
            Reply::ok()
        );
        for write in ["SET a 3", "MSET a 3 b 4", "DEL b"] {
            assert_eq!(client.run(write).error(), REFUSAL, "{write}");
        }
        let script = pipeline(
            &mut client,
            &[&["EVAL", "return redis.call('del','a')", "0"]],
        );
        assert!(script[0].error().starts_with(REFUSAL), "{script:?}");
        assert_eq!(client.run("EXISTS a b"), Reply::Integer(2));
        assert_eq!(
            client.run("CONFIG SET min-replicas-to-write 0"),
            Reply::ok()
        );
        assert_eq!(client.run("SET a 3"), Reply::ok());
    }
}
