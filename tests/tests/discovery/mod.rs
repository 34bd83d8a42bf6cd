//! How stock clients find the member that writes: Sentinel's protocol, the cluster view, and forwarding between scopes.
#![allow(clippy::unwrap_used, reason = "a test reports by panicking")]

mod cluster;
mod forwarding;
mod sentinel;
mod stock_clients;

use kevy_tests::connection::Connection;
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;

const SHARDS: u16 = 2;

/// Three members with all kinds of ports, once each knows the primary and follows it; and that primary.
fn start(cluster: &str) -> (Members, usize) {
    start_with_threads(cluster, [SHARDS, 3, 1])
}

fn start_with_threads(cluster: &str, threads: [u16; 3]) -> (Members, usize) {
    let mut members = Members::new(3, SHARDS, "min_replicas_to_write = 1\n");
    (0..3).for_each(|index| members.set_threads(index, threads[index]));
    members.set_cluster(cluster);
    members.open_all_ports();
    let members = members.start_all();
    members.write_everywhere("SET first 1");
    members.await_all_offered();
    let primary = members.primary();
    (members, primary)
}

fn connect(port: u16) -> Connection {
    Connection::connect(port).expect("a running member")
}

fn others(index: usize) -> [usize; 2] {
    let mut others = [(index + 1) % 3, (index + 2) % 3];
    others.sort_unstable();
    others
}

fn bulks(words: &[&str]) -> Vec<Reply> {
    words.iter().copied().map(Reply::bulk).collect()
}
