//! A primary answers reads only under its lease.

use kevy_tests::connection::request;
use kevy_tests::members::Members;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;

fn signal_followers(members: &Members, primary: usize, signal: Signal) {
    for follower in (0..members.count()).filter(|index| *index != primary) {
        members.signal(follower, signal);
    }
}

#[test]
fn a_primary_without_a_majority_answers_only_connections_that_accept_stale_data() {
    let members = Members::start(3, 2, "");
    let primary = members.primary();
    members.write(primary, "SET session valid");
    let (mut client, mut cache) = (members.connect(primary), members.connect(primary));
    cache.run("HELLO 3");
    cache.run("CLIENT TRACKING ON");
    cache.run("GET session");
    let mut transaction = members.connect(primary);
    transaction.run("MULTI");
    transaction.run("GET session");

    signal_followers(&members, primary, Signal::STOP);
    members.await_readiness(primary, "no-majority");
    for read in [
        "GET session",
        "MGET session other",
        "DBSIZE",
        "SCAN 0",
        "EVAL return(redis.call('GET','session')) 0",
    ] {
        assert!(client.run(read).error().starts_with("MASTERDOWN"), "{read}");
    }
    assert!(transaction.run("EXEC").error().contains("MASTERDOWN"));
    assert_eq!(transaction.run("PING").text(), "PONG");
    assert_eq!(cache.run("PING").items()[0].text(), "invalidate");
    assert_eq!(client.run("ROLE").items()[0].text(), "slave");
    assert_eq!(members.info(primary, "role").as_deref(), Some("slave"));
    assert_eq!(
        members.connect(primary).run("HELLO 2").items()[11].text(),
        "replica"
    );

    assert_eq!(client.run("READONLY"), Reply::ok());
    assert_eq!(client.run("GET session").text(), "valid");
    assert_eq!(client.run("ROLE").items()[0].text(), "master");
    client.run("READWRITE");
    assert!(client.run("GET session").error().starts_with("MASTERDOWN"));

    signal_followers(&members, primary, Signal::CONT);
    let primary = members.primary();
    members.await_reply(primary, "GET session", |reply| {
        *reply == Reply::bulk("valid")
    });
}

#[test]
fn a_suspended_primary_never_shows_what_its_successor_has_overwritten() {
    let members = Members::start(3, 2, "");
    let old = members.primary();
    members.write(old, "SET session valid");
    let mut client = members.connect(old);
    assert_eq!(client.run("GET session").text(), "valid");
    members.signal(old, Signal::STOP);
    members.write(members.primary_but(old), "SET session revoked");
    client
        .send(&request(&["GET", "session"]))
        .expect("the kernel takes it");
    members.signal(old, Signal::CONT);
    assert_ne!(client.read().ok(), Some(Reply::bulk("valid")));
}

#[test]
fn a_follower_without_a_majority_is_not_ready_but_answers_those_who_chose_it() {
    let mut members = Members::start(3, 1, "");
    let primary = members.primary();
    members.write_everywhere("SET key 1");
    let survivor = (primary + 1) % 3;
    members.await_readiness(survivor, "ready");
    members.kill(primary);
    members.kill((primary + 2) % 3);
    members.await_readiness(survivor, "no-majority");
    assert_eq!(members.connect(survivor).run("GET key").text(), "1");
}
