//! A primary that is stopped, or told to fail over, loses nothing.

use kevy_tests::connection::{Connection, request};
use kevy_tests::members::{Members, Writers, assert_kept};
use kevy_tests::process::{Signal, poll};
use kevy_tests::proxy::Proxy;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use std::net::Ipv4Addr;
use std::time::Instant;

const WAITING: &str = "Waiting for replicas before shutting down";
/// Longer than the harness waits, so a shutdown that needs its timeout fails the test.
const NO_TIMEOUT: &str = "CONFIG SET shutdown-timeout 3600";
const LARGE_KEYS: i64 = 300;

/// Writes more than socket buffers hold. It waits for no reply in between, so that a stopped follower is not yet counted as down.
fn write_much(client: &mut Connection) {
    let value = "v".repeat(100_000);
    for n in 0..LARGE_KEYS {
        let set = request(&["SET", &n.to_string(), &value]);
        client.send(&set).expect("a connection");
    }
    for _ in 0..LARGE_KEYS {
        assert_eq!(client.read().expect("a reply"), Reply::ok());
    }
}

/// The primary, once the others follow it.
fn settled(members: &Members) -> usize {
    let primary = members.primary();
    (1..3).for_each(|step| members.await_following((primary + step) % 3));
    assert_eq!(members.connect(primary).run(NO_TIMEOUT), Reply::ok());
    primary
}

/// A static primary, and a stopped replica that lacks a write.
fn with_stopped_replica() -> (Node, Node) {
    let primary = Node::primary(2, "");
    let mut replica = Node::replica_of(&primary, "");
    replica.await_info("master_link_status", "up");
    replica.signal(Signal::STOP);
    let mut client = primary.connect();
    assert_eq!(client.run(NO_TIMEOUT), Reply::ok());
    assert_eq!(client.run("SET 0 x"), Reply::ok());
    (primary, replica)
}

#[test]
fn a_static_primary_waits_for_its_replica() {
    let (mut primary, mut replica) = with_stopped_replica();
    write_much(&mut primary.connect());
    primary.signal(Signal::TERM);
    primary.await_log(WAITING, 1);
    assert_eq!(primary.connect().run("DBSIZE").integer(), LARGE_KEYS);
    replica.signal(Signal::CONT);
    assert!(primary.server().process().wait().success());
    assert_eq!(replica.connect().run("DBSIZE").integer(), LARGE_KEYS);
}

#[test]
fn a_shutdown_can_be_aborted_and_hurried() {
    let (mut primary, _replica) = with_stopped_replica();
    let (mut client, mut stopper) = (primary.connect(), primary.connect());
    assert_eq!(
        client.run("SHUTDOWN ABORT").error(),
        "ERR No shutdown in progress."
    );
    stopper.send(b"SHUTDOWN\r\n").expect("it is sent");
    primary.await_log(WAITING, 1);
    assert_eq!(client.run("SHUTDOWN ABORT"), Reply::ok());
    assert_eq!(
        stopper.read().expect("a reply").error(),
        "ERR Errors trying to SHUTDOWN. Check logs."
    );
    assert_eq!(client.run("MSET a 1 b 2"), Reply::ok());
    stopper.send(b"SHUTDOWN\r\n").expect("it is sent");
    primary.await_log(WAITING, 2);
    client.send(b"SHUTDOWN NOW\r\n").expect("it is sent");
    assert_eq!(stopper.read_to_end().expect("it is closed"), b"");
    assert!(primary.server().process().wait().success());
}

#[test]
fn the_wait_ends_at_the_timeout_also_after_an_aborted_signal() {
    let (mut primary, _replica) = with_stopped_replica();
    let mut client = primary.connect();
    primary.signal(Signal::TERM);
    primary.await_log(WAITING, 1);
    assert_eq!(
        client.run("CONFIG SET hz 10 shutdown-timeout 1"),
        Reply::ok()
    );
    assert_eq!(client.run("SHUTDOWN ABORT"), Reply::ok());
    assert!(
        client
            .run("CONFIG SET shutdown-timeout -1")
            .error()
            .ends_with("between 0 and 2147483647 inclusive")
    );
    assert_eq!(client.run("CONFIG GET shutdown-t*").items()[1].text(), "1");
    assert_eq!(client.run("CONFIG SET hz 10"), Reply::ok());
    primary.signal(Signal::TERM);
    assert!(primary.server().process().wait().success());
    assert!(primary.log().contains("shutdown-timeout is over"));
}

#[test]
fn an_elected_primary_waits_for_a_follower_that_is_behind() {
    let mut members = Members::start(3, 2, "");
    let old = settled(&members);
    let (behind, stopped) = ((old + 1) % 3, (old + 2) % 3);
    members.signal(behind, Signal::STOP);
    write_much(&mut members.connect(old));
    members.kill(stopped);
    members.signal(old, Signal::TERM);
    poll(|| members.words(old).contains(WAITING).then_some(())).expect("it waits");
    members.signal(behind, Signal::CONT);
    members.await_exit(old);
    assert_eq!(
        members.info(behind, "election_role").as_deref(),
        Some("primary")
    );
    members.start_again(stopped);
    members.await_reply(behind, "DBSIZE", |size| *size == Reply::Integer(LARGE_KEYS));
}

