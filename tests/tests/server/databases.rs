//! Numbered databases on one server. The oracle compares their commands with Redis's.

use crate::server::info;
use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::{assert_same, fill, run, state};
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use kevy_tests::slots::key_on_each_shard;

fn in_database(server: &Server, database: u32) -> Connection {
    let mut connection = server.connect();
    run(&mut connection, &format!("SELECT {database}"));
    connection
}

fn sizes(connection: &mut Connection) -> Vec<String> {
    let text = connection.run("INFO keyspace").text();
    let lines = text.lines().skip(1);
    let sizes = lines.filter_map(|line| line.split_once(",avg_ttl"));
    sizes.map(|(size, _)| size.to_owned()).collect()
}

#[test]
fn after_a_refused_select_no_flush_empties_another_database() {
    let server = Spec::threads(4).start();
    let mut client = in_database(&server, 0);
    run(&mut client, "RPUSH jobs 1 2");
    assert_eq!(
        client.run("SELECT 16").error(),
        "ERR DB index is out of range"
    );
    assert!(client.run("FLUSHDB").error().contains("last SELECT failed"));
    let in_script = client.ask(&["EVAL", "return redis.call('FLUSHDB')", "0"]);
    assert!(in_script.error().contains("last SELECT failed"));
    for line in ["SELECT 0", "MULTI", "SELECT 99", "FLUSHDB ASYNC", "EXEC"] {
        client.run(line);
    }
    assert_eq!(client.run("LLEN jobs"), Reply::Integer(2));
    run(&mut client, "SELECT 0");
    run(&mut client, "FLUSHDB");
    assert_eq!(client.run("DBSIZE"), Reply::Integer(0));
}

#[test]
fn the_number_of_databases_is_a_setting() {
    let server = Spec::threads(2).arg("--databases").arg("40").start();
    let mut client = in_database(&server, 39);
    assert_eq!(client.run("CONFIG GET databases").items()[1].text(), "40");
    assert!(client.run("CLIENT INFO").text().contains(" db=39 "));
    run(&mut client, "SET k v");
    assert_eq!(
        client.run("MOVE k 40").error(),
        "ERR DB index is out of range"
    );
    assert_eq!(client.run("MOVE k 20"), Reply::Integer(1));
    run(&mut client, "RESET");
    assert!(client.run("CLIENT INFO").text().contains(" db=0 "));
    assert_eq!(sizes(&mut client), ["db20:keys=1,expires=0"]);
}

#[test]
fn databases_survive_the_log_a_snapshot_and_another_number_of_shards() {
    let mut server = Spec::threads(4).durable().start();
    let mut client = server.connect();
    for database in [0, 3, 9, 12] {
        run(&mut client, &format!("SELECT {database}"));
        fill(&mut client, &format!("{database}:"), 40);
        run(&mut client, &format!("SET same {database}"));
    }
    for line in ["FLUSHDB", "SELECT 9", "MOVE 9:40:hash 12", "SWAPDB 0 3"] {
        run(&mut client, line);
    }
    for key in key_on_each_shard("copy", 4) {
        run(&mut client, &format!("COPY 9:40:list {key} DB 12"));
    }
    let states = |server: &Server| [0, 3, 9, 12].map(|of| state(&mut in_database(server, of)));
    let expected = states(&server);
    assert_eq!(expected[3].len(), 5);
    assert_eq!(in_database(&server, 0).run("GET same").text(), "3");
    for (threads, last) in [(4, "PING"), (4, "SAVE"), (3, "PING")] {
        run(&mut server.connect(), last);
        let (_, directory) = server.stop(Signal::KILL);
        server = Spec::threads(threads).durable().start_in(directory);
        for (found, expected) in states(&server).iter().zip(&expected) {
            assert_same(found, expected);
        }
    }
}

