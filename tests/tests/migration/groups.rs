//! The elected primary of a group follows a Redis.

use super::*;
use crate::maintenance::await_status;
use kevy_tests::contents::fill;
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;
use kevy_tests::server::run_kevy;

#[test]
fn all_members_get_the_keys_and_keep_them_through_a_crash_after_the_cut_over() {
    let (redis, mut members) = (redis(&[]), Members::start(3, 2, ""));
    fill(&mut redis.connect(), "old:", 300);
    redis.connect().ask(&["FUNCTION", "LOAD", LIBRARY]);
    let primary = members.primary();
    let (port, mut client) = (members.port(primary), members.connect(primary));
    follow(port, redis.port());
    fill(&mut redis.connect(), "new:", 30);
    assert!(client.run("SET k 1").error().starts_with("READONLY"));
    assert_eq!(
        (field(port, "role"), field(port, "slave_priority")),
        ("slave".into(), "0".into())
    );
    await_offset(port, redis.port());
    // The manual's cut-over script compares these offsets.
    let has_all =
        || (client.run("ROLE").items()[4] == redis.connect().run("ROLE").items()[1]).then_some(());
    kevy_tests::process::poll(has_all).expect("ROLE shows the offset of the Redis");
    members
        .ports()
        .into_iter()
        .for_each(|member| assert_equal(redis.port(), member));

    run_all(port, "REPLICAOF NO ONE; SET after 1");
    run_all(redis.port(), "SET after 1");
    assert_eq!(client.run("WAIT 2 9000"), Reply::Integer(2));
    members.kill(primary);
    assert_equal(redis.port(), members.port(members.primary_but(primary)));
}

#[test]
fn no_member_restores_a_half_loaded_snapshot_of_the_redis() {
    let (redis, members) = (
        redis(&["--enable-debug-command", "local"]),
        Members::start(2, 2, ""),
    );
    run_all(redis.port(), "DEBUG POPULATE 30000");
    follow(members.port(members.primary()), redis.port());
    run_all(redis.port(), "SET after 1");
    for index in 0..2 {
        members.await_reply(index, "GET after", |reply| *reply == Reply::bulk("1"));
        let directory = members.directory(index).to_str().unwrap();
        let read =
            || Some(run_kevy(&["log", directory], &[]).stdout).filter(|log| log.contains("after"));
        let log = kevy_tests::process::poll(read).unwrap();
        let restore_before = |line: Option<&str>| {
            let position = line.unwrap().split(' ').nth(1).unwrap();
            run_kevy(
                &[
                    "restore", "--from", directory, "--before", position, "--rdb", "out.rdb",
                ],
                &[],
            )
        };
        let (during, after) = (
            restore_before(log.lines().nth(25_000)),
            restore_before(log.lines().last()),
        );
        assert!(
            during
                .stderr
                .contains("not a position that can be restored"),
            "{during:?}"
        );
        assert!(after.stdout.contains("30000 keys"), "{after:?}");
    }
}

#[test]
fn a_group_with_data_and_a_follower_refuse_and_the_link_survives_until_the_cut_over() {
    let (redis, mut members) = (redis(&[]), Members::start(3, 2, ""));
    run_all(redis.port(), "SET from redis");
    let (primary, line) = (
        members.primary(),
        format!("REPLICAOF 127.0.0.1 {}", redis.port()),
    );
    members.write(primary, "SET own 1");
    assert!(
        members
            .connect(primary)
            .run(&line)
            .error()
            .contains("FLUSHALL")
    );
    assert!(
        members
            .connect((primary + 1) % 3)
            .run(&line)
            .error()
            .contains("Only the primary")
    );
    run_all(members.port(primary), "DEL own");
    follow(members.port(primary), redis.port());
    run_all(members.port(primary), "FAILOVER");
    let successor = members.primary_but(primary);
    run_all(redis.port(), "SET after failover");
    members.await_reply(primary, "GET after", |reply| {
        *reply == Reply::bulk("failover")
    });
    assert!(
        members
            .connect(successor)
            .run("SET own 2")
            .error()
            .starts_with("READONLY")
    );

    (0..3).for_each(|index| members.kill(index));
    run_all(redis.port(), "SET after restart; DEL from");
    let members = members.start_all();
    let primary = members.primary();
    await_field(members.port(primary), "master_link_status", |status| {
        status == "up"
    });
    members
        .ports()
        .into_iter()
        .for_each(|member| assert_equal(redis.port(), member));

    run_all(members.port(primary), "REPLICAOF NO ONE; FAILOVER");
    members.write(members.primary_but(primary), "SET own 2");
    await_field(redis.port(), "connected_slaves", |count| count == "0");
    members.await_same();
}

#[test]
fn a_successor_that_has_not_synced_refuses_the_cut_over_until_the_redis_is_down() {
    let (redis, members) = (redis(&[]), Members::start(3, 1, ""));
    run_all(redis.port(), "SET from redis");
    let primary = members.primary();
    follow(members.port(primary), redis.port());
    run_all(
        redis.port(),
        "CONFIG SET repl-diskless-sync yes repl-diskless-sync-delay 999",
    );
    run_all(members.port(primary), "FAILOVER");
    let successor = members.primary_but(primary);
    members.await_reply(successor, "REPLICAOF NO ONE", |reply| {
        reply.error().contains("has not synced")
    });
    drop(redis);
    run_all(
        members.port(successor),
        "REPLICAOF NO ONE; RENAME from kept",
    );
}

#[test]
fn a_crash_just_after_the_cut_over_loses_no_key_of_the_redis() {
    let (redis, mut members) = (
        redis(&["--enable-debug-command", "local"]),
        Members::start(3, 1, ""),
    );
    run_all(redis.port(), "DEBUG POPULATE 100000");
    let primary = members.primary();
    follow(members.port(primary), redis.port());
    members.await_reply(primary, "REPLICAOF NO ONE", |reply| *reply == Reply::ok());
    members.kill(primary);
    drop(redis);
    members.await_reply(members.primary_but(primary), "DBSIZE", |reply| {
        *reply == Reply::Integer(100_000)
    });
}

#[test]
fn a_cut_over_without_a_majority_fails_and_the_group_goes_on_following() {
    let (redis, members) = (
        redis(&[]),
        Members::start(2, 1, "min_replicas_to_write = 1\n"),
    );
    let primary = members.primary();
    follow(members.port(primary), redis.port());
    // With the write, the link cannot even come to rest.
    for line in ["PING", "SET unconfirmed v"] {
        members.signal(1 - primary, kevy_tests::process::Signal::STOP);
        run_all(redis.port(), line);
        let reply = members.connect(primary).run("REPLICAOF NO ONE");
        assert!(reply.error().contains("a majority"), "{reply:?}");
        members.signal(1 - primary, kevy_tests::process::Signal::CONT);
        redis.connect().ask(&["SET", "after", line]);
        members.await_reply(1 - primary, "GET after", |reply| {
            *reply == Reply::bulk(line)
        });
    }
}

#[test]
fn status_names_a_redis_that_a_failover_has_left_behind() {
    let (redis, members) = (redis(&[]), Members::start(3, 1, ""));
    let primary = members.primary();
    follow(redis.port(), members.port(primary));
    run_all(members.port(primary), "FAILOVER");
    let (port, problem) = (
        members.port(members.primary_but(primary)),
        format!("the Redis at 127.0.0.1:{} does not follow", redis.port()),
    );
    await_status(port, &[], 1, &[&problem]);
    follow(redis.port(), port);
    await_status(port, &[], 0, &["No problems."]);
}
