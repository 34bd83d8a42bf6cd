//! A scope goes on with its best copy after restarts, restored images and swapped volumes.

use super::{await_status, await_value, files, stop};
use kevy_tests::members::{ASYNCHRONOUS, Members};
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const ALL: [usize; 3] = [A, B, C];
const ONE_FOLLOWER: &str = "min_replicas_to_write = 1\n";

fn start(scopes: &str, config: &str) -> Members {
    let members = Members::start_with_scopes(3, 2, (scopes, ""), config);
    members.write(A, "SET bill:k old");
    members.await_copy(
        B,
        "bill:",
        if scopes.contains('|') {
            "standby"
        } else {
            "complete"
        },
    );
    members.await_copy(C, "bill:", "complete");
    members
}

/// Writes on `a`, and waits until so many followers have that.
fn write_new_value(members: &Members, followers: i64) {
    let mut client = members.connect(A);
    assert_eq!(client.run("SET bill:k new"), Reply::ok());
    assert_eq!(
        client.run(&format!("WAIT {followers} 0")),
        Reply::Integer(followers)
    );
}

fn assert_new_value_is_served(members: &Members, running: &[usize]) {
    let writer = members.writer_of("bill:probe");
    assert_eq!(
        members.connect(writer).run("GET bill:k"),
        Reply::bulk("new")
    );
    for &index in running {
        await_value(members, index, "bill:probe", "probe");
        await_value(members, index, "bill:k", "new");
    }
}

fn stop_all(members: &mut Members) {
    ALL.iter()
        .for_each(|index| members.signal(*index, Signal::TERM));
    ALL.iter().for_each(|index| _ = members.await_exit(*index));
}

fn restore_writer(scopes: &str, config: &str, down: &[usize], meanwhile: fn(&Members)) {
    let mut members = start(scopes, config);
    let image = members.take_image(A);
    write_new_value(&members, 2);
    down.iter().for_each(|index| members.kill(*index));
    meanwhile(&members);
    members.restore_image(A, image);
    down.iter().for_each(|index| members.start_again(*index));
    assert_new_value_is_served(&members, &ALL);
}

#[test]
fn a_restored_writer_does_not_roll_back_its_idle_fallback() {
    restore_writer("bill:=a|b", "", &[A], |members| {
        members.await_reply(B, "SCOPE LIST", |reply| {
            reply.at("bill:").text().contains("state=taken over")
        });
    });
}

#[test]
fn a_restored_writer_without_a_fallback_catches_up_from_its_readers() {
    restore_writer("bill:=a", ONE_FOLLOWER, &[A], |_| {});
}

#[test]
fn a_restored_writer_catches_up_after_all_members_have_crashed() {
    restore_writer("bill:=a|b", ONE_FOLLOWER, &ALL, |_| {});
}

#[test]
fn a_stale_fallback_takes_over_with_the_writes_of_a_reader() {
    for end in [stop, Members::kill] {
        let mut members = start("bill:=a|b", "");
        stop(&mut members, B);
        write_new_value(&members, 1);
        end(&mut members, A);
        members.start_again(B);
        assert_new_value_is_served(&members, &[B, C]);
    }
}

#[test]
fn followers_resume_after_a_restart_of_all_and_survive_the_writer() {
    let mut members = start("bill:=a|b", ONE_FOLLOWER);
    write_new_value(&members, 2);
    [C, B, A]
        .iter()
        .for_each(|index| stop(&mut members, *index));
    let mut members = members.start_all();
    members.writer_of("bill:other");
    members.kill(A);
    assert_new_value_is_served(&members, &[B, C]);
    for index in [B, C] {
        members.signal(index, Signal::TERM);
        let log = members.await_exit(index);
        assert!(!log.to_lowercase().contains("full sync"), "{log}");
    }
}

