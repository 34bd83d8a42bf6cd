//! Moving from a Redis to kevy and back. `redis-server` is the one on the `PATH`, which may also be a Valkey.

mod compare;
pub(crate) mod copies;
mod differential;
mod feed;
mod groups;
mod module_types;
mod round_trip;
mod sentinel;
mod serving;
mod tools;

use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::server::{Redis, bare_kevy};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn redis(arguments: &[&str]) -> Redis {
    let arguments = [&["--repl-diskless-sync-delay", "0"], arguments].concat();
    Redis::start_in(TempDir::new().expect("a directory"), &arguments)
}

fn connect(port: u16) -> Connection {
    Connection::connect(port).expect("the server runs")
}

fn run_all(port: u16, lines: &str) {
    let mut client = connect(port);
    lines
        .split(';')
        .for_each(|line| run(&mut client, line.trim()));
}

/// Empty if there is none, or the connection is closed meanwhile.
fn field(port: u16, name: &str) -> String {
    let text = connect(port)
        .try_ask(&["INFO"])
        .map(|reply| reply.text())
        .unwrap_or_default();
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().to_owned()
}

/// Waits for long enough to sync a million keys.
#[track_caller]
fn await_field(port: u16, name: &str, is_right: impl Fn(&str) -> bool) {
    let until = Instant::now() + Duration::from_mins(2);
    while !is_right(&field(port, name)) {
        assert!(
            Instant::now() < until,
            "{name}: {}",
            connect(port).run("INFO replication").text()
        );
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[track_caller]
fn follow(replica: u16, primary: u16) {
    run_all(replica, &format!("REPLICAOF 127.0.0.1 {primary}"));
    await_field(replica, "master_link_status", |status| status == "up");
}

/// Waits until a replica has all that a Redis has written.
#[track_caller]
fn await_offset(replica: u16, primary: u16) {
    let offset: u64 = field(primary, "master_repl_offset")
        .parse()
        .expect("an offset");
    await_field(replica, "slave_repl_offset", |own| {
        own.parse().is_ok_and(|own: u64| own >= offset)
    });
}

/// Waits until the one Redis that follows a kevy has all of its writes.
#[track_caller]
fn await_redis(kevy: u16) {
    let last = field(kevy, "connected_slaves")
        .parse::<u32>()
        .expect("a count")
        .max(1)
        - 1;
    await_field(kevy, &format!("slave{last}"), |row| {
        row.contains("online") && row.ends_with("type=redis,lag_bytes=0")
    });
}

/// The exit code and the output of `kevy compare`.
fn compared(first: u16, second: u16, wait_ms: u32) -> (Option<i32>, String) {
    let addresses = [first, second].map(|port| format!("127.0.0.1:{port}"));
    let mut command = bare_kevy();
    let output = command
        .arg("compare")
        .args(addresses)
        .args(["--wait", &wait_ms.to_string()])
        .output()
        .expect("kevy runs");
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
    )
}

#[track_caller]
fn assert_equal(first: u16, second: u16) {
    let (code, words) = compared(first, second, 10_000);
    assert_eq!(code, Some(0), "{words}");
}
