//! What a replica refuses, and what a primary refuses a replica.

use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::load::Stopped;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;

const READONLY: &str = "READONLY You can't write against a read only replica.";

#[test]
fn every_command_that_writes_is_refused() {
    for shards in [1, 4] {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        let mut client = replica.connect();
        let rows = client.run("COMMAND");
        let subcommands = |row: &Reply| row.items()[9].items().to_vec();
        let rows = rows.items().iter().flat_map(|row| {
            let rows = subcommands(row);
            if rows.is_empty() {
                vec![row.clone()]
            } else {
                rows
            }
        });
        let mut refused = 0;
        for row in rows {
            let flags = row.items()[2]
                .items()
                .iter()
                .map(Reply::text)
                .collect::<Vec<_>>();
            if !flags.iter().any(|flag| flag == "write") {
                continue;
            }
            let name = row.items()[0].text().replace('|', " ");
            let mut words: Vec<String> = name.split(' ').map(str::to_owned).collect();
            let arity = row.items()[1].integer().unsigned_abs();
            // Some want the number of keys.
            words.resize(usize::try_from(arity).expect("an arity"), "1".to_owned());
            let reply = client.ask(&words);
            assert_eq!(reply, Reply::Error(READONLY.into()), "{words:?}");
            refused += 1;
        }
        assert!(refused > 90, "{refused} commands");
        assert_eq!(client.run("DBSIZE"), Reply::Integer(0));
    }
}

#[test]
fn a_transaction_with_a_write_is_discarded() {
    let primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "");
    run(&mut primary.connect(), "SET k v");
    await_same(&primary, &replica);
    let mut client = replica.connect();
    run(&mut client, "MULTI");
    assert_eq!(client.run("GET k"), Reply::Simple("QUEUED".into()));
    assert_eq!(client.run("SET k w"), Reply::Error(READONLY.into()));
    let discarded = "EXECABORT Transaction discarded because of previous errors.";
    assert_eq!(client.run("EXEC"), Reply::Error(discarded.into()));
    run(&mut client, "WATCH k");
    run(&mut client, "MULTI");
    run(&mut client, "GET k");
    assert_eq!(client.run("EXEC").items()[0].text(), "v");
}

#[test]
fn a_stale_replica_says_so_until_it_hears_of_its_primary() {
    let mut primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "replica_max_staleness_ms = 1500\n");
    run(&mut primary.connect(), "SET k v");
    await_same(&primary, &replica);
    let mut client = replica.connect();
    let stopped = Stopped::now(&mut primary);
    let stale = poll(|| {
        let reply = client.run("GET k");
        matches!(reply, Reply::Error(_)).then(|| reply.error().to_owned())
    });
    let stale = stale.expect("it becomes stale");
    assert!(stale.starts_with("STALE replica is stale; "), "{stale}");
    assert_eq!(client.run("PING"), Reply::Simple("PONG".into()));
    drop(stopped);
    let fresh = poll(|| (client.run("GET k") == Reply::bulk("v")).then_some(()));
    assert!(fresh.is_some(), "{:?}", client.run("GET k"));
}

#[test]
fn a_replica_of_a_replica_is_refused() {
    let primary = Node::primary(1, "");
    let replica = Node::replica_of(&primary, "");
    run(&mut primary.connect(), "SET k v");
    await_same(&primary, &replica);
    let mut third = Node::replica_of(&replica, "");
    third.await_log("The primary refuses this replica: ERR ", 1);
    assert_eq!(third.info("master_link_status"), "down");
    assert_eq!(third.connect().run("DBSIZE"), Reply::Integer(0));
    assert_eq!(replica.info("connected_slaves"), "0");
}

#[test]
fn a_handshake_with_only_from_and_id_is_served_whichever_databases_have_keys() {
    let primary = Node::primary(1, "");
    let mut client = primary.connect();
    for line in ["SET k v", "SELECT 1", "SET k w"] {
        run(&mut client, line);
    }
    await_same(&primary, &Node::replica_of(&primary, ""));
    let mut link = Connection::connect(primary.port_base()).expect("it listens");
    let answer = link.run("REPLICATE FROM 0 ID reader");
    assert!(!matches!(answer, Reply::Error(_)), "{answer:?}");
}
