//! `kevy analyze` and `kevy compare` on restricted servers, and on a cluster that is resharding.

use super::{analyze, fill, report};
use kevy_tests::contents::run;
use kevy_tests::ports::free_ports;
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Ended, Redis, Spec, run_kevy};

fn compare(ports: [u16; 2], flags: &[&str]) -> Ended {
    let [first, second] = ports.map(|port| format!("127.0.0.1:{port}"));
    let words = ["compare", &first, &second, "--wait", "0"];
    run_kevy(&[&words[..], flags].concat(), &[])
}

#[test]
fn servers_are_not_called_equal_if_the_user_may_not_list_functions() {
    let (redis, kevy) = (Redis::start(), Spec::threads(1).start());
    let user = "ACL SETUSER reader on nopass ~* +@all -function";
    run(&mut redis.connect(), user);
    let ended = compare([redis.port(), kevy.port()], &["--user", "reader"]);
    assert_eq!(ended.code, Some(3), "{}", ended.stdout);
    assert!(ended.stderr.contains("FUNCTION"), "{}", ended.stderr);
}

#[test]
fn a_named_user_is_logged_in_and_may_lack_memory_usage() {
    let redis = Redis::start();
    let mut client = redis.connect();
    fill(&mut client, 100, |at| {
        ["RPUSH".into(), format!("k:{at}"), "v".repeat(1000)].into()
    });
    run(
        &mut client,
        "ACL SETUSER analyst on nopass ~* +@all -memory -object -client",
    );
    let report = report(redis.port(), &["--user", "analyst"]);
    assert!(
        report["notes"].to_string().contains("refuses MEMORY USAGE"),
        "{report}"
    );
    assert!(
        (100_000..120_000).contains(&report["bytes"].as_u64().unwrap()),
        "{report}"
    );
    assert_eq!(analyze(redis.port(), &["--user", "nobody"]).code, Some(1));
}

#[test]
fn both_nodes_of_a_cluster_are_analyzed_and_compared_while_a_slot_moves() {
    let buses = free_ports(2);
    let nodes = [0, 1].map(|at| {
        let flags = [
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &buses.at(at).to_string(),
        ];
        Redis::start_in(tempfile::tempdir().unwrap(), &flags)
    });
    let [mut source, mut target] = [0, 1].map(|at| nodes[at].connect());
    run(&mut source, "CLUSTER ADDSLOTSRANGE 0 16383");
    run(
        &mut source,
        &format!("CLUSTER MEET 127.0.0.1 {} {}", nodes[1].port(), buses.at(1)),
    );
    for node in [&mut source, &mut target] {
        let is_ready = |info: String| {
            info.contains("cluster_state:ok") && info.contains("cluster_known_nodes:2")
        };
        poll(|| is_ready(node.run("CLUSTER INFO").text()).then_some(())).unwrap();
    }
    run(&mut source, "MSET {b}1 v {b}2 v {b}3 v");
    let slot = source.run("CLUSTER KEYSLOT {b}").integer();
    let ids = [&mut source, &mut target].map(|node| node.run("CLUSTER MYID").text());
    for (node, line) in [
        (&mut target, format!("IMPORTING {}", ids[0])),
        (&mut source, format!("MIGRATING {}", ids[1])),
    ] {
        poll(|| (node.run(&format!("CLUSTER SETSLOT {slot} {line}")) == Reply::ok()).then_some(()))
            .unwrap();
    }
    run(
        &mut source,
        &format!("MIGRATE 127.0.0.1 {} {{b}}1 0 60000", nodes[1].port()),
    );
    let kevy = Spec::threads(1).start();
    run(&mut kevy.connect(), "MSET {b}1 v {b}2 v {b}3 v other v");
    for (node, verdict) in nodes.iter().zip(["2 differences\n", "3 differences\n"]) {
        let ended = compare([node.port(), kevy.port()], &[]);
        assert!(
            ended.stdout.ends_with(verdict),
            "{}{}",
            ended.stdout,
            ended.stderr
        );
    }
    assert_eq!(
        nodes.map(|node| report(node.port(), &[])["keys"].clone()),
        [2, 1]
    );
}
