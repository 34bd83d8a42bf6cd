//! `scopes` is edited by pushing the configuration and restarting members.

use super::{await_field, await_members, await_value, files, stop};
use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::members::{ASYNCHRONOUS, Members, assert_kept};
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::run_kevy;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

/// Under each prefix of the tables here, and under none.
const PREFIXES: [&str; 4] = ["bill:", "bill:eu:", "auth:", "other:"];

/// Offers a new key of each prefix to every member until it is told to stop. Returns the keys that were acknowledged.
fn write_everywhere(ports: &[u16], is_over: &AtomicBool, rounds: &AtomicUsize) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for number in (0..100_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let before = acknowledged.len();
        for port in ports {
            let Ok(mut client) = Connection::connect(*port) else {
                continue;
            };
            client.limit(Duration::from_secs(3));
            for prefix in PREFIXES {
                let key = format!("{prefix}{number}:{port}");
                match client.try_ask(&["SET", &key, &key]) {
                    Ok(reply) => acknowledged.extend((reply == Reply::ok()).then_some(key)),
                    Err(_) => break,
                }
            }
        }
        rounds.fetch_add(
            usize::from(acknowledged.len() >= before + PREFIXES.len()),
            Ordering::Relaxed,
        );
        thread::sleep(Duration::from_millis(20));
    }
    acknowledged
}

/// Ends the writer also if the test fails.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `edit` under writes, and checks that the writer of each prefix has all that were acknowledged.
fn audited(members: &mut Members, edit: impl FnOnce(&mut Members)) {
    let (ports, is_over, rounds) = (members.ports(), AtomicBool::new(false), AtomicUsize::new(0));
    let await_writes = |members: &Members| {
        let goal = rounds.load(Ordering::Relaxed) + 10;
        let reached = poll(|| (rounds.load(Ordering::Relaxed) >= goal).then_some(()));
        assert!(
            reached.is_some(),
            "{:#?}",
            [0, 1, 2].map(|at| members.words(at))
        );
    };
    let acknowledged = thread::scope(|scope| {
        let ending = Ending(&is_over);
        let writer = scope.spawn(|| write_everywhere(&ports, &is_over, &rounds));
        await_writes(members);
        edit(members);
        await_writes(members);
        drop(ending);
        writer.join().expect("the writer")
    });
    for prefix in PREFIXES {
        let is_under = |key: &&String| {
            let rest = key.strip_prefix(prefix);
            rest.is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
        };
        let keys: Vec<_> = acknowledged.iter().filter(is_under).cloned().collect();
        assert_kept(&mut members.connect(members.writer_of(prefix)), &keys);
    }
}

/// Restarts one member after the other. The next one stops when this one is heard, by the group or as a differing member.
fn roll(members: &mut Members) {
    for index in (0..members.count()).rev() {
        stop(members, index);
        members.start_again(index);
        if index > 0 {
            await_field(members, index, "scopes_differing_members");
        }
    }
}

fn await_writer(members: &Members, prefix: &str, writer: usize) {
    let reached = poll(|| (members.writer_of(prefix) == writer).then_some(()));
    assert!(reached.is_some(), "{prefix}: {}", members.words(writer));
}

#[test]
fn prefixes_are_added_removed_and_given_to_other_writers_by_a_rolling_restart() {
    let mut members = Members::new(3, 2, "");
    members.set_scopes("bill:=a|b, auth:=b", "");
    let mut members = members.start_all();
    audited(&mut members, |members| {
        members.set_scopes("bill:=b|a, bill:eu:=c", "");
        roll(members);
        await_writer(members, "bill:eu:", 2);
        await_writer(members, "bill:", 1);
    });
}

#[test]
fn an_unchanged_scope_accepts_writes_while_an_edit_has_fenced_another_of_its_writer() {
    let mut members = Members::start_with_scopes(
        3,
        2,
        ("bill:=a|b, auth:=a", ""),
        "min_replicas_to_write = 1",
    );
    set_everywhere(&members, "old");
    members.set_scopes("bill:=a|b", "");
    for index in [2, 1] {
        stop(&mut members, index);
        members.start_again(index);
        members.await_copy(index, "bill:", ["standby", "complete"][index - 1]);
    }
    members.await_reply(0, "SCOPE LIST", |reply| {
        reply.at("auth:").text().contains("state=fenced")
    });
    members.write(0, "SET bill:k new");
    assert!(
        members
            .connect(0)
            .run("SET auth:k new")
            .error()
            .starts_with("NOREPLICAS")
    );
}

