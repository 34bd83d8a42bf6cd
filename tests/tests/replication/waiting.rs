//! Clients that wait for replicas, and the reads that may rely on it.

use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::run;
use kevy_tests::load::Stopped;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;

const SHARDS: [u16; 3] = [1, 2, 4];

#[test]
fn who_waits_for_a_replica_reads_there_what_was_written() {
    for shards in SHARDS {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        let (mut writer, mut reader) = (primary.connect(), replica.connect());
        for number in 0..30 {
            run(
                &mut writer,
                &format!("MSET a {number} b {number} c {number}"),
            );
            assert_eq!(writer.run("WAIT 1 0"), Reply::Integer(1));
            let values = reader.run("MGET a b c");
            let expected = Reply::bulk(&number.to_string());
            assert_eq!(
                values.items(),
                [expected.clone(), expected.clone(), expected]
            );
        }
        assert_eq!(writer.run("WAIT 2 100"), Reply::Integer(1));
        run(&mut writer, "SET d 1");
        let both = Reply::Array(vec![Reply::Integer(1), Reply::Integer(1)]);
        assert_eq!(writer.run("WAITAOF 1 1 0"), both);
        assert!(
            reader
                .run("WAIT 1 0")
                .error()
                .starts_with("ERR WAIT cannot be used with replica")
        );
    }
}

#[test]
fn a_token_carries_a_write_to_the_replica() {
    for shards in SHARDS {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        let (mut writer, mut reader) = (primary.connect(), replica.connect());
        for number in 0..30 {
            run(&mut writer, &format!("MSET a {number} b {number}"));
            let token = writer.run("REPL.TOKEN").text();
            assert_eq!(
                reader.run(&format!("REPL.WAIT {token} TIMEOUT 0")),
                Reply::ok()
            );
            let values = reader.run("MGET a b");
            let expected = Reply::bulk(&number.to_string());
            assert_eq!(values.items(), [expected.clone(), expected]);
        }
    }
}

/// A reply to a client that writes, if it gets one.
fn tries_to_write(primary: &Node) -> Option<String> {
    let reply = primary.connect().try_ask_bytes(&["SET", "a", "2"]).ok()?;
    Some(String::from_utf8_lossy(&reply).into_owned())
}

#[test]
fn a_stopped_replica_counts_neither_for_wait_nor_for_min_replicas() {
    let primary = Node::primary(2, "min_replicas_max_lag_ms = 1500\n");
    let mut replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let mut writer = primary.connect();
    let stopped = Stopped::now(&mut replica);
    run(&mut writer, "MSET a 1 b 2 c 3 d 4");
    assert_eq!(writer.run("WAIT 1 300"), Reply::Integer(0));
    let durable = Reply::Array(vec![Reply::Integer(1), Reply::Integer(0)]);
    assert_eq!(writer.run("WAITAOF 1 1 300"), durable);
    run(&mut writer, "CONFIG SET min-replicas-to-write 1");
    // As long as it is not missed, writes are carried out, and whoever waits for the reply is disconnected.
    let refused = poll(|| tries_to_write(&primary));
    let refused = refused.expect("it is missed");
    assert_eq!(
        refused,
        "-NOREPLICAS Not enough good replicas to write.\r\n"
    );
    drop(stopped);
    let taken = poll(|| tries_to_write(&primary).filter(|reply| reply == "+OK\r\n"));
    assert!(taken.is_some(), "{:?}", tries_to_write(&primary));
    await_same(&primary, &replica);
}

#[test]
fn a_script_that_has_written_finishes_although_its_replica_fails_meanwhile() {
    let primary = Node::primary(
        2,
        "min_replicas_max_lag_ms = 1500\n[cluster]\nenabled = true\n",
    );
    let mut replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    run(
        &mut primary.connect(),
        "CONFIG SET min-replicas-to-write 1 busy-reply-threshold 10",
    );
    // Shard 0 notices the silence, so the script runs on the other shard. Its clock advances once it counts as slow.
    let script = "redis.call('INCR', KEYS[1]) local began = redis.call('TIME')[1] \
        while redis.call('TIME')[1] - began < 4 do end return redis.call('INCR', KEYS[1])";
    let stopped = Stopped::now(&mut replica);
    let mut writer = Connection::connect(primary.port() + 2).unwrap();
    let key = &key_on_each_shard("count", 2)[1];
    _ = writer.try_ask(&["EVAL", script, "1", key]);
    drop(stopped);
    let count = poll(|| primary.connect().try_ask(&["GET", key]).ok());
    assert!([Reply::Null, Reply::bulk("2")].contains(&count.unwrap()));
}

/// A new connection that has sent these commands, separated by semicolons, at once.
fn sending(primary: &Node, lines: &str) -> Connection {
    let words = |line: &str| request(&line.split_whitespace().collect::<Vec<_>>());
    let bytes: Vec<u8> = lines.split(';').flat_map(words).collect();
    let mut connection = primary.connect();
    connection.send(&bytes).expect("the server reads");
    connection
}

/// Such replies do not wait at the gate, and left when the wait for replicas was given up. `{b}` is on shard 0, `{a}` on shard 1.
#[test]
fn a_push_that_no_replica_gets_is_told_neither_to_who_pushed_nor_to_who_waited() {
    let primary = Node::primary(
        2,
        "min_replicas_to_write = 1\nmin_replicas_max_lag_ms = 5000\n",
    );
    let mut replica = Node::replica_of(&primary, "");
    let taken = poll(|| tries_to_write(&primary).filter(|reply| reply == "+OK\r\n"));
    assert!(taken.is_some());
    await_same(&primary, &replica);
    let pairs = [
        ("BLPOP {a}1 9", "RPUSH {a}1 job"),
        ("BLPOP {b}1 9", "RPUSH {b}1 job"),
        ("BLMOVE {a}2 {b}2 LEFT LEFT 9", "RPUSH {a}2 job"),
        ("BLMOVE {b}3 {a}3 LEFT LEFT 9", "RPUSH {b}3 job"),
        ("BLPOP {a}4 9", "MULTI; RPUSH {a}4 job; INCR {b}4; EXEC"),
    ];
    let waiters = pairs.map(|(wait, _)| (wait, sending(&primary, &format!("{wait}; QUIT"))));
    let all_wait = poll(|| {
        let info = primary.connect().try_ask_bytes(&["INFO", "clients"]).ok()?;
        String::from_utf8_lossy(&info)
            .contains("blocked_clients:5")
            .then_some(())
    });
    assert!(all_wait.is_some());
    let _stopped = Stopped::now(&mut replica);
    let pushers = pairs.map(|(_, push)| (push, sending(&primary, &format!("{push}; QUIT"))));
    for (asked, mut connection) in pushers.into_iter().chain(waiters) {
        let told = connection.read_to_end().expect("it is closed");
        let told = String::from_utf8_lossy(&told);
        assert!(
            !told.contains(":1") && !told.contains("job"),
            "{asked}: {told:?}"
        );
    }
}

#[test]
fn repl_wait_with_a_foreign_token_redirects_to_the_client_port_of_the_primary() {
    let (primary, other) = (Node::primary(2, ""), Node::primary(2, ""));
    let replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let reply = replica
        .connect()
        .run(&format!("REPL.WAIT {} TIMEOUT 100", other.token()));
    let expected = format!("MISDIRECTED writer is 127.0.0.1:{}", primary.port());
    assert_eq!(reply.error(), expected);
}
