//! Restores that must choose between the logs of several servers in a backup.

use super::*;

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

    let exported = run_kevy(
        &[
            "export",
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
    let (mut node, parent) = (
        kevy_tests::replicas::Node::standalone(2, ""),
        TempDir::new().unwrap(),
    );
    let (directory, backup) = (
        node.server().directory().to_owned(),
        parent.path().join("backup"),
    );
    node.connect().run("SET old v");
    node.stop();
    let image = ["log", "manifest"].map(|extension| files(&directory, extension));
    node.start_again();
    let _process = follow(&backup, node.port(), &[]);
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
