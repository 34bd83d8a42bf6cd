//! Long commands run as jobs, while other clients are served.

use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::run;
use kevy_tests::members::Members;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;

const ENDLESS: &str = "redis.call('set', KEYS[1], 'half') while true do end";
/// A server of up to four shards runs so many jobs at once.
const WORKERS: usize = 4;

/// A server on which every command that can be a job is one.
fn eager() -> (Node, Connection) {
    let node = Node::standalone(2, "[server]\njob_slower_than = 0");
    let client = node.connect();
    (node, client)
}

fn send(node: &Node, words: &[&str]) -> Connection {
    let mut client = node.connect();
    client.send(&request(words)).expect("the server reads");
    client
}

fn fill(client: &mut Connection) {
    let script = "for i = 1, 150000 do redis.call('hset', 'hash', i, i) redis.call('sadd', 'set', 'm' .. i) end";
    assert_eq!(client.ask(&["EVAL", script, "0"]), Reply::Null);
}

#[test]
fn the_reads_of_a_transaction_hold_only_a_few_versions_of_a_value_that_it_writes() {
    let (node, mut client) = eager();
    run(&mut client, "SETRANGE bits 3000000 x");
    run(
        &mut client,
        "CONFIG SET maxmemory 64mb slowlog-log-slower-than 0",
    );
    let before = node.count("slow_commands_as_jobs");
    run(&mut client, "MULTI");
    for bit in 0..10 {
        run(&mut client, &format!("SETBIT bits {bit} 1"));
        run(&mut client, "BITCOUNT bits");
    }
    let replies = client.run("EXEC");
    let counts = replies
        .items()
        .iter()
        .skip(1)
        .step_by(2)
        .map(Reply::integer);
    assert!(counts.eq(5..15));
    assert_eq!(node.count("slow_commands_as_jobs") - before, 2);
}

#[test]
fn by_default_only_requests_that_go_through_large_values_are_jobs() {
    let node = Node::standalone(2, "");
    let mut client = node.connect();
    fill(&mut client);
    for line in ["HSET small f v", "HGETALL small", "HGET hash 1", "KEYS *"] {
        run(&mut client, line);
    }
    assert_eq!(node.count("total_jobs"), 0);
    assert_eq!(client.run("HGETALL hash").items().len(), 300_000);
    assert_eq!(client.run("SUNIONSTORE copy set none").integer(), 150_000);
    assert_eq!(node.count("total_jobs"), 2);
    run(&mut client, "CONFIG SET job-slower-than -1");
    assert_eq!(client.run("SMEMBERS copy").items().len(), 150_000);
    assert_eq!(node.count("total_jobs"), 2);
}

#[test]
fn an_endless_script_delays_nobody_and_ends_with_its_client() {
    let (node, mut client) = eager();
    let endless = send(&node, &["EVAL", ENDLESS, "1", "key"]);
    node.await_info("jobs_running", "1");
    assert!(client.run("CLIENT LIST").text().contains("cmd=eval"));
    assert_eq!(client.run("GET key"), Reply::Null);
    run(&mut client, "SET key other");
    give_up(&node, endless);
    node.await_info("jobs_running", "0");
    assert_eq!(client.run("GET key").text(), "other");
}

/// Disconnects after a wait. A client that closes its side at once may still want the reply.
fn give_up<C>(node: &Node, clients: C) {
    let began = node.count("uptime_in_seconds");
    let has_waited = || (node.count("uptime_in_seconds") >= began + 2).then_some(());
    assert!(kevy_tests::process::poll(has_waited).is_some());
    drop(clients);
}

#[test]
fn large_requests_end_with_their_clients_whether_they_run_or_wait() {
    let ((node, _), argument) = (eager(), "x".repeat(500_000));
    let start = |number| {
        send(
            &node,
            &["EVAL", ENDLESS, "1", &format!("key:{number}"), &argument],
        )
    };
    let clients: Vec<_> = (0..WORKERS + 2).map(start).collect();
    node.await_info("jobs_waiting", "2");
    give_up(&node, clients);
    node.await_info("jobs_waiting", "0");
    node.await_info("jobs_running", "0");
}

#[test]
fn script_kill_ends_a_job_that_has_written_and_drops_its_writes() {
    let (node, mut client) = eager();
    run(&mut client, "CONFIG SET busy-reply-threshold 10");
    let mut endless = send(&node, &["EVAL", ENDLESS, "1", "key"]);
    let kill = || (client.run("SCRIPT KILL") == Reply::ok()).then_some(());
    assert!(kevy_tests::process::poll(kill).is_some());
    assert!(endless.read().unwrap().error().contains("killed"));
    assert_eq!(endless.run("EXISTS key").integer(), 0);
}

