//! A server under the memory limit of a cgroup, which a preloaded library shows to it without enforcing it.

use kevy_tests::connection::Connection;
use kevy_tests::process::{Signal, compile_library};
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::fs;
use tempfile::TempDir;

const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>
int open64(const char *path, int flags, int mode) {
  if (!strcmp(path, "/proc/self/cgroup")) path = FOLDER "/cgroup";
  if (!strcmp(path, "/sys/fs/cgroup/memory.max")) path = FOLDER "/memory.max";
  return ((__typeof__(&open64))dlsym(RTLD_NEXT, "open64"))(path, flags, mode);
}
"#;
/// The `maxmemory` that fits the limit of 48 MB.
const FITTING_BYTES: usize = 12 << 20;
const VALUE_BYTES: usize = 100_000;

/// A server in a container of 48 MB, and the files that stand for its cgroup.
fn contained() -> (Spec, TempDir) {
    let folder = TempDir::new().expect("a directory");
    let limit = format!("{}\n", 48 << 20);
    for (name, text) in [("cgroup", "0::/\n"), ("memory.max", &limit)] {
        fs::write(folder.path().join(name), text).expect("there is room");
    }
    let source = format!("#define FOLDER \"{}\"{LIBRARY}", folder.path().display());
    let library = compile_library(&source, folder.path());
    (Spec::threads(2).durable().preload(library), folder)
}

/// Tries to write twice as much as fits. Returns how many writes succeeded.
fn overfill(client: &mut Connection) -> i64 {
    let value = "x".repeat(VALUE_BYTES);
    let replies = (0..2 * FITTING_BYTES / VALUE_BYTES)
        .map(|number| client.ask(&["SET", &format!("key:{number}"), &value]));
    let is_written = |reply: &Reply| {
        assert!(*reply == Reply::ok() || reply.error().starts_with("OOM"));
        *reply == Reply::ok()
    };
    replies.filter(is_written).count() as i64
}

#[test]
fn an_unset_maxmemory_refuses_writes_below_the_limit_and_evicts_nothing() {
    let (spec, _cgroup) = contained();
    let server = spec.start();
    let mut client = server.connect();
    let shown = client.run("CONFIG GET maxmemory").items()[1].text();
    assert_eq!(shown, FITTING_BYTES.to_string());
    let written = overfill(&mut client);
    assert!((1..=FITTING_BYTES / VALUE_BYTES).contains(&(written as usize)));
    assert_eq!(client.run("DBSIZE"), Reply::Integer(written));
}

#[test]
fn data_that_was_stored_without_a_limit_is_loaded_whole() {
    let (spec, _cgroup) = contained();
    let server = spec.clone().arg("--maxmemory").arg("0").start();
    let mut client = server.connect();
    let written = overfill(&mut client);
    assert_eq!(written as usize, 2 * FITTING_BYTES / VALUE_BYTES);
    // This value alone exceeds the limit, and could not be created under it.
    assert_eq!(client.run("BF.RESERVE filter 0.001 10000000"), Reply::ok());
    assert_eq!(client.run("BF.ADD filter a"), Reply::Integer(1));
    let digest = client.run("DEBUG DIGEST");

    // The first start replays the log, and the second loads a snapshot.
    let mut data = server.stop(Signal::TERM).1;
    for _ in 0..2 {
        let server = spec.clone().start_in(data);
        let mut client = server.connect();
        assert_eq!(client.run("DEBUG DIGEST"), digest);
        assert_eq!(client.run("DBSIZE"), Reply::Integer(written + 1));
        assert!(client.run("SET more 1").error().starts_with("OOM"));
        assert_eq!(client.run("SAVE"), Reply::ok());
        data = server.stop(Signal::TERM).1;
    }
}
