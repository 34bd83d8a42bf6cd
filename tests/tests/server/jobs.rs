//! Long commands run as jobs, while other clients are served.

use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::run;
use kevy_tests::members::Members;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use std::time::Duration;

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
fn an_endless_script_delays_nobody_and_ends_when_its_client_is_killed() {
    let (node, mut client) = eager();
    let _endless = send(&node, &["EVAL", ENDLESS, "1", "key"]);
    node.await_info("jobs_running", "1");
    assert!(client.run("CLIENT LIST").text().contains("cmd=eval"));
    assert_eq!(client.run("GET key"), Reply::Null);
    run(&mut client, "SET key other");
    run(&mut client, "CLIENT KILL TYPE normal");
    node.await_info("jobs_running", "0");
    assert_eq!(client.run("GET key").text(), "other");
}

/// Starts endless scripts on all workers. Returns the ids of their clients, and the connections.
fn occupy_workers(node: &Node, name: &str, script: &str) -> Vec<(i64, Connection)> {
    let start = |number: usize| {
        let mut client = node.connect();
        let id = client.run("CLIENT ID").integer();
        let words = [name, script, "1", &format!("key:{number}")];
        client.send(&request(&words)).expect("it is open");
        (id, client)
    };
    let clients = (0..WORKERS).map(start).collect();
    node.await_info("jobs_running", &WORKERS.to_string());
    clients
}

fn kill(client: &mut Connection, victims: &[(i64, Connection)]) {
    for (id, _) in victims {
        assert_eq!(client.run(&format!("CLIENT KILL ID {id}")).integer(), 1);
    }
}

/// Closes the sending side after a wait, as a client does that gives up.
fn stop_sending_late(client: &mut Connection) {
    std::thread::sleep(Duration::from_millis(600));
    client.finish_sending().expect("it is open");
    std::thread::sleep(Duration::from_millis(300));
}

const INCREMENT: [&str; 4] = ["EVAL", "return redis.call('incr', KEYS[1])", "1", "bill:n"];

fn assert_carried_out(mut client: Connection) {
    for count in [1, 2] {
        assert_eq!(client.read().expect("a reply"), Reply::Integer(count));
    }
}

#[test]
fn a_client_that_stops_sending_behind_a_job_gets_all_its_replies() {
    let (node, mut admin) = eager();
    let flood = occupy_workers(&node, "EVAL", ENDLESS);
    let mut client = send(&node, &INCREMENT);
    client.send(&request(&["INCR", "bill:n"])).unwrap();
    stop_sending_late(&mut client);
    kill(&mut admin, &flood);
    assert_carried_out(client);
}

#[test]
fn a_client_that_stops_sending_behind_a_forwarded_job_gets_all_its_replies() {
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b", "forward = true"), "");
    members.write(0, "SET bill:first 1");
    let mut admin = members.connect(0);
    run(&mut admin, "CONFIG SET job-slower-than 0");
    let mut blocker = members.connect(0);
    let id = blocker.run("CLIENT ID").integer();
    (blocker.send(&request(&["EVAL", ENDLESS, "1", "bill:n"]))).unwrap();
    members.await_reply(0, "INFO stats", |it| it.text().contains("jobs_running:1"));
    let mut client = members.connect(2);
    (client.send(&[request(&INCREMENT), request(&["INCR", "bill:n"])].concat())).unwrap();
    members.await_reply(0, "INFO stats", |it| it.text().contains("jobs_waiting:1"));
    stop_sending_late(&mut client);
    kill(&mut admin, &[(id, blocker)]);
    assert_carried_out(client);
}

