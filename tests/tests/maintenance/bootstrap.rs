//! Servers with data form a group.

use super::{await_field, await_status, await_value, files, run_on, stop};
use kevy_proto::election::{BALLOT_FILE, Ballot, Vote};
use kevy_proto::replication::Epoch;
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use std::fs;

/// Stops a server, and gives its files to a member.
fn turn_into_member(server: &mut Server, members: &Members, index: usize) {
    server.process().signal(Signal::TERM);
    assert!(server.process().wait().success());
    fs::rename(server.directory(), members.directory(index))
        .expect("it replaces an empty directory");
}

#[test]
fn unrelated_data_waits_for_the_operator() {
    let members = Members::new(3, 2, "");
    for (index, value) in [(0, "test"), (2, "precious")] {
        let mut server = Spec::threads(2).durable().start();
        assert_eq!(server.connect().ask(&["SET", "key", value]), Reply::ok());
        turn_into_member(&mut server, &members, index);
    }
    let mut members = members.start_all();
    for index in 0..3 {
        poll(|| {
            members
                .info(index, "election_role")
                .filter(|role| role == "follower")
        })
        .expect("it may vote");
        assert_eq!(await_field(&members, index, "election_unrelated"), "a,c");
    }
    await_status(
        members.port(1),
        &[],
        1,
        &["a,c hold unrelated data", "kevy reset"],
    );
    // Stopping a member does not choose the other.
    stop(&mut members, 2);
    assert_eq!(await_field(&members, 0, "election_down"), "c");
    assert_eq!(await_field(&members, 0, "election_epoch"), "0");
    stop(&mut members, 0);
    run_on(&members, 0, &["reset"]);
    members.start_again(0);
    members.start_again(2);
    (0..3).for_each(|index| await_value(&members, index, "key", "precious"));
}

#[test]
fn a_primary_and_its_replica_need_no_operator() {
    let (members, mut primary) = (Members::new(3, 2, ""), Node::primary(2, ""));
    let mut replica = Node::replica_of(&primary, "");
    assert_eq!(primary.connect().run("SET key old"), Reply::ok());
    await_same(&primary, &replica);
    turn_into_member(replica.server(), &members, 0);
    assert_eq!(primary.connect().run("SET key new"), Reply::ok());
    turn_into_member(primary.server(), &members, 2);
    let members = members.start_all();
    (0..3).for_each(|index| await_value(&members, index, "key", "new"));
}

/// Lets a member remember that the group has elected its first primary.
fn join_first_epoch(members: &Members, index: usize) {
    let ballot = Ballot {
        epoch: Epoch(1),
        vote: Vote::None,
        hollow: false,
    };
    fs::write(members.directory(index).join(BALLOT_FILE), ballot.encode()).expect("a file");
}

#[test]
fn empty_members_wait_for_a_first_primary_that_has_failed_before_they_synced() {
    let (mut members, mut server) = (Members::new(3, 2, ""), Spec::threads(2).durable().start());
    assert_eq!(server.connect().run("SET key precious"), Reply::ok());
    turn_into_member(&mut server, &members, 2);
    (0..3).for_each(|index| join_first_epoch(&members, index));
    members.start_again(0);
    members.start_again(1);
    for name in ["a", "b"] {
        let problem = format!("{name} has not received the group's data yet");
        await_status(members.port(0), &[], 1, &[&problem]);
    }
    members.start_again(2);
    (0..3).for_each(|index| await_value(&members, index, "key", "precious"));
}

#[test]
fn empty_members_fetch_the_only_copy_from_a_first_primary_that_has_lost_its_ballot() {
    let mut members = Members::start(3, 2, "");
    let first = members.primary();
    members.write(first, "SET key precious");
    (0..3).for_each(|index| members.kill(index));
    fs::remove_file(members.directory(first).join(BALLOT_FILE)).unwrap();
    for index in (0..3).filter(|index| *index != first) {
        for entry in fs::read_dir(members.directory(index)).unwrap() {
            let path = entry.unwrap().path();
            if !(path.ends_with(BALLOT_FILE) || path.ends_with("group.meta")) {
                fs::remove_file(path).unwrap();
            }
        }
        join_first_epoch(&members, index);
    }
    let members = members.start_all();
    members.write(members.primary(), "SET other new");
    (0..3).for_each(|index| await_value(&members, index, "key", "precious"));
}

#[test]
fn empty_members_elect_a_primary_when_the_first_returns_with_other_data() {
    let (members, mut server) = (Members::new(3, 2, ""), Spec::threads(2).durable().start());
    assert_eq!(server.connect().run("SET other data"), Reply::ok());
    turn_into_member(&mut server, &members, 2);
    (0..2).for_each(|index| join_first_epoch(&members, index));
    let members = members.start_all();
    members.write(members.primary(), "SET key new");
    (0..3).for_each(|index| await_value(&members, index, "key", "new"));
    assert_eq!(members.connect(2).run("GET other"), Reply::Null);
    let is_kept = || (files(&members, 2, "kevy.replaced.").len() == 1).then_some(());
    assert!(poll(is_kept).is_some(), "{}", members.words(2));
}
