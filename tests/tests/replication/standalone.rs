//! A server without a role takes replicas at the port of its clients, without a restart.

use kevy_tests::connection::Connection;
use kevy_tests::contents::{fill, run};
use kevy_tests::load::Load;
use kevy_tests::ports::free_ports;
use kevy_tests::process::{Process, Signal, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Spec, bare_kevy};

/// The primary has no token before its first replica has connected.
fn follow(replica: &Node, primary: &Node) {
    let request = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    assert_eq!(replica.connect().run(&request), Reply::ok());
    primary.await_info("connected_slaves", "1");
}

#[test]
fn a_busy_server_gets_a_replica_that_resumes_after_a_lost_link() {
    // Two of the shards accept no clients.
    let primary = Node::standalone(3, "[server]\naccept_shards = 1\n");
    let (replica, mut client) = (Node::standalone(3, ""), primary.connect());
    fill(&mut client, "old:", 200);
    let load = Load::start(&primary, 3);
    follow(&replica, &primary);
    replica.await_info("master_link_status", "up");
    load.end();
    await_same(&primary, &replica);
    assert_eq!(replica.count("master_port"), u64::from(primary.port()));

    let full_syncs = primary.count("sync_full");
    assert_eq!(client.run("CLIENT KILL TYPE replica"), Reply::Integer(1));
    fill(&mut client, "new:", 20);
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), full_syncs);
    primary.await_info("connected_clients", "2");
}

#[test]
fn a_replica_with_another_shard_count_follows() {
    for (threads, other) in [(3, 1), (2, 5)] {
        let (primary, mut replica) = (Node::standalone(threads, ""), Node::standalone(other, ""));
        fill(&mut primary.connect(), "", 20);
        follow(&replica, &primary);
        await_same(&primary, &replica);
        let threads = replica.connect().run("CONFIG GET threads");
        assert_eq!(threads.items()[1].text(), other.to_string());

        // A promotion leaves no upstream that would be saved.
        run(&mut replica.connect(), "REPLICAOF NO ONE");
        run(&mut replica.connect(), "CONFIG REWRITE");
        let file = std::fs::read_to_string(replica.server().directory().join("kevy.toml")).unwrap();
        assert!(!file.contains("redis://"), "{file}");
    }
}

#[test]
fn waits_that_began_before_the_first_replica_count_it() {
    let [primary, replica] = [(); 2].map(|()| Node::standalone(2, ""));
    let mut clients = ["WAIT 1 0", "WAITAOF 1 1 0"].map(|wait| {
        let mut client = primary.connect();
        run(&mut client, "MSET a 1 b 2");
        client.send(format!("{wait}\r\n").as_bytes()).unwrap();
        client
    });
    primary.await_info("blocked_clients", "2");
    follow(&replica, &primary);
    assert_eq!(clients[0].read().unwrap(), Reply::Integer(1));
    assert_eq!(
        clients[1].read().unwrap().items(),
        [1, 1].map(Reply::Integer)
    );
    await_same(&primary, &replica);
}

#[test]
fn waitaof_waits_for_the_sync_of_the_local_log() {
    let server = Node::standalone(2, "[persistence]\nappendfsync = \"no\"\n");
    let mut client = server.connect();
    for write in ["SET a 1", "SET b 1", "MSET a 2 b 2"] {
        run(&mut client, write);
        assert_eq!(
            client.run("WAITAOF 1 0 0").items(),
            [1, 0].map(Reply::Integer)
        );
    }
    assert_eq!(client.run("WAITAOF 1 1 200").items()[1], Reply::Integer(0));
}

