//! One procedure backs up and restores a server, an electing group and a group with scopes.

use super::{await_field, await_value, files, run_on, stop};
use kevy_tests::members::Members;
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Ended, Spec, run_kevy};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

const SCOPES: &str = "bill:=a|b,auth:=b,auth:deep:=c";
const KEYS: [&str; 4] = ["bill:1", "auth:1", "auth:deep:1", "other"];

fn try_backup(port: u16) -> (Ended, TempDir) {
    let directory = TempDir::new().expect("a temporary directory");
    let (port, file) = (port.to_string(), directory.path().join("dump.rdb"));
    let file = file.to_str().expect("a plain path");
    (
        run_kevy(&["backup", "--port", &port, "--rdb", file], &[]),
        directory,
    )
}

/// A directory with the backup as its `dump.rdb`.
fn backup(port: u16) -> TempDir {
    let (ended, directory) = try_backup(port);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    directory
}

fn backup_of(request: &str) -> TempDir {
    let server = Spec::threads(1).start();
    assert_eq!(server.connect().run(request), Reply::ok());
    backup(server.port())
}

fn put(backup: &TempDir, directory: &Path) {
    fs::copy(backup.path().join("dump.rdb"), directory.join("dump.rdb")).expect("it is copied");
}

#[test]
fn a_group_starts_from_the_same_dump_in_all_directories() {
    let (first, members) = (backup_of("MSET a 1 b 2"), Members::new(3, 2, ""));
    (0..3).for_each(|index| put(&first, members.directory(index)));
    let mut members = members.start_all();
    let primary = members.primary();
    members.write(primary, "SET c 3");
    members.await_same();
    for index in 0..3 {
        await_value(&members, index, "a", "1");
        assert!(files(&members, index, "kevy.replaced.").is_empty());
    }
    let replica = (primary + 1) % 3;
    let server = Spec::threads(3)
        .durable()
        .start_in(backup(members.port(replica)));
    assert_eq!(server.connect().run("EXISTS a b c"), Reply::Integer(3));

    // The dump is not the copy that this member has voted with.
    stop(&mut members, replica);
    for file in [
        files(&members, replica, ".shard-"),
        files(&members, replica, "kevy.layout"),
    ]
    .concat()
    {
        fs::remove_file(file).expect("a file");
    }
    members.spawn(replica);
    poll(|| {
        members
            .words(replica)
            .contains("this member has run before")
            .then_some(())
    })
    .expect("it is refused");
}

#[test]
fn a_dump_that_comes_after_the_first_start_is_refused() {
    let mut members = Members::new(3, 2, "");
    members.start_again(0);
    stop(&mut members, 0);
    put(&backup_of("SET key v"), members.directory(0));
    members.spawn(0);
    poll(|| {
        members
            .words(0)
            .contains("was not loaded at this member's first start")
            .then_some(())
    })
    .expect("it is refused");
}

#[test]
fn different_dumps_wait_until_only_one_is_left() {
    let members = Members::new(3, 2, "");
    put(&backup_of("SET key test"), members.directory(0));
    put(&backup_of("SET key precious"), members.directory(2));
    let mut members = members.start_all();
    assert_eq!(await_field(&members, 1, "election_unrelated"), "a,c");
    stop(&mut members, 0);
    run_on(&members, 0, &["reset"]);
    members.start_again(0);
    (0..3).for_each(|index| await_value(&members, index, "key", "precious"));
}

#[test]
fn a_backup_of_any_member_has_all_scopes() {
    let mut members = Members::start_with_scopes(3, 2, (SCOPES, ""), "");
    let large = "v".repeat(3 << 20);
    for key in KEYS {
        let mut writer = members.connect(members.writer_of(key));
        assert_eq!(writer.ask(&["SET", key, &large, "EX", "9000"]), Reply::ok());
        assert_eq!(writer.run("SELECT 3"), Reply::ok());
        assert_eq!(writer.ask(&["SET", key, key]), Reply::ok());
    }
    let library = "#!lua name=one\nredis.register_function('one', function() return 1 end)";
    assert_eq!(
        members.connect(2).ask(&["FUNCTION", "LOAD", library]),
        Reply::bulk("one")
    );
    for index in 0..3 {
        let server = Spec::threads(1).start_in(backup(members.port(index)));
        let mut client = server.connect();
        assert_eq!(client.run("FCALL one 0"), Reply::Integer(1));
        for key in KEYS {
            assert_eq!(client.run("SELECT 0"), Reply::ok());
            assert!(client.ask(&["GET", key]) == Reply::bulk(&large), "{key}");
            assert!(client.ask(&["TTL", key]).integer() > 0);
            assert_eq!(client.run("SELECT 3"), Reply::ok());
            assert_eq!(client.ask(&["GET", key]), Reply::bulk(key));
        }
    }
    members.kill(2);
    let (ended, directory) = try_backup(members.port(0));
    assert!(
        ended.stderr.contains("complete copy of scope 'auth:deep:'"),
        "{ended:?}"
    );
    assert_eq!(directory.path().read_dir().expect("a directory").count(), 0);
}

#[test]
fn a_group_with_scopes_starts_from_a_dump() {
    let dump = backup_of(&format!("MSET {} v", KEYS.join(" v ")));
    let mut members = Members::new(3, 2, "");
    members.set_scopes(SCOPES, "");
    (0..3).for_each(|index| put(&dump, members.directory(index)));
    let members = members.start_all();
    for key in KEYS {
        await_value(
            &members,
            members.writer_of(&format!("{key}:probe")),
            key,
            "v",
        );
    }
}
