//! What is published on a primary reaches the subscribers of its replicas.

use kevy_embedded::Store;
use kevy_tests::connection::{Connection, request};
use kevy_tests::process::{LIMIT, Signal, poll};
use kevy_tests::proxy::Proxy;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;

fn pair(shards: u16, config: &str) -> (Node, Node) {
    let primary = Node::primary(shards, config);
    let replica = Node::replica_of(&primary, "");
    replica.await_info("master_link_status", "up");
    (primary, replica)
}

fn subscriber(node: &Node, line: &str) -> Connection {
    let mut connection = node.connect();
    assert_eq!(connection.run(line).items()[2], Reply::Integer(1));
    connection
}

/// The words of the next message.
fn hear(subscriber: &mut Connection) -> String {
    let message = subscriber.read().expect("a message");
    let words: Vec<_> = message.items().iter().map(Reply::text).collect();
    words.join(" ")
}

#[test]
fn a_replica_has_no_events_for_the_hidden_key_of_a_staged_rename() {
    let (primary, replica) = pair(2, "");
    let (mut client, keys) = (primary.connect(), key_on_each_shard("k", 2));
    let fill = "for i = 1, 20000 do redis.call('SADD', KEYS[1], 'member:' .. i) end";
    client.ask(&["EVAL", fill, "1", &keys[0]]);
    await_same(&primary, &replica);
    replica
        .connect()
        .run("CONFIG SET notify-keyspace-events EA");
    let mut events = subscriber(&replica, "PSUBSCRIBE __keyevent@0__:*");
    assert_eq!(client.ask(&["RENAME", &keys[0], &keys[1]]), Reply::ok());
    await_same(&primary, &replica);
    client.ask(&["DEL", &keys[1]]);
    let mut heard = [(); 3].map(|()| hear(&mut events));
    // Two shards have the first two.
    heard[..2].sort();
    let event = |name, key| format!("pmessage __keyevent@0__:* __keyevent@0__:{name} {key}");
    let expected = [
        ("rename_from", &keys[0]),
        ("rename_to", &keys[1]),
        ("del", &keys[1]),
    ];
    assert_eq!(heard, expected.map(|(name, key)| event(name, key)));
}

#[test]
fn every_way_to_publish_reaches_a_replica_and_only_local_subscribers_are_counted() {
    let (primary, replica) = pair(4, "");
    let mut channel = subscriber(&replica, "SUBSCRIBE news");
    let mut pattern = subscriber(&replica, "PSUBSCRIBE n*");
    let mut sharded = subscriber(&replica, "SSUBSCRIBE news");
    let mut client = primary.connect();
    assert_eq!(client.run("PUBLISH news plain"), Reply::Integer(0));
    assert_eq!(client.run("SPUBLISH news sharded"), Reply::Integer(0));
    for line in ["MULTI", "PUBLISH news discarded", "DISCARD"] {
        client.run(line);
    }
    for line in ["MULTI", "PUBLISH news queued", "EXEC"] {
        client.run(line);
    }
    let script = "return redis.call('PUBLISH', 'news', 'scripted')";
    assert_eq!(client.ask(&["EVAL", script, "0"]), Reply::Integer(0));
    let mut local = subscriber(&primary, "SUBSCRIBE news");
    assert_eq!(client.ask(&["PUBLISH", "news", ""]), Reply::Integer(1));
    assert_eq!(hear(&mut local), "message news ");
    for text in ["plain", "queued", "scripted", ""] {
        assert_eq!(hear(&mut channel), format!("message news {text}"));
        assert_eq!(hear(&mut pattern), format!("pmessage n* news {text}"));
    }
    assert_eq!(hear(&mut sharded), "smessage news sharded");
    assert_eq!(primary.count("master_repl_offset"), 0);
}

#[test]
fn the_messages_of_one_publisher_keep_their_order_whichever_shard_runs_them() {
    const COUNT: usize = 3000;
    let (primary, replica) = pair(4, "");
    let mut listener = subscriber(&replica, "SUBSCRIBE c");
    let keys = key_on_each_shard("k", 4);
    let script = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'c', ARGV[1])";
    let requests = (0..COUNT).flat_map(|at| match at % 4 {
        3 => request(&["PUBLISH", "c", &at.to_string()]),
        shard => request(&["EVAL", script, "1", &keys[shard], &at.to_string()]),
    });
    let mut client = primary.connect();
    client.send(&requests.collect::<Vec<_>>()).unwrap();
    for at in 0..COUNT {
        assert_eq!(hear(&mut listener), format!("message c {at}"));
    }
}

