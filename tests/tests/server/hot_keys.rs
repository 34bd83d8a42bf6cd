//! `HOTKEYS` counts each command once, by whichever route it runs. The oracle's tests compare the replies with those of Redis.

use super::info;
use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::run;
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use std::collections::BTreeMap;

/// The bytes of requests and replies, by key.
type Traffic = BTreeMap<String, i64>;

fn start(threads: u16) -> (Server, Connection) {
    let cores = threads.to_string();
    let server = Spec::spread(threads)
        .arg("--assumed-cores")
        .arg(cores)
        .start();
    let client = server.connect();
    (server, client)
}

fn report(client: &mut Connection) -> Reply {
    client.run("HOTKEYS GET").items()[0].clone()
}

fn listed(client: &mut Connection, list: &str) -> Traffic {
    let report = report(client);
    let pairs = report.at(list).items().chunks(2);
    pairs.map(|of| (of[0].text(), of[1].integer())).collect()
}

/// Sends the lines as one pipeline. The words that begin with `k` are the keys, and each gets its share of the bytes on the wire.
fn pipeline(client: &mut Connection, lines: &[&str], traffic: &mut Traffic) {
    let encode = |line: &&str| request(&line.split(' ').collect::<Vec<_>>());
    let requests: Vec<_> = lines.iter().map(encode).collect();
    client.send(&requests.concat()).expect("the server reads");
    for (line, request) in lines.iter().zip(requests) {
        let bytes = request.len() + client.read_bytes().expect("a reply").len();
        let keys: Vec<_> = line.split(' ').filter(|of| of.starts_with('k')).collect();
        for key in &keys {
            *traffic.entry((*key).into()).or_default() += (bytes / keys.len()) as i64;
        }
    }
}

fn count(client: &mut Connection, field: &str) -> u64 {
    info(client, "everything", field).parse().expect("a number")
}

#[test]
fn single_requests_and_batches_of_all_shards_count_to_the_byte() {
    const LINES: [&str; 9] = [
        "SET k1 value",
        "GET k1",
        "INCR k2",
        "MSET k3 a k4 b k5 c",
        "MGET k1 k3 k4 k:large k6",
        "DEL k3 k4",
        "GET k:large",
        "LPUSH k1 wrong",
        "EVAL return(redis.call('GET',KEYS[1])) 1 k7",
    ];
    for threads in [1, 8, 64] {
        let (server, mut admin) = start(threads);
        run(&mut admin, "SETRANGE k:large 100000 x");
        let mut clients: Vec<_> = (0..16).map(|_| server.connect()).collect();
        run(&mut admin, "HOTKEYS START METRICS 2 CPU NET COUNT 64");
        let mut traffic = Traffic::new();
        for client in &mut clients {
            pipeline(client, &LINES.repeat(4), &mut traffic);
            for line in LINES {
                pipeline(client, &[line], &mut traffic);
            }
        }
        assert_eq!(listed(&mut admin, "by-net-bytes"), traffic, "{threads}");
        assert!(
            listed(&mut admin, "by-cpu-time-us")
                .keys()
                .eq(traffic.keys())
        );
        assert_eq!(count(&mut admin, "requests_batched") > 0, threads > 1);
    }
}

#[test]
fn the_commands_of_a_transaction_count_for_their_own_keys() {
    for (threads, repeats) in [(1, 1), (8, 1), (8, 10)] {
        let (_server, mut client) = start(threads);
        run(&mut client, "HOTKEYS START METRICS 1 NET");
        let lines = ["MULTI", "SET a 1", "GET b", "EXEC"].repeat(repeats);
        pipeline(&mut client, &lines, &mut Traffic::new());
        let expected = [("a", 27 + 5), ("b", 20 + 5)];
        let expected = expected.map(|(key, bytes)| (key.into(), bytes * repeats as i64));
        assert_eq!(listed(&mut client, "by-net-bytes"), expected.into());
    }
}

#[test]
fn jobs_count_once() {
    const LINES: [&str; 4] = ["SMEMBERS k1", "GET k2", "SUNIONSTORE k3 k1", "SET k4 v"];
    for threads in [1, 8] {
        let (_server, mut client) = start(threads);
        run(&mut client, "SADD k1 a b c");
        run(&mut client, "CONFIG SET job-slower-than 0");
        run(&mut client, "HOTKEYS START METRICS 1 NET");
        let mut traffic = Traffic::new();
        pipeline(&mut client, &LINES, &mut traffic);
        let batch = ["SMEMBERS k1", "GET k2", "SET k4 v"].repeat(8);
        pipeline(&mut client, &batch, &mut traffic);
        for line in ["MULTI", "SMEMBERS k1", "EXEC"] {
            run(&mut client, line);
        }
        *traffic.get_mut("k1").expect("it was read") += 26 + 25;
        assert_eq!(listed(&mut client, "by-net-bytes"), traffic, "{threads}");
        assert!(count(&mut client, "total_jobs") >= 3);
    }
}