#[test]
fn swapped_volumes_are_named_and_swapping_them_back_heals() {
    let mut members = start("bill:=a|b,auth:=b|a", ONE_FOLLOWER);
    members.await_copy(A, "auth:", "standby");
    write_new_value(&members, 2);
    stop_all(&mut members);
    members.swap_directories([A, B]);
    let mut members = members.start_all();
    await_status(
        members.port(C),
        &[],
        1,
        &[
            "a runs on the data directory of b",
            "b runs on the data directory of a",
        ],
    );
    stop_all(&mut members);
    members.swap_directories([A, B]);
    let members = members.start_all();
    assert_new_value_is_served(&members, &ALL);
    members.writer_of("auth:probe");
    members.writer_of("other");
    await_status(members.port(C), &[], 0, &["No problems."]);
}

#[test]
fn a_crashed_writer_saves_no_key_that_its_successor_had_received() {
    let mut members = start("bill:=a|b", ONE_FOLLOWER);
    members.kill(A);
    members.write(B, "SET bill:k new");
    members.start_again(A);
    assert_new_value_is_served(&members, &ALL);
    assert!(files(&members, A, "unreplicated").is_empty());
}

#[test]
fn status_says_where_unreplicated_writes_are_and_how_to_read_them() {
    let mut members = start("bill:=a|b", ASYNCHRONOUS);
    members.kill(B);
    members.kill(C);
    assert_eq!(members.connect(A).run("SET bill:lost 1"), Reply::ok());
    members.kill(A);
    members.start_again(B);
    members.start_again(C);
    members.write(B, "SET bill:k new");
    members.start_again(A);
    await_status(
        members.port(C),
        &[],
        0,
        &[
            "keys of a, which saved them in unreplicated-",
            "redis-cli --pipe",
        ],
    );
    let saved = members.unreplicated(A);
    assert!(
        saved.contains("bill:lost 1") && !saved.contains("bill:k"),
        "{saved}"
    );
}

#[test]
fn status_warns_of_a_fallback_without_room_but_not_of_a_reader() {
    let members = start("bill:=a|b", "");
    members.connect(A).run("SETRANGE bill:large 2000000 x");
    members.write(B, "CONFIG SET maxmemory 1mb");
    members.write(C, "CONFIG SET maxmemory 1mb");
    await_status(members.port(A), &[], 1, &["b has no room for the scopes"]);
    members.write(B, "CONFIG SET maxmemory 20mb");
    await_status(members.port(A), &[], 0, &["No problems."]);
}

#[test]
fn a_writer_without_its_disk_fetches_the_scope_from_a_reader_that_is_in_sync() {
    let mut members = Members::start_with_scopes(3, 2, ("auth:=b, own:=a", ""), ONE_FOLLOWER);
    members.write(B, "SET auth:1 v");
    members.kill(B);
    members.wipe(B);
    members.start_again(B);
    members.write(B, "SET auth:2 v");
    assert_eq!(members.connect(B).run("GET auth:1"), Reply::bulk("v"));
}

#[test]
fn a_take_over_evicts_nothing_and_maxmemory_limits_what_is_added() {
    let mut members = start("bill:=a|b, auth:=b|a", "");
    let fill = |members: &Members, index, prefix| {
        for key in 0..60 {
            members.write(index, &format!("SET {prefix}{key} {}", "x".repeat(20_000)));
        }
    };
    for (index, prefix) in [(A, "bill:"), (B, "auth:")] {
        members.write(
            index,
            "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru",
        );
        fill(&members, index, prefix);
    }
    stop(&mut members, A);
    members.write(B, "SET bill:k new");
    members.write(B, "SET auth:k new");
    assert_eq!(members.connect(B).run("DBSIZE"), Reply::Integer(122));
    fill(&members, B, "bill:more");
    let keys = members.connect(B).run("DBSIZE");
    assert!(matches!(keys, Reply::Integer(123..170)), "{keys:?}");
}

