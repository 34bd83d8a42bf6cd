//! Going back to an earlier time, from a data directory and from a backup that follows.

mod clients;
mod copies;
mod damage;
mod erasure;
mod merge;
mod merge_model;
mod moves;
mod relay;
mod released;
mod tracks;
mod undo;
mod undo_model;

use super::{await_status, stop};
use kevy_tests::members::Members;
use kevy_tests::process::{Process, Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Ended, Server, Spec, bare_kevy, run_kevy};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use tempfile::TempDir;

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

/// A time behind all earlier writes, and before all later ones.
fn now() -> String {
    let read = || {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("it is later")
            .as_millis()
    };
    let time = read() + 1;
    poll(|| (read() > time + 1).then_some(()));
    format!("{}.{:03}", time / 1000, time % 1000)
}

fn restore(from: &Path, flags: &[&str]) -> Ended {
    run_kevy(&[&["restore", "--from", text(from)], flags].concat(), &[])
}

/// Waits until `from` covers the moment, and serves the result.
fn restored(from: &Path, flags: &[&str]) -> Server {
    let (directory, mut last) = (TempDir::new().expect("a directory"), None);
    let flags = [flags, &["--dir", text(directory.path())]].concat();
    poll(|| (last.insert(restore(from, &flags)).code == Some(0)).then_some(()))
        .unwrap_or_else(|| panic!("{last:?}"));
    Spec::threads(3).durable().start_in(directory)
}

fn keys(server: &Server) -> String {
    let mut keys: Vec<_> = server
        .connect()
        .run("KEYS *")
        .items()
        .iter()
        .map(Reply::text)
        .collect();
    keys.sort();
    keys.join(" ")
}

