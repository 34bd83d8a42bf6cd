//! The directories that a cluster of release 0.1.0 left after a kill open whole (`tests/data/cluster-0.1.0/README.md`).
//! A release with a log for each shard and this version refuse each other, and lose nothing by it. `tests/upgrade` runs those tests.

use kevy_tests::binary::repository;
use kevy_tests::chaos::{Workload, audit};
use kevy_tests::members::Members;
use kevy_tests::ports;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec, run_kevy};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

#[test]
fn a_killed_cluster_of_the_last_release_keeps_every_acknowledged_write() -> std::io::Result<()> {
    let fixture = repository().join("tests/data/cluster-0.1.0");
    let mut members = Members::new(3, 2, "min_replicas_to_write = 1\n");
    for (index, name) in ["a", "b", "c"].into_iter().enumerate() {
        for file in fs::read_dir(fixture.join(name))? {
            let file = file?;
            fs::copy(file.path(), members.directory(index).join(file.file_name()))?;
        }
        members.spawn(index);
    }
    members.write_everywhere("MSET {a}new new {b}new new");
    members.await_same();
    let acknowledged = fs::read_to_string(fixture.join("acknowledged.txt"))?;
    assert!(acknowledged.lines().count() >= 200);
    for index in 0..3 {
        let mut client = members.connect(index);
        let keys = client.run("KEYS *");
        let mut names: BTreeSet<String> = keys
            .items()
            .iter()
            .map(|key| key.text()["{a}".len()..].to_owned())
            .collect();
        names.extend(acknowledged.lines().map(str::to_owned));
        for name in names {
            let both = client.run(&format!("MGET {{a}}{name} {{b}}{name}"));
            assert_eq!(
                both.items(),
                [Reply::bulk(&name), Reply::bulk(&name)],
                "member {index}"
            );
        }
    }
    Ok(())
}

const SYNCHRONOUS: &str = "min_replicas_to_write = 1\n";

fn released() -> PathBuf {
    std::env::var_os("KEVY_RELEASED_BINARY")
        .expect("tests/upgrade sets it")
        .into()
}

/// A group of the release under load. A member that is started again runs this version.
fn released_group(threads: u16, config: &str) -> (Members, Workload) {
    let mut members = Members::new(3, 3, config);
    (0..3).for_each(|index| members.set_threads(index, threads));
    members.set_binary(Some(released()));
    let mut members = members.start_all();
    members.write_everywhere("SET started 1");
    members.set_binary(None);
    (0..3).for_each(|index| members.set_threads(index, 1 << index));
    let workload = Workload::start(&members.ports(), 0, &mut fastrand::Rng::with_seed(1));
    workload.await_more(1000);
    (members, workload)
}

fn stop(members: &mut Members, index: usize) {
    members.signal(index, Signal::TERM);
    members.await_exit(index);
}

/// Asserts that the upgraded members are one group, which takes writes and has all that were acknowledged.
fn audit_group(members: &Members, workload: Workload) {
    workload.await_more(1000);
    let histories = workload.end();
    members.write_everywhere("SET audited 1");
    members.await_same();
    let id = |index| poll(|| members.info(index, "group_id").filter(|id| !id.is_empty()));
    for index in 0..3 {
        assert!(id(index).is_some() && id(index) == id(0));
        for history in &histories {
            audit(&mut members.connect(index), history);
        }
    }
}

fn await_words(mut log: impl FnMut() -> String, words: &str) {
    assert!(
        poll(|| log().find(words)).is_some(),
        "no {words:?} in {}",
        log()
    );
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_group_that_is_upgraded_all_together_loses_no_acknowledged_write() {
    for (config, end) in [
        ("", stop as fn(&mut Members, usize)),
        (SYNCHRONOUS, stop),
        (SYNCHRONOUS, Members::kill),
    ] {
        let (mut members, workload) = released_group(2, config);
        let primary = members.primary();
        (1..=3).for_each(|step| end(&mut members, (primary + step) % 3));
        (0..3).for_each(|step| members.start_again((primary + step) % 3));
        audit_group(&members, workload);
    }
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn members_of_both_versions_ignore_each_other_and_lose_no_acknowledged_write() {
    // The primary goes last, first, and in between.
    for (threads, steps) in [
        (2, [1, 2, 0]),
        (2, [0, 1, 2]),
        (2, [1, 0, 2]),
        (1, [1, 2, 0]),
        (1, [1, 0, 2]),
    ] {
        let (mut members, workload) = released_group(threads, SYNCHRONOUS);
        let primary = members.primary();
        let [first, second, last] = steps.map(|step| (primary + step) % 3);
        for index in [first, second] {
            stop(&mut members, index);
            members.start_again(index);
            await_words(|| members.words(index), "runs an earlier release");
            let address = format!("127.0.0.1:{}", members.port(index));
            await_words(
                || run_kevy(&["status", &address], &[]).stdout,
                "members of an earlier release",
            );
            // The version that has the majority takes writes.
            workload.await_more(1000);
        }
        stop(&mut members, last);
        members.start_again(last);
        audit_group(&members, workload);
    }
}

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_replica_of_the_other_version_is_refused_and_keeps_its_data() {
    for (first, refusal) in [(0, "upgrade this replica"), (1, "Upgrade the primary")] {
        let (ports, files) = (ports::free_ports(4), tempfile::tempdir().unwrap());
        let roles = [
            "'primary'".into(),
            format!("'replica'\nupstream = '127.0.0.1:{}'", ports.first()),
        ];
        let specs = [0, 1].map(|index: u16| {
            let (path, role) = (
                files.path().join(format!("{index}.toml")),
                &roles[usize::from(index)],
            );
            let base = ports.at(2 * index);
            fs::write(
                &path,
                format!("[replication]\nlisten_port_base = {base}\nrole = {role}"),
            )
            .unwrap();
            Spec::threads(2).durable().arg("--config").arg(path)
        });
        let upgrade = |servers: &mut Vec<Server>, index: usize| {
            let (_, directory) = servers.remove(index).stop(Signal::TERM);
            servers.insert(index, specs[index].clone().start_in(directory));
        };
        let await_keys = |server: &Server, count| {
            let has_them =
                || (server.connect().run("DBSIZE") == Reply::Integer(count)).then_some(());
            assert!(poll(has_them).is_some(), "{count} keys");
        };
        let mut servers = Vec::from(specs.clone().map(|spec| spec.binary(released()).start()));
        assert_eq!(servers[0].connect().run("MSET a 1 b 1"), Reply::ok());
        await_keys(&servers[1], 2);

        upgrade(&mut servers, first);
        assert_eq!(servers[0].connect().run("MSET c 2 d 2"), Reply::ok());
        await_words(|| servers[1].process().stderr(), refusal);
        await_keys(&servers[1], 2);

        upgrade(&mut servers, 1 - first);
        await_keys(&servers[1], 4);
    }
}
