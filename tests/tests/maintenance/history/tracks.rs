//! Restores that must choose between the logs of several servers in a backup.

use super::*;
use kevy_tests::replicas::Node;

/// Starts a primary with a Unix socket, which unlike its port stays the same after a restart.
fn with_socket(start: fn(u16, &str) -> Node) -> (Node, TempDir) {
    let parent = TempDir::new().expect("a directory");
    let config = format!("[server]\nunixsocket = \"{}/socket\"", text(parent.path()));
    (start(2, &config), parent)
}

fn follow_socket(backup: &Path) -> Process {
    let mut command = bare_kevy();
    command
        .args(["backup", "--follow", text(backup), "--unixsocket"])
        .arg(backup.with_file_name("socket"));
    Process::spawn("backup", command, backup.parent().expect("it has one"))
}

#[test]
fn a_backup_covers_scopes_that_no_member_has_together() {
    let (mut members, parent) = (
        Members::start_with_scopes(3, 1, ("a:=a, b:=b, c:=c", ""), ""),
        TempDir::new().unwrap(),
    );
    for index in 0..3 {
        members.write(index, &format!("SET {}:1 v", Members::name(index)));
    }
    let backup = parent.path().join("backup");
    let _process = follow(&backup, members.port(0), &[]);
    members.write(members.writer_of("other"), "SET other v");
    now();
    members.connect(1).run("DEL b:1");
    assert_eq!(
        keys(&restored(&backup, &["--until", &now()])),
        "a:1 c:1 other"
    );
    let line = log(&backup, &["--command", "del", "--match", "b:*"]);
    assert_eq!(
        keys(&restored(
            &backup,
            &["--before", line.split(' ').nth(1).unwrap()]
        )),
        "a:1 b:1 c:1 other"
    );

    // The log of a member that is down ends before the others.
    members.kill(2);
    members.write(0, "SET a:2 v");
    poll(|| {
        keys(&restored(&backup, &["--until", "latest"]))
            .contains("a:2")
            .then_some(())
    })
    .unwrap();
    assert_eq!(
        keys(&restored(&backup, &["--until", "latest"])),
        "a:1 a:2 c:1 other"
    );

    let (directory, file) = (text(members.directory(2)), parent.path().join("part.rdb"));
    let export = ["export", "--dir", directory];
    let restore = ["restore", "--from", directory, "--until", "latest"];
    for command in [&export[..], &restore] {
        let command = [command, &["--rdb", text(&file)]].concat();
        let refused = run_kevy(&command, &[]);
        assert!(refused.stderr.contains("--allow-partial"), "{refused:?}");
        assert_eq!((refused.code, file.exists()), (Some(1), false));
        let taken = run_kevy(&[&command[..], &["--allow-partial"]].concat(), &[]);
        assert_eq!(taken.code, Some(0), "{taken:?}");
        fs::remove_file(&file).unwrap();
    }
    let exported = run_kevy(
        &[
            "export",
            "--allow-partial",
            "--dir",
            text(members.directory(2)),
            "--rdb",
            "out.rdb",
        ],
        &[],
    );
    assert!(
        exported.stderr.contains("no complete copy of scope 'a:'")
            && !exported.stderr.contains("'c:'"),
        "{exported:?}"
    );
}

#[test]
fn a_restart_from_an_older_directory_does_not_hide_later_writes_in_the_backup() {
    let (mut node, parent) = with_socket(Node::standalone);
    let (directory, backup) = (
        node.server().directory().to_owned(),
        parent.path().join("backup"),
    );
    node.connect().run("SET old v");
    node.stop();
    let image = ["log", "manifest"].map(|extension| files(&directory, extension));
    node.start_again();
    let _process = follow_socket(&backup);
    node.connect().run("SET new v");
    let time = now();
    assert_eq!(keys(&restored(&backup, &["--until", &time])), "new old");

    node.stop();
    for (path, bytes) in image.iter().flatten() {
        fs::write(path, bytes).unwrap();
    }
    node.start_again();
    assert_eq!(keys(&restored(&backup, &["--until", &now()])), "old");
    assert_eq!(keys(&restored(&backup, &["--until", &time])), "new old");
}

#[test]
fn the_log_of_a_failed_writer_is_preferred_to_that_of_a_follower_that_had_lagged() {
    let mut members = Members::start_with_scopes(3, 1, ("a:=c", ""), "");
    let parent = TempDir::new().unwrap();
    let backup = parent.path().join("backup");
    members.write(2, "SET a:1 v");
    let _process = follow(&backup, members.port(0), &[]);
    restored(&backup, &["--until", &now()]);
    members.await_reply(1, "GET a:1", |reply| *reply == Reply::bulk("v"));
    // Only `b` follows the scope from here on, and it misses the next write.
    members.kill(0);
    members.set_scopes("a:=c", "follow = \"none\"");
    members.start_again(0);
    members.kill(1);
    members.write(2, "SET a:2 v");
    poll(|| log(&backup, &[]).contains("a:2").then_some(())).unwrap();
    restored(&backup, &["--until", &now()]);
    members.kill(2);
    members.set_scopes("a:=c", "");
    members.start_again(1);
    for time in [&now(), "latest"] {
        assert_eq!(
            keys(&restored(&backup, &["--until", time, "--match", "a:*"])),
            "a:1 a:2"
        );
    }
}

