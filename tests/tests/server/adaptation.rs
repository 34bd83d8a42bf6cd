//! Connections gather on few shards, and move with all of their state.

use std::thread;

use kevy_tests::connection::{Connection, request};
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec, while_connections_move};
use kevy_tests::slots::key_on_each_shard;

use crate::server::info;

/// A field of each shard's line in `INFO shards`.
fn by_shard(connection: &mut Connection, name: &str) -> Vec<u64> {
    let text = connection.run("INFO shards").text();
    let fields = text.lines().flat_map(|line| line.split(','));
    let values = fields.filter_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    values
        .map(|value| value.parse().expect("a number"))
        .collect()
}

fn await_clients(connection: &mut Connection, is_wanted: impl Fn(&[u64]) -> bool) {
    let found = poll(|| is_wanted(&by_shard(connection, "clients")).then_some(()));
    assert!(found.is_some(), "{:?}", by_shard(connection, "clients"));
}

fn spread(connection: &mut Connection) -> [String; 2] {
    ["active_shards", "active_shards_reason"].map(|field| info(connection, "shards", field))
}

#[test]
fn idle_clients_share_one_shard_unless_the_setting_spreads_them_over_those_that_accept() {
    let server = Spec::threads(4).accept_shards(3).start();
    let mut all: Vec<_> = (0..30).map(|_| server.connect()).collect();
    let identity = |connection: &mut Connection| {
        let line = connection.run("CLIENT INFO").text();
        line[..line.find(" name=").unwrap()].to_owned()
    };
    let before: Vec<_> = all.iter_mut().map(identity).collect();
    await_clients(&mut all[0], |clients| clients == [30, 0, 0, 0]);

    all[0].run("CONFIG SET adaptive-shards no");
    await_clients(&mut all[0], |clients| clients == [10, 10, 10, 0]);
    assert_eq!(spread(&mut all[0]), ["4", "fixed"]);
    assert_eq!(all.iter_mut().map(identity).collect::<Vec<_>>(), before);

    all[0].run("CONFIG SET adaptive-shards yes");
    await_clients(&mut all[0], |clients| clients == [30, 0, 0, 0]);
    assert_eq!(all.iter_mut().map(identity).collect::<Vec<_>>(), before);
}

#[test]
fn a_blocked_client_moves_once_it_is_served_and_a_shard_port_keeps_its_client() {
    let server = Spec::spread(2).cluster().start();
    let (mut direct, mut operator) = (server.connect_shard(1), server.connect());
    let mut waiters: Vec<_> = (0..4).map(|_| server.connect()).collect();
    for waiter in &mut waiters {
        waiter.send(b"BLPOP queue 0\r\nBLPOP other 0\r\n").unwrap();
    }
    poll(|| (info(&mut operator, "clients", "blocked_clients") == "4").then_some(())).unwrap();
    operator.run("CONFIG SET adaptive-shards yes");
    operator.run("RPUSH queue job job job job");
    for waiter in &mut waiters {
        assert_eq!(waiter.read().unwrap().items()[1], Reply::bulk("job"));
    }
    await_clients(&mut operator, |clients| clients == [5, 1]);
    assert_eq!(
        direct.ask(&["SET", &key_on_each_shard("k", 2)[1], "v"]),
        Reply::ok()
    );
}

#[test]
fn new_clients_reach_a_server_whose_only_active_shard_runs_an_endless_script() {
    let server = Spec::threads(8).start();
    let mut slow = server.connect();
    slow.run("CONFIG SET busy-reply-threshold 10");
    slow.send(&request(&["EVAL", "while true do end", "0"]))
        .unwrap();
    poll(|| matches!(server.connect().run("PING"), Reply::Error(_)).then_some(())).unwrap();
    for _ in 0..40 {
        assert!(server.connect().run("PING").error().starts_with("BUSY "));
    }
    assert_eq!(server.connect().run("SCRIPT KILL"), Reply::ok());
}

const CLIENTS: usize = 4;
const ROUNDS: usize = 500;

