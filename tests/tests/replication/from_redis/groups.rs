//! A group whose Redis fails during a full sync.

use super::{SNAPSHOT, Scripted};
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;

#[test]
fn a_successor_refuses_a_cut_over_with_half_of_a_snapshot_until_it_has_a_whole_one() {
    // The load stops between the keys, at a function that does not compile.
    let broken = b"REDIS0010\xfe\x00\x00\x01x\x011\xf5\x03bad\x00\x01y\x012\xff\0\0\0\0\0\0\0\0";
    let (mut members, mut redis) = (Members::start(3, 1, ""), Scripted::listen());
    let primary = members.primary();
    redis.attach_through(members.connect(primary));
    redis.write(&[format!("${}\r\n", broken.len()).as_bytes(), broken].concat());
    members.await_reply((primary + 1) % 3, "GET x", |reply| {
        *reply == Reply::bulk("1")
    });
    members.kill(primary);
    drop(redis);
    let successor = members.primary_but(primary);
    members.await_reply(successor, "REPLICAOF NO ONE", |reply| {
        reply.error().contains("not complete")
    });

    let mut redis = Scripted::listen();
    redis.attach_through(members.connect(successor));
    redis.send_snapshot(SNAPSHOT.len());
    members.await_reply(successor, "REPLICAOF NO ONE", |reply| *reply == Reply::ok());
    assert_eq!(members.connect(successor).run("DEL x y"), Reply::Integer(2));
}
