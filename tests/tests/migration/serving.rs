//! A Redis follows kevy.

use super::*;
use kevy_tests::connection::request;
use kevy_tests::contents::fill;
use kevy_tests::load::Load;
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::proxy::Proxy;
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::io::Write;
use std::net::TcpListener;

#[test]
fn a_sync_under_load_and_a_cut_link_lose_nothing() {
    let (kevy, redis) = (Node::primary(4, ""), redis(&[]));
    fill(&mut kevy.connect(), "old:", 300);
    kevy.connect().ask(&["FUNCTION", "LOAD", LIBRARY]);
    let (load, proxy) = (
        Load::without_field_deadlines(&kevy, 3),
        Proxy::before(kevy.port(), 1),
    );
    load.await_more(100);
    follow(redis.port(), proxy.port_base());
    load.await_more(300);
    proxy.cut();
    kevy.await_info("sync_partial_ok", "1");
    load.await_more(300);
    load.end();
    kevy.connect()
        .ask(&["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace('7', "8")]);
    run_all(
        kevy.port(),
        "SELECT 1; MULTI; MSET a 1 b 2; SWAPDB 1 2; SET c 3; SELECT 2; FLUSHDB; SET d 4; EXEC",
    );
    await_redis(kevy.port());
    assert_equal(kevy.port(), redis.port());
    assert_eq!(kevy.info("sync_full"), "1");
    assert!(kevy.count("total_net_repl_output_bytes") > 10_000);
}

#[test]
fn readers_of_the_replica_see_transactions_whole_and_messages_behind_them() {
    let (kevy, redis) = (Spec::threads(4).durable().start(), redis(&[]));
    follow(redis.port(), kevy.port());
    let (mut writer, mut reader, mut subscriber) =
        (kevy.connect(), redis.connect(), redis.connect());
    run(&mut subscriber, "SUBSCRIBE done");
    let transaction = ["MULTI", "INCR a", "INCR b", "INCR c", "INCR d", "EXEC"]
        .map(|line| request(&line.split(' ').collect::<Vec<_>>()));
    for _ in 0..200 {
        writer.send(&transaction.concat().repeat(20)).unwrap();
        for _ in 0..20 * transaction.len() {
            writer.read().unwrap();
        }
        let seen = reader.run("MGET a b c d");
        assert!(
            seen.items().iter().all(|value| *value == seen.items()[0]),
            "{seen:?}"
        );
    }
    run(&mut writer, "PUBLISH done now");
    subscriber.read().unwrap();
    assert_eq!(reader.run("GET d"), Reply::bulk("4000"));
}

#[test]
fn a_large_value_is_renamed_and_restored_on_the_replica_too() {
    let (kevy, redis) = (Node::primary(4, ""), redis(&[]));
    follow(redis.port(), kevy.port());
    let mut client = kevy.connect();
    client.ask(&[
        "EVAL",
        "for i = 1, 60000 do redis.call('ZADD', 'a', i, 'member:' .. i) end",
        "0",
    ]);
    fill(&mut client, "", 50);
    let payload = client.run("DUMP 50:stream");
    let Reply::Bulk(payload) = payload else {
        panic!("{payload:?}")
    };
    assert_eq!(
        client.ask(&[&b"RESTORE"[..], b"copy", b"900000", &payload]),
        Reply::ok()
    );
    run_all(kevy.port(), "RENAME a b; RENAME b c; MOVE c 5");
    await_redis(kevy.port());
    assert_equal(kevy.port(), redis.port());
}

#[test]
fn a_redis_counts_for_no_quorum_and_no_wait() {
    let (kevy, redis) = (Node::primary(2, ""), redis(&[]));
    follow(redis.port(), kevy.port());
    let mut client = kevy.connect();
    run(&mut client, "SET k 1");
    await_redis(kevy.port());
    assert_eq!(client.run("WAIT 1 50"), Reply::Integer(0));
    assert_eq!(
        client.run("ROLE").items()[2].items()[0].items()[1],
        Reply::bulk(&redis.port().to_string())
    );
    assert_eq!(client.run("CLIENT KILL TYPE replica"), Reply::Integer(1));
    kevy.await_info("sync_partial_ok", "1");
    run(&mut client, "CONFIG SET min-replicas-to-write 1");
    assert!(client.run("SET k 2").error().starts_with("NOREPLICAS"));
}

#[test]
fn info_and_client_list_describe_a_replica_as_redis_does() {
    let kevy = Node::primary(2, "");
    let redis = redis(&[]);
    follow(redis.port(), kevy.port());
    let mut client = kevy.connect();
    fill(&mut client, "", 50);
    await_redis(kevy.port());
    let offset = field(kevy.port(), "master_repl_offset");
    let row = format!(
        "ip=127.0.0.1,port={},state=online,offset={offset},",
        redis.port()
    );
    assert!(field(kevy.port(), "slave0").starts_with(&row));
    assert_eq!(
        client.run("ROLE").items()[2].items()[0].items()[2].text(),
        offset
    );
    await_field(kevy.port(), "connected_clients", |count| count == "2");
    let listed = client.run("CLIENT LIST TYPE replica").text();
    assert!(
        listed.lines().count() == 1 && listed.contains(" flags=S "),
        "{listed}"
    );
    assert!(
        !client
            .run("CLIENT LIST TYPE normal")
            .text()
            .contains(" flags=S ")
    );
    let own = client.run("CLIENT ID").integer().to_string();
    let replica = listed.split(['=', ' ']).nth(1).expect("an id");
    for (id, killed) in [(&*own, 0), (replica, 1)] {
        let kill = format!("CLIENT KILL TYPE replica ID {id} SKIPME no");
        assert_eq!(client.run(&kill), Reply::Integer(killed));
    }
}

#[test]
fn a_replica_is_listed_under_the_host_name_that_it_announces() {
    let kevy = Spec::threads(1).durable().start();
    let mut replica = kevy.connect();
    let refused = replica.run("REPLCONF ip-address a,port=1");
    assert!(refused.error().starts_with("ERR REPLCONF ip-address takes"));
    run(&mut replica, "REPLCONF capa eof ip-address localhost");
    assert!(replica.run("PSYNC ? -1").text().starts_with("FULLRESYNC"));
    assert!(field(kevy.port(), "slave0").starts_with("ip=localhost,"));
}

#[test]
fn a_shutdown_waits_until_the_replica_has_the_last_write() {
    let (kevy, redis) = (Spec::threads(2).durable().start(), redis(&[]));
    follow(redis.port(), kevy.port());
    run_all(kevy.port(), "SETRANGE large 30000000 x; SET last 1");
    assert!(kevy.stop(Signal::TERM).0.success());
    assert_eq!(redis.connect().run("GET last"), Reply::bulk("1"));
}

#[test]
fn a_replica_that_reads_nothing_is_dropped_and_the_stream_ends() {
    let kevy = Spec::threads(2).durable().start();
    let (mut client, mut replica) = (kevy.connect(), kevy.connect());
    client.ask(&[
        "CONFIG",
        "SET",
        "client-output-buffer-limit",
        "replica 4mb 0 0",
    ]);
    run(&mut replica, "REPLCONF capa eof");
    assert!(
        replica
            .run("PSYNC ? -1")
            .text()
            .starts_with("FULLRESYNC 6b657679")
    );
    assert_eq!(field(kevy.port(), "repl_backlog_active"), "1");
    for _ in 0..8 {
        client.ask(&["SET", "k", &"v".repeat(1 << 20)]);
    }
    await_field(kevy.port(), "repl_backlog_active", |is_active| {
        is_active == "0"
    });
    assert!(replica.read_to_end().is_ok());
}

#[test]
fn deadlines_of_fields_never_cost_a_replica_a_transaction_or_its_copy() {
    let (kevy, redis) = (Spec::threads(2).durable().start(), redis(&[]));
    let knows_them = !matches!(redis.connect().run("HTTL h FIELDS 1 f"), Reply::Error(_));
    run_all(kevy.port(), "SET earlier 1");
    follow(redis.port(), kevy.port());
    run_all(
        kevy.port(),
        "MULTI; HSETEX h EX 9000 FIELDS 1 f v; SET later 1; EXEC",
    );
    if knows_them {
        await_redis(kevy.port());
        return assert_equal(kevy.port(), redis.port());
    }
    await_field(kevy.port(), "errorstat_NOMASTERLINK", |count| {
        !count.is_empty()
    });
    // It would follow another error with `SYNC`, and connect again without a pause.
    assert_eq!(field(kevy.port(), "errorstat_ERR"), "");
    assert_eq!(field(redis.port(), "master_link_status"), "down");
    assert_eq!(
        redis.connect().run("KEYS *").items(),
        [Reply::bulk("earlier")]
    );
    run_all(kevy.port(), "HPERSIST h FIELDS 1 f");
    await_redis(kevy.port());
    assert_equal(kevy.port(), redis.port());
}

/// Applies as a replica whose own port answers kevy's two version probes, and then its two module probes, with `errors`.
/// Returns the reply to `PSYNC`.
fn apply_with(kevy: u16, errors: [&str; 2]) -> (Connection, Reply) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    listener.set_nonblocking(true).expect("a socket");
    let mut replica = connect(kevy);
    run(
        &mut replica,
        &format!("REPLCONF capa eof listening-port {port}"),
    );
    replica.send(b"PSYNC ? -1\r\n").expect("it is connected");
    let (mut asked, _) = poll(|| listener.accept().ok()).expect("kevy asks");
    let answers = errors
        .map(|error| format!("-{error}\r\n"))
        .concat()
        .repeat(2);
    asked
        .write_all(answers.as_bytes())
        .expect("it is connected");
    let reply = replica.read().expect("a reply");
    (replica, reply)
}

#[test]
fn a_replica_gets_only_a_file_that_its_version_can_load() {
    let (known, unknown) = ("ERR wrong number of arguments", "ERR unknown command");
    let kevy = Spec::threads(2).durable().start();
    // The digit behind the prefix of the replication ID says whether the replica gets deadlines of fields.
    for (command, replies) in [
        (
            "SET k v",
            [
                "older than 7.0",
                "FULLRESYNC 6b6576790",
                "FULLRESYNC 6b6576791",
            ],
        ),
        (
            "HSETEX h EX 9000 FIELDS 1 f v",
            ["older than 7.0", "need Redis 7.4", "FULLRESYNC 6b6576791"],
        ),
    ] {
        run_all(kevy.port(), command);
        let versions = [[unknown, unknown], [known, unknown], [known, known]];
        for (errors, expected) in versions.into_iter().zip(replies) {
            let (_replica, reply) = apply_with(kevy.port(), errors);
            assert!(
                format!("{reply:?}").contains(expected),
                "{errors:?}: {reply:?}"
            );
        }
    }
}

#[test]
fn a_new_replica_that_lacks_deadlines_of_fields_keeps_its_keys() {
    let (kevy, redis) = (Spec::threads(2).durable().start(), redis(&[]));
    let knows_them = !matches!(redis.connect().run("HTTL h FIELDS 1 f"), Reply::Error(_));
    run_all(kevy.port(), "HSETEX h EX 9000 FIELDS 1 f v");
    run_all(
        redis.port(),
        &format!("SET own 1; REPLICAOF 127.0.0.1 {}", kevy.port()),
    );
    if knows_them {
        await_redis(kevy.port());
        return assert_equal(kevy.port(), redis.port());
    }
    await_field(kevy.port(), "errorstat_NOMASTERLINK", |count| {
        !count.is_empty()
    });
    assert_eq!(redis.connect().run("GET own"), Reply::bulk("1"));
    assert_eq!(field(kevy.port(), "sync_full"), "0");
}

#[test]
fn a_replica_whose_full_syncs_fail_has_to_pause() {
    let kevy = Spec::threads(2).durable().start();
    let refusal = poll(|| {
        let mut replica = kevy.connect();
        run(&mut replica, "REPLCONF capa eof");
        Some(replica.run("PSYNC ? -1")).filter(|reply| matches!(reply, Reply::Error(_)))
    });
    let expected = "NOMASTERLINK the last full sync of this replica failed";
    assert!(refusal.expect("a refusal").error().starts_with(expected));
}

#[test]
fn only_a_primary_with_a_log_and_all_keys_is_followed() {
    let (memory, members) = (Spec::threads(1).start(), Members::start(3, 2, ""));
    let (primary, redis) = (members.primary(), redis(&[]));
    let refusal = |port| {
        let mut client = connect(port);
        run(&mut client, "REPLCONF capa eof");
        client.run("PSYNC ? -1").error().to_owned()
    };
    assert!(refusal(memory.port()).contains("needs the log"));
    assert!(refusal(members.port((primary + 1) % 3)).contains("only a primary"));
    follow(redis.port(), members.port(primary));
    run_all(members.port(primary), "SET k 1; FAILOVER");
    await_field(redis.port(), "master_link_status", |status| {
        status == "down"
    });
    let successor = members.port(members.primary_but(primary));
    run_all(successor, "SET k 2");
    follow(redis.port(), successor);
    assert_equal(successor, redis.port());
}

#[test]
fn a_replica_without_a_module_is_told_so_and_loses_no_write() {
    let answers = ["ERR wrong number of arguments", "ERR unknown command"];
    let (kevy, redis) = (Spec::threads(2).durable().start(), redis(&[]));
    run_all(kevy.port(), "SET earlier 1");
    follow(redis.port(), kevy.port());
    run_all(kevy.port(), "MULTI; JSON.SET doc $ 1; SET later 1; EXEC");
    await_field(kevy.port(), "errorstat_NOMASTERLINK", |count| {
        !count.is_empty()
    });
    assert_eq!(
        redis.connect().run("KEYS *").items(),
        [Reply::bulk("earlier")]
    );
    let (_, refusal) = apply_with(kevy.port(), answers);
    assert!(
        refusal
            .error()
            .contains("keys of the type ReJSON-RL need the module ReJSON"),
        "{refusal:?}"
    );
    run_all(kevy.port(), "DEL doc");
    await_redis(kevy.port());
    assert_equal(kevy.port(), redis.port());

    // This replica has answered the probe for filters, and lacks only the other module.
    run_all(kevy.port(), "BF.ADD filter x");
    assert!(
        apply_with(kevy.port(), answers)
            .1
            .text()
            .starts_with("FULLRESYNC")
    );
}