#[test]
fn a_client_that_waits_for_replicas_can_be_unblocked_and_killed() {
    for server in [Node::standalone(2, ""), Node::primary(2, "")] {
        let (mut client, mut other) = (server.connect(), server.connect());
        let id = client.run("CLIENT ID").integer();
        for how in ["TIMEOUT", "ERROR"] {
            client.send(b"WAIT 1 0\r\n").unwrap();
            server.await_info("blocked_clients", "1");
            assert!(
                other
                    .run(&format!("CLIENT LIST ID {id}"))
                    .text()
                    .contains(" flags=b ")
            );
            assert_eq!(
                other.run(&format!("CLIENT UNBLOCK {id} {how}")),
                Reply::Integer(1)
            );
            let reply = client.read().unwrap();
            if how == "ERROR" {
                assert!(reply.error().starts_with("UNBLOCKED"));
            } else {
                assert_eq!(reply, Reply::Integer(0));
            }
            server.await_info("blocked_clients", "0");
        }
        client.send(b"WAIT 1 0\r\n").unwrap();
        server.await_info("blocked_clients", "1");
        assert_eq!(
            other.run(&format!("CLIENT KILL ID {id}")),
            Reply::Integer(1)
        );
        assert_eq!(client.read_to_end().unwrap(), b"");
        server.await_info("blocked_clients", "0");
    }
}

#[test]
fn two_such_servers_swap_roles() {
    let [first, second] = [(); 2].map(|()| Node::standalone(2, ""));
    fill(&mut first.connect(), "old:", 20);
    follow(&second, &first);
    await_same(&first, &second);
    assert_eq!(first.connect().run("FAILOVER"), Reply::ok());
    second.await_info("role", "master");
    fill(&mut second.connect(), "new:", 20);
    await_same(&second, &first);
    assert_eq!(second.count("sync_full"), 0);
}

