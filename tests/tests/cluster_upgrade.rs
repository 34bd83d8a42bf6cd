//! The directories that a cluster of release 0.1.0 left after a kill open whole (`tests/data/cluster-0.1.0/README.md`).
//! A running group of a release can be upgraded one member at a time.

use kevy_tests::binary::repository;
use kevy_tests::chaos::{Workload, audit};
use kevy_tests::members::Members;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use std::collections::BTreeSet;
use std::fs;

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

#[test]
#[ignore = "needs the binary of a release, which tests/upgrade builds"]
fn a_rolling_upgrade_under_load_loses_no_acknowledged_write() {
    let released = std::env::var_os("KEVY_RELEASED_BINARY").expect("tests/upgrade sets it");
    // The primary goes last, first, and in between.
    for (config, steps) in [
        ("", [1, 2, 0]),
        ("", [0, 1, 2]),
        ("min_replicas_to_write = 1\n", [1, 0, 2]),
    ] {
        let mut members = Members::new(3, 2, config);
        members.set_binary(Some(released.clone().into()));
        let mut members = members.start_all();
        members.write_everywhere("SET started 1");
        let primary = members.primary();
        let workload = Workload::start(&members.ports(), 0, &mut fastrand::Rng::with_seed(1));
        members.set_binary(None);
        for index in steps.map(|step| (primary + step) % 3) {
            workload.await_more(2000);
            members.signal(index, Signal::TERM);
            members.await_exit(index);
            members.start_again(index);
            members.write_everywhere("SET upgraded 1");
        }
        workload.await_more(2000);
        println!("{} acknowledged writes", workload.acknowledged());
        let histories = workload.end();
        members.write_everywhere("SET audited 1");
        let id = |index| {
            kevy_tests::process::poll(|| {
                members.info(index, "group_id").filter(|id| !id.is_empty())
            })
        };
        for index in 0..3 {
            assert!(id(index).is_some() && id(index) == id(0));
            for history in &histories {
                audit(&mut members.connect(index), history);
            }
        }
    }
}
