//! The copy of a Redis is kept when that Redis has lost the data, and is not cut over to while the Redis has later writes.

use super::{await_field, await_replica, field, follow, redis, run_all};
use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};

const AT_ONCE: [&str; 2] = ["--repl-diskless-sync-delay", "0"];
const WITH_AOF: [&str; 6] = [
    "--repl-diskless-sync-delay",
    "0",
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
];

/// A Redis with four keys, and a kevy that has them.
fn pair(arguments: &[&str]) -> (Redis, Node) {
    let (redis, mut primary) = redis(arguments);
    run(&mut primary, "MSET a 1 b 2 c 3 d 4");
    let kevy = Node::standalone(2, "");
    follow(&kevy, redis.port());
    kevy.await_info("master_link_status", "up");
    await_end_of_fork(&mut primary);
    (redis, kevy)
}

/// Redis refuses `SAVE` until it has noticed that the child of a full sync has exited.
fn await_end_of_fork(primary: &mut Connection) {
    await_field(primary, "rdb_bgsave_in_progress", "0");
}

fn await_keys(kevy: &Node, count: i64) {
    let has_all = || (kevy.connect().run("DBSIZE") == Reply::Integer(count)).then_some(());
    assert!(
        poll(has_all).is_some(),
        "{}",
        kevy.connect().run("INFO replication").text()
    );
}

#[test]
fn a_redis_that_restarts_with_its_data_is_followed_again() {
    for (arguments, command) in [(&WITH_AOF[..], "PING"), (&AT_ONCE, "SAVE")] {
        let (mut redis, kevy) = pair(arguments);
        run(&mut redis.connect(), command);
        redis.restart(arguments);
        run(&mut redis.connect(), "SET e 5");
        await_keys(&kevy, 5);
    }
}

#[test]
fn a_redis_that_restarts_empty_is_followed_only_after_replicaof() {
    for (arguments, why) in [
        (&WITH_AOF[..], "less than half of the keys"),
        (&AT_ONCE, "it has started empty"),
    ] {
        let (mut redis, mut kevy) = pair(&[]);
        redis.restart(arguments);
        kevy.await_log(why, 1);
        let mut primary = redis.connect();
        run(&mut primary, "MSET u 1 v 1 w 1 x 1 y 1 z 1");
        let connections = |primary: &mut _| {
            field(primary, "total_connections_received")
                .parse::<u64>()
                .unwrap()
        };
        let before = connections(&mut primary);
        poll(|| (connections(&mut primary) >= before + 2).then_some(())).expect("kevy retries");
        assert_eq!(field(&mut primary, "sync_full"), "0");
        assert_eq!(kevy.connect().run("EXISTS a b c d"), Reply::Integer(4));
        follow(&kevy, redis.port());
        await_keys(&kevy, 6);
    }
}

#[test]
fn the_replica_of_a_redis_that_has_lost_its_latest_writes_waits_and_can_be_promoted() {
    let (mut redis, mut kevy) = pair(&[]);
    let mut primary = redis.connect();
    run_all(&mut primary, "SAVE; SET e 5");
    await_replica(&mut primary);
    redis.restart(&AT_ONCE);
    kevy.await_log("it lacks the latest writes", 1);
    run_all(&mut kevy.connect(), "REPLICAOF NO ONE; SET f 6");
    await_keys(&kevy, 6);
}

#[test]
fn a_redis_that_restarts_twice_from_one_dump_has_lost_the_writes_in_between() {
    let (mut redis, mut kevy) = pair(&[]);
    run(&mut redis.connect(), "SAVE");
    redis.restart(&AT_ONCE);
    run(&mut redis.connect(), "SET e 5");
    await_keys(&kevy, 5);
    redis.restart(&AT_ONCE);
    kevy.await_log("it lacks the latest writes", 1);
    await_keys(&kevy, 5);
}