#[test]
fn a_group_gets_its_first_scopes_and_loses_its_last_ones_by_rolling_restarts() {
    let mut members = Members::start(3, 2, "");
    audited(&mut members, |members| {
        members.set_scopes("bill:=a|b, auth:=b", "");
        roll(members);
        await_writer(members, "auth:", 1);
        await_writer(members, "bill:", 0);
    });
    let images = [0, 1, 2].map(|index| members.take_image(index));
    audited(&mut members, |members| {
        members.set_cluster("");
        roll(members);
        members.primary();
        await_members(members, "abc");
    });
    members.await_same();
    assert!((0..3).all(|index| files(&members, index, "scopes.meta").is_empty()));
    let old = members.primary();
    audited(&mut members, |members| members.kill(old));
    // An image from the time with scopes catches up too.
    members.restore_image(old, images.into_iter().nth(old).expect("its image"));
    members.start_again(old);
    poll(|| files(&members, old, "scopes.meta").is_empty().then_some(()))
        .expect("it leaves the scopes");
    members.await_following(old);
    members.await_same();
}

/// Stops all members, restores `images`, and starts all with `scopes`, or without any if that is empty.
fn restart_with(members: &mut Members, scopes: &str, images: Vec<(usize, TempDir)>) {
    (0..3).for_each(|index| stop(members, index));
    for (index, image) in images {
        members.restore_image(index, image);
    }
    match scopes {
        "" => members.set_cluster(""),
        scopes => members.set_scopes(scopes, ""),
    }
    (0..3).rev().for_each(|index| members.start_again(index));
}

fn images_without(members: &Members, indexes: &[usize], file: &str) -> Vec<(usize, TempDir)> {
    let images = indexes.iter().map(|index| {
        let image = members.take_image(*index);
        std::fs::remove_file(image.path().join(file)).expect("the member has that file");
        (*index, image)
    });
    images.collect()
}

fn set_everywhere(members: &Members, value: &str) {
    for prefix in PREFIXES {
        members.write(members.writer_of(prefix), &format!("SET {prefix}k {value}"));
    }
}

fn assert_everywhere(members: &Members, value: &str) {
    for prefix in PREFIXES {
        await_value(
            members,
            members.writer_of(prefix),
            &format!("{prefix}k"),
            value,
        );
    }
}

#[test]
fn an_image_from_an_earlier_time_with_scopes_loses_when_scopes_are_added_again() {
    assert_earlier_scopes_lose(&[]);
}

#[test]
fn an_image_from_an_earlier_time_with_scopes_loses_to_a_majority_without_ballots() {
    assert_earlier_scopes_lose(&[1, 2]);
}

fn assert_earlier_scopes_lose(without_ballot: &[usize]) {
    let (mut members, scopes) = (Members::new(3, 1, ""), "bill:=a|b, auth:=b|a");
    members.set_scopes(scopes, "");
    let mut members = members.start_all();
    set_everywhere(&members, "old");
    let image = members.take_image(0);
    restart_with(&mut members, "", Vec::new());
    members.primary();
    await_members(&members, "abc");
    set_everywhere(&members, "new");
    members.await_same();
    let mut images = images_without(&members, without_ballot, "elect.meta");
    images.push((0, image));
    restart_with(&mut members, scopes, images);
    assert_everywhere(&members, "new");
}

#[test]
fn a_member_that_crashes_while_it_sets_its_copy_aside_completes_that_and_resyncs() {
    let mut members = Members::start(3, 1, "");
    set_everywhere(&members, "v");
    members.await_same();
    let index = (members.primary() + 1) % 3;
    members.kill(index);
    let aside = members.directory(index).join("kevy.replaced.7");
    std::fs::create_dir(&aside).unwrap();
    std::fs::write(aside.join("kevy.unwanted"), "").unwrap();
    for name in ["elect.meta", "1.shard-0.manifest"] {
        std::fs::rename(members.directory(index).join(name), aside.join(name)).unwrap();
    }
    members.start_again(index);
    await_value(&members, index, "bill:k", "v");
    let check = run_kevy(&["check", &aside.to_string_lossy()], &[]);
    assert_eq!(check.code, Some(0), "{check:?}");
}

