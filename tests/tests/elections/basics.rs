//! Members that elect their primary, as real processes: what is lost when the primary dies, stands still, or is alone.
//!
//! Nothing is timed here but what a person is shown: `KEVY_FAILOVERS` sets how often the primary is killed under load, and how long
//! it took until writes were acknowledged again is printed.

use kevy_client::ReadWriteClient;
use kevy_tests::connection::request;
use kevy_tests::members::{Members, Writers, assert_kept};
use kevy_tests::process::{self, Signal};
use kevy_tests::proxy::Proxy;
use kevy_tests::reply::Reply;

use std::net::Ipv4Addr;
use std::time::Instant;

/// More of `[replication]`: every acknowledged write is on a majority, and durable.
fn safe(members: usize) -> String {
    format!(
        "min_replicas_to_write = {}\n[persistence]\nappendfsync = \"always\"\n",
        members / 2
    )
}

fn failovers() -> usize {
    let given = std::env::var("KEVY_FAILOVERS").ok();
    given.map_or(1, |count| {
        count.parse().expect("KEVY_FAILOVERS is a number")
    })
}

fn await_follower(members: &Members, index: usize) {
    let follows = process::poll(|| {
        let up = members.info(index, "master_link_status").as_deref() == Some("up");
        up.then_some(())
    });
    assert!(follows.is_some(), "{}", members.words(index));
}

fn no_acknowledged_write_is_lost(count: usize, shards: u16) {
    let mut members = Members::start(count, shards, &safe(count));
    members.primary();
    let writers = Writers::start(&members, 3);
    let mut times = Vec::new();
    for _ in 0..failovers() {
        writers.await_more(200);
        let primary = members.primary();
        let killed_at = Instant::now();
        members.kill(primary);
        // Replies may have been on their way: one for each writer.
        writers.await_more(4);
        times.push(killed_at.elapsed());
        members.primary_but(primary);
        members.start_again(primary);
        await_follower(&members, primary);
    }
    writers.await_more(200);
    let acknowledged = writers.end();
    println!("{count} members of {shards} shards: acknowledged again after {times:?}");
    assert_kept(&mut members.connect(members.primary()), &acknowledged);
    members.await_same();
}

#[test]
fn no_acknowledged_write_of_three_members_is_lost_with_the_primary() {
    no_acknowledged_write_is_lost(3, 2);
}

#[test]
fn no_acknowledged_write_of_five_members_is_lost_with_the_primary() {
    no_acknowledged_write_is_lost(5, 1);
}

/// Members other than the first find it through proxies.
fn through_proxies(viewer: usize, seen: usize) -> Ipv4Addr {
    if viewer != seen && seen == 0 {
        Ipv4Addr::new(127, 0, 0, 1 + viewer as u8)
    } else {
        Ipv4Addr::LOCALHOST
    }
}

#[test]
fn a_member_that_misses_the_stream_shows_none_of_the_writes_and_is_not_elected() {
    let mut members = Members::start_at(3, 2, "", through_proxies);
    let (election, streams) = members.inner_ports(0);
    let proxies = |viewer| {
        let host = through_proxies(viewer, 0);
        (Proxy::at(host, election), Proxy::at(host, streams[0]))
    };
    let ((_of_b, to_b), _of_c) = (proxies(1), proxies(2));
    let primary = members.primary();
    if primary != 0 {
        // It is known there by the address of a proxy.
        let host = through_proxies(primary, 0);
        let line = format!("FAILOVER TO {host} {}", members.port(0));
        assert_eq!(members.connect(primary).run(&line), Reply::ok());
    }
    assert_eq!(members.primary_but(primary.max(1)), 0);
    await_follower(&members, 1);
    await_follower(&members, 2);
    // From now on b hears heartbeats, but nothing of the stream.
    to_b.mute(true, false);

    let mut client = members.connect(0);
    let names: Vec<String> = (0..200).map(|n| format!("key:{n}")).collect();
    for name in &names {
        assert_eq!(client.ask(&["SET", name, name]), Reply::ok());
    }
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    assert_eq!(members.connect(1).run("DBSIZE"), Reply::Integer(0));
    members.kill(0);
    let new = members.primary_but(0);
    assert_eq!(new, 2, "{}", members.words(new));
    assert_kept(&mut members.connect(new), &names);
    await_follower(&members, 3 - new);
    members.start_again(0);
    await_follower(&members, 0);
    members.await_same();
    assert_kept(&mut members.connect(0), &names);
}

