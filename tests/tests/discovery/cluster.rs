//! The group as a Redis cluster.

use super::{SHARDS, connect, others, start, start_with_threads};
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::collections::BTreeSet;

/// `b` is in slot 3300, of shard 0; `a` is in slot 15495, of shard 1.
const MOVED_B: &str = "MOVED 3300 127.0.0.1";

/// For each range of slots, the ports of its master and its replicas.
fn ports_of(slots: &Reply) -> Vec<Vec<u16>> {
    let port = |node: &Reply| node.items()[1].integer() as u16;
    let range = |range: &Reply| range.items()[2..].iter().map(port).collect();
    slots.items().iter().map(range).collect()
}

fn await_slots(members: &Members, asked: usize, order: &[usize]) {
    let masters = members.threads(order[0]);
    let range = |master: u16| {
        let overlapping = |&index: &usize| {
            let count = members.threads(index);
            let shards = master * count / masters..((master + 1) * count).div_ceil(masters);
            shards.map(move |shard| members.shard_port(index, shard))
        };
        order.iter().flat_map(overlapping).collect()
    };
    let expected: Vec<Vec<u16>> = (0..masters).map(range).collect();
    members.await_reply(asked, "CLUSTER SLOTS", |reply| ports_of(reply) == expected);
}

#[test]
fn every_member_shows_the_primary_as_master_and_the_followers_as_replicas() {
    let (mut members, primary) = start_with_threads("", [SHARDS; 3]);
    let [one, other] = others(primary);
    let mut ids = BTreeSet::new();
    for index in 0..3 {
        await_slots(&members, index, &[primary, one, other]);
        let mut client = connect(members.shard_port(index, 1));
        let (id, nodes) = (
            client.run("CLUSTER MYID").text(),
            client.run("CLUSTER NODES").text(),
        );
        let role = if index == primary { "master" } else { "slave" };
        let own = format!(
            "{id} 127.0.0.1:{}@0 myself,{role} ",
            members.shard_port(index, 1)
        );
        assert!(nodes.lines().any(|line| line.starts_with(&own)), "{nodes}");
        ids.extend(nodes.lines().map(|line| line[..40].to_owned()));
        let shards = client.run("CLUSTER SHARDS");
        let nodes = shards.items()[1].at("nodes").items();
        let roles: Vec<_> = nodes.iter().map(|node| node.at("role").text()).collect();
        assert_eq!(roles, ["master", "replica", "replica"]);
        let replicas = client.run(&format!("CLUSTER REPLICAS {}", nodes[0].at("id").text()));
        let replicas: Vec<_> = replicas
            .items()
            .iter()
            .map(|line| line.text()[..40].to_owned())
            .collect();
        assert_eq!(
            replicas,
            [nodes[1].at("id").text(), nodes[2].at("id").text()]
        );
        let refusal = client.run(&format!("CLUSTER REPLICAS {}", replicas[0]));
        assert_eq!(refusal.error(), "ERR The specified node is not a master");
        assert!(
            client
                .run("CLUSTER INFO")
                .text()
                .contains("cluster_known_nodes:6\r\ncluster_size:2\r\n")
        );
    }
    assert_eq!(ids.len(), 6);

    members.kill(primary);
    let next = members.primary();
    let last = one + other - next;
    for index in [next, last] {
        await_slots(&members, index, &[next, last]);
    }
    members.kill(next);
    members.await_reply(last, "CLUSTER INFO", |reply| {
        reply.text().contains("cluster_state:fail")
    });
    let reply = connect(members.shard_port(last, 0)).run("SET b 1");
    assert_eq!(reply.error(), "CLUSTERDOWN The cluster is down");
}

