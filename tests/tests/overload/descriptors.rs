//! More connections than `RLIMIT_NOFILE` allows.

use crate::overload::set_limit;
use kevy_tests::connection::Connection;
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use rustix::process::Resource;

#[test]
fn surplus_clients_leave_descriptors_for_files_and_replicas() {
    let mut primary = Node::primary(2, "");
    let mut client = primary.connect();
    assert_eq!(client.run("MSET a 1 b 2"), Reply::ok());
    set_limit(primary.server(), Resource::Nofile, Some(150));
    let mut crowd: Vec<Connection> = (0..200).map(|_| primary.connect()).collect();
    let answers = crowd.iter_mut().map(|one| one.try_ask(&["PING"]));
    let refusals = answers
        .flatten()
        .filter(|reply| *reply != Reply::Simple("PONG".into()));
    let refusals: Vec<Reply> = refusals.collect();
    assert!(refusals.len() > 50, "{}", refusals.len());
    for refusal in refusals {
        assert_eq!(refusal.error(), "ERR max number of clients reached");
    }
    assert_eq!(client.run("SAVE"), Reply::ok());
    let replica = Node::replica_of(&primary, "");
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    set_limit(primary.server(), Resource::Nofile, Some(1000));
    await_same(&primary, &replica);
}

#[test]
fn the_log_is_synced_without_a_free_descriptor() {
    let mut server = Spec::threads(1).durable().start();
    let mut client = server.connect();
    assert_eq!(client.run("CONFIG SET appendfsync always"), Reply::ok());
    assert_eq!(client.run("SET n 0"), Reply::ok());
    set_limit(&mut server, Resource::Nofile, Some(3));
    for count in 1..=20 {
        assert_eq!(client.run("INCR n"), Reply::Integer(count));
    }
    assert_eq!(client.run("SAVE").error(), "ERR");
    set_limit(&mut server, Resource::Nofile, Some(1000));
    poll(|| (client.run("SAVE") == Reply::ok()).then_some(())).expect("files can be opened again");
    assert!(server.stop(Signal::TERM).0.success());
}

#[test]
fn config_set_maxclients_raises_the_limit_or_fails() {
    let mut server = Spec::threads(1).start();
    let mut client = server.connect();
    assert_eq!(client.run("CONFIG SET maxclients 10"), Reply::ok());
    set_limit(&mut server, Resource::Nofile, Some(80));
    assert_eq!(client.run("CONFIG SET maxclients 202"), Reply::ok());
    let mut crowd: Vec<Connection> = (0..200).map(|_| server.connect()).collect();
    for one in &mut crowd {
        assert_eq!(one.run("PING").text(), "PONG");
    }
    let refusal = client.run("CONFIG SET maxclients 2147483647");
    assert!(
        refusal
            .error()
            .contains("not able to handle the specified number of clients, try with "),
        "{refusal:?}"
    );
    assert_eq!(client.run("CONFIG GET maxclients").items()[1].text(), "202");
}