#[test]
fn a_primary_that_stood_still_acknowledges_nothing_and_follows() {
    let members = Members::start(3, 2, &safe(3));
    let old = members.primary();
    let mut before = members.connect(old);
    members.write(old, "SET before 1");
    members.signal(old, Signal::STOP);
    // It is in its socket when it wakes up.
    before
        .send(&request(&["SET", "late", "old"]))
        .expect("sent");
    let new = members.primary_but(old);
    members.write(new, "SET late new");
    members.signal(old, Signal::CONT);
    match before.read() {
        Ok(reply) => {
            let text = reply.error();
            assert!(text.starts_with("NOREPLICAS primary lost quorum"), "{text}");
        }
        Err(closed) => println!("it was disconnected: {closed}"),
    }
    await_follower(&members, old);
    members.await_same();
    assert_eq!(members.connect(old).run("GET late"), Reply::bulk("new"));
    assert_eq!(members.connect(old).run("GET before"), Reply::bulk("1"));
}

#[test]
fn a_primary_without_a_majority_is_fenced_and_converges_when_it_is_back() {
    let mut members = Members::start(3, 1, "");
    let primary = members.primary();
    let others: Vec<_> = (0..3).filter(|index| *index != primary).collect();
    members.write(primary, "SET a 1");
    others.iter().for_each(|index| members.kill(*index));
    let expected = "NOREPLICAS primary lost quorum; writes fenced";
    members.await_reply(primary, "SET b 1", |reply| {
        *reply == Reply::Error(expected.into())
    });
    let mut client = members.connect(primary);
    assert!(client.run("GET a").error().starts_with("MASTERDOWN"));
    let blocked = client.run("BLPOP list 0");
    assert_eq!(blocked.error(), expected);
    let queued = client.run("MULTI");
    assert_eq!(queued, Reply::ok());
    assert_eq!(client.run("SET c 1").error(), expected);
    assert!(client.run("EXEC").error().starts_with("EXECABORT"));
    others.iter().for_each(|index| members.start_again(*index));
    let primary = members.primary();
    members.write(primary, "SET d 1");
    members.await_same();
}

#[test]
fn an_empty_member_erases_nobody() {
    let mut members = Members::start(3, 2, &safe(3));
    let primary = members.primary();
    for number in 0..200 {
        members.write(primary, &format!("SET key:{number} key:{number}"));
    }
    // The primary itself comes back without anything, before the others have missed it.
    members.kill(primary);
    members.wipe(primary);
    members.start_again(primary);
    let new = members.primary_but(primary);
    await_follower(&members, primary);
    members.await_same();
    let names: Vec<String> = (0..200).map(|n| format!("key:{n}")).collect();
    assert_kept(&mut members.connect(new), &names);
    assert_kept(&mut members.connect(primary), &names);
}

#[test]
fn each_epoch_opens_with_one_entry() {
    for shards in [1, 2] {
        let mut members = Members::start(1, shards, &safe(1));
        for epoch in 1..=2 {
            members.write(members.primary(), "SET a 1");
            let entries = (epoch * 2).to_string();
            let is_there = || {
                members
                    .info(0, "master_repl_offset")
                    .filter(|at| *at == entries)
            };
            assert!(process::poll(is_there).is_some(), "{}", members.words(0));
            members.kill(0);
            members.start_again(0);
        }
    }
}