#[test]
fn a_replica_goes_on_refusing_an_outdated_redis_after_its_own_restart() {
    let (mut redis, mut primary) = redis(&[]);
    let upstream = format!("127.0.0.1 {}", redis.port());
    let spec = Spec::threads(2).durable().arg("--replicaof").arg(upstream);
    let mut server = spec.clone().start();
    await_field(&mut server.connect(), "master_link_status", "up");
    await_end_of_fork(&mut primary);
    run_all(&mut primary, "MSET a 1 b 2 c 3 d 4; SAVE; SET e 5");
    await_replica(&mut primary);
    redis.restart(&AT_ONCE);
    for _ in 0..2 {
        let mut client = server.connect();
        poll(|| (field(&mut client, "master_link_error").contains("keeps its copy")).then_some(()))
            .expect("it waits");
        assert_eq!(client.run("DBSIZE"), Reply::Integer(5));
        server = spec.clone().start_in(server.stop(Signal::TERM).1);
    }
}

#[test]
fn a_copy_is_set_aside_for_a_redis_that_cannot_show_what_it_has_loaded() {
    let (mut redis, mut kevy) = pair(&WITH_AOF);
    redis.restart(&WITH_AOF);
    kevy.await_log("The old copy is in kevy.replaced.", 1);
    await_keys(&kevy, 4);
}

#[test]
fn after_its_own_restart_kevy_tells_a_flushed_redis_from_one_that_has_started_empty() {
    let (mut redis, mut primary) = redis(&[]);
    run(&mut primary, "MSET a 1 b 2 c 3 d 4");
    let upstream = format!("127.0.0.1 {}", redis.port());
    let spec = Spec::threads(2).durable().arg("--replicaof").arg(upstream);
    let server = spec.clone().start();
    await_field(&mut server.connect(), "master_link_status", "up");
    let (_, data) = server.stop(Signal::TERM);
    run_all(&mut primary, "FLUSHALL; SET x 1");
    let server = spec.clone().start_in(data);
    await_field(&mut server.connect(), "master_link_status", "up");
    let (_, data) = server.stop(Signal::TERM);
    redis.restart(&AT_ONCE);
    let server = spec.start_in(data);
    let mut client = server.connect();
    let waits = || {
        field(&mut client, "master_link_error")
            .contains("started empty")
            .then_some(())
    };
    poll(waits).expect("it keeps its copy");
    assert_eq!(client.run("KEYS *").items(), [Reply::bulk("x")]);
}

#[test]
fn a_copy_whose_keys_have_all_expired_gives_way_to_an_empty_redis() {
    let (mut redis, mut primary) = redis(&["--enable-debug-command", "yes"]);
    let kevy = Node::standalone(2, "");
    follow(&kevy, redis.port());
    kevy.await_info("master_link_status", "up");
    run_all(&mut primary, "DEBUG SET-ACTIVE-EXPIRE 0; SET brief 1 PX 1");
    await_replica(&mut primary);
    redis.restart(&AT_ONCE);
    run(&mut redis.connect(), "MSET x 1 y 1");
    await_keys(&kevy, 2);
}

#[test]
fn a_cut_over_without_the_link_is_refused_unless_it_is_forced_or_the_redis_is_gone() {
    let halt = "SELECT 20; SET beyond 1";
    let lock_out = "CONFIG SET requirepass secret; CLIENT KILL TYPE replica";
    for (trouble, why, is_forced) in [
        (halt, "has stopped", true),
        (halt, "has stopped", false),
        (lock_out, "is down", true),
    ] {
        let (redis, kevy) = pair(&[]);
        run_all(&mut redis.connect(), trouble);
        let mut client = kevy.connect();
        poll(|| (!field(&mut client, "master_link_error").is_empty()).then_some(()))
            .expect("the link fails");
        let refusal = client.run("REPLICAOF NO ONE");
        assert!(refusal.error().contains(why), "{refusal:?}");
        assert_eq!(
            client.run("REPLICAOF NO ONE NOW").error(),
            "ERR syntax error"
        );
        assert_eq!(kevy.info("role"), "slave");
        if is_forced {
            run(&mut client, "REPLICAOF NO ONE FORCE");
        } else {
            redis.stop();
            run(&mut client, "REPLICAOF NO ONE");
        }
        assert_eq!(client.run("INCR a"), Reply::Integer(2));
    }
}