fn each_client(server: &Server, client: impl Fn(Connection, usize) + Sync) {
    let moves = while_connections_move(server, || {
        thread::scope(|scope| {
            for number in 0..CLIENTS {
                let client = &client;
                scope.spawn(move || client(server.connect(), number));
            }
        });
    });
    assert!(moves > 0);
}

#[test]
fn subscribers_that_move_get_every_message_and_invalidation_once_and_in_order() {
    let server = Spec::threads(4).durable().start();
    each_client(&server, |mut listener, number| {
        let (mut writer, name) = (server.connect(), format!("name{number}"));
        for line in [
            "HELLO 3",
            "CLIENT TRACKING ON",
            &format!("SUBSCRIBE {name}"),
        ] {
            listener.run(line);
        }
        for round in (0..ROUNDS).map(|round| round.to_string()) {
            listener.ask(&["GET", &name]);
            let pipeline = [
                request(&["SET", &name, &round]),
                request(&["PUBLISH", &name, &round]),
            ];
            writer.send(&pipeline.concat()).unwrap();
            let keys = Reply::Array(vec![Reply::bulk(&name)]);
            assert_eq!(
                listener.read().unwrap(),
                Reply::Push(vec![Reply::bulk("invalidate"), keys])
            );
            let message = ["message", &name, &round].map(Reply::bulk);
            assert_eq!(listener.read().unwrap(), Reply::Push(message.into()));
            let replies = [writer.read().unwrap(), writer.read().unwrap()];
            assert_eq!(replies, [Reply::ok(), Reply::Integer(1)]);
        }
    });
}

#[test]
fn a_client_that_streams_requests_moves_and_gets_its_replies_in_order() {
    let server = Spec::threads(4)
        .durable()
        .arg("--appendfsync")
        .arg("always")
        .start();
    each_client(&server, |mut reader, number| {
        let keys = key_on_each_shard(&format!("client{number}:"), 4);
        let pipeline: Vec<u8> = keys
            .iter()
            .flat_map(|key| request(&["INCR", key]))
            .collect();
        let mut writer = reader.try_clone().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| (0..ROUNDS).for_each(|_| writer.send(&pipeline.repeat(20)).unwrap()));
            for reply in 0..ROUNDS * 20 * keys.len() {
                assert_eq!(
                    reader.read().unwrap().integer() as usize,
                    1 + reply / keys.len()
                );
            }
        });
    });
}

#[test]
fn a_large_reply_that_is_half_sent_moves_with_its_client() {
    let server = Spec::threads(2).start();
    let value = "0123456789".repeat(500_000);
    server.connect().ask(&["SET", "large", &value]);
    each_client(&server, |mut client, _| {
        for _ in 0..10 {
            assert!(client.run("GET large") == Reply::bulk(&value));
        }
    });
}

#[test]
fn client_list_shows_every_client_once_while_they_move() {
    let server = Spec::threads(4).start();
    let mut named: Vec<_> = (0..20).map(|_| server.connect()).collect();
    for connection in &mut named {
        connection.run("CLIENT SETNAME counted");
    }
    let moves = while_connections_move(&server, || {
        let mut asker = server.connect();
        for _ in 0..ROUNDS {
            assert_eq!(
                asker
                    .run("CLIENT LIST")
                    .text()
                    .matches("name=counted")
                    .count(),
                20
            );
            thread::sleep(std::time::Duration::from_millis(1));
        }
    });
    assert!(moves > 0);
}

#[test]
fn no_two_servers_are_pinned_to_one_core_and_the_setting_pins_none() {
    let servers = [
        Spec::threads(1).start(),
        Spec::threads(2).start(),
        Spec::threads(1).start(),
    ];
    let cores_of = |server: &Server| by_shard(&mut server.connect(), "core");
    let mut cores: Vec<_> = servers.iter().flat_map(cores_of).collect();
    cores.sort_unstable();
    assert!(cores.windows(2).all(|pair| pair[0] != pair[1]), "{cores:?}");
    drop(servers);
    let unpinned = Spec::threads(1).arg("--pin-shards").arg("no").start();
    assert!(cores_of(&unpinned).is_empty());
}