#[test]
fn a_blocked_client_is_served_from_its_own_database() {
    let server = Spec::threads(4).start();
    let keys = key_on_each_shard("list", 4);
    let mut writer = in_database(&server, 1);
    for arrival in [
        format!("MOVE {} 2", keys[0]),
        format!("COPY {} {} DB 2", keys[0], keys[1]),
        "SWAPDB 1 2".to_owned(),
    ] {
        let mut waiter = in_database(&server, 2);
        let pop = request(&["BLPOP", &keys[0], &keys[1], "0"]);
        waiter.send(&pop).expect("sent");
        let blocked =
            poll(|| (info(&mut writer, "clients", "blocked_clients") == "1").then_some(()));
        assert!(blocked.is_some());
        run(&mut writer, &format!("RPUSH {} element", keys[0]));
        assert_eq!(writer.ask(&["LLEN", &keys[0]]), Reply::Integer(1));
        run(&mut writer, &arrival);
        assert_eq!(waiter.read().expect("a reply").items()[1].text(), "element");
        run(&mut writer, "FLUSHALL");
    }
}

#[test]
fn a_watch_is_hit_by_changes_in_its_database_alone() {
    let server = Spec::threads(4).start();
    for (line, is_hit) in [
        ("SET k other", false),
        ("FLUSHDB", false),
        ("SWAPDB 1 3", false),
        ("MOVE k 2", true),
        ("COPY k k DB 2", true),
        ("SWAPDB 1 2", true),
        ("SWAPDB 2 3", false),
    ] {
        let (mut watcher, mut writer) = (in_database(&server, 2), in_database(&server, 1));
        run(&mut writer, "FLUSHALL");
        run(&mut writer, "SET k v");
        for line in ["WATCH k", "SELECT 1", "MULTI", "PING"] {
            run(&mut watcher, line);
        }
        run(&mut writer, line);
        let has_run = matches!(watcher.run("EXEC"), Reply::Array(_));
        assert_eq!(has_run, !is_hit, "{line}");
    }
}

#[test]
fn a_select_in_a_script_ends_with_it_and_one_in_a_transaction_stays() {
    let server = Spec::threads(4).start();
    let mut client = in_database(&server, 1);
    let script = "redis.call('SET', 'a', 1); redis.call('SELECT', 2); redis.call('SET', 'b', 1)";
    run(&mut client, "MULTI");
    client.ask(&["EVAL", script, "0"]);
    for line in ["SET c 1", "SELECT 3", "SET d 1", "EXEC", "SET e 1 EX 1000"] {
        run(&mut client, line);
    }
    let expected = [
        "db1:keys=2,expires=0",
        "db2:keys=1,expires=0",
        "db3:keys=2,expires=1",
    ];
    assert_eq!(sizes(&mut client), expected);
}

#[test]
fn keys_of_a_database_that_nobody_uses_expire_with_an_event() {
    let server = Spec::threads(2).start();
    let (mut listener, mut client) = (server.connect(), in_database(&server, 5));
    run(&mut client, "CONFIG SET notify-keyspace-events Egx");
    listener.run("PSUBSCRIBE __keyevent@*");
    for line in ["MULTI", "SET k v PX 20", "MOVE k 6", "EXEC"] {
        run(&mut client, line);
    }
    for channel in ["5__:expire", "5__:move_from", "6__:move_to", "6__:expired"] {
        let message = listener.read().expect("a message");
        assert_eq!(message.items()[2].text(), format!("__keyevent@{channel}"));
    }
}

#[test]
fn eviction_takes_keys_of_every_database() {
    let server = Spec::threads(2).start();
    let mut client = in_database(&server, 1);
    run(&mut client, "DEBUG POPULATE 2000 old 1000");
    run(
        &mut client,
        "CONFIG SET maxmemory-policy allkeys-random maxmemory 2mb",
    );
    run(&mut client, "SELECT 2");
    for number in 0..2000 {
        let reply = client.ask(&["SET", &number.to_string(), &"v".repeat(1000)]);
        assert_eq!(reply, Reply::ok());
    }
    let left = in_database(&server, 1).run("DBSIZE").as_integer();
    assert!(left < Some(1000), "{left:?}");
}