#[test]
fn a_failover_hands_the_primacy_over_without_a_lost_write() {
    let members = Members::start(3, 2, &safe(3));
    let old = members.primary();
    let writers = Writers::start(&members, 2);
    writers.await_more(100);
    let target = (old + 1) % 3;
    await_follower(&members, target);
    let line = format!("FAILOVER TO 127.0.0.1 {}", members.port(target));
    assert_eq!(members.connect(old).run(&line), Reply::ok());
    let new = members.primary_but(old);
    assert_eq!(new, target);
    writers.await_more(100);
    let acknowledged = writers.end();
    assert_kept(&mut members.connect(new), &acknowledged);
    members.await_same();
}

#[test]
fn what_a_member_refuses_and_tells() {
    let members = Members::start(3, 1, "");
    let primary = members.primary();
    let follower = (primary + 1) % 3;
    await_follower(&members, follower);
    let mut client = members.connect(follower);
    assert_eq!(
        client.run("SET a 1").error(),
        "READONLY You can't write against a read only replica."
    );
    let refusal = client.run("REPLICAOF NO ONE");
    assert!(
        refusal
            .error()
            .starts_with("ERR the members of [cluster] peers")
    );
    let role = client.run("ROLE");
    assert_eq!(role.items()[0], Reply::bulk("slave"));
    let port = i64::from(members.port(primary));
    assert_eq!(role.items()[2], Reply::Integer(port));
    for (field, value) in [
        ("role", "slave"),
        ("election_role", "follower"),
        ("election_members", "3"),
        ("election_quorum", "2"),
        ("election_lease", "0"),
        ("election_down", ""),
    ] {
        assert_eq!(members.info(follower, field).as_deref(), Some(value));
    }
    let line = format!("FAILOVER TO 127.0.0.1 {}", members.port(primary));
    let refusal = client.run(&line);
    assert_eq!(
        refusal.error(),
        "ERR FAILOVER is not valid when server is a replica."
    );
    let text = members.connect(primary).run("FAILOVER TO 127.0.0.1 1");
    assert!(text.error().contains("not another member"), "{text:?}");
}

#[test]
fn a_client_of_all_members_follows_the_primary() {
    let mut members = Members::start(3, 2, &safe(3));
    let old = members.primary();
    let ports = members.ports();
    let address = |index: usize| ("127.0.0.1", ports[index]);
    let others: Vec<_> = (0..3).filter(|index| *index != old).collect();
    let replicas = others.iter().map(|index| address(*index));
    let replicas: Vec<_> = replicas.collect();
    for index in &others {
        await_follower(&members, *index);
    }
    let mut client = ReadWriteClient::connect(address(old), &replicas).expect("a primary");
    members.write(old, "SET first 1");
    client.set(b"k", b"1").expect("a write");
    let fresh = client.request_read(&["GET", "k"], true).expect("a read");
    assert_eq!(fresh, kevy_client::Reply::Bulk("1".into()));
    // Whoever answers: in the end all have it.
    let seen = process::poll(|| (client.get(b"k").ok()? == Some(b"1".to_vec())).then_some(()));
    assert!(seen.is_some(), "it is on no replica");
    let target = others[0];
    let line = format!("FAILOVER TO 127.0.0.1 {}", members.port(target));
    assert_eq!(members.connect(old).run(&line), Reply::ok());
    // Until enough others follow the new one, it refuses; the client has found it at once.
    let written = process::poll(|| client.set(b"k", b"2").ok());
    assert!(written.is_some(), "no write where it is now");
    members.primary_but(old);
    members.kill(target);
    // While there is no primary its errors come through.
    let written = process::poll(|| client.set(b"k", b"3").ok());
    assert!(written.is_some(), "no write after the primary died");
    let fresh = client.request_read(&["GET", "k"], true).expect("a read");
    assert_eq!(fresh, kevy_client::Reply::Bulk("3".into()));
}