#[test]
fn a_member_that_passes_a_new_prefix_on_evicts_nothing() {
    let mut members = start("bill:=a|b, auth:=b|a", "");
    for (index, prefix) in [(A, "bill:eu:"), (B, "auth:")] {
        for key in 0..60 {
            members.write(index, &format!("SET {prefix}{key} {}", "x".repeat(20_000)));
        }
    }
    stop(&mut members, A);
    members.write(B, "SET bill:k new");
    members.start_again(A);
    members.await_copy(A, "bill:", "standby");
    stop_all(&mut members);
    members.set_scopes("bill:=a|b, bill:eu:=a|b, auth:=b|a", "");
    members.start_again(B);
    members.write(B, "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru");
    members.start_again(C);
    members.write(B, "SET auth:0 new");
    members.write(B, "SET bill:eu:k new");
    members.start_again(A);
    members.write(A, "SET bill:eu:k newer");
    members.await_reply(A, "DBSIZE", |keys| *keys == Reply::Integer(122));
}

/// A stopped group whose reader lacks the last write, and does not know that it is out of sync.
fn with_stale_reader() -> Members {
    let mut members = start("bill:=a|b", ONE_FOLLOWER);
    let primary = members.writer_of("unscoped");
    for index in ALL.into_iter().filter(|index| *index != primary) {
        members.await_reply(index, "INFO replication", |reply| {
            reply.text().contains("scopes_primary_copy:standby")
        });
    }
    members.kill(C);
    write_new_value(&members, 1);
    members.kill(A);
    members.kill(B);
    members
}

fn await_vacancy(members: &Members) {
    members.await_reply(A, "SCOPE LIST", |reply| {
        // A member that is still starting answers with an error.
        !matches!(reply, Reply::Error(_)) && reply.at("bill:").text().contains("state=vacant")
    });
}

#[test]
fn a_stale_reader_is_not_served_while_the_volumes_of_a_majority_are_missing() {
    let mut members = with_stale_reader();
    let volumes = [A, B].map(|index| (index, members.take_image(index)));
    members.wipe(A);
    members.wipe(B);
    let mut members = members.start_all();
    await_vacancy(&members);
    // Neither the takeover of other keys nor a restart ends the wait.
    members.write(C, "SCOPE TAKEOVER *");
    members.writer_of("unscoped");
    members.kill(A);
    members.kill(B);
    members.start_again(A);
    await_vacancy(&members);
    members.start_again(B);
    for (index, volume) in volumes {
        members.kill(index);
        members.restore_image(index, volume);
        members.start_again(index);
    }
    assert_new_value_is_served(&members, &ALL);
}

#[test]
fn an_operator_accepts_the_last_copy_after_a_majority_has_lost_its_disks() {
    let mut members = with_stale_reader();
    members.wipe(A);
    members.wipe(B);
    let members = members.start_all();
    await_vacancy(&members);
    members.write(C, "SCOPE TAKEOVER bill:");
    members.write(A, "SET bill:other v");
    await_value(&members, A, "bill:k", "old");
}

#[test]
fn a_fallback_that_died_before_its_writer_is_not_listed_as_the_owner() {
    let mut members = start("bill:=a|b", "");
    members.kill(B);
    members.kill(A);
    members.await_reply(C, "INFO replication", |reply| {
        reply.text().contains("scopes_down:a,b")
    });
    let list = members.connect(C).run("SCOPE LIST");
    assert!(list.at("bill:").text().starts_with("owner=a "), "{list:?}");
}

#[test]
fn a_stale_reader_redirects_reads_while_the_fallback_waits_for_its_first_write() {
    let mut members = start("bill:=a|b", ONE_FOLLOWER);
    members.kill(C);
    write_new_value(&members, 1);
    members.kill(A);
    members.start_again(C);
    members.await_copy(C, "bill:", "outdated");
    members.await_reply(C, "GET bill:k", |reply| matches!(reply, Reply::Error(_)));
    assert_new_value_is_served(&members, &[B, C]);
}
