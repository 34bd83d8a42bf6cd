//! The elected primary of a group follows a Redis.

use super::*;
use kevy_tests::contents::fill;
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;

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
fn a_group_with_data_and_a_follower_refuse_and_a_failover_ends_the_link() {
    let (redis, members) = (redis(&[]), Members::start(3, 2, ""));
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
    members.write(successor, "SET own 2");
    await_field(redis.port(), "connected_slaves", |count| count == "0");
    members.await_same();
    assert_eq!(
        members.connect(primary).run("GET from"),
        Reply::bulk("redis")
    );
}