#[test]
fn a_replica_names_its_primary_in_its_configuration() {
    let primary = Node::standalone(2, "min_replicas_to_write = 1\n");
    let config = format!(
        "role = \"replica\"\nupstream = \"redis://127.0.0.1:{}\"\n",
        primary.port()
    );
    let mut replica = Node::standalone(2, &config);
    primary.await_info("min_slaves_good_slaves", "1");
    await_same(&primary, &replica);
    run(&mut primary.connect(), "MSET a 1 b 2");
    await_same(&primary, &replica);
    replica.kill();
    replica.start_again();
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn a_server_without_its_log_is_refused_until_that_is_on() {
    let (primary, replica) = (Spec::threads(2).start(), Node::standalone(2, ""));
    let (mut client, mut other) = (primary.connect(), replica.connect());
    let request = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    for refusal in [other.run(&request), client.run("REPLCONF STREAM 0")] {
        assert!(
            format!("{refusal:?}").contains("CONFIG SET appendonly yes"),
            "{refusal:?}"
        );
    }
    run(&mut client, "CONFIG SET appendonly yes");
    run(&mut client, "SET k v");
    assert_eq!(other.run(&request), Reply::ok());
    replica.await_info("master_link_status", "up");
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    assert_eq!(other.run("GET k").text(), "v");
}

#[test]
fn a_request_for_a_stream_is_refused_where_it_makes_no_sense() {
    let primary = Node::standalone(2, "");
    let mut client = primary.connect();
    for line in [
        "REPLCONF STREAM x",
        "REPLCONF STREAM -1",
        "REPLCONF STREAM 65536",
    ] {
        assert!(matches!(client.run(line), Reply::Error(_)), "{line}");
    }
    run(&mut client, "MULTI");
    run(&mut client, "REPLCONF STREAM 0");
    assert!(matches!(client.run("EXEC").items(), [Reply::Error(_)]));
    assert_eq!(client.run("PING").text(), "PONG");
}

fn with_save_points() -> kevy_tests::server::Server {
    let server = Spec::threads(2)
        .durable()
        .arg("--appendonly")
        .arg("no")
        .start();
    run(&mut server.connect(), "SET old v");
    server
}

fn await_copy(replica: &mut Connection, key: &str) {
    let copied = poll(|| (replica.ask(&["GET", key]) == Reply::bulk("v")).then_some(()));
    assert!(
        copied.is_some(),
        "{}",
        replica.run("INFO replication").text()
    );
}

#[test]
fn a_primary_with_save_points_switches_its_log_on_and_lists_the_announced_address() {
    let primary = with_save_points();
    let flags = format!(
        "--replicaof 127.0.0.1 {} --replica-announce-ip replica.example --slave-announce-port 7",
        primary.port()
    );
    let replica = flags
        .split(' ')
        .fold(Spec::threads(1).durable(), Spec::arg)
        .start();
    await_copy(&mut replica.connect(), "old");
    let mut client = primary.connect();
    let info = client.run("INFO replication").text();
    assert!(info.contains("slave0:ip=replica.example,port=7,"), "{info}");
    run(&mut client, "SET new v");
    await_copy(&mut replica.connect(), "new");

    let (_, directory) = primary.stop(Signal::KILL);
    let primary = Spec::threads(2)
        .durable()
        .arg("--appendonly")
        .arg("no")
        .start_in(directory);
    assert_eq!(primary.connect().run("DBSIZE"), Reply::Integer(2));
}

#[test]
fn a_replica_resumes_after_restarts_of_a_primary_that_has_only_save_points() {
    let (ports, directory) = (free_ports(1), tempfile::tempdir().unwrap());
    let start = || {
        let mut command = bare_kevy();
        command.args(["--threads", "2", "--appendonly", "no", "--dir"]);
        command.arg(directory.path());
        command.args(["--port", &ports.first().to_string()]);
        let process = Process::spawn("primary", command, directory.path());
        let mut client = poll(|| Connection::connect(ports.first()).ok()).unwrap();
        poll(|| matches!(client.run("DBSIZE"), Reply::Integer(_)).then_some(())).unwrap();
        (process, client)
    };
    let stop = |mut process: Process, signal| {
        process.signal(signal);
        process.wait();
    };
    let (mut primary, mut client) = start();
    let replica = Spec::threads(1).durable().start();
    let request = format!("REPLICAOF 127.0.0.1 {}", ports.first());
    run(&mut replica.connect(), &request);
    for (key, signal) in [
        ("a", Signal::TERM),
        ("b", Signal::KILL),
        ("c", Signal::TERM),
    ] {
        run(&mut client, &format!("SET {key} v"));
        await_copy(&mut replica.connect(), key);
        run(&mut client, "SAVE");
        stop(primary, signal);
        (primary, client) = start();
    }
    drop(replica);
    stop(primary, Signal::TERM);
    (primary, client) = start();
    run(&mut client, "CONFIG SET appendonly no");
    stop(primary, Signal::TERM);
    let (_primary, mut client) = start();
    assert_eq!(client.run("DBSIZE"), Reply::Integer(3));
    assert_eq!(client.run("CONFIG GET appendonly").items()[1].text(), "no");
}

#[test]
fn a_primary_with_save_points_takes_a_redis_as_its_replica() {
    let (primary, redis) = (with_save_points(), kevy_tests::server::Redis::start());
    let mut replica = redis.connect();
    run(
        &mut replica,
        &format!("REPLICAOF 127.0.0.1 {}", primary.port()),
    );
    await_copy(&mut replica, "old");
}

#[test]
fn a_redis_lists_kevy_under_its_announced_address() {
    let redis = kevy_tests::server::Redis::start();
    let flags = format!(
        "--replicaof 127.0.0.1 {} --replica-announce-ip replica.example --replica-announce-port 7",
        redis.port()
    );
    let _replica = flags
        .split(' ')
        .fold(Spec::threads(1).durable(), Spec::arg)
        .start();
    let is_listed = || {
        redis
            .connect()
            .run("INFO replication")
            .text()
            .contains("slave0:ip=replica.example,port=7,")
    };
    assert!(poll(|| is_listed().then_some(())).is_some());
}
