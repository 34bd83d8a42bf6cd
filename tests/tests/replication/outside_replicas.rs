//! Replicas outside of a cluster that elects, servers and embedded stores, follow its primary from one member to the next.

use kevy_embedded::{Config, Store};
use kevy_tests::members::{Members, Writers, assert_kept};
use kevy_tests::process::{LIMIT, Signal, poll};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;

const SHARDS: u16 = 2;

fn stream_port(members: &Members, index: usize) -> u16 {
    members.inner_ports(index).1[0]
}

/// A server and a store that were pointed at the same member.
struct Outsiders {
    server: Node,
    store: Store,
}

impl Outsiders {
    fn of(members: &Members, index: usize) -> Self {
        let port = stream_port(members, index);
        Self {
            server: Node::replica(SHARDS, port, ""),
            store: Store::open_replica(&format!("127.0.0.1:{port}")).expect("an address"),
        }
    }

    /// Both name `primary`, and get its writes on every shard and its messages.
    fn await_following(&self, members: &Members, primary: usize, value: &str) {
        let keys = key_on_each_shard("k", SHARDS);
        members.write(
            primary,
            &format!("MSET {} {value} {} {value}", keys[0], keys[1]),
        );
        let mut client = self.server.connect();
        for key in &keys {
            let on_server =
                poll(|| (client.ask(&["GET", key]) == Reply::bulk(value)).then_some(()));
            assert!(
                on_server.is_some(),
                "{value}: {}",
                client.run("INFO replication").text()
            );
            let in_store = poll(|| {
                self.store
                    .get(key.as_bytes())
                    .ok()?
                    .filter(|is| is == value.as_bytes())
            });
            assert!(
                in_store.is_some(),
                "{value}: {:?}",
                self.store.info().replica
            );
        }
        let port = members.port(primary);
        assert_eq!(self.server.info("master_port"), port.to_string());
        assert_eq!(client.run("ROLE").items()[2].integer(), i64::from(port));
        let address = format!("127.0.0.1:{}", stream_port(members, primary));
        assert_eq!(
            self.store.info().replica.expect("a replica").primary,
            address
        );

        let inner = self.store.subscribe(&[b"c"]);
        client.run("SUBSCRIBE c");
        members.connect(primary).ask(&["PUBLISH", "c", value]);
        assert_eq!(client.read().expect("a message").items()[2].text(), value);
        assert_eq!(
            inner.recv_timeout(LIMIT).expect("a message").payload,
            value.as_bytes()
        );
    }
}

#[test]
fn outside_replicas_follow_the_primary_through_failover_sigterm_kill_and_a_standstill() {
    let mut members = Members::start(3, SHARDS, "");
    let first = members.primary();
    members.write_everywhere("SET k v");
    let outsiders = Outsiders::of(&members, first);
    outsiders.await_following(&members, first, "at-first");

    assert_eq!(members.connect(first).run("FAILOVER"), Reply::ok());
    let second = members.primary_but(first);
    outsiders.await_following(&members, second, "after-failover");

    members.write_everywhere("SET k v");
    members.signal(second, Signal::TERM);
    members.await_exit(second);
    let third = members.primary();
    outsiders.await_following(&members, third, "after-sigterm");

    members.start_again(second);
    members.await_following(second);
    members.kill(third);
    let fourth = members.primary();
    outsiders.await_following(&members, fourth, "after-kill");

    members.start_again(third);
    members.await_following(third);
    members.signal(fourth, Signal::STOP);
    let fifth = members.primary_but(fourth);
    outsiders.await_following(&members, fifth, "after-standstill");
    members.signal(fourth, Signal::CONT);
}

#[test]
fn outside_replicas_end_with_the_primarys_data_after_a_kill_under_load_and_after_their_own_restart()
{
    let mut members = Members::start(3, SHARDS, "min_replicas_to_write = 1");
    let first = members.primary();
    let mut outsiders = Outsiders::of(&members, first);
    outsiders.await_following(&members, first, "at-first");
    let writers = Writers::start(&members, 2);
    writers.await_more(200);
    members.kill(first);
    let second = members.primary();
    writers.await_more(200);
    let acknowledged = writers.end();
    outsiders.await_following(&members, second, "after-kill");

    let (mut primary, mut server) = (members.connect(second), outsiders.server.connect());
    assert_kept(&mut server, &acknowledged);
    let digest = primary.run("DEBUG DIGEST");
    assert_eq!(server.run("DEBUG DIGEST"), digest);
    let in_store = outsiders.store.command(&["DEBUG", "DIGEST"]).unwrap();
    assert_eq!(in_store, kevy_embedded::Reply::Simple(digest.text().into()));

    // Their upstream is still down.
    outsiders.server.kill();
    outsiders.server.start_again();
    let address = |index| format!("127.0.0.1:{}", stream_port(&members, index));
    let follower = 3 - first - second;
    let config = Config::default().with_replica_upstream(&address(first));
    outsiders.store = Store::open(config.with_replica_members(&[&address(follower)])).unwrap();
    outsiders.await_following(&members, second, "after-restart");
}

#[test]
fn a_replica_that_is_pointed_at_a_follower_finds_the_primary_also_after_a_restart() {
    let members = Members::start(3, SHARDS, "");
    let primary = members.primary();
    let mut outsiders = Outsiders::of(&members, (primary + 1) % 3);
    outsiders.await_following(&members, primary, "pointed");
    outsiders.server.stop();
    outsiders.server.start_again();
    outsiders.await_following(&members, primary, "restarted");
    assert!(!outsiders.server.log().contains("Full sync"));
}

#[test]
fn replicaof_finds_the_primary_of_a_cluster_and_the_next_one_forgets_its_members() {
    let members = Members::start(3, SHARDS, "");
    let primary = members.primary();
    let (mut node, mut other) = (Node::primary(SHARDS, ""), Node::primary(SHARDS, ""));
    let follow = |node: &Node, port: u16| {
        let reply = node.connect().run(&format!("REPLICAOF 127.0.0.1 {port}"));
        assert_eq!(reply, Reply::ok());
    };
    follow(&node, members.port((primary + 1) % 3));
    node.await_info("master_port", &members.port(primary).to_string());

    let port = other.port();
    follow(&node, port);
    node.await_info("master_port", &port.to_string());
    other.kill();
    // A replica that still knew the members would go back to them before it gives up a handshake.
    let silent = std::net::TcpListener::bind(("127.0.0.1", other.port_base())).unwrap();
    node.await_log("it does not answer", 1);
    drop(silent);
    assert_eq!(node.info("master_port"), port.to_string());
    assert_eq!(node.log().matches("The cluster's primary is at").count(), 1);
}