#[test]
fn a_blocked_command_counts_when_it_is_served() {
    let (server, mut client) = start(8);
    run(&mut client, "HOTKEYS START METRICS 1 NET");
    let mut waiter = server.connect();
    let pop = request(&["BLPOP", "list", "0"]);
    waiter.send(&pop).expect("the server reads");
    poll(|| (count(&mut client, "blocked_clients") == 1).then_some(())).expect("it blocks");
    assert_eq!(listed(&mut client, "by-net-bytes"), Traffic::new());
    run(&mut client, "RPUSH list a");
    let popped = waiter.read_bytes().expect("a reply");
    let bytes = request(&["RPUSH", "list", "a"]).len() + 4 + pop.len() + popped.len();
    let expected = [("list".into(), bytes as i64)];
    assert_eq!(listed(&mut client, "by-net-bytes"), expected.into());
}

#[test]
fn the_busiest_keys_are_found_among_many_with_and_without_sampling() {
    for ratio in [1, 10] {
        let (_server, mut client) = start(8);
        let options = format!("METRICS 1 NET COUNT 2 SAMPLE {ratio}");
        run(&mut client, &format!("HOTKEYS START {options}"));
        let mut traffic = Traffic::new();
        for round in 0..200 {
            let lines: Vec<_> = (0..100).map(|at| format!("GET k{round}:{at}")).collect();
            let mut lines: Vec<_> = lines.iter().map(String::as_str).collect();
            lines.extend(["GET k:a", "GET k:b"].repeat(5));
            pipeline(&mut client, &lines, &mut traffic);
        }
        let found = listed(&mut client, "by-net-bytes");
        assert_eq!(found.keys().collect::<Vec<_>>(), ["k:a", "k:b"]);
        assert_eq!(found["k:a"] == traffic["k:a"], ratio == 1);
        let all = report(&mut client)
            .at("net-bytes-all-commands-all-slots")
            .integer();
        assert_eq!(all, traffic.values().sum::<i64>());
    }
}

#[test]
fn counting_ends_after_its_duration_and_keeps_the_results() {
    let (_server, mut client) = start(8);
    for line in [
        "MULTI",
        "HOTKEYS START METRICS 1 NET DURATION 1",
        "GET a",
        "EXEC",
    ] {
        run(&mut client, line);
    }
    let has_ended =
        || (info(&mut client, "hotkeys", "hotkeys-tracking-active") == "0").then_some(());
    poll(has_ended).expect("it ends");
    run(&mut client, "GET b");
    assert_eq!(
        report(&mut client).at("collection-duration-ms").integer(),
        1000
    );
    assert_eq!(
        listed(&mut client, "by-net-bytes"),
        [("a".into(), 25)].into()
    );
    assert_eq!(client.run("HOTKEYS STOP"), Reply::Null);
}

#[test]
fn a_monitor_and_hotkeys_work_together_and_outlast_each_other() {
    let (server, mut client) = start(8);
    let mut monitor = server.connect();
    run(&mut monitor, "MONITOR");
    run(&mut client, "HOTKEYS START METRICS 1 NET");
    run(&mut client, "GET a");
    run(&mut client, "HOTKEYS STOP");
    run(&mut client, "GET b");
    assert_eq!(
        listed(&mut client, "by-net-bytes"),
        [("a".into(), 25)].into()
    );
    for key in ["\"a\"", "\"b\""] {
        assert!(monitor.read().expect("a line").text().ends_with(key));
    }
    run(&mut client, "HOTKEYS START METRICS 1 NET");
    run(&mut monitor, "RESET");
    run(&mut client, "GET c");
    assert_eq!(
        listed(&mut client, "by-net-bytes"),
        [("c".into(), 25)].into()
    );
}

#[test]
fn the_hotkeys_option_of_redis_cli_is_refused_under_tinylfu() {
    let (server, mut client) = start(2);
    run(&mut client, "CONFIG SET maxmemory-policy allkeys-tinylfu");
    run(&mut client, "SET k v");
    let output = std::process::Command::new("redis-cli")
        .args(["-p", &server.port().to_string(), "--hotkeys"])
        .output()
        .expect("redis-cli runs; tests/clients/install installs it");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && errors.contains("Use HOTKEYS"),
        "{errors}"
    );
}
