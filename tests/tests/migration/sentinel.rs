//! kevy beside Redis Sentinel.

use super::*;
use kevy_tests::ports::{PortRange, free_ports};
use kevy_tests::process::{self, Process, Signal};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::process::Command;

/// A Redis Sentinel that watches one primary, `m`.
pub(super) struct Sentinel {
    _process: Process,
    _directory: TempDir,
    ports: PortRange,
}

impl Sentinel {
    /// Returns once it has heard from so many replicas.
    pub(super) fn watch(primary: u16, replicas: usize) -> Self {
        let (directory, ports) = (TempDir::new().expect("a directory"), free_ports(1));
        let (file, port) = (directory.path().join("sentinel.conf"), ports.first());
        std::fs::write(
            &file,
            format!("bind 127.0.0.1\nport {port}\nsentinel monitor m 127.0.0.1 {primary} 1\n"),
        )
        .expect("it is writable");
        let mut command = Command::new(kevy_tests::clients::tool("redis-server"));
        command
            .arg(file)
            .arg("--sentinel")
            .current_dir(directory.path());
        let process = Process::spawn("sentinel", command, directory.path());
        let has_heard = || {
            let known = Connection::connect(port).ok()?.run("SENTINEL REPLICAS m");
            let linked = known
                .as_items()?
                .iter()
                .filter(|of| of.at("master-link-status").text() == "ok");
            (linked.count() == replicas).then_some(())
        };
        process::poll(has_heard).expect("Sentinel finds the replicas");
        Self {
            _process: process,
            _directory: directory,
            ports,
        }
    }

    /// Returns the port of the new primary.
    pub(super) fn fail_over(&self) -> u16 {
        let mut client = connect(self.ports.first());
        let primary = |client: &mut Connection| {
            client.run("SENTINEL GET-MASTER-ADDR-BY-NAME m").items()[1].text()
        };
        let before = primary(&mut client);
        run(&mut client, "SENTINEL FAILOVER m");
        let after = process::poll(|| Some(primary(&mut client)).filter(|now| *now != before));
        after.expect("Sentinel fails over").parse().expect("a port")
    }
}

#[test]
fn sentinel_manages_kevy_servers_and_they_save_their_roles() {
    let primary = Node::primary(2, "");
    let mut replicas = ["replica_priority = 7", "replica_priority = 0"]
        .map(|config| Node::replica_of(&primary, config));
    replicas
        .iter()
        .for_each(|replica| replica.await_info("master_link_status", "up"));
    let sentinel = Sentinel::watch(primary.port(), 2);
    assert_eq!(sentinel.fail_over(), replicas[0].port());
    await_field(replicas[1].port(), "master_port", |port| {
        port == replicas[0].port().to_string()
    });
    run_all(replicas[0].port(), "SET k 1");
    assert_equal(replicas[0].port(), replicas[1].port());
    let base = replicas[0].port_base();
    for (replica, line) in replicas.iter_mut().zip([
        "role = \"primary\"".into(),
        format!("upstream = \"127.0.0.1:{base}\""),
    ]) {
        let file = replica.server().directory().join("kevy.toml");
        process::poll(|| {
            std::fs::read_to_string(&file)
                .unwrap()
                .contains(&line)
                .then_some(())
        })
        .expect(&line);
    }
}

#[test]
fn a_follower_of_a_redis_has_priority_zero_unless_it_is_set() {
    let (redis, kevy) = (redis(&[]), Node::primary(1, ""));
    let configured = || kevy.connect().run("CONFIG GET replica-priority").items()[1].text();
    assert_eq!(configured(), "100");
    follow(kevy.port(), redis.port());
    assert_eq!(
        (kevy.info("slave_priority"), configured()),
        ("0".into(), "0".into())
    );
    run_all(kevy.port(), "CONFIG SET slave-priority 100");
    assert_eq!(kevy.info("slave_priority"), "100");
}

#[test]
fn a_restart_after_the_cut_over_keeps_the_newer_writes_although_replicaof_is_still_set() {
    let (redis, base) = (redis(&[]), free_ports(2));
    run_all(redis.port(), "SET k redis");
    let line = format!(
        "--replicaof 127.0.0.1 {} --replication-listen-port-base {}",
        redis.port(),
        base.first()
    );
    let spec = || line.split(' ').fold(Spec::threads(2).durable(), Spec::arg);
    let mut kevy = spec().start();
    await_field(kevy.port(), "master_link_status", |status| status == "up");
    run_all(kevy.port(), "REPLICAOF NO ONE; SET k 0");
    for (count, signal) in (1..).zip([Signal::KILL, Signal::TERM, Signal::KILL]) {
        kevy = spec().start_in(kevy.stop(signal).1);
        assert_eq!(kevy.connect().run("INCR k"), Reply::Integer(count));
    }
    assert!(kevy.process().words().contains("this server was promoted"));
    follow(kevy.port(), redis.port());
    kevy = spec().start_in(kevy.stop(Signal::TERM).1);
    await_field(kevy.port(), "master_link_status", |status| status == "up");
    assert_eq!(kevy.connect().run("GET k"), Reply::bulk("redis"));
}
