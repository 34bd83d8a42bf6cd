//! Deleted and expired values leave all that a client can read, although nothing more is written.

use kevy_tests::connection::Connection;
use kevy_tests::members::Members;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::run_kevy;

const PINNED: &str = "[persistence]\nhistory_seconds = 1\nhistory_pinned = true";

fn write_secrets(client: &mut Connection) {
    for line in [
        "CONFIG SET slowlog-log-slower-than 0",
        "SET a:deleted secret",
        "SET a:expired secret PX 1",
        "CONFIG SET slowlog-log-slower-than -1",
    ] {
        assert_eq!(client.run(line), Reply::ok());
    }
    assert_eq!(client.run("DEL a:deleted"), Reply::Integer(1));
}

/// Whether the server's history or its slow log has a secret.
fn shows_secret(port: u16) -> bool {
    let mut client = Connection::connect(port).expect("it runs");
    let slow = client.try_ask_bytes(&["SLOWLOG", "GET"]).expect("a reply");
    let log = run_kevy(&["log", "--port", &port.to_string()], &[]);
    log.code != Some(0) || (log.stdout + &String::from_utf8_lossy(&slow)).contains("secret")
}

fn unpin_and_await_erasure(port: u16) {
    poll(|| shows_secret(port).then_some(())).expect("the history has the values");
    let mut client = Connection::connect(port).expect("it runs");
    assert_eq!(client.run("CONFIG SET history-pinned no"), Reply::ok());
    poll(|| (!shows_secret(port)).then_some(())).expect("the values are erased");
}

#[test]
fn a_primary_and_its_replica_erase_their_histories_and_backlogs() {
    let primary = Node::primary(2, PINNED);
    let mut replica = Node::replica_of(&primary, PINNED);
    await_same(&primary, &replica);
    write_secrets(&mut primary.connect());
    await_same(&primary, &replica);
    for node in [&primary, &replica] {
        unpin_and_await_erasure(node.port());
        node.await_info("repl_backlog_histlen", "0");
    }
    // A replica that has all entries needs none of the backlog.
    let full_syncs = primary.count("sync_full");
    replica.stop();
    replica.start_again();
    replica.await_info("master_link_status", "up");
    primary.connect().run("SET later 1");
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), full_syncs);
}

#[test]
fn a_follower_of_a_scope_that_was_away_gets_the_keys_without_the_erased_values() {
    let mut members = Members::start_with_scopes(3, 1, ("a:=a|b", ""), PINNED);
    members.write(0, "SET a:early 1");
    members.await_copy(1, "a:", "standby");
    members.kill(1);
    members.write(0, "SET a:kept 1");
    write_secrets(&mut members.connect(0));
    unpin_and_await_erasure(members.port(0));
    members.start_again(1);
    members.write(0, "SET a:late 1");
    let caught_up = || {
        let log = run_kevy(&["log", "--port", &members.port(1).to_string()], &[]);
        members.await_copy(1, "a:", "standby");
        Some(log.stdout).filter(|log| log.contains("a:kept"))
    };
    let log = poll(caught_up).expect("it catches up");
    assert!(!log.contains("secret"), "{log}");
}
