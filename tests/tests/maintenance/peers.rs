//! `peers` is changed by restarting the members in turn, under writes.

use super::{await_field, await_members, await_status, await_value, stop};
use kevy_tests::members::{Members, Writers, assert_kept};
use kevy_tests::reply::Reply;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const REPLICATED: &str = "min_replicas_to_write = 1";

fn start(members: &mut Members, names: &str) {
    members.set_peers(names);
    (0..names.len()).for_each(|index| members.start_again(index));
}

fn restart(members: &mut Members, index: usize) {
    stop(members, index);
    members.start_again(index);
}

/// The letters of four members, but one.
fn all_but(index: usize) -> String {
    "abcd".replace(Members::name(index), "")
}

#[test]
fn a_group_grows_from_one_member_and_shrinks_to_another() {
    let mut members = Members::new(2, 2, "");
    start(&mut members, "a");
    members.write(members.primary(), "SET k v");
    let id = await_field(&members, A, "group_id");
    members.set_peers("ab");
    restart(&mut members, A);
    members.write(members.primary(), "SET alone yes");
    // It names itself too, until it has caught up.
    members.await_reply(A, "INFO replication", |reply| {
        reply.text().contains("group_change_awaits:b\r\n")
    });
    members.start_again(B);
    await_members(&members, "ab");

    // The primary hands over by itself, and learns that it is removed.
    members.set_peers("b");
    restart(&mut members, B);
    await_members(&members, "b");
    stop(&mut members, A);
    members.write(B, "SET last b");
    await_value(&members, B, "k", "v");
    await_value(&members, B, "alone", "yes");
    assert_eq!(await_field(&members, B, "group_id"), id);
    await_status(members.port(B), &[], 0, &["No problems."]);
}

#[test]
fn writes_go_on_while_a_member_is_added_and_the_primary_is_removed() {
    let mut members = Members::new(4, 2, REPLICATED);
    start(&mut members, "abc");
    let (first, writers) = (members.primary(), Writers::start(&members, 1));
    members.set_peers("abcd");
    // With each member down in turn, although the new one does not run yet.
    for index in [first, (first + 1) % 3, (first + 2) % 3] {
        stop(&mut members, index);
        writers.await_more(20);
        members.start_again(index);
        members.await_following(index);
    }
    await_status(
        members.port(A),
        &[],
        1,
        &["from a,b,c to a,b,c,d waits for d"],
    );
    members.start_again(D);
    await_members(&members, "abcd");

    let primary = members.primary();
    members.set_peers(&all_but(primary));
    for index in (0..4).filter(|index| *index != primary) {
        members.kill(index);
        writers.await_more(20);
        members.start_again(index);
        members.await_following(index);
    }
    await_members(&members, &all_but(primary));
    members.kill(primary);
    // Two of the old four are a majority now.
    members.kill(members.primary());
    members.primary();
    writers.await_more(20);
    let written = writers.end();
    assert_kept(&mut members.connect(members.primary()), &written);
}

#[test]
fn status_names_only_the_members_that_lack_the_new_setting() {
    let mut members = Members::new(4, 1, REPLICATED);
    start(&mut members, "abcd");
    members.primary();
    await_status(members.port(A), &[], 0, &["No problems."]);
    members.set_peers("abc");
    restart(&mut members, A);
    restart(&mut members, B);
    let words = ["from a,b,c,d to a,b,c waits for c."];
    await_status(members.port(A), &[], 1, &words);
}

