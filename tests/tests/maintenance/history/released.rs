//! The history and the continuous backup of release 0.2.1, which name no clients.
//!
//! Both samples have `SET kept 1`, `RPUSH jobs a b`, a snapshot, `DEL jobs`, `RPUSH jobs c`, `MSET a 1 b 1` and `DEL a b`.

use super::merge::flat;
use super::undo::{log_at, position, undo, undone};
use super::*;
use kevy_tests::binary::repository;

fn start_on_sample() -> Server {
    let (sample, copy) = (
        repository().join("tests/data/history-0.2.1"),
        TempDir::new().expect("a directory"),
    );
    for file in sample.read_dir().expect("the sample exists").flatten() {
        fs::copy(file.path(), copy.path().join(file.file_name())).expect("it is copied");
    }
    let spec = Spec::threads(2).durable();
    spec.arg("--history-pinned").arg("yes").start_in(copy)
}

#[test]
fn a_mistake_from_before_the_upgrade_is_merged_with_the_writes_before_and_after_it() {
    let server = start_on_sample();
    let (mut client, port) = (server.connect(), server.port());
    client.run("RPUSH jobs d");
    assert!(log_at(port, &[]).contains(" db0 SET kept 1\n"));
    undone(port, &[&position(port, "del"), "--merge"], 0);
    assert_eq!(flat(&client.run("LRANGE jobs 0 -1")), "a b c d");
}

#[test]
fn a_backup_is_listed_and_restored() {
    let backup = repository().join("tests/data/backup-0.2.1");
    let printed = log(&backup, &["--command", "del"]);
    let position = printed.split(' ').nth(1).unwrap();
    for (flags, jobs) in [
        (["--before", position], "a b"),
        (["--until", "latest"], "c"),
    ] {
        let server = restored(&backup, &flags);
        assert_eq!(keys(&server), "jobs kept");
        assert_eq!(flat(&server.connect().run("LRANGE jobs 0 -1")), jobs);
    }
}

#[test]
fn a_position_without_units_is_undone_only_if_it_is_narrowed_or_confirmed() {
    let server = start_on_sample();
    let (port, printed) = (server.port(), log_at(server.port(), &[]));
    let positions: Vec<_> = printed
        .lines()
        .filter_map(|it| it.split(' ').nth(1))
        .collect();
    let shared = positions.windows(2).rfind(|it| it[0] == it[1]).unwrap()[0];
    let refused = undo(port, &[shared, "--yes"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("several clients"),
        "{refused:?}"
    );
    assert!(
        undo(port, &[shared, "--dry-run"])
            .stdout
            .contains("several clients")
    );
    for flags in [
        &[shared, "--match", "*"][..],
        &[&format!("{shared}..{shared}")],
    ] {
        let ended = undo(port, &[flags, &["--yes"]].concat());
        assert!(matches!(ended.code, Some(0 | 4)), "{ended:?}");
    }
    let unnamed = run_kevy(&["log", "--port", &port.to_string(), "--client", "x"], &[]);
    assert!(
        unnamed.stderr.contains("does not name the clients"),
        "{unnamed:?}"
    );
}