#[test]
fn a_backup_returns_to_its_server_after_a_replica_has_stood_in() {
    let (mut primary, parent) = with_socket(Node::primary);
    let (replica, backup) = (Node::replica_of(&primary, ""), parent.path().join("backup"));
    replica.await_info("master_link_status", "up");
    let _process = follow_socket(&backup);
    restored(&backup, &["--until", &now()]);
    let write = |node: &Node, key: &str| {
        node.connect().ask(&["SET", key, "v"]);
        poll(|| log(&backup, &[]).contains(key).then_some(())).expect(key);
    };
    primary.stop();
    replica.connect().run("REPLICAOF NO ONE");
    write(&replica, "meanwhile");
    primary.start_again();
    write(&primary, "returned");
    write(&replica, "diverged");
}

/// Waits until the tracks of all three members are complete up to now.
fn await_tracks(backup: &Path) {
    poll(|| (files(backup, "progress").len() >= 3).then_some(())).expect("all are followed");
    let time = now();
    let is_complete = || {
        let ended = restore(backup, &["--until", &time, "--rdb", "out.rdb"]);
        ended.code == Some(0) && !ended.stderr.contains("ends at")
    };
    poll(|| is_complete().then_some(())).expect("all members are up");
}

/// Waits until the track of `member` has the removal of `key`, and returns its position.
fn removal_at(backup: &Path, member: &str, key: &str) -> String {
    let find = || {
        let lines = run_kevy(
            &["log", text(backup), "--command", "del", "--match", key],
            &[],
        )
        .stdout;
        lines
            .split(' ')
            .find(|word| word.contains(&format!("-{member}:")))
            .map(String::from)
    };
    poll(find).expect(member)
}

#[test]
fn a_position_of_a_member_that_lagged_stands_for_the_moment_of_the_write() {
    let mut members = Members::start_with_scopes(3, 1, ("a:=a, aa:=a, b:=b", ""), "");
    let parent = TempDir::new().unwrap();
    let backup = parent.path().join("backup");
    for (writer, key) in [(0, "a:1"), (0, "aa:1"), (1, "b:1")] {
        members.write(writer, &format!("SET {key} v"));
        members.await_reply(2, &format!("GET {key}"), |reply| *reply == Reply::bulk("v"));
    }
    let _process = follow(&backup, members.port(0), &[]);
    members.kill(2);
    members.write(1, "SET b:earlier v");
    now();
    members.write(0, "SET aa:earlier v");
    members.await_reply(0, "DEL a:1 aa:1", |reply| *reply == Reply::Integer(2));
    members.write(0, "SET aa:later v");
    members.write(1, "SET b:later v");
    members.start_again(2);
    await_tracks(&backup);
    for (member, key) in [("a", "a:1"), ("c", "a:1"), ("c", "aa:1")] {
        let position = removal_at(&backup, member, key);
        assert_eq!(
            keys(&restored(
                &backup,
                &["--before", &position, "--match", "*:*"]
            )),
            "a:1 aa:1 aa:earlier b:1 b:earlier"
        );
    }
}

#[test]
fn indexes_are_not_restored_from_a_member_that_was_stalled() {
    let members = Members::start_with_scopes(3, 1, ("b:=b", ""), "");
    let parent = TempDir::new().unwrap();
    let backup = parent.path().join("backup");
    members.write(1, "SET b:1 v");
    let _process = follow(&backup, members.port(0), &[]);
    await_tracks(&backup);
    members.signal(2, Signal::STOP);
    now();
    members.write(1, "FT.CREATE new PREFIX 1 b: SCHEMA t TAG");
    members.await_reply(0, "FT._LIST", |reply| reply.items().len() == 1);
    let time = now();
    members.signal(2, Signal::CONT);
    await_tracks(&backup);
    let indexes = restored(&backup, &["--until", &time])
        .connect()
        .run("FT._LIST");
    assert_eq!(indexes.items().len(), 1);
}

#[test]
fn a_backup_names_a_switch_of_the_log_as_a_cause_of_its_gap() {
    let (server, home) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let (mut client, backup) = (server.connect(), home.path().join("backup"));
    let follower = follow(&backup, server.port(), &[]);
    poll(|| follower.stderr().contains("began").then_some(())).unwrap();
    for line in [
        "CONFIG SET appendonly no",
        "SET unlogged 1",
        "CONFIG SET appendonly yes",
    ] {
        assert_eq!(client.run(line), Reply::ok());
    }
    poll(|| (follower.stderr().matches("began").count() == 2).then_some(())).unwrap();
    assert!(
        follower
            .stderr()
            .contains("Its log was switched off and on")
    );
    assert_eq!(keys(&restored(&backup, &["--until", "latest"])), "unlogged");
}
