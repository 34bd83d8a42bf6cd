//! Links that fail in ways that a process on one machine does not: through a proxy that closes, loses and keeps silent.

use kevy_tests::contents::run;
use kevy_tests::load::Load;
use kevy_tests::process::poll;
use kevy_tests::proxy::Proxy;
use kevy_tests::replicas::{Node, await_same_size};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

const SOME: u64 = 200;

struct Linked {
    primary: Node,
    proxy: Proxy,
    replica: Node,
    load: Load,
}

fn linked(shards: u16) -> Linked {
    let primary = Node::primary(shards, "");
    let proxy = Proxy::before(primary.port_base(), 1);
    let replica = Node::replica(shards, proxy.port_base(), "");
    replica.await_info("master_link_status", "up");
    let load = Load::start(&primary, 2);
    load.await_more(SOME);
    Linked {
        primary,
        proxy,
        replica,
        load,
    }
}

impl Linked {
    /// Waits until another connection was made.
    fn await_link(&self, before: u64) {
        let made = poll(|| (self.proxy.accepted() > before).then_some(()));
        assert!(made.is_some(), "{} links", self.proxy.accepted());
    }

    /// Stops the clients; both sides hold the same, and nothing but what was missed was sent.
    fn end(self) {
        self.load.await_more(SOME);
        self.load.end();
        await_same_size(&self.primary, &self.replica);
        assert_eq!(self.primary.count("sync_full"), 0);
        assert_eq!(self.primary.info("connected_slaves"), "1");
    }
}

#[test]
fn a_link_that_is_cut_is_made_again() {
    for shards in [1, 4] {
        let linked = linked(shards);
        for _ in 0..5 {
            let before = linked.proxy.accepted();
            linked.load.await_more(SOME);
            linked.proxy.cut();
            linked.await_link(before);
        }
        linked.end();
    }
}

#[test]
fn a_replica_reconnects_when_its_link_is_silent_in_both_directions() {
    let linked = linked(1);
    let before = linked.proxy.accepted();
    linked.proxy.mute(true, true);
    linked.replica.await_info("master_link_status", "down");
    linked.proxy.mute(false, false);
    linked.await_link(before);
    linked.end();
}

#[test]
fn a_link_of_which_the_replica_hears_nothing_is_given_up() {
    let linked = linked(1);
    let before = linked.proxy.accepted();
    linked.proxy.mute(true, false);
    linked.await_link(before);
    linked.proxy.mute(false, false);
    linked.end();
}

#[test]
fn wait_does_not_count_a_replica_whose_acknowledgements_are_lost() {
    let linked = linked(1);
    linked.proxy.mute(false, true);
    let mut client = linked.primary.connect();
    let unheard = poll(|| {
        client.run("SET k v");
        (client.run("WAIT 1 50").integer() == 0).then_some(())
    });
    assert!(unheard.is_some(), "what was sent counts as applied");
    linked.proxy.mute(false, false);
    linked.proxy.cut();
    linked.end();
}

#[test]
fn a_replica_whose_old_link_the_primary_believes_in_takes_its_place() {
    for shards in [1, 2] {
        let linked = linked(shards);
        for _ in 0..3 {
            let before = linked.proxy.accepted();
            linked.load.await_more(SOME);
            linked.proxy.half_open();
            linked.await_link(before);
        }
        linked.end();
    }
}

/// Keys that always have the same value, mostly on different shards.
const GROUP: &str = "a b c d e f g h";

/// Writes the group as a whole until it is told to stop.
fn write_group(primary: &Node, stop: &Arc<AtomicBool>) -> JoinHandle<()> {
    let mut client = primary.connect();
    let stop = Arc::clone(stop);
    thread::spawn(move || {
        for number in 0.. {
            let pairs = GROUP.split(' ').map(|key| format!("{key} {number}"));
            let pairs: Vec<String> = pairs.collect();
            run(&mut client, &format!("MSET {}", pairs.join(" ")));
            if stop.load(Ordering::Relaxed) {
                return;
            }
        }
    })
}

/// Reads it until then; how often it was there.
fn read_group(replica: &Node, stop: &Arc<AtomicBool>) -> JoinHandle<usize> {
    let mut client = replica.connect();
    let stop = Arc::clone(stop);
    thread::spawn(move || {
        let mut seen = 0;
        while !stop.load(Ordering::Relaxed) {
            let reply = client.run(&format!("MGET {GROUP}"));
            if let Some(values) = reply.as_items() {
                let is_whole = values.iter().all(|value| *value == values[0]);
                assert!(is_whole, "half of a transaction: {values:?}");
                seen += 1;
            } else {
                assert!(reply.error().starts_with("LOADING "), "{reply:?}");
            }
        }
        seen
    })
}

#[test]
fn nobody_sees_half_of_a_transaction_while_links_are_cut() {
    let linked = linked(2);
    let stop = Arc::new(AtomicBool::new(false));
    let writers = [(); 2].map(|()| write_group(&linked.primary, &stop));
    let reader = read_group(&linked.replica, &stop);
    for _ in 0..30 {
        let before = linked.proxy.accepted();
        linked.load.await_more(20);
        linked.proxy.cut();
        linked.await_link(before);
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.join().expect("a writer");
    }
    assert!(reader.join().expect("a reader that sees no half") > 0);
    linked.end();
}

#[test]
fn client_kill_cuts_the_links_of_replicas_which_resync_partially() {
    let primary = Node::primary(2, "");
    let replicas = [(); 2].map(|()| Node::replica_of(&primary, ""));
    let mut client = primary.connect();
    for (round, name) in (1..).zip(["replica", "SLAVE"]) {
        primary.await_info("sync_partial_ok", &(2 * round).to_string());
        for other in ["master", "replica ID 1000", "replica TYPE pubsub"] {
            assert_eq!(
                client.run(&format!("CLIENT KILL TYPE {other}")).integer(),
                0
            );
        }
        assert_eq!(client.run(&format!("CLIENT KILL TYPE {name}")).integer(), 2);
        run(&mut client, &format!("MSET a {round} b {round} c {round}"));
    }
    replicas
        .iter()
        .for_each(|replica| await_same_size(&primary, replica));
    primary.await_info("sync_partial_ok", "6");
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn client_kill_on_a_replica_cuts_the_link_to_its_primary_also_within_exec() {
    let primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "");
    replica.await_info("master_link_status", "up");
    let mut client = replica.connect();
    assert_eq!(client.run("CLIENT KILL TYPE replica").integer(), 0);
    assert_eq!(client.run("CLIENT KILL TYPE master").integer(), 1);
    primary.await_info("sync_partial_ok", "2");
    replica.await_info("master_link_status", "up");
    run(&mut client, "MULTI");
    run(&mut client, "CLIENT KILL TYPE master");
    assert_eq!(client.run("EXEC").items()[0].integer(), 1);
    primary.await_info("sync_partial_ok", "3");
    assert_eq!(primary.count("sync_full"), 0);
}