#[test]
fn a_message_waits_for_the_writes_before_it_on_every_shard() {
    let primary = Node::primary(4, "");
    let replica = Node::replica_of(&primary, "");
    let store = Store::open_replica(&format!("127.0.0.1:{}", primary.port_base())).unwrap();
    assert!(store.wait_for_sync(LIMIT));
    replica.await_info("master_link_status", "up");
    let (mut listener, inner) = (
        subscriber(&replica, "SUBSCRIBE c"),
        store.subscribe(&[b"c"]),
    );
    let (mut client, mut reader) = (primary.connect(), replica.connect());
    // A large value on another stream than that of the messages, which would overtake it.
    let (keys, padding) = (key_on_each_shard("k", 4), "x".repeat(300_000));
    for round in 0..30 {
        let (key, value) = (&keys[1 + round % 2], format!("{round}{padding}"));
        let mut requests = vec![
            request(&["SET", key, &value]),
            request(&["PUBLISH", "c", key]),
        ];
        if round % 3 == 0 {
            requests.insert(0, request(&["MULTI"]));
            requests.extend([request(&["SET", &keys[0], "v"]), request(&["EXEC"])]);
        }
        client.send(&requests.concat()).unwrap();
        assert_eq!(inner.recv_timeout(LIMIT).unwrap().payload, key.as_bytes());
        assert!(
            store.get(key.as_bytes()).unwrap().unwrap() == value.as_bytes(),
            "{round}"
        );
        assert_eq!(hear(&mut listener), format!("message c {key}"));
        assert!(reader.ask(&["GET", key]).text() == value, "{round}");
        requests.iter().for_each(|_| drop(client.read().unwrap()));
    }
}

#[test]
fn a_message_is_not_delivered_again_and_none_is_kept_for_a_replica_that_is_away() {
    let primary = Node::primary(2, "");
    let proxy = Proxy::before(primary.port_base(), 2);
    let mut replica = Node::replica(2, proxy.port_base(), "");
    replica.await_info("master_link_status", "up");
    let (mut listener, mut client) = (subscriber(&replica, "SUBSCRIBE c"), primary.connect());
    client.run("SET k v");
    client.run("PUBLISH c first");
    assert_eq!(hear(&mut listener), "message c first");
    proxy.cut();
    primary.await_info("sync_partial_ok", "2");
    client.run("PUBLISH c second");
    assert_eq!(hear(&mut listener), "message c second");

    replica.kill();
    primary.await_info("connected_slaves", "0");
    client.run("PUBLISH c missed");
    replica.start_again();
    let mut listener = subscriber(&replica, "SUBSCRIBE c");
    replica.await_info("master_link_status", "up");
    client.run("PUBLISH c third");
    assert_eq!(hear(&mut listener), "message c third");
}

#[test]
fn publishing_is_no_write_and_on_a_replica_it_stays_local() {
    let (primary, replica) = pair(2, "min_replicas_to_write = 2");
    let mut there = subscriber(&replica, "SUBSCRIBE c");
    let mut here = subscriber(&primary, "SUBSCRIBE c");
    assert_eq!(replica.connect().run("PUBLISH c local"), Reply::Integer(1));
    let mut client = primary.connect();
    assert!(client.run("SET k v").error().starts_with("NOREPLICAS"));
    assert_eq!(client.run("PUBLISH c all"), Reply::Integer(1));
    assert_eq!(hear(&mut here), "message c all");
    assert_eq!(hear(&mut there), "message c local");
    assert_eq!(hear(&mut there), "message c all");
}

#[test]
fn a_replica_with_single_source_and_more_shards_delivers_a_message_once() {
    let primary = Node::primary(1, "");
    let replica = Node::replica(4, primary.port_base(), "single_source = true");
    replica.await_info("master_link_status", "up");
    let mut listener = subscriber(&replica, "SUBSCRIBE c");
    let (mut client, mut reader) = (primary.connect(), replica.connect());
    for key in key_on_each_shard("k", 4) {
        client.ask(&["SET", &key, "v"]);
        client.ask(&["PUBLISH", "c", &key]);
        assert_eq!(hear(&mut listener), format!("message c {key}"));
        assert_eq!(reader.ask(&["GET", &key]).text(), "v");
    }
}

#[test]
fn a_keyspace_event_is_made_by_the_replica_and_not_relayed() {
    let (primary, replica) = pair(2, "");
    let mut client = primary.connect();
    client.run("CONFIG SET notify-keyspace-events KEA");
    let mut listener = subscriber(&replica, "PSUBSCRIBE *");
    client.run("SET k v");
    client.run("PUBLISH c end");
    assert_eq!(hear(&mut listener), "pmessage * c end");
}

#[test]
fn messages_for_a_replica_that_takes_nothing_are_dropped_and_stop_nobody() {
    let (mut primary, mut replica) = pair(2, "");
    let (mut client, message) = (primary.connect(), "x".repeat(1 << 20));
    replica.signal(Signal::STOP);
    for _ in 0..64 {
        assert_eq!(client.ask(&["PUBLISH", "c", &message]), Reply::Integer(0));
    }
    let is_logged = poll(|| primary.log().contains("32 MiB of them wait").then_some(()));
    replica.signal(Signal::CONT);
    assert!(is_logged.is_some(), "{}", primary.log());
    client.run("SET k v");
    await_same(&primary, &replica);
}