#[test]
fn members_with_parts_of_the_keys_do_not_vote_if_they_start_without_scopes_and_their_state() {
    let (mut members, scopes) = (Members::start(3, 1, ""), "bill:=a, bill:eu:=b, auth:=c");
    set_everywhere(&members, "old");
    restart_with(&mut members, scopes, Vec::new());
    (0..3).for_each(|index| await_writer(&members, PREFIXES[index], index));
    set_everywhere(&members, "new");
    let images = images_without(&members, &[0, 1, 2], "scopes.meta");
    restart_with(&mut members, "", images);
    for index in 0..3 {
        await_field(&members, index, "election_role");
        assert_eq!(
            members.info(index, "election_needs_resync").as_deref(),
            Some("1")
        );
        assert!(members.words(index).contains("with the former scopes"));
    }
    restart_with(&mut members, scopes, Vec::new());
    assert_everywhere(&members, "new");
}

#[test]
fn members_that_lose_their_state_while_the_last_scope_is_removed_do_not_vote() {
    let (mut members, scopes) = (Members::start(3, 1, ""), "bill:=a");
    set_everywhere(&members, "old");
    restart_with(&mut members, scopes, Vec::new());
    await_writer(&members, "bill:", 0);
    // The other two merge the scopes, but cannot leave them while the third is down.
    stop(&mut members, 2);
    set_everywhere(&members, "later");
    (0..2).for_each(|index| stop(&mut members, index));
    members.set_cluster("");
    (0..2).for_each(|index| members.start_again(index));
    set_everywhere(&members, "new");
    for (index, image) in images_without(&members, &[0, 1], "scopes.meta") {
        members.kill(index);
        members.restore_image(index, image);
        members.start_again(index);
        await_field(&members, index, "election_role");
        assert_eq!(
            members.info(index, "election_needs_resync").as_deref(),
            Some("1")
        );
    }
    members.start_again(2);
    restart_with(&mut members, scopes, Vec::new());
    assert_everywhere(&members, "new");
}

#[test]
fn a_takeover_finishes_the_removal_of_the_last_scope_without_a_dead_member() {
    let mut members = Members::start_with_scopes(3, 1, ("bill:=a", ""), "");
    set_everywhere(&members, "old");
    stop(&mut members, 2);
    set_everywhere(&members, "later");
    (0..2).for_each(|index| stop(&mut members, index));
    members.set_cluster("");
    (0..2).for_each(|index| members.start_again(index));
    set_everywhere(&members, "new");
    // A member that has left scope mode is empty.
    let last = members.writer_of("other:");
    members.kill(1 - last);
    members.wipe(1 - last);
    members.start_again(1 - last);
    members.write(last, "SCOPE TAKEOVER *");
    assert_eq!(members.primary(), last);
    assert_everywhere(&members, "new");
}

#[test]
fn a_takeover_is_refused_while_a_member_without_scopes_or_a_ballot_has_later_data() {
    let mut members = Members::new(3, 1, "");
    members.set_scopes("bill:=a", "");
    let mut members = members.start_all();
    set_everywhere(&members, "old");
    let image = members.take_image(0);
    restart_with(&mut members, "", Vec::new());
    members.primary();
    await_members(&members, "abc");
    set_everywhere(&members, "new");
    members.await_same();
    let mut images = images_without(&members, &[1, 2], "elect.meta");
    images.push((0, image));
    restart_with(&mut members, "", images);
    await_field(&members, 0, "scopes_differing_members");
    let refusal = members.connect(0).run("SCOPE TAKEOVER bill:");
    assert!(
        refusal.error().contains("may have newer keys"),
        "{refusal:?}"
    );
}

