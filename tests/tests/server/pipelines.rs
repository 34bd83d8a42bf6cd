//! Pipelines give the replies that their requests would get one by one, also of long strings that are sent without a copy.

use kevy_tests::connection::{Connection, request};
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use kevy_tests::slots::key_on_each_shard;

use crate::server::info;

/// Sends all requests at once, and only then reads.
fn expect(client: &mut Connection, steps: &[(Vec<&[u8]>, Reply)]) {
    let requests = steps.iter().flat_map(|(words, _)| request(words));
    client.send(&requests.collect::<Vec<u8>>()).expect("sent");
    for (number, (_, expected)) in steps.iter().enumerate() {
        assert!(
            client.read().expect("a reply") == *expected,
            "reply {number}"
        );
    }
}

fn ok() -> Reply {
    Reply::Simple("OK".into())
}

#[test]
fn a_long_string_is_sent_as_it_was_when_it_was_read() {
    let text = |step: usize| -> Vec<u8> { (0..70_000).map(|at| (at * step % 251) as u8).collect() };
    let (first, second) = (text(1), text(2));
    let bulk = |bytes: &[u8]| Reply::Bulk(bytes.to_vec());
    let keys = key_on_each_shard("k", 4);
    for spec in [
        Spec::threads(1),
        Spec::threads(4),
        Spec::spread(4),
        Spec::spread(4).accept_shards(1),
    ] {
        let server = spec.clone().durable().start();
        let mut client = server.connect();
        client.run("RPUSH list a");
        for key in keys.iter().map(String::as_bytes) {
            let mut steps = vec![(vec![&b"SET"[..], key, &first, b"EX", b"900"], ok())];
            // More than the socket takes, so the first value waits in the server while the key changes.
            steps.extend(vec![(vec![&b"GET"[..], key], bulk(&first)); 120]);
            steps.extend([
                (vec![&b"EXPIRE"[..], key, b"800"], Reply::Integer(1)),
                (vec![b"GET", key], bulk(&first)),
                (vec![b"SET", key, &second, b"KEEPTTL"], ok()),
                (
                    vec![b"MGET", key, b"none", b"list", key],
                    Reply::Array(vec![bulk(&second), Reply::Null, Reply::Null, bulk(&second)]),
                ),
                (vec![b"DEL", key], Reply::Integer(1)),
                (vec![b"SET", key, &second], ok()),
            ]);
            expect(&mut client, &steps);
        }
        let (_, directory) = server.stop(Signal::KILL);
        let server = spec.durable().start_in(directory);
        let mut client = server.connect();
        while info(&mut client, "persistence", "loading") != "0" {
            std::thread::yield_now();
        }
        for key in &keys {
            assert!(client.ask(&["GET", key]) == bulk(&second), "{key}");
        }
    }
}

#[test]
fn a_blocked_client_is_served_between_two_requests_of_a_pipeline() {
    for shards in [1, 4] {
        let server = Spec::threads(shards).start();
        let (mut waiter, mut client) = (server.connect(), server.connect());
        waiter.send(&request(&["BLPOP", "k", "0"])).unwrap();
        while info(&mut client, "clients", "blocked_clients") != "1" {
            std::thread::yield_now();
        }
        expect(
            &mut client,
            &[
                (vec![b"LLEN", b"k"], Reply::Integer(0)),
                (vec![b"RPUSH", b"k", b"a"], Reply::Integer(1)),
                (vec![b"LPOP", b"k"], Reply::Null),
            ],
        );
        assert_eq!(waiter.read().unwrap().items()[1].text(), "a");
    }
}

#[test]
fn maxmemory_is_checked_between_two_requests_of_a_pipeline() {
    let server = Spec::threads(1).start();
    let mut client = server.connect();
    assert_eq!(client.run("CONFIG SET maxmemory 10mb"), ok());
    let full = "OOM command not allowed when used memory > 'maxmemory'.";
    expect(
        &mut client,
        &[
            (
                vec![b"SETRANGE", b"k", b"19999999", b"a"],
                Reply::Integer(20_000_000),
            ),
            (vec![b"SET", b"other", b"a"], Reply::Error(full.into())),
        ],
    );
}

