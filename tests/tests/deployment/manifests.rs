//! The settings of the Compose file and of the `StatefulSet`, on loopback.

use crate::monitoring::{await_response, try_get};
use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::ports::{PortRange, free_ports};
use kevy_tests::process::{self, Process, Signal};
use kevy_tests::reply::Reply;
use kevy_tests::server::bare_kevy;
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

const CLIENTS: u16 = 0;
const METRICS: u16 = 2;

/// A container: its host name and its environment.
type Container = (String, Vec<(String, String)>);

struct Member {
    process: Process,
    _directory: TempDir,
}

fn documents(name: &str) -> Vec<Yaml> {
    let text = std::fs::read_to_string(repository().join("docs/deploy").join(name));
    YamlLoader::load_from_str(&text.expect("it is there")).expect("it is YAML")
}

fn text(value: &Yaml) -> String {
    value.as_str().expect("a string").to_owned()
}

/// Starts one of `containers` with loopback for every host name, and with free ports.
fn start(containers: &[Container], ports: &[PortRange], index: usize) -> Member {
    let directory = TempDir::new().expect("a directory");
    let (own, mut command) = (&ports[index], bare_kevy());
    for (name, value) in &containers[index].1 {
        let mut value = match value.as_str() {
            "0.0.0.0" => "127.0.0.1".to_owned(),
            "6004" => own.at(CLIENTS).to_string(),
            "0.0.0.0:9121" => format!("127.0.0.1:{}", own.at(METRICS)),
            "16004" => own.at(3).to_string(),
            "/data" => directory.path().display().to_string(),
            other => other.to_owned(),
        };
        for ((host, _), ports) in containers.iter().zip(ports) {
            let local = format!("@127.0.0.1:{}:{}", ports.at(1), ports.at(CLIENTS));
            value = value.replace(&format!("@{host}:6204:6004"), &local);
        }
        let is_local = value
            .split('@')
            .skip(1)
            .all(|of| of.starts_with("127.0.0.1:"));
        assert!(
            is_local,
            "{name} names a host that is no container: {value}"
        );
        command.env(name, value);
    }
    command.current_dir(directory.path());
    Member {
        process: Process::spawn("member", command, directory.path()),
        _directory: directory,
    }
}

/// All members get ready, Sentinel clients find the primary, and a write survives its stop.
fn fail_over(containers: &[Container]) {
    assert_eq!(containers.len(), 3);
    let ports = [(); 3].map(|()| free_ports(5));
    let mut members = [0, 1, 2].map(|index| start(containers, &ports, index));
    for (ports, member) in ports.iter().zip(&members) {
        await_response(ports.at(METRICS), "/readyz", 200, "ok");
        assert!(
            !member
                .process
                .words()
                .contains("unknown environment variable")
        );
    }
    let connect = |index: usize| Connection::connect(ports[index].at(CLIENTS)).expect("it is up");
    let primary = || {
        let is_primary =
            |of: &PortRange| matches!(try_get(of.at(METRICS), "/primary"), Ok((200, _)));
        process::poll(|| ports.iter().position(is_primary)).expect("a primary")
    };
    let old = primary();
    let found = connect(old).run("SENTINEL get-master-addr-by-name mymaster");
    assert_eq!(found.items()[1].text(), ports[old].at(CLIENTS).to_string());
    assert_eq!(connect(old).run("SET kept 1"), Reply::ok());
    members[old].process.signal(Signal::TERM);
    assert!(members[old].process.wait().success());
    // The new primary refuses writes until the third member follows it.
    let count = process::poll(|| connect(primary()).run("INCR kept").as_integer());
    assert_eq!(count, Some(2));
}

#[test]
fn the_members_of_the_compose_file_fail_over() {
    let file = &documents("compose.yaml")[0];
    let services = file["services"].as_hash().unwrap().iter();
    let containers = services.map(|(host, service)| {
        let own = &service["environment"];
        let all = own["<<"]
            .as_hash()
            .unwrap()
            .iter()
            .chain(own.as_hash().unwrap());
        let all = all.filter(|(name, _)| name.as_str() != Some("<<"));
        (
            text(host),
            all.map(|(name, value)| (text(name), text(value))).collect(),
        )
    });
    fail_over(&containers.collect::<Vec<_>>());
}

#[test]
fn the_members_of_the_stateful_set_fail_over() {
    let set = documents("statefulset.yaml").pop().unwrap();
    let (name, spec) = (text(&set["metadata"]["name"]), &set["spec"]);
    let variables = spec["template"]["spec"]["containers"][0]["env"]
        .as_vec()
        .unwrap();
    let containers = (0..spec["replicas"].as_i64().unwrap()).map(|number| {
        let pod = format!("{name}-{number}");
        let environment = variables.iter().map(|variable| {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => pod.clone(),
                _ => text(&variable["value"]),
            };
            (text(&variable["name"]), value)
        });
        (
            format!("{pod}.{}", text(&spec["serviceName"])),
            environment.collect(),
        )
    });
    fail_over(&containers.collect::<Vec<_>>());
}

#[test]
fn the_stateful_set_is_reached_only_by_chosen_pods_and_restarts_none_by_itself() {
    let all = documents("statefulset.yaml");
    let spec = |kind| &all.iter().find(|it| text(&it["kind"]) == kind).unwrap()["spec"];
    let (policy, set) = (spec("NetworkPolicy"), spec("StatefulSet"));
    assert_eq!(policy["podSelector"], set["selector"]);
    for rule in policy["ingress"].as_vec().unwrap() {
        // A rule without sources, or a selector without labels, would admit everyone.
        let [source] = &rule["from"].as_vec().unwrap()[..] else {
            panic!("{rule:?} has not one source");
        };
        for selector in source.as_hash().unwrap().values() {
            assert!(!selector["matchLabels"].as_hash().unwrap().is_empty());
        }
        assert_eq!(
            rule["ports"].is_badvalue(),
            source["podSelector"] == set["selector"]
        );
    }
    assert_eq!(text(&set["podManagementPolicy"]), "Parallel");
    assert_eq!(text(&set["updateStrategy"]["type"]), "OnDelete");
}

#[test]
fn a_stop_gets_the_time_for_a_hand_over_and_a_slow_disk() {
    let set = documents("statefulset.yaml").pop().unwrap();
    let seconds = &set["spec"]["template"]["spec"]["terminationGracePeriodSeconds"];
    assert_eq!(seconds.as_i64(), Some(120));
    let member = &documents("compose.yaml")[0]["x-member"];
    assert_eq!(text(&member["stop_grace_period"]), "120s");
}