#[test]
fn unsafe_changes_are_refused_and_a_dead_member_is_removed() {
    let mut members = Members::new(4, 1, REPLICATED);
    start(&mut members, "abcd");
    members.primary();
    let writers = Writers::start(&members, 1);
    writers.await_more(20);
    await_field(&members, A, "group_id");

    // It would be its own majority.
    members.set_peers("a");
    restart(&mut members, A);
    members.await_following(A);
    await_status(
        members.port(A),
        &[],
        1,
        &["a refuses to change the members from a,b,c,d to a"],
    );
    assert!(members.words(A).contains("differs in more than one member"));

    members.set_peers("abc");
    restart(&mut members, A);
    members.await_following(A);
    members.set_peers("abd");
    restart(&mut members, B);
    await_status(
        members.port(A),
        &[],
        1,
        &["a and b ask for different changes"],
    );
    writers.await_more(20);

    members.kill(D);
    members.set_peers("abc");
    for index in [B, C] {
        restart(&mut members, index);
        writers.await_more(20);
    }
    await_members(&members, "abc");
    stop(&mut members, A);
    writers.await_more(20);
    let written = writers.end();
    assert_kept(&mut members.connect(members.primary()), &written);
}

#[test]
fn a_member_that_loses_its_directory_during_a_removal_rejoins() {
    let mut members = Members::new(3, 1, REPLICATED);
    start(&mut members, "abc");
    members.write(members.primary(), "SET k v");
    members.await_same();
    members.set_peers("ab");
    restart(&mut members, A);
    members.await_following(A);
    stop(&mut members, B);
    members.wipe(B);
    members.start_again(B);
    await_members(&members, "ab");
    stop(&mut members, C);
    members.write(members.primary(), "SET last v");
    await_value(&members, B, "k", "v");
}

#[test]
fn two_members_get_a_third_which_then_changes_its_address() {
    let mut members = Members::new(3, 1, REPLICATED);
    start(&mut members, "ab");
    members.primary();
    let writers = Writers::start(&members, 1);
    await_members(&members, "ab");
    members.set_peers("abc");
    members.start_again(C);
    for index in [B, A] {
        restart(&mut members, index);
        writers.await_more(20);
    }
    await_members(&members, "abc");
    let written = writers.end();

    stop(&mut members, C);
    members.set_new_ports(C);
    for index in [A, B] {
        restart(&mut members, index);
        members.primary();
    }
    members.start_again(C);
    members.await_following(C);
    stop(&mut members, A);
    members.write(members.primary(), "SET with c");
    assert_kept(&mut members.connect(members.primary()), &written);
}

#[test]
fn a_single_member_gets_two_more_and_its_first_scope_at_once() {
    let mut members = Members::new(3, 1, "");
    start(&mut members, "a");
    for key in ["bill:old", "old"] {
        members.write(members.primary(), &format!("SET {key} v"));
    }
    await_field(&members, A, "group_id");
    members.set_peers("abc");
    members.set_scopes("bill:=b", "");
    restart(&mut members, A);
    [B, C]
        .into_iter()
        .for_each(|index| members.start_again(index));
    await_members(&members, "abc");
    members.write(B, "SET bill:new v");
    await_value(&members, B, "bill:old", "v");
    await_value(&members, C, "old", "v");
}

#[test]
fn a_group_with_scopes_adds_a_member_and_removes_its_primary() {
    let mut members = Members::new(4, 2, REPLICATED);
    members.set_scopes("bill:=b|c", "follow = \"*\"");
    start(&mut members, "abc");
    let mut written = Vec::new();
    let mut write = |members: &Members| {
        for prefix in ["bill:", "other:"] {
            written.push(format!("{prefix}{}", written.len()));
            members.writer_of(&written[written.len() - 1]);
        }
    };
    let roll = |members: &mut Members, index, write: &mut dyn FnMut(&Members)| {
        restart(members, index);
        write(members);
        members.await_reply(index, "GET other:1", |reply| *reply == Reply::bulk("probe"));
    };
    write(&members);
    members.set_peers("abcd");
    members.start_again(D);
    for index in [C, B, A] {
        roll(&mut members, index, &mut write);
    }
    await_members(&members, "abcd");
    members.set_peers("bcd");
    for index in [B, C, D] {
        roll(&mut members, index, &mut write);
    }
    await_members(&members, "bcd");
    members.kill(A);
    stop(&mut members, B);
    write(&members);
    for key in &written {
        await_value(&members, D, key, "probe");
    }
}