#[test]
fn epochs_rise_after_the_last_scope_although_all_ballots_are_lost() {
    let mut members = Members::new(3, 1, "");
    members.set_scopes("bill:=a", "");
    let mut members = members.start_all();
    set_everywhere(&members, "first");
    restart_with(&mut members, "bill:=a", Vec::new());
    set_everywhere(&members, "second");
    let epoch = |members: &Members| -> u64 {
        let text = members.info(members.primary(), "election_epoch");
        text.expect("a field").parse().expect("a number")
    };
    restart_with(&mut members, "", Vec::new());
    members.primary();
    await_members(&members, "abc");
    members.await_same();
    let before = epoch(&members);
    // Nothing is written in that epoch, so only the terms of the scopes in the log show how far the group has counted.
    let images = images_without(&members, &[0, 1, 2], "elect.meta");
    restart_with(&mut members, "", images);
    assert!(before > 2 && epoch(&members) > 2);
}

#[test]
fn a_takeover_that_empty_members_without_scopes_would_block_names_the_remedy() {
    let mut members = Members::new(3, 1, "");
    members.set_scopes("bill:=c", "");
    let mut members = members.start_all();
    members.write(2, "SET bill:k v");
    let empty = [0, 1].map(|index| (index, TempDir::new().unwrap()));
    restart_with(&mut members, "", empty.into());
    members.await_reply(2, "SCOPE TAKEOVER bill:", |reply| {
        matches!(reply, Reply::Error(text) if text.contains("with the former [cluster] scopes"))
    });
    restart_with(&mut members, "bill:=c", Vec::new());
    members.write(2, "SCOPE TAKEOVER bill:");
    members.write(2, "SET bill:other v");
    assert_eq!(members.connect(2).run("GET bill:k"), Reply::bulk("v"));
}

#[test]
fn a_first_scope_that_is_taken_back_waits_for_the_last_primary() {
    // By default a primary without followers refuses writes, so a follower's copy may be as good, and win the election.
    let mut members = Members::start(3, 2, ASYNCHRONOUS);
    audited(&mut members, |members| {
        let last = members.primary();
        let followers = [(last + 1) % 3, (last + 2) % 3];
        members.set_scopes("bill:=a", "");
        followers.into_iter().for_each(|index| stop(members, index));
        // Its lease lasts a little longer, and only it has what it accepts meanwhile.
        members.await_reply(last, "SET bill:late v", |reply| *reply != Reply::ok());
        stop(members, last);
        for index in 0..3 {
            members.start_again(index);
            poll(|| files(members, index, "writers.meta").pop()).expect("it runs with scopes");
            stop(members, index);
        }
        members.start_again(last);
        members.set_cluster("");
        followers
            .into_iter()
            .for_each(|index| members.start_again(index));
        for index in followers {
            assert!(await_field(members, index, "election_down").contains(Members::name(last)));
        }
        stop(members, last);
        members.start_again(last);
        assert_eq!(members.primary(), last);
    });
    members.await_same();
}

#[test]
fn a_writer_that_is_not_in_peers_is_named_in_a_warning_and_in_refusals() {
    let mut members = Members::new(3, 1, "");
    members.set_scopes("app:billing:=a|b, app:auth:=embed-auth-1", "");
    let members = members.start_all();
    assert_eq!(members.writer_of("app:billing:1"), 0);
    for index in 0..3 {
        let refusal = members.connect(index).run("SET app:auth:1 v");
        let text =
            "NOREPLICAS the writer of scope 'app:auth:', embed-auth-1, is not in [cluster] peers";
        assert!(refusal.error().starts_with(text), "{refusal:?}");
        assert!(
            members
                .words(index)
                .contains("embed-auth-1, is not in peers")
        );
    }
    members.await_reply(0, "GET app:auth:1", |reply| *reply == Reply::Null);
    let (port, file) = (
        members.port(0).to_string(),
        members.directory(0).join("backup.rdb"),
    );
    let backup = run_kevy(
        &["backup", "--port", &port, "--rdb", &file.to_string_lossy()],
        &[],
    );
    assert_eq!(backup.code, Some(0), "{backup:?}");
    let sample =
        std::fs::read(repository().join("tests/data/writers-1/writers.meta")).expect("a sample");
    assert_eq!(
        std::fs::read(members.directory(0).join("writers.meta")).ok(),
        Some(sample)
    );
}