fn log(directory: &Path, flags: &[&str]) -> String {
    let ended = run_kevy(&[&["log", text(directory)], flags].concat(), &[]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

/// The files with this extension, also in subdirectories.
fn files(directory: &Path, extension: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in directory
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
    {
        found.extend(files(&path, extension));
        if path.extension().is_some_and(|end| end == extension) {
            found.extend(fs::read(&path).map(|bytes| (path, bytes)));
        }
    }
    found
}

fn follow(directory: &Path, port: u16, flags: &[&str]) -> Process {
    let mut command = bare_kevy();
    command
        .args([
            "backup",
            "--follow",
            text(directory),
            "--port",
            &port.to_string(),
        ])
        .args(flags);
    Process::spawn("backup", command, directory.parent().expect("it has one"))
}

#[test]
fn every_state_comes_back_across_snapshots_flushes_and_crashes() {
    let (mut server, mut states) = (Spec::threads(2).durable().start(), Vec::new());
    server.connect().run("SET early 1");
    states.push((now(), server.connect().run("DEBUG DIGEST")));
    server.connect().run("DEL early");
    // These keys are in no log, so the snapshot with them must stay.
    server.connect().run("DEBUG POPULATE 3000");
    for line in [
        "SAVE",
        "HSET h a 1",
        "SAVE",
        "MOVE h 3",
        "RENAME key:1 other",
        "FLUSHALL",
        "SAVE",
        "SET late 1",
    ] {
        let mut client = server.connect();
        assert!(!matches!(client.run(line), Reply::Error(_)), "{line}");
        states.push((now(), client.run("DEBUG DIGEST")));
        if line == "SAVE" {
            server = Spec::threads(2)
                .durable()
                .start_in(server.stop(Signal::KILL).1);
        }
    }
    for (time, digest) in states {
        assert_eq!(
            restored(server.directory(), &["--until", &time])
                .connect()
                .run("DEBUG DIGEST"),
            digest,
            "{time}"
        );
    }
    await_status(server.port(), &[], 0, &["goes back to 20"]);
    for time in ["1d ago", "2999-01-01T00:00:00Z"] {
        let refused = restore(server.directory(), &["--until", time, "--rdb", "-"]);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("which covers 20"),
            "{refused:?}"
        );
    }
    let refused = restore(
        server.directory(),
        &["--until", &now(), "--dir", text(server.directory())],
    );
    assert!(refused.stderr.contains("is not empty"), "{refused:?}");
}

#[test]
fn a_restore_takes_the_matching_keys_that_have_not_expired_since() {
    let server = Spec::threads(2).durable().start();
    let mut client = server.connect();
    client.run("MSET a:1 v a:2 v b:1 v");
    client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    client.run("PEXPIRE a:2 1");
    let (time, target) = (now(), TempDir::new().unwrap());
    client.run("FLUSHALL");
    let ended = restore(
        server.directory(),
        &[
            "--until",
            &time,
            "--match",
            "a:*",
            "--rdb",
            text(&target.path().join("dump.rdb")),
        ],
    );
    assert!(
        ended.stdout.contains("restored 1 keys") && ended.stdout.contains("1 more have expired"),
        "{ended:?}"
    );
    assert_eq!(keys(&Spec::threads(1).durable().start_in(target)), "a:1");
}

#[test]
fn the_commands_that_undo_a_flush_create_the_indexes_first_and_large_values_last() {
    let server = Spec::threads(2).durable().start();
    let mut client = server.connect();
    for line in [
        "FT.CREATE i SCHEMA t TAG",
        "FT.ALIASADD alias i",
        "SETRANGE large 300000 x",
        "SELECT 1",
        "SET small x",
    ] {
        client.run(line);
    }
    let (time, output) = (now(), TempDir::new().unwrap());
    client.run("FLUSHALL");
    let file = output.path().join("commands");
    restore(
        server.directory(),
        &["--until", &time, "--commands", text(&file)],
    );
    let commands = fs::read(file).unwrap().escape_ascii().to_string();
    assert!(
        ["FT.CREATE", "FT.ALIASADD", "small", "large"]
            .map(|word| commands.find(word).expect(word))
            .is_sorted()
    );
}

#[test]
fn the_log_is_filtered_and_keeps_keys_and_values_as_text() {
    let server = Spec::threads(2).durable().start();
    let mut client = server.connect();
    client.run("SET early 1");
    let since = now();
    client.ask(&["SET", "k\u{e9}y\n\x1b[2J", "a \"b\""]);
    client.run("SETBIT bits 0 1");
    client.run("FLUSHDB");
    let printed = log(server.directory(), &["--since", &since, "--match", "[ek]*"]);
    let lines: Vec<_> = printed
        .lines()
        .map(|line| line.splitn(3, ' ').collect::<Vec<_>>())
        .collect();
    assert_eq!(
        lines
            .iter()
            .filter_map(|words| words[2].split(" by addr=").next())
            .collect::<Vec<_>>(),
        [
            "db0 SET \"k\u{e9}y\\n\\x1b[2J\" \"a \\\"b\\\"\" (SET",
            "db0 FLUSHDB (FLUSHDB"
        ]
    );
    assert_eq!(
        keys(&restored(server.directory(), &["--before", lines[0][1]])),
        "early"
    );
    let json = log(
        server.directory(),
        &["--until", &since, "--command", "del,set", "--json"],
    );
    assert!(
        json.lines().count() == 1 && json.contains(r#""command":["SET","early","1"]"#),
        "{json}"
    );
}

#[test]
fn the_history_is_compressed_and_goes_when_it_is_too_large_or_turned_off() {
    for setting in ["history-seconds 0", "history-max-size 1"] {
        let server = Spec::threads(2).durable().start();
        let mut client = server.connect();
        client.run("SET secret 1");
        client.run("DEL secret");
        client.run("SAVE");
        poll(|| (files(server.directory(), "zst").len() == 2).then_some(())).unwrap();
        assert!(log(server.directory(), &[]).contains("SET secret 1"));
        assert_eq!(client.run(&format!("CONFIG SET {setting}")), Reply::ok());
        poll(|| {
            ["zst", "kept"]
                .iter()
                .all(|of| files(server.directory(), of).is_empty())
                .then_some(())
        })
        .unwrap();
        poll(|| {
            client
                .run("INFO persistence")
                .text()
                .contains("history_bytes:0\r")
                .then_some(())
        })
        .unwrap();
        assert_eq!(log(server.directory(), &[]), "");
    }
}

#[test]
fn only_snapshots_and_segments_are_read_for_a_backup() {
    let server = Spec::threads(2).durable().start();
    let mut client = server.connect();
    assert_eq!(
        client.run("BACKUP.READ 1.shard-0.1.log 0 7"),
        Reply::bulk("KEVYLOG")
    );
    for wrong in [
        "kevy.lock 0 1",
        "./1.shard-0.1.log 0 1",
        "1.shard-0.1.log -1 1",
        "1.shard-0.1.log 0 9999999",
    ] {
        assert!(
            client
                .run(&format!("BACKUP.READ {wrong}"))
                .error()
                .starts_with("ERR "),
            "{wrong}"
        );
    }
}

#[test]
fn a_backup_follows_through_a_failover_and_its_own_restart() {
    let (mut members, parent) = (
        Members::start(3, 2, "min_replicas_to_write = 1\n"),
        TempDir::new().unwrap(),
    );
    let (first, backup) = (members.primary(), parent.path().join("backup"));
    let mut process = follow(&backup, members.port(first), &[]);
    members.write(first, "SET a 1");
    members.write(first, "SAVE");
    let early = now();
    assert_eq!(keys(&restored(&backup, &["--until", &early])), "a");
    assert_eq!(
        members.info(first, "connected_slaves").as_deref(),
        Some("2")
    );
    let complete = poll(|| Some(files(&backup, "zst")).filter(|of| !of.is_empty())).unwrap();
    process.signal(Signal::KILL);
    process.wait();
    members.write(first, "SET b 1");
    stop(&mut members, first);
    let (second, missed) = (members.primary_but(first), now());
    members.write(second, "FLUSHALL");
    members.write(second, "SAVE");
    let _process = follow(&backup, members.port(first), &[]);
    members.write(second, "SET c 1");
    for (time, expected) in [(now(), "c"), (missed, "a b"), (early, "a")] {
        assert_eq!(keys(&restored(&backup, &["--until", &time])), expected);
    }
    assert!(
        complete
            .iter()
            .all(|(path, bytes)| fs::read(path).unwrap() == *bytes)
    );
    assert_eq!(run_kevy(&["check", text(&backup)], &[]).code, Some(0));
    let (path, bytes) = complete.first_key_value().unwrap();
    fs::write(path, &bytes[..bytes.len() - 5]).unwrap();
    _ = fs::remove_file(path.with_extension(""));
    let checked = run_kevy(&["check", text(&backup)], &[]);
    assert!(
        checked.code == Some(1) && checked.stdout.contains("compressed data is damaged"),
        "{checked:?}"
    );
}

#[test]
fn a_backup_removes_tracks_that_are_older_than_it_keeps() {
    let (server, parent) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let backup = parent.path().join("backup");
    let process = follow(&backup, server.port(), &["--keep", "1s"]);
    server.connect().run("SET a 1");
    let early = now();
    restored(&backup, &["--until", &early]);
    server.connect().run("SAVE");
    poll(|| process.stderr().contains("older than --keep").then_some(())).unwrap();
    assert_eq!(
        restore(&backup, &["--until", &early, "--rdb", "-"]).code,
        Some(1)
    );
    assert_eq!(keys(&restored(&backup, &["--until", &now()])), "a");
}

#[test]
fn a_backup_fetches_the_times_of_a_primary_that_it_has_missed() {
    let mut members = Members::start(3, 1, "min_replicas_to_write = 1\n");
    let (first, parent) = (members.primary(), TempDir::new().unwrap());
    let backup = parent.path().join("backup");
    let process = follow(&backup, members.port(first), &[]);
    members.write(first, "SET a 1");
    restored(&backup, &["--until", &now()]);
    drop(process);
    stop(&mut members, first);
    let second = members.primary_but(first);
    members.write(second, "SET b 1");
    let missed = now();
    members.start_again(first);
    members.await_following(first);
    members.write(
        second,
        &format!("FAILOVER TO 127.0.0.1 {}", members.port(first)),
    );
    members.write(first, "SET c 1");
    let _process = follow(&backup, members.port(first), &[]);
    poll(|| (keys(&restored(&backup, &["--until", &missed])) == "a b").then_some(())).unwrap();
    let own = restore(
        members.directory(first),
        &[
            "--until",
            &missed,
            "--dir",
            text(&parent.path().join("own")),
        ],
    );
    assert!(own.stderr.contains("may have been down"), "{own:?}");
}

#[test]
fn a_backup_that_has_lost_a_segment_begins_a_new_track() {
    let (server, parent) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let backup = parent.path().join("backup");
    server.connect().run("SET a 1");
    let process = follow(&backup, server.port(), &[]);
    let (lost, _) = poll(|| files(&backup, "zst").pop_first()).unwrap();
    drop(process);
    _ = fs::remove_file(lost.with_extension(""));
    fs::remove_file(lost).unwrap();
    let _process = follow(&backup, server.port(), &[]);
    server.connect().run("SET b 1");
    assert_eq!(keys(&restored(&backup, &["--until", &now()])), "a b");
}

#[test]
fn the_history_ends_where_the_log_was_switched_off() {
    let server = Spec::threads(2).durable().start();
    for line in ["SET a 1", "CONFIG SET appendonly no", "SET b 1"] {
        assert_eq!(server.connect().run(line), Reply::ok());
    }
    let refused = restore(server.directory(), &["--until", &now(), "--rdb", "-"]);
    assert!(refused.stderr.contains("not in the history"), "{refused:?}");
    assert_eq!(
        keys(&restored(server.directory(), &["--until", "latest"])),
        "a"
    );
}

#[test]
fn a_full_sync_survives_a_crash_and_is_saved_as_received_with_equal_threads() {
    let primary = Spec::threads(2).durable().start();
    let mut writer = primary.connect();
    writer.run("DEBUG POPULATE 100000");
    writer.run("HSET hash a 1 b 2");
    for threads in [2, 3] {
        let mut replica = Spec::threads(threads).durable().start();
        let mut reader = replica.connect();
        reader.run("SET old 1");
        reader.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        for _ in 0..2 {
            writer.run("INCR counter");
            let expected = writer.run("GET counter");
            poll(|| (reader.run("GET counter") == expected).then_some(())).unwrap();
        }
        let log = replica.process().stderr();
        assert!(
            log.contains(&format!("saved_as_received={}", threads == 2)),
            "{log}"
        );
        let expected = writer.run("DEBUG DIGEST");
        let copy = restored(replica.directory(), &["--until", &now()]);
        assert_eq!(copy.connect().run("DEBUG DIGEST"), expected);
        assert_eq!(reader.run("REPLICAOF NO ONE"), Reply::ok());
        let restarted = Spec::threads(threads)
            .durable()
            .start_in(replica.stop(Signal::KILL).1);
        assert_eq!(restarted.connect().run("DEBUG DIGEST"), expected);
    }
}
