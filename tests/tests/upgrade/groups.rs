//! The directories that a cluster of release 0.1.0 left after a kill open whole (`tests/data/cluster-0.1.0/README.md`).
//! Running groups and replicas of a release lose nothing by an upgrade. `tests/upgrade` runs those tests.

mod compatible;
mod incompatible;
mod per_shard;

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
    write_to_database_1(&members, "released");
    members.set_binary(None);
    (0..3).for_each(|index| members.set_threads(index, 1 << index));
    let workload = Workload::start(&members.ports(), 0, &mut fastrand::Rng::with_seed(1));
    workload.await_more(1000);
    (members, workload)
}

/// Sets `key` to its own name in database 1, and waits until all members have it.
fn write_to_database_1(members: &Members, key: &str) {
    let written = poll(|| {
        let mut client = members.connect(members.primary());
        client.try_ask(&["SELECT", "1"]).ok()?;
        let is_set = client.try_ask(&["SET", key, key]).ok()? == Reply::ok();
        let copies = client.try_ask(&["WAIT", "2", "1000"]).ok()?;
        (is_set && copies == Reply::Integer(2)).then_some(())
    });
    assert!(written.is_some(), "{key} does not reach every member");
}

fn assert_in_database_1(members: &Members, key: &str) {
    for index in 0..3 {
        let mut client = members.connect(index);
        assert_eq!(client.run("SELECT 1"), Reply::ok());
        assert_eq!(
            client.ask(&["GET", key]),
            Reply::bulk(key),
            "member {index}"
        );
    }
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
    assert_in_database_1(members, "released");
    let id = |index| poll(|| members.info(index, "group_id").filter(|id| !id.is_empty()));
    for index in 0..3 {
        assert!(id(index).is_some() && id(index) == id(0));
        for history in &histories {
            audit(&mut members.connect(index), history);
        }
    }
}

/// Waits for the line with which this version refuses a peer of an earlier release.
fn await_refusal(mut log: impl FnMut() -> String) {
    let found = poll(|| log().find(kevy_proto::UNKNOWN_PEER));
    assert!(found.is_some(), "no refusal in {}", log());
}

/// A primary (0) and a replica (1) that run the release, until they are upgraded.
struct Pair {
    specs: [Spec; 2],
    servers: Vec<Server>,
    _configuration: (ports::PortRange, TempDir),
}

impl Pair {
    /// Starts both, and replicates two keys in each of the databases 0 and 1.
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

    /// Runs a write on the primary, in the databases 0 and 1.
    fn write(&self, line: &str) {
        let mut client = self.servers[0].connect();
        for line in [line, "SELECT 1", line] {
            assert_eq!(client.run(line), Reply::ok());
        }
    }

    /// Upgrades one server, and checks that the replica logs a refusal and keeps its keys until the other is upgraded too.
    fn assert_refused_after_upgrade_of(mut self, first: usize) {
        self.upgrade(first);
        await_refusal(|| self.servers[1].process().stderr());
        self.write("MSET c 2 d 2");
        self.await_replicated(2);

        self.upgrade(1 - first);
        self.await_replicated(4);
    }

    fn await_replicated(&self, keys: i64) {
        for database in ["0", "1"] {
            let has_them = || {
                let mut client = self.servers[1].connect();
                let is_selected = client.ask(&["SELECT", database]) == Reply::ok();
                (is_selected && client.run("DBSIZE") == Reply::Integer(keys)).then_some(())
            };
            assert!(
                poll(has_them).is_some(),
                "{keys} keys in database {database}"
            );
        }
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
