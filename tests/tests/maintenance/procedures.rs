//! The procedures of docs/OPERATIONS.md, while clients write. `elections/handover.rs` has the rolling restart of members that elect.

use super::{await_field, run_on, stop};
use fastrand::Rng;
use kevy_tests::chaos::{History, Workload, audit};
use kevy_tests::connection::Connection;
use kevy_tests::members::{Members, Writers, assert_kept};
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Spec, run_kevy};
use std::fs;
use tempfile::TempDir;

const SYNCHRONOUS: &str = "min_replicas_to_write = 1\n";

/// Clients of these ports, once they have been acknowledged some writes. Each `round` has its own keys.
fn load(ports: &[u16], round: usize) -> Workload {
    let workload = Workload::start(ports, round, &mut Rng::with_seed(round as u64));
    workload.await_more(100);
    workload
}

fn audit_all(mut connection: Connection, histories: &[History]) {
    histories
        .iter()
        .for_each(|history| audit(&mut connection, history));
}

fn audit_members(members: &Members, histories: &[History]) {
    members.write_everywhere("SET audited 1");
    (0..members.count()).for_each(|index| audit_all(members.connect(index), histories));
}

fn await_resync(members: &Members, index: usize) {
    let is_over = |flag: &String| flag == "0";
    poll(|| members.info(index, "election_needs_resync").filter(is_over)).expect("it resyncs");
}

#[test]
fn a_single_server_restarts_with_other_shard_counts() {
    let mut server = Spec::threads(2).durable().start();
    let mut histories = Vec::new();
    for (round, threads) in [2, 3, 1].into_iter().enumerate() {
        let workload = load(&[server.port()], round);
        let (status, directory) = server.stop(Signal::TERM);
        assert!(status.success());
        histories.extend(workload.end());
        server = Spec::threads(threads).durable().start_in(directory);
    }
    audit_all(server.connect(), &histories);
}

#[test]
fn a_replica_is_added_and_restarted_and_takes_over_before_its_primary_stops() {
    let mut primary = Node::primary(2, "");
    let first = load(&[primary.port()], 0);
    let mut replica = Node::replica_of(&primary, "");
    replica.await_info("master_link_status", "up");
    replica.stop();
    first.await_more(100);
    replica.start_again();
    replica.await_info("master_link_status", "up");
    let second = load(&[primary.port(), replica.port()], 1);
    assert_eq!(primary.connect().run("FAILOVER"), Reply::ok());
    replica.await_info("role", "master");
    primary.stop();
    second.await_more(100);
    audit_all(replica.connect(), &first.end());
    audit_all(replica.connect(), &second.end());
}

#[test]
fn every_machine_is_replaced_and_the_backup_of_an_added_replica_restores() {
    let mut members = Members::start(3, 2, SYNCHRONOUS);
    let (first, workload) = (members.primary(), load(&members.ports(), 0));
    let mut replica = Node::replica(2, members.inner_ports(first).1[0], "");
    replica.await_info("master_link_status", "up");
    for index in (0..3).map(|step| (first + step) % 3) {
        stop(&mut members, index);
        members.wipe(index);
        members.start_again(index);
        await_resync(&members, index);
        workload.await_more(100);
    }
    let histories = workload.end();
    audit_members(&members, &histories);
    poll(|| (replica.connect().run("GET audited") == Reply::bulk("1")).then_some(()))
        .expect("it finds the primary");

    let (writers, restored) = (
        Writers::start(&members, 2),
        TempDir::new().expect("a directory"),
    );
    writers.await_more(100);
    let (port, file) = (replica.port().to_string(), restored.path().join("dump.rdb"));
    let ended = run_kevy(
        &[
            "backup",
            "--port",
            &port,
            "--rdb",
            file.to_str().expect("a plain path"),
        ],
        &[],
    );
    assert_eq!(ended.code, Some(0), "{ended:?}");
    replica.stop();
    writers.await_more(100);
    assert_kept(&mut members.connect(members.primary()), &writers.end());
    let server = Spec::threads(3).durable().start_in(restored);
    audit_all(server.connect(), &histories);
    assert_kept(&mut server.connect(), &[]);
}