#[test]
fn requests_that_are_queued_behind_a_slow_script_are_told_so() {
    let server = Spec::threads(2).accept_shards(1).start();
    let (mut slow, mut other) = (server.connect(), server.connect());
    let key = &key_on_each_shard("k", 2)[1];
    other.run("CONFIG SET busy-reply-threshold 200");
    slow.send(&request(&["EVAL", "while true do end", "1", key]))
        .unwrap();
    let mut count = 0;
    let busy = loop {
        let reply = other.ask(&["INCR", key]);
        if let Reply::Error(text) = reply {
            break text;
        }
        count += 1;
        assert_eq!(reply, Reply::Integer(count));
    };
    assert!(busy.starts_with("BUSY "), "{busy}");
    assert_eq!(other.run("SCRIPT KILL"), ok());
    assert!(slow.read().unwrap().error().contains("killed by user"));
    assert_eq!(other.ask(&["INCR", key]), Reply::Integer(count + 1));
}

#[test]
fn a_shutdown_in_the_middle_of_a_batch_leaves_no_half_of_a_unit() {
    let spec = Spec::threads(2).accept_shards(1).durable();
    let server = spec.clone().start();
    let (mut client, mut other) = (server.connect(), server.connect());
    let keys = key_on_each_shard("k", 2);
    let script = "redis.call('set', KEYS[1], 'half') while true do end";
    other.run("CONFIG SET busy-reply-threshold 20");
    other.ask(&["SCRIPT", "LOAD", script]);
    let mset = |value| ["MSET", &keys[0], value, &keys[1], value];
    assert_eq!(other.ask(&mset("old")), ok());
    let mut pipeline = request(&mset("new")).repeat(100);
    pipeline.extend(request(&["EVAL", script, "1", &keys[1]]));
    client.send(&pipeline).unwrap();
    while !matches!(other.run("PING"), Reply::Error(_)) {}
    other.send(b"SHUTDOWN NOSAVE\r\n").unwrap();
    let (status, directory) = server.ended();
    assert!(status.success());
    let is_acknowledged = client.read().is_ok_and(|reply| reply == ok());

    let server = spec.start_in(directory);
    let mut client = server.connect();
    while info(&mut client, "persistence", "loading") != "0" {
        std::thread::yield_now();
    }
    let values = client.ask(&["MGET", &keys[0], &keys[1]]);
    let both = |value| Reply::Array(vec![Reply::bulk(value); 2]);
    assert!(
        values == both("new") || (values == both("old") && !is_acknowledged),
        "{values:?}"
    );
}

#[test]
fn an_endless_script_on_one_shard_holds_up_no_writer_of_another() {
    let server = Spec::threads(2).accept_shards(1).durable().start();
    let [mut slow, mut wide, mut writer] = [(); 3].map(|()| server.connect());
    let keys = key_on_each_shard("k", 2);
    writer.run("CONFIG SET busy-reply-threshold 3600000");
    // Leaves a commit group unsynced in both logs.
    let mset = ["MSET", &keys[0], "0", &keys[1], "0"];
    for _ in 0..3 {
        assert_eq!(wide.ask(&mset), ok());
    }
    slow.send(&request(&["EVAL", "while true do end", "1", &keys[1]]))
        .unwrap();
    // For longer than a write may stay unsynced.
    for count in 1..=60 {
        assert_eq!(writer.ask(&["INCR", &keys[0]]), Reply::Integer(count));
        std::thread::sleep(std::time::Duration::from_millis(100));
        if count == 50 {
            wide.send(&request(&mset).repeat(100)).unwrap();
        }
    }
    server.stop(Signal::KILL);
}

#[test]
fn long_strings_that_span_reads_are_stored_and_returned_in_order() {
    let texts: Vec<Vec<u8>> = (0..40)
        .map(|at| vec![at; 9000 + 3001 * usize::from(at)])
        .collect();
    for spec in [Spec::threads(1), Spec::spread(4)] {
        let server = spec.durable().start();
        let mut steps = vec![(vec![&b"SET"[..], b"k", &texts[0]], ok())];
        for (at, pair) in texts.windows(2).enumerate() {
            let old = Reply::Bulk(pair[0].clone());
            match at % 4 {
                0 => steps.push((vec![b"GETSET", b"k", &pair[1]], old)),
                1 => steps.push((vec![b"SET", b"k", &pair[1], b"GET"], old)),
                2 => steps.extend([
                    (vec![&b"GETDEL"[..], b"k"], old),
                    (vec![b"SET", b"k", &pair[1]], ok()),
                ]),
                _ => steps.extend([
                    (vec![&b"GETEX"[..], b"k", b"EX", b"900"], old),
                    (vec![b"SET", b"k", &pair[1]], ok()),
                ]),
            }
        }
        expect(&mut server.connect(), &steps);
    }
}
