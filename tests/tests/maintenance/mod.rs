//! What operators do to a group costs it no data.

mod best_copy;
mod bootstrap;
mod compression;
mod directories;
mod healing;
mod history;
mod identity;
mod peers;
mod procedures;
mod readiness;
mod replaced;
mod restore;
mod roles;
mod scopes;
mod scrub;
mod status;
mod volumes;

use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::run_kevy;
use std::path::PathBuf;

fn stop(members: &mut Members, index: usize) {
    members.signal(index, Signal::TERM);
    members.await_exit(index);
}

/// Runs a subcommand on the directory of a stopped member. Returns what it has printed.
fn run_on(members: &Members, index: usize, words: &[&str]) -> String {
    let directory = members.directory(index).to_str().expect("a plain path");
    let ended = run_kevy(&[words, &[directory]].concat(), &[]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

/// Waits until `kevy status` ends with `code` and prints all `parts`.
pub(crate) fn await_status(port: u16, flags: &[&str], code: i32, parts: &[&str]) {
    let (address, mut last) = (format!("127.0.0.1:{port}"), None);
    let found = poll(|| {
        let ended = last.insert(run_kevy(&[&["status", &address], flags].concat(), &[]));
        (ended.code == Some(code) && parts.iter().all(|part| ended.stdout.contains(part)))
            .then_some(())
    });
    assert!(found.is_some(), "{parts:?}: {last:?}");
}

/// The value of a field of `INFO replication`, once it has one.
fn await_field(members: &Members, index: usize, field: &str) -> String {
    let value = poll(|| members.info(index, field).filter(|value| !value.is_empty()));
    value.unwrap_or_else(|| panic!("no {field}: {}", members.words(index)))
}

/// Waits until the members with these letters say that they are the group.
fn await_members(members: &Members, names: &str) {
    let list: Vec<_> = names.chars().map(String::from).collect();
    let line = format!("group_members:{}\r\ngroup_change:none", list.join(","));
    for index in names.bytes().map(|name| usize::from(name - b'a')) {
        members.await_reply(index, "INFO replication", |reply| {
            reply.text().contains(&line)
        });
    }
}

fn await_value(members: &Members, index: usize, key: &str, value: &str) {
    members.await_reply(index, &format!("GET {key}"), |reply| {
        *reply == Reply::bulk(value)
    });
}

/// The files of a member whose names have `part`, in order.
fn files(members: &Members, index: usize, part: &str) -> Vec<PathBuf> {
    let entries = members
        .directory(index)
        .read_dir()
        .expect("a directory")
        .flatten();
    let found = entries.filter(|entry| entry.file_name().to_string_lossy().contains(part));
    let mut paths: Vec<_> = found.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
