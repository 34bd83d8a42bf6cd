//! Damage to one member's files costs the group nothing.

use super::{await_field, await_status, await_value, files, run_on, stop};
use kevy_tests::members::Members;
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use std::fs;

const KEYS: i64 = 100;

fn write_keys(members: &Members, index: usize) {
    (0..KEYS).for_each(|number| members.write(index, &format!("SET bill:{number} v")));
}

fn await_keys(members: &Members, index: usize) {
    let keys: Vec<_> = (0..KEYS).map(|number| format!("bill:{number}")).collect();
    members.await_reply(index, &format!("EXISTS {}", keys.join(" ")), |count| {
        *count == Reply::Integer(KEYS)
    });
}

/// Flips a bit in the longest file whose name has `part`.
fn damage(members: &Members, index: usize, part: &str) {
    let files = files(members, index, part)
        .into_iter()
        .map(|path| (fs::read(&path).expect("a file"), path));
    let (mut bytes, path) = files
        .max_by_key(|(bytes, _)| bytes.len())
        .expect("such a file");
    let at = bytes.len() / 4;
    bytes[at] ^= 1;
    fs::write(path, bytes).expect("it is writable");
}

#[test]
fn a_damaged_member_sets_its_files_aside_and_resyncs() {
    let mut members = Members::start(3, 2, "");
    let primary = members.primary();
    let victim = (primary + 1) % 3;
    write_keys(&members, primary);
    await_keys(&members, victim);
    for (before, part) in [".log", ".snapshot", ".manifest"].into_iter().enumerate() {
        if part == ".snapshot" {
            members.write(victim, "SAVE");
        }
        stop(&mut members, victim);
        damage(&members, victim, part);
        members.start_again(victim);
        poll(|| {
            members
                .info(victim, "election_needs_resync")
                .filter(|flag| flag == "0")
        })
        .expect("it votes again");
        await_keys(&members, victim);
        assert_eq!(files(&members, victim, "kevy.replaced.").len(), before + 1);
    }
    stop(&mut members, victim);
    damage(&members, victim, "kevy.layout");
    members.spawn(victim);
    poll(|| {
        members
            .words(victim)
            .contains("Check the disk, and remove them")
            .then_some(())
    })
    .expect("it gives up");
}

/// Only the primary and the damaged member have the keys.
fn damaged_member_does_not_vote(is_repaired: bool) {
    let mut members = Members::start(3, 1, "min_replicas_to_write = 1\n");
    let primary = members.primary();
    let (victim, behind) = ((primary + 1) % 3, (primary + 2) % 3);
    stop(&mut members, behind);
    write_keys(&members, primary);
    members.kill(primary);
    stop(&mut members, victim);
    damage(&members, victim, ".log");
    if is_repaired {
        assert!(run_on(&members, victim, &["check", "--repair"]).contains("counts as incomplete"));
    }
    members.start_again(victim);
    members.start_again(behind);
    await_field(&members, behind, "election_down");
    assert_eq!(await_field(&members, victim, "election_needs_resync"), "1");
    // What is left may hold half of a transaction.
    members.await_reply(
        victim,
        "GET bill:0",
        |reply| matches!(reply, Reply::Error(text) if text.starts_with("LOADING")),
    );
    members.start_again(primary);
    (0..3).for_each(|index| await_keys(&members, index));
}

#[test]
fn a_damaged_member_does_not_vote() {
    damaged_member_does_not_vote(false);
}

#[test]
fn a_repaired_member_does_not_vote() {
    damaged_member_does_not_vote(true);
}

#[test]
fn a_repaired_member_that_is_alone_serves_what_is_left() {
    let mut members = Members::start(1, 1, "");
    write_keys(&members, 0);
    stop(&mut members, 0);
    damage(&members, 0, ".log");
    run_on(&members, 0, &["check", "--repair"]);
    members.start_again(0);
    members.write(0, "SET key v");
    await_value(&members, 0, "bill:0", "v");
}

#[test]
fn a_repaired_writer_gets_its_scope_from_the_fallback() {
    let mut members = Members::start_with_scopes(3, 1, ("bill:=a|b", ""), "");
    write_keys(&members, 0);
    members.await_copy(1, "bill:", "standby");
    await_keys(&members, 1);
    (0..3).rev().for_each(|index| stop(&mut members, index));
    damage(&members, 0, ".log");
    run_on(&members, 0, &["check", "--repair"]);
    let members = members.start_all();
    members.write(0, "SET bill:last v");
    (0..3).for_each(|index| await_keys(&members, index));
}

#[test]
fn a_scope_with_only_repaired_copies_waits_for_all_members() {
    let mut members = Members::start_with_scopes(3, 1, ("bill:=a|b", ""), "");
    write_keys(&members, 0);
    members.await_copy(1, "bill:", "standby");
    (0..3).for_each(|index| await_keys(&members, index));
    // A follower may log all keys in one frame. The damage is to hit a later one.
    let filler = "x".repeat(1 << 16);
    members.write(0, &format!("SET bill:filler {filler}"));
    (0..3).for_each(|index| await_value(&members, index, "bill:filler", &filler));
    for index in (0..3).rev() {
        stop(&mut members, index);
        damage(&members, index, ".log");
        run_on(&members, index, &["check", "--repair"]);
    }
    (0..2).for_each(|index| members.start_again(index));
    assert_eq!(await_field(&members, 0, "scopes_down"), "c");
    await_status(
        members.port(0),
        &[],
        1,
        &["vacant", "scope 'bill:' has no writer"],
    );
    members.start_again(2);
    members.writer_of("other");
    members.write(0, "SET bill:last v");
    (0..3).for_each(|index| await_keys(&members, index));
}

#[test]
fn a_damaged_writer_fetches_its_scope_and_serves_none_that_it_alone_had() {
    let scopes = ("bill:=a|b,solo:=a", "follow = \"none\"\n");
    let mut members = Members::start_with_scopes(3, 2, scopes, "");
    write_keys(&members, 0);
    members.write(0, "SET solo:1 v");
    members.await_copy(1, "bill:", "standby");
    await_keys(&members, 1);
    (0..3).rev().for_each(|index| stop(&mut members, index));
    damage(&members, 0, ".log");
    let members = members.start_all();
    members.write(0, "SET bill:last v");
    await_keys(&members, 0);
    assert_eq!(files(&members, 0, "kevy.replaced.").len(), 1);
    for request in ["GET solo:1", "SET solo:2 v"] {
        let reply = members.connect(0).run(request);
        assert!(reply.error().contains("lacks keys of scope"), "{reply:?}");
    }
}

#[test]
fn a_writer_that_returns_with_an_old_copy_of_its_directory_resyncs_an_idle_scope() {
    let mut members = Members::start_with_scopes(3, 2, ("bill:=a|b", ""), "");
    members.write(0, "SET bill:first v");
    members.await_copy(1, "bill:", "standby");
    stop(&mut members, 0);
    let read = |path| (fs::read(&path).expect("a file"), path);
    let old: Vec<_> = files(&members, 0, "").into_iter().map(read).collect();
    members.start_again(0);
    write_keys(&members, 0);
    await_keys(&members, 1);
    members.await_copy(1, "bill:", "standby");
    stop(&mut members, 0);
    for path in files(&members, 0, "") {
        fs::remove_file(path).expect("a file");
    }
    for (bytes, path) in old {
        fs::write(path, bytes).expect("it is writable");
    }
    members.start_again(0);
    (0..3).for_each(|index| await_keys(&members, index));
    members.await_copy(1, "bill:", "standby");
}
