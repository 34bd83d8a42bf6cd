//! Tests with child processes. Between `fork` and `exec`, a child has a copy of every descriptor. Those
//! copies must not keep a closed store's directory locked or its ports bound.

use kevy_embedded::{Config, Store};
use std::process::Command;
use std::thread;

const CHILDREN: usize = 300;

/// Opens and closes a store over and over, while another thread starts programs.
fn reopen_beside_children(config: &Config) {
    let starting = thread::spawn(|| {
        for _ in 0..CHILDREN {
            let status = Command::new("true").status();
            assert!(status.expect("it is on the path").success());
        }
    });
    while !starting.is_finished() {
        Store::open(config.clone()).expect("the last store has let go");
    }
    starting.join().expect("all children ran");
}

#[test]
fn a_directory_is_free_once_its_store_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    reopen_beside_children(&Config::default().with_persist(&directory).with_shards(1));
}

/// Returns a free address on `host`. It stays free, because no other test binds to that host or connects from it.
fn free_address(host: &str) -> std::net::SocketAddr {
    let store = Store::open(Config::default().with_embed_writer(&format!("{host}:0")));
    let address = store.expect("loopback works").embed_writer_addr();
    address.expect("a writer")
}

#[test]
fn the_port_for_replicas_is_free_once_its_store_is_closed() {
    let address = free_address("127.0.71.1").to_string();
    reopen_beside_children(&Config::default().with_embed_writer(&address));
}

#[test]
fn the_election_port_is_free_once_its_store_is_closed() {
    let address = free_address("127.0.71.2");
    let config = Config::default()
        .with_node_id("a")
        .with_peers(&format!("a@{address}"))
        .with_scopes("app:=a")
        .with_elect_port_base(address.port());
    reopen_beside_children(&config);
}