#[test]
fn a_primary_moves_to_another_group() {
    let [mut ours, mut theirs] = [0; 2].map(|_| Members::start(3, 2, SYNCHRONOUS));
    let loads = [load(&ours.ports(), 0), load(&theirs.ports(), 1)];
    let moved = ours.primary();
    (0..3).for_each(|index| await_resync(&theirs, index));
    for members in [&mut ours, &mut theirs] {
        stop(members, moved);
    }
    run_on(&ours, moved, &["reset"]);
    theirs.wipe(moved);
    fs::rename(ours.directory(moved), theirs.directory(moved))
        .expect("it replaces an empty directory");
    theirs.start_again(moved);
    await_resync(&theirs, moved);
    loads.iter().for_each(|load| load.await_more(100));
    let [our_writes, their_writes] = loads.map(Workload::end);
    audit_all(ours.connect(ours.primary()), &our_writes);
    audit_members(&theirs, &their_writes);
    assert_eq!(theirs.connect(moved).run("KEYS *:0.*").items(), []);
    let other = (moved + 1) % 3;
    assert_eq!(
        await_field(&theirs, moved, "group_id"),
        await_field(&theirs, other, "group_id")
    );
}

#[test]
fn a_group_that_elects_changes_its_shard_counts_in_turn_without_a_full_sync() {
    let mut members = Members::start(3, 3, SYNCHRONOUS);
    members.write_everywhere("SET started 1");
    let workload = load(&members.ports(), 0);
    for (index, threads) in [1, 2, 4].into_iter().enumerate() {
        stop(&mut members, index);
        members.set_threads(index, threads);
        workload.await_more(100);
        members.start_again(index);
        members.write_everywhere("SET restarted 1");
        let setting = members.connect(index).run("CONFIG GET threads");
        assert_eq!(setting.items()[1].text(), threads.to_string());
        let stats = members.connect(members.primary()).run("INFO stats").text();
        assert!(stats.contains("sync_full:0\r"), "{}", members.words(index));
    }
    audit_members(&members, &workload.end());
}

#[test]
fn members_with_scopes_restart_in_turn_with_other_shard_counts_and_then_on_new_machines() {
    const PREFIXES: [&str; 3] = ["bill:", "auth:", "free:"];
    let table = (
        "bill:=a|b, auth:=b|c",
        "handback = \"auto\"\nfollow = \"*\"\n",
    );
    let mut members = Members::start_with_scopes(3, 3, table, SYNCHRONOUS);
    let mut rng = Rng::with_seed(0);
    let loads = PREFIXES.map(|prefix| Workload::start_under(prefix, &members.ports(), 0, &mut rng));
    let settle = |members: &Members| {
        for (writer, prefix) in PREFIXES[..2].iter().enumerate() {
            members.await_reply(writer, &format!("SET {prefix}probe 1"), |reply| {
                *reply == Reply::ok()
            });
            members.await_copy(writer + 1, prefix, "standby");
        }
        for index in 0..3 {
            let is_ready = || {
                members.info(index, "scopes_primary_copy").as_deref() == Some("standby")
                    || members.info(index, "scopes_primary") == Some(Members::name(index).into())
            };
            poll(|| is_ready().then_some(())).expect("it can take over");
        }
        loads.iter().for_each(|load| load.await_more(30));
    };
    settle(&members);
    for turn in 0..6 {
        let index = turn % 3;
        stop(&mut members, index);
        members.set_threads(index, 1 + turn as u16 % 2);
        if turn >= 3 {
            members.wipe(index);
        }
        members.start_again(index);
        settle(&members);
    }
    for (prefix, load) in PREFIXES.into_iter().zip(loads) {
        let histories = load.end();
        audit_all(
            members.connect(members.writer_of(&format!("{prefix}probe"))),
            &histories,
        );
    }
}
