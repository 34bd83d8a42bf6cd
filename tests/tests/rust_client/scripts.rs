//! A script that has written runs once, whatever its error says; one that the server refuses is followed.

use kevy_client::{ClusterClient, ReadWriteClient, Reply};
use kevy_tests::members::Members;
use kevy_tests::slots::key_on_each_shard;

use crate::rust_client::{SHARDS, server, some};

const INCR: &str = "return redis.call('INCR', KEYS[1])";

#[test]
fn a_script_that_writes_and_fails_in_the_server_s_words_runs_once() {
    let server = server();
    let mut cluster = ClusterClient::connect("127.0.0.1", server.port()).unwrap();
    let mut pair = ReadWriteClient::connect(("127.0.0.1", server.port()), &[]).unwrap();
    let moved = format!("MOVED 1 127.0.0.1:{}", server.port());
    let misdirected = format!("MISDIRECTED writer is 127.0.0.1:{}", server.port());
    let errors = [
        "TRYAGAIN the lock is taken",
        "LOADING Redis is loading the dataset in memory",
        "READONLY You can't write against a read only replica.",
        "CLUSTERDOWN The cluster is down",
        &moved,
        &misdirected,
    ];
    let script = "redis.call('INCR', KEYS[1]) return redis.error_reply(ARGV[1])";
    for error in errors {
        let words = ["EVAL", script, "1", error, error];
        let expected = Reply::Error(error.to_owned().into());
        let key = error.as_bytes();
        assert_eq!(cluster.request_keyed(key, &words).unwrap(), expected);
        assert_eq!(pair.request(&words).unwrap(), expected);
        assert_eq!(cluster.get(key).unwrap(), some("2"), "{error}");
        assert_eq!(server.connect().ask(&["TTL", error]).integer(), -1);
    }
}

#[test]
fn a_script_at_the_wrong_shard_is_moved() {
    let server = server();
    let mut cluster = ClusterClient::connect("127.0.0.1", server.port()).unwrap();
    let keys = key_on_each_shard("k", SHARDS);
    let astray = cluster.request_keyed(keys[0].as_bytes(), &["EVAL", INCR, "1", &keys[1]]);
    assert_eq!(astray.unwrap(), Reply::Integer(1));
}

#[test]
fn a_script_that_a_follower_refuses_goes_to_the_primary() {
    let members = Members::start(2, 1, "");
    let primary = members.primary();
    members.await_following(1 - primary);
    let [follower, primary] = [1 - primary, primary].map(|at| ("127.0.0.1", members.port(at)));
    // Without a first line it is refused at its write, with one before it runs.
    for (count, script) in (1..).zip([INCR, &format!("#!lua\n{INCR}")]) {
        let mut client = ReadWriteClient::connect(follower, &[primary]).unwrap();
        let reply = client.request(&["EVAL", script, "1", "n"]);
        assert_eq!(reply.unwrap(), Reply::Integer(count));
    }
}
