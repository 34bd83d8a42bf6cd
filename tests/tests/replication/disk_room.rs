//! A replica whose disk has no room for its primary's snapshot beside its own copy.

use kevy_proto::rng::Rng;
use kevy_tests::contents::run;
use kevy_tests::process::{compile_library, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use std::fmt::Write;
use std::fs;
use tempfile::TempDir;

/// Reports 1 MB of free space while the file `FLAG` exists.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/statvfs.h>
#include <unistd.h>
int statvfs(const char *path, struct statvfs *volume) {
  int result = ((__typeof__(&statvfs))dlsym(RTLD_NEXT, "statvfs"))(path, volume);
  if (!result && !access(FLAG, F_OK)) volume->f_bavail = (1 << 20) / volume->f_frsize;
  return result;
}
"#;
const DECLINES: &str = "The disk has no room for the primary's snapshot";

/// Returns a replica that holds two keys, the primary whose snapshot it has declined, and the folder with the file `full`.
fn declining() -> (Node, Node, TempDir) {
    let folder = TempDir::new().expect("a directory");
    let flag = folder.path().join("full");
    let source = format!("#define FLAG \"{}\"{LIBRARY}", flag.display());
    let (former, primary) = (Node::primary(2, ""), Node::primary(2, ""));
    run(&mut former.connect(), "MSET a 1 b 2");
    let mut replica = Node::replica_of(&former, "");
    await_same(&former, &replica);
    replica.stop();
    replica.set_preload(compile_library(&source, folder.path()));
    replica.start_again();

    let (mut client, mut rng) = (primary.connect(), Rng::from_seed(1));
    for number in 0..100 {
        let mut value = String::new();
        for _ in 0..5000 {
            write!(value, "{:x}", rng.below(u64::MAX)).expect("a string grows");
        }
        let key = format!("key:{number}");
        assert_eq!(client.ask(&["SET", &key, &value]), Reply::ok());
    }
    fs::write(flag, "").expect("a file");
    let command = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    run(&mut replica.connect(), &command);
    replica.await_log(DECLINES, 1);
    assert!(replica.info("master_link_error").starts_with(DECLINES));
    let serves = || (replica.connect().run("DBSIZE") == Reply::Integer(2)).then_some(());
    poll(serves).expect("the old copy is served");
    (replica, primary, folder)
}

#[test]
fn a_replica_without_room_for_a_second_copy_can_be_promoted_with_its_old_one() {
    let (mut replica, _primary, _folder) = declining();
    run(&mut replica.connect(), "REPLICAOF NO ONE");
    assert_eq!(replica.connect().run("INCR b"), Reply::Integer(3));
    replica.kill();
    replica.start_again();
    assert_eq!(replica.connect().run("INCR b"), Reply::Integer(4));
    assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(2));
}

#[test]
fn a_replica_takes_the_snapshot_that_it_declined_once_there_is_room() {
    let (replica, primary, folder) = declining();
    fs::remove_file(folder.path().join("full")).expect("it is there");
    await_same(&primary, &replica);
}