#[test]
fn a_follower_answers_reads_and_sends_writes_to_the_primary() {
    let (members, primary) = start_with_threads("", [SHARDS; 3]);
    members.write_everywhere("SET b 1");
    let follower = others(primary)[0];
    let moved = format!("{MOVED_B}:{}", members.shard_port(primary, 0));
    let mut client = connect(members.shard_port(follower, 0));
    let script = ["EVAL", "return redis.call('get', KEYS[1])", "1", "b"];
    for line in [
        "SET b 2",
        "MSET b 2 a 2",
        "BLPOP b 1",
        "PUBLISH b text",
        "SPUBLISH b text",
    ] {
        assert_eq!(client.run(line).error(), moved, "{line}");
    }
    assert_eq!(client.ask(&script).error(), moved);
    client.run("MULTI");
    assert_eq!(client.run("INCR b").error(), moved);
    assert!(client.run("EXEC").error().starts_with("EXECABORT"));
    assert!(client.run("FLUSHALL").error().starts_with("READONLY"));
    assert_eq!(client.run("READONLY"), Reply::ok());
    assert_eq!(client.run("GET b"), Reply::bulk("1"));
    assert_eq!(client.ask(&script), Reply::bulk("1"));
    for source in ["return redis.call('incr', KEYS[1])", "#!lua\nreturn 1"] {
        assert_eq!(client.ask(&["EVAL", source, "1", "b"]).error(), moved);
    }
    assert_eq!(client.run("SET b 2").error(), moved);
    assert_eq!(
        connect(members.shard_port(follower, 1))
            .run("GET b")
            .error(),
        moved
    );
    assert!(
        members
            .connect(follower)
            .run("SET b 2")
            .error()
            .starts_with("READONLY")
    );
}

#[test]
fn members_with_different_shard_counts_route_by_the_slots_of_the_primary() {
    let (members, mut primary) = start("");
    let mut last_epoch = 0;
    for _ in 0..3 {
        members.write_everywhere("MSET a a b b c c");
        let [one, other] = others(primary);
        (0..3).for_each(|index| await_slots(&members, index, &[primary, one, other]));
        let slots = members.connect(one).run("CLUSTER SLOTS");
        for key in ["a", "b", "c"] {
            let slot = i64::from(kevy_tests::slots::slot_of(key.as_bytes()));
            let range = slots
                .items()
                .iter()
                .position(|range| slot <= range.items()[1].integer());
            let ports = &ports_of(&slots)[range.unwrap()];
            assert_eq!(connect(ports[0]).ask(&["SET", key, key]), Reply::ok());
            for mut replica in ports[1..].iter().copied().map(connect) {
                replica.run("READONLY");
                assert_eq!(replica.ask(&["GET", key]), Reply::bulk(key));
                let moved = format!("MOVED {slot} 127.0.0.1:{}", ports[0]);
                assert_eq!(replica.ask(&["SET", key, "v"]).error(), moved);
                assert!(replica.run("CLUSTER NODES").text().contains("myself,slave"));
                assert!(
                    replica
                        .run("CLUSTER INFO")
                        .text()
                        .contains("known_nodes:6\r")
                );
            }
        }
        let nodes = members.connect(one).run("CLUSTER NODES").text();
        let epochs = nodes
            .lines()
            .map(|line| line.split(' ').nth(6).unwrap().parse::<u64>().unwrap());
        assert!(epochs.clone().all(|epoch| epoch > last_epoch), "{nodes}");
        last_epoch = epochs.max().unwrap();
        let next = members.port((primary + 1) % 3);
        members.write(primary, &format!("FAILOVER TO 127.0.0.1 {next}"));
        primary = members.primary_but(primary);
    }
}

#[test]
fn with_local_scan_each_key_is_seen_on_one_shard_port() {
    let server = Spec::threads(3).cluster().start();
    let mut main = server.connect();
    let all: BTreeSet<_> = (0..200).map(|number| format!("key:{number}")).collect();
    for key in &all {
        main.ask(&["SET", key, "v"]);
    }
    assert_eq!(server.connect_shard(1).run("DBSIZE").integer(), 200);
    assert_eq!(main.run("CONFIG SET cluster-local-scan yes"), Reply::ok());
    let mut seen = Vec::new();
    for shard in 0..3 {
        let (mut client, mut cursor, mut scanned) =
            (server.connect_shard(shard), "0".to_owned(), Vec::new());
        for _ in 0..all.len() {
            let step = client.ask(&["SCAN", &cursor, "COUNT", "7"]);
            scanned.extend(step.items()[1].items().iter().map(Reply::text));
            cursor = step.items()[0].text();
            if cursor == "0" {
                break;
            }
        }
        let mut keys: Vec<_> = client
            .run("KEYS *")
            .items()
            .iter()
            .map(Reply::text)
            .collect();
        keys.sort();
        scanned.sort();
        assert_eq!((cursor.as_str(), &scanned), ("0", &keys));
        assert_eq!(client.run("DBSIZE").integer(), keys.len() as i64);
        assert_eq!(client.run("SCAN x").error(), "ERR invalid cursor");
        seen.extend(keys);
    }
    seen.sort();
    assert_eq!(seen, Vec::from_iter(all));
    assert_eq!(main.run("DBSIZE").integer(), 200);
}