#[test]
fn a_flood_of_jobs_makes_only_further_jobs_wait() {
    let (node, mut client) = eager();
    let start = |number: usize| {
        let mut client = node.connect();
        let id = client.run("CLIENT ID").integer();
        let words = ["EVAL", ENDLESS, "1", &format!("key:{number}")];
        client.send(&request(&words)).unwrap();
        (id, client)
    };
    let flood: Vec<_> = (0..WORKERS).map(start).collect();
    node.await_info("jobs_running", &WORKERS.to_string());
    let mut reader = send(&node, &["HGETALL", "hash"]);
    node.await_info("jobs_waiting", "1");
    assert_eq!(client.run("HSET hash field value").integer(), 1);
    for (id, _) in &flood {
        assert_eq!(client.run(&format!("CLIENT KILL ID {id}")).integer(), 1);
    }
    assert_eq!(reader.read().unwrap().items().len(), 2);
    node.await_info("jobs_running", "0");
}

#[test]
fn a_pipeline_keeps_its_order_around_its_jobs() {
    let (node, mut client) = eager();
    let lines = [
        "RPUSH list a",
        "LRANGE list 0 -1",
        "RPUSH list b",
        "COPY list copy",
        "DEL list",
        "LRANGE copy 0 -1",
        "KEYS *",
    ];
    let requests = lines.map(|line| request(&line.split(' ').collect::<Vec<_>>()));
    client.send(&requests.concat()).unwrap();
    let replies = lines.map(|_| client.read().unwrap());
    let texts = |at: usize| {
        replies[at]
            .items()
            .iter()
            .map(Reply::text)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        [texts(1), texts(5), texts(6)],
        [&["a"][..], &["a", "b"], &["copy"]]
    );
    assert!(node.count("total_jobs") >= 3);
}

#[test]
fn slowlog_and_info_tell_jobs_from_commands_that_block() {
    let (node, mut client) = eager();
    run(&mut client, "CONFIG SET slowlog-log-slower-than 0");
    client.ask(&["EVAL", "return redis.call('incr', KEYS[1])", "1", "a"]);
    client.ask(&["EVAL_RO", "return redis.call('get', 'a')", "0"]);
    let mut names = |kind: &str| {
        let entries = client.run(&format!("SLOWLOG GET -1 {kind}"));
        let name = |entry: &Reply| entry.items()[3].items()[0].text();
        entries.items().iter().map(name).collect::<Vec<_>>()
    };
    assert_eq!(names("JOBS"), ["EVAL"]);
    let blocking = names("BLOCKING");
    assert!(
        blocking.contains(&"EVAL_RO".into()) && !blocking.contains(&"EVAL".into()),
        "{blocking:?}"
    );
    assert_eq!(node.count("slow_commands_as_jobs"), 1);
    assert!(node.count("slow_commands_blocking") > 0);
}

#[test]
fn the_result_of_a_job_reaches_replicas_and_survives_a_crash() {
    let mut primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "");
    let mut client = primary.connect();
    fill(&mut client);
    await_same(&primary, &replica);
    run(&mut client, "ZUNIONSTORE union 2 set set");
    run(&mut client, "COPY hash copy DB 2");
    await_same(&primary, &replica);
    assert_eq!(
        [&primary, &replica].map(|node| node.count("total_jobs") >= 2),
        [true; 2]
    );
    primary.kill();
    primary.start_again();
    assert_eq!(primary.connect().run("ZSCORE union m7").text(), "2");
}

#[test]
fn a_follower_of_a_scope_commits_no_job_that_writes() {
    for shards in [1, 2] {
        let members = Members::start_with_scopes(3, shards, ("bill:=a|b", ""), "");
        members.write(0, "SET bill:first 1");
        members.await_copy(1, "bill:", "standby");
        let mut follower = members.connect(1);
        run(&mut follower, "CONFIG SET job-slower-than 0");
        let script = "return redis.call('set', KEYS[1], 'v')";
        for _ in 0..3 {
            let refused = follower.ask(&["EVAL", script, "1", "bill:1"]);
            assert!(refused.error().starts_with("MISDIRECTED"), "{refused:?}");
        }
        assert_eq!(follower.run("KEYS bill:1"), Reply::Array(vec![]));
        assert!(!follower.run("INFO stats").text().contains("total_jobs:0"));
    }
}