/// Replication is asynchronous here, so only the handover keeps the last writes.
#[test]
fn rolling_restarts_lose_nothing_and_all_members_can_stop_at_once() {
    let mut members = Members::start(3, 2, "");
    let writers = Writers::start(&members, 2);
    for _ in 0..5 {
        let primary = settled(&members);
        for index in (1..=3).map(|step| (primary + step) % 3) {
            writers.await_more(50);
            let began = Instant::now();
            members.signal(index, Signal::TERM);
            let log = members.await_exit(index);
            writers.await_more(10);
            if index == primary {
                assert!(log.contains("Handing the primary role to"), "{log}");
                println!(
                    "from SIGTERM to writes on the next primary: {:?}",
                    began.elapsed()
                );
            }
            members.start_again(index);
            members.await_following(index);
        }
    }
    let acknowledged = writers.end();
    assert_kept(&mut members.connect(settled(&members)), &acknowledged);
    (0..3).for_each(|index| members.signal(index, Signal::TERM));
    for index in 0..3 {
        assert!(
            !members
                .await_exit(index)
                .contains("shutdown-timeout is over")
        );
    }
}

#[test]
fn a_static_failover_picks_a_replica() {
    let primary = Node::primary(2, "");
    let mut client = primary.connect();
    assert_eq!(
        client.run("FAILOVER").error(),
        "ERR FAILOVER requires connected replicas."
    );
    assert_eq!(
        client.run("FAILOVER TO localhost").error(),
        "ERR syntax error"
    );
    let replica = Node::replica_of(&primary, "");
    replica.await_info("master_link_status", "up");
    assert_eq!(client.run("MSET a 1 b 2"), Reply::ok());
    assert_eq!(client.run("FAILOVER TIMEOUT 60000"), Reply::ok());
    assert_eq!(replica.connect().run("INCR b").integer(), 3);
    await_same(&replica, &primary);
}

#[test]
fn an_elected_failover_takes_the_address_of_role_or_picks_a_member() {
    // `peers` has this address, and `ROLE` 127.0.0.1.
    const LISTED: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
    let mut members = Members::start_at(3, 1, "", |from, to| {
        if from == to {
            Ipv4Addr::LOCALHOST
        } else {
            LISTED
        }
    });
    let ports = (0..3)
        .map(|index| members.inner_ports(index))
        .flat_map(|(election, streams)| [election, streams[0]]);
    let _proxies: Vec<Proxy> = ports.map(|port| Proxy::at(LISTED, port)).collect();
    let first = settled(&members);
    let role = members.connect(first).run("ROLE");
    let listed = role.items()[2].items()[0].items();
    let (host, port) = (listed[0].text(), listed[1].text());
    assert_eq!(
        members
            .connect(first)
            .ask(&["FAILOVER", "TO", &host, &port]),
        Reply::ok()
    );
    let second = settled(&members);
    assert_eq!(members.port(second).to_string(), port);
    assert_eq!(members.connect(second).run("FAILOVER"), Reply::ok());
    let third = settled(&members);
    assert_ne!(third, second);
    members
        .connect(third)
        .send(b"SHUTDOWN\r\n")
        .expect("it is sent");
    assert!(
        members
            .await_exit(third)
            .contains("Handing the primary role to")
    );
}

#[test]
fn with_scopes_a_failover_to_a_hung_member_ends_with_its_timeout() {
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b", ""), "");
    let primary = members.writer_of("other");
    let target = (primary + 1) % 3;
    members.await_reply(target, "FAILOVER", |reply| {
        reply.error() == "ERR FAILOVER is not valid when server is a replica."
    });
    members.await_reply(target, "INFO replication", |reply| {
        reply.text().contains("scopes_primary_copy:standby")
    });
    members.signal(target, Signal::STOP);
    members.write(primary, "SET other v");
    let line = format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 100", members.port(target));
    let reply = members.connect(primary).run(&line);
    members.signal(target, Signal::CONT);
    assert!(
        reply
            .error()
            .ends_with("did not catch up within the timeout"),
        "{reply:?}"
    );
    members.write(primary, "SET other w");
}

/// Begins a failover to a stopped node at `port`, and aborts it.
fn assert_failover_is_reported(connect: impl Fn() -> Connection, port: u16) {
    let (mut asker, mut client) = (connect(), connect());
    let shows = |state: &str| {
        let info = connect().run("INFO replication").text();
        let states = info
            .lines()
            .filter_map(|line| line.strip_prefix("master_failover_state:"));
        states.eq([state]).then_some(())
    };
    assert_eq!(client.run("SET other v"), Reply::ok());
    let line = format!("FAILOVER TO 127.0.0.1 {port} TIMEOUT 600000\r\n");
    asker.send(line.as_bytes()).expect("it is sent");
    poll(|| shows("waiting-for-sync")).expect("it waits");
    // It may have ended by now, because the target counts as down.
    client.run("FAILOVER ABORT");
    assert!(asker.read().expect("a reply").error().starts_with("ERR "));
    poll(|| shows("no-failover")).expect("it has ended");
}

#[test]
fn info_reports_a_failover_that_waits() {
    let (primary, replica) = with_stopped_replica();
    assert_failover_is_reported(|| primary.connect(), replica.port());
    let elected = Members::start(3, 2, "");
    let scoped = Members::start_with_scopes(3, 2, ("bill:=a|b", ""), "");
    for (members, primary) in [
        (&elected, settled(&elected)),
        (&scoped, scoped.writer_of("other")),
    ] {
        let target = (primary + 1) % 3;
        members.write(primary, "SET other u");
        members.await_reply(target, "GET other", |reply| *reply == Reply::bulk("u"));
        members.signal(target, Signal::STOP);
        assert_failover_is_reported(|| members.connect(primary), members.port(target));
    }
}