#[test]
fn a_publish_does_not_overtake_a_subscription_that_was_sent_before_it() {
    let server = Spec::threads(4).cluster().start();
    let (mut subscriber, mut publisher) = (server.connect_shard(0), server.connect_shard(3));
    for number in 0..2000 {
        let channel = format!("result:{number}");
        let subscribe = kevy_tests::connection::request(&["SUBSCRIBE", &channel]);
        subscriber.send(&subscribe).unwrap();
        let count = if number % 2 == 0 {
            publisher.ask(&["PUBLISH", &channel, "done"])
        } else {
            let transaction = format!("MULTI\r\nPUBLISH {channel} done\r\nEXEC\r\n");
            publisher.send(transaction.as_bytes()).unwrap();
            [(); 3].map(|()| publisher.read().unwrap())[2].items()[0].clone()
        };
        assert_eq!(count, Reply::Integer(1), "{channel}");
        let kinds = [(); 2].map(|()| subscriber.read().unwrap().items()[0].text());
        assert_eq!(kinds, ["subscribe", "message"]);
    }
    assert_eq!(publisher.run("PUBLISH nobody listens"), Reply::Integer(0));
}

fn start_with_scopes(cluster: &str) -> (Members, usize) {
    let mut members = Members::new(3, SHARDS, "");
    members.set_scopes("bill:=a|b,auth:=b", cluster);
    members.open_all_ports();
    let members = members.start_all();
    let named = || {
        let name = members.info(0, "scopes_primary")?;
        (0..3).find(|at| name == Members::name(*at).to_string())
    };
    let primary = kevy_tests::process::poll(named).unwrap();
    (members, primary)
}

#[test]
fn members_with_scopes_that_forward_are_one_cluster() {
    let (members, primary) = start_with_scopes("forward = true");
    let [one, other] = others(primary);
    (0..3).for_each(|index| await_slots(&members, index, &[primary, one, other]));
    members.write(
        primary,
        &format!("FAILOVER TO 127.0.0.1 {}", members.port(other)),
    );
    let [first, second] = others(other);
    (0..3).for_each(|index| await_slots(&members, index, &[other, first, second]));
    for key in ["bill:{b}", "auth:{b}", "b"] {
        members.write(other, &format!("SET {key} 1"));
        let mut client = connect(members.shard_port(other, 0));
        assert_eq!(client.ask(&["INCR", key]), Reply::Integer(2));
    }
}

#[test]
fn a_member_with_scopes_that_does_not_forward_keeps_its_cluster_clients() {
    let (members, _) = start_with_scopes("");
    (0..3).for_each(|index| await_slots(&members, index, &[index]));
}

#[test]
fn with_node_local_what_is_asked_of_every_master_adds_up() {
    let spec = Spec::threads(2).cluster().arg("--cluster-node-local");
    let (server, keys) = (
        spec.arg("yes").start(),
        kevy_tests::slots::key_on_each_shard("k", 2),
    );
    let mut main = server.connect();
    main.run("CONFIG SET notify-keyspace-events EA");
    let mut listeners = [0, 1].map(|shard| server.connect_shard(shard));
    for listener in &mut listeners {
        listener.run("SUBSCRIBE __keyevent@0__:set");
    }
    listeners[0].run("SUBSCRIBE news");
    for key in &keys {
        main.ask(&["SET", key, "v"]);
    }
    main.run("PUBLISH __keyevent@0__:set end");
    for (listener, key) in listeners.iter_mut().zip(&keys) {
        for expected in [key.as_str(), "end"] {
            assert_eq!(listener.read().unwrap().items()[2].text(), expected);
        }
    }
    let library = "#!lua name=one\nredis.register_function('one', function() return 1 end)";
    for shard in 0..2 {
        let mut node = server.connect_shard(shard);
        assert_eq!(node.run("DBSIZE").integer(), 1);
        let subscribers = node.run("PUBSUB NUMSUB news").items()[1].integer();
        assert_eq!(subscribers, i64::from(shard == 0));
        assert_eq!(node.ask(&["FUNCTION", "LOAD", library]).text(), "one");
    }
    assert_eq!(
        main.run("PUBSUB NUMSUB __keyevent@0__:set").items()[1].integer(),
        2
    );
    assert!(
        main.ask(&["FUNCTION", "LOAD", library])
            .error()
            .contains("already exists")
    );
}
