//! The directories that a cluster of release 0.1.0 left after a kill open whole (`tests/data/cluster-0.1.0/README.md`).
//! Running groups and replicas of a release lose nothing by an upgrade. `tests/upgrade` runs those tests.

mod compatible;
mod incompatible;

use kevy_tests::binary::repository;
use kevy_tests::chaos::{Workload, audit};
use kevy_tests::members::Members;
use kevy_tests::ports;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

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

/// A primary (0) and a replica (1) that run the release, until they are upgraded.
struct Pair {
    specs: [Spec; 2],
    servers: Vec<Server>,
    _configuration: (ports::PortRange, TempDir),
}

impl Pair {
    /// Starts both, and replicates two keys.
    fn start() -> Self {
        let (ports, files) = (
            ports::free_ports(4),
            TempDir::new().expect("a temporary directory"),
        );
        let roles = [
            "'primary'".into(),
            format!("'replica'\nupstream = '127.0.0.1:{}'", ports.first()),
        ];
        let specs = [0, 1].map(|index: u16| {
            let path = files.path().join(format!("{index}.toml"));
            let (role, base) = (&roles[usize::from(index)], ports.at(2 * index));
            let text = format!("[replication]\nlisten_port_base = {base}\nrole = {role}");
            fs::write(&path, text).expect("a configuration file");
            Spec::threads(2).durable().arg("--config").arg(path)
        });
        let pair = Self {
            servers: specs
                .clone()
                .map(|spec| spec.binary(released()).start())
                .into(),
            specs,
            _configuration: (ports, files),
        };
        pair.write("MSET a 1 b 1");
        pair.await_replicated(2);
        pair
    }

    fn upgrade(&mut self, index: usize) {
        let (_, directory) = self.servers.remove(index).stop(Signal::TERM);
        self.servers
            .insert(index, self.specs[index].clone().start_in(directory));
    }

    fn write(&self, line: &str) {
        assert_eq!(self.servers[0].connect().run(line), Reply::ok());
    }

    fn await_replicated(&self, keys: i64) {
        let has_them =
            || (self.servers[1].connect().run("DBSIZE") == Reply::Integer(keys)).then_some(());
        assert!(poll(has_them).is_some(), "{keys} keys");
    }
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