#[test]
fn a_replica_replays_stored_results_while_clients_occupy_all_workers() {
    let primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "[server]\njob_slower_than = 0");
    fill(&mut primary.connect());
    await_same(&primary, &replica);
    let endless = "redis.call('get', KEYS[1]) while true do end";
    let _flood = occupy_workers(&replica, "EVAL_RO", endless);
    let jobs = replica.count("total_jobs");
    run(&mut primary.connect(), "ZUNIONSTORE union 2 set set");
    let has_arrived = || (replica.connect().run("EXISTS union").integer() == 1).then_some(());
    assert!(kevy_tests::process::poll(has_arrived).is_some());
    assert_eq!(replica.count("total_jobs"), jobs + 1);
}

#[test]
fn a_reader_that_takes_a_stream_in_windows_of_time_misses_no_entry_of_a_job() {
    const ADD: &str = "for i = 1, 300000 do end return redis.call('xadd', KEYS[1], '*', 'f', 1)";
    // The key's deadline gives the time that commands see.
    const WINDOW: &str = "local last = 4102444800000 - redis.call('pttl', KEYS[2]) - 1
        return {last, #redis.call('xrange', KEYS[1], ARGV[1], string.format('%d', last))}";
    let (node, mut reader) = eager();
    run(&mut reader, "SET clock 1 PXAT 4102444800000");
    let (mut first, mut seen, mut writer) = (0, 0, node.connect());
    let mut read = || {
        let window = reader.ask(&["EVAL", WINDOW, "2", "events", "clock", &first.to_string()]);
        first = window.items()[0].integer() + 1;
        seen += window.items()[1].integer();
        (first, seen)
    };
    let last_id = std::thread::scope(|scope| {
        let add = move |_| writer.ask(&["EVAL", ADD, "1", "events"]).text();
        let adding = scope.spawn(|| (0..40).map(add).collect::<Vec<_>>().pop().unwrap());
        while !adding.is_finished() {
            read();
        }
        adding.join().unwrap()
    });
    let last_millis: i64 = last_id.split('-').next().unwrap().parse().unwrap();
    let at_end = kevy_tests::process::poll(|| Some(read()).filter(|it| it.0 > last_millis));
    assert_eq!(at_end.unwrap().1, 40);
}

#[test]
fn scripts_that_need_much_memory_run_one_after_the_other() {
    const HOARD: &str = "local all = {} for i = 1, 6000 do all[i] = string.rep('x', 1000) .. i end
        redis.call('get', KEYS[1]) while true do end";
    let (node, mut admin) = eager();
    run(&mut admin, "CONFIG SET maxmemory 64mb");
    let start = |number| send(&node, &["EVAL_RO", HOARD, "1", &format!("key:{number}")]);
    let _clients: Vec<_> = (0..WORKERS).map(start).collect();
    node.await_info("jobs_waiting", &(WORKERS - 1).to_string());
    let has_grown = || (node.count("jobs_script_bytes") > 6_000_000).then_some(());
    assert!(kevy_tests::process::poll(has_grown).is_some());
    assert_eq!(node.count("jobs_running"), 1);
    run(&mut admin, "CLIENT KILL TYPE normal");
    node.await_info("jobs_script_bytes", "0");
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
    let flood = occupy_workers(&node, "EVAL", ENDLESS);
    let mut reader = send(&node, &["HGETALL", "hash"]);
    node.await_info("jobs_waiting", "1");
    assert_eq!(client.run("HSET hash field value").integer(), 1);
    kill(&mut client, &flood);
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

#[test]
fn time_agrees_with_the_ids_of_a_slow_script_on_its_shard_and_as_a_job() {
    const SCRIPT: &str = "for i = 1, 2e6 do end local time = redis.call('time') \
        return {time[1] * 1000 + math.floor(time[2] / 1000), redis.call('xadd', KEYS[1], '*', 'f', 1)}";
    let node = Node::standalone(2, "");
    let mut client = node.connect();
    for _ in 0..4 {
        let reply = client.ask(&["EVAL", SCRIPT, "1", "stream"]);
        let (millis, id) = (reply.items()[0].integer(), reply.items()[1].text());
        assert_eq!(id, format!("{millis}-0"));
    }
    assert!(node.count("total_jobs") > 0);
}
