//! Replies of 8 GB under a hard output limit of 8 MB. The server's address space is too small to build one.

use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};

/// Shard 1 accepts no connections, so commands on its keys are dispatched to it.
fn limited() -> Server {
    let server = Spec::spread(2)
        .accept_shards(1)
        .ulimit("-v 4000000")
        .start();
    let mut client = server.connect();
    let value = "x".repeat(4 << 20);
    assert_eq!(client.ask(&["MSET", "a", &value, "b", &value]), Reply::ok());
    for set in ["{a}set", "{b}set"] {
        assert_eq!(client.ask(&["SADD", set, &value]), Reply::Integer(1));
    }
    assert_eq!(
        client.ask(&["XADD", "stream", "1-1", "f", &value]).text(),
        "1-1"
    );
    assert_eq!(
        client.run(&format!("RPUSH list{}", " a b".repeat(1000))),
        Reply::Integer(2000)
    );
    assert_eq!(
        client.ask(&["HSET", "hash", "f", &value]),
        Reply::Integer(1)
    );
    let limit = [
        "CONFIG",
        "SET",
        "client-output-buffer-limit",
        "normal 8mb 0 0",
    ];
    assert_eq!(client.ask(&limit), Reply::ok());
    server
}

#[test]
fn a_reply_is_dropped_at_the_limit_and_its_command_completes() {
    let server = limited();
    let transaction = |body: &str| format!("MULTI\r\n{}INCR done\r\nEXEC", body.repeat(2000));
    let requests = [
        "SRANDMEMBER {a}set -2000".to_owned(),
        "SRANDMEMBER {b}set -2000".to_owned(),
        format!("MGET{}", " a b".repeat(1000)),
        format!("HGETEX hash FIELDS 2000{}", " f".repeat(2000)),
        "SORT list BY nosort GET *".to_owned(),
        format!("XREAD STREAMS{}{}", " stream".repeat(2000), " 0".repeat(2000)),
        transaction("GET a\r\n"),
        transaction("GET b\r\nLASTSAVE\r\n"),
        "EVAL \"local v, t = redis.call('GET', 'a'), {} for i = 1, 2000 do t[i] = v end redis.call('INCR', 'done') return t\" 0".to_owned(),
    ];
    for request in &requests {
        let mut client = server.connect();
        client
            .send(format!("{request}\r\n").as_bytes())
            .expect("it is sent");
        let received = client
            .read_to_end()
            .expect("the server closes the connection");
        assert!(!received.contains(&b'*'), "a part of the reply was sent");
    }
    let mut client = server.connect();
    assert_eq!(client.run("GET done").text(), "3");
    let stats = client.run("INFO stats").text();
    assert!(
        stats.contains("client_output_buffer_limit_disconnections:9\r"),
        "{stats}"
    );
}

#[test]
fn what_is_not_sent_does_not_count() {
    let server = limited();
    let mut client = server.connect();
    let script = "return #redis.call('MGET', 'a', 'b', 'a', 'b')[4]";
    assert_eq!(client.ask(&["EVAL", script, "0"]), Reply::Integer(4 << 20));
    client
        .send(b"CLIENT REPLY SKIP\r\nSRANDMEMBER {a}set -2000\r\n")
        .expect("it is sent");
    assert_eq!(client.run("GET a").text().len(), 4 << 20);
}
