//! A full sync over a slow link, while the primary's keys change.

use kevy_proto::rng::Rng;
use kevy_tests::connection::request;
use kevy_tests::contents::run;
use kevy_tests::process::poll;
use kevy_tests::proxy::Proxy;
use kevy_tests::replicas::{Node, await_same};
use std::fs;
use std::path::PathBuf;

const KEYS: u64 = 8000;
const VALUE_BYTES: u64 = 4000;

/// Gives each key a new value that does not compress.
fn overwrite(node: &Node, seed: u64) {
    let (mut client, mut rng) = (node.connect(), Rng::from_seed(seed));
    for number in 0..KEYS {
        let words = (0..VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes());
        let (key, value): (_, Vec<_>) = (format!("key{number}"), words.collect());
        assert_eq!(client.ask(&[b"SET", key.as_bytes(), &value]).text(), "OK");
    }
}

struct SlowSync {
    primary: Node,
    replica: Node,
    proxy: Proxy,
    spool: PathBuf,
}

impl SlowSync {
    fn begin() -> Self {
        let (mut primary, replica) = (Node::standalone(2, ""), Node::standalone(2, ""));
        run(&mut primary.connect(), "CONFIG SET maxmemory 128mb");
        overwrite(&primary, 1);
        // No snapshot to disk may be running or due, because the full sync would wait for it.
        run(&mut primary.connect(), "DEBUG RELOAD");
        let proxy = Proxy::before(primary.port(), 1);
        proxy.set_slow(true);
        let command = format!("REPLICAOF 127.0.0.1 {}", proxy.port_base());
        run(&mut replica.connect(), &command);
        let has_begun = || (primary.count("total_net_repl_output_bytes") > 64 * 1024).then_some(());
        poll(has_begun).expect("the full sync begins");
        let spool = primary.server().directory().join("kevy.sending");
        Self {
            primary,
            replica,
            proxy,
            spool,
        }
    }

    /// Changes all keys, and waits until most of their old values are in the spool file.
    fn outrun(&self) {
        overwrite(&self.primary, 2);
        let is_large = |file: &fs::Metadata| file.len() > KEYS * VALUE_BYTES / 3;
        poll(|| fs::metadata(&self.spool).ok().filter(is_large)).expect("a spool file");
    }

    fn complete(&self) {
        self.proxy.set_slow(false);
        await_same(&self.primary, &self.replica);
    }

    fn await_no_spool(&self) {
        poll(|| (!self.spool.exists()).then_some(())).expect("the spool file is removed");
    }
}

#[test]
fn old_values_that_a_slow_replica_needs_go_to_a_file_and_a_reload_waits_for_the_sync() {
    let sync = SlowSync::begin();
    assert!(!sync.spool.exists());
    sync.outrun();
    let mut reloader = sync.primary.connect();
    reloader.send(&request(&["DEBUG", "RELOAD"])).unwrap();
    sync.complete();
    assert_eq!(reloader.read().unwrap().text(), "OK");
    assert_eq!(sync.primary.count("sync_full"), 1);
    sync.await_no_spool();
}

#[test]
fn a_background_save_that_waits_for_a_full_sync_is_reported_as_in_progress() {
    let sync = SlowSync::begin();
    let saves = sync.primary.count("rdb_saves");
    run(&mut sync.primary.connect(), "BGSAVE");
    assert_eq!(sync.primary.count("rdb_bgsave_in_progress"), 1);
    assert_eq!(sync.primary.count("aof_rewrite_scheduled"), 0);
    sync.complete();
    poll(|| (sync.primary.count("rdb_bgsave_in_progress") == 0).then_some(())).expect("it ends");
    assert_eq!(sync.primary.count("rdb_saves"), saves + 1);
}

#[test]
fn the_spool_file_of_a_full_sync_is_removed_when_the_link_fails_and_after_a_crash() {
    let mut sync = SlowSync::begin();
    sync.outrun();
    sync.proxy.cut();
    sync.await_no_spool();
    sync.complete();
    sync.primary.kill();
    fs::write(&sync.spool, "left by a crash").unwrap();
    sync.primary.start_again();
    assert!(!sync.spool.exists());
}

#[test]
fn a_full_sync_completes_although_its_spool_file_cannot_be_written() {
    let mut sync = SlowSync::begin();
    fs::create_dir(&sync.spool).unwrap();
    overwrite(&sync.primary, 2);
    (sync.primary).await_log("Cannot keep the snapshot for a slow replica", 1);
    sync.complete();
}
