//! A group whose Redis fails during a full sync.

use super::{SNAPSHOT, Scripted};
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;
use kevy_tests::server::run_kevy;

#[test]
fn a_successor_refuses_a_cut_over_with_half_of_a_snapshot_until_it_has_a_whole_one() {
    // The load stops between the keys, at a function that does not compile.
    let broken = b"REDIS0010\xfe\x00\x00\x01x\x011\xf5\x03bad\x00\x01y\x012\xff\0\0\0\0\0\0\0\0";
    let (mut members, mut redis) = (Members::start(3, 1, ""), Scripted::listen());
    let primary = members.primary();
    redis.attach_through(members.connect(primary));
    redis.write(&[format!("${}\r\n", broken.len()).as_bytes(), broken].concat());
    let follower = (primary + 1) % 3;
    let is_loading =
        |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with("LOADING"));
    members.await_reply(primary, "GET x", is_loading);
    members.await_reply(follower, "INFO keyspace", |reply| {
        reply.text().contains("keys=1")
    });
    members.await_reply(follower, "GET x", is_loading);
    let backup = run_kevy(
        &[
            "backup",
            "--port",
            &members.port(follower).to_string(),
            "--rdb",
            "out.rdb",
        ],
        &[],
    );
    assert_eq!(backup.code, Some(1), "{backup:?}");
    members.kill(primary);
    drop(redis);
    let successor = members.primary_but(primary);
    members.await_reply(successor, "REPLICAOF NO ONE", |reply| {
        reply.error().contains("not complete")
    });
    let directory = members.directory(successor).to_str().unwrap();
    let restore = || {
        run_kevy(
            &[
                "restore", "--from", directory, "--until", "latest", "--rdb", "out.rdb",
            ],
            &[],
        )
    };
    assert!(
        restore().stdout.contains("restored 0 keys"),
        "{:?}",
        restore()
    );

    let mut redis = Scripted::listen();
    redis.attach_through(members.connect(successor));
    redis.send_snapshot(SNAPSHOT.len());
    members.await_reply(successor, "REPLICAOF NO ONE", |reply| *reply == Reply::ok());
    assert_eq!(members.connect(successor).run("DEL x y"), Reply::Integer(2));
}
