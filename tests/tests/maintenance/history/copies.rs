//! Restores from copies of a backup that only add and update files, and from directories that end early.

use super::*;
use kevy_proto::log::{SEGMENT_HEADER_BYTES, SegmentHeader, checksum, decode_frame};
use std::process::Command;

/// Commands for carrying a backup away, without their source and target. The last is for a write-once bucket.
const TOOLS: [&str; 4] = [
    "rclone copy --local-no-check-updated --ignore-size --exclude *.tmp --exclude kevy.progress",
    "rsync -a --exclude *.tmp --exclude kevy.progress",
    "rsync -a",
    "rclone copy --ignore-existing",
];

/// Writes a key, and waits until the backup has it.
fn write(server: &Server, backup: &Path, key: &str) {
    server.connect().run(&format!("SET {key} 1"));
    poll(|| {
        run_kevy(&["log", text(backup), "--match", key], &[])
            .stdout
            .contains(key)
            .then_some(())
    })
    .expect("it is copied");
}

fn latest(directory: &Path) -> (String, String) {
    let target = TempDir::new().expect("a directory");
    let ended = restore(
        directory,
        &["--until", "latest", "--dir", text(target.path())],
    );
    assert_eq!(ended.code, Some(0), "{ended:?}");
    (
        keys(&Spec::threads(1).durable().start_in(target)),
        ended.stderr,
    )
}

/// Closes the backup's last segment, as each minute of writes does, and waits until that is compressed.
fn close_segment(server: &Server, backup: &Path) {
    let open: Vec<_> = files(backup, "log").into_keys().collect();
    server.connect().run("SAVE");
    poll(|| open.iter().all(|path| !path.exists()).then_some(())).expect("it is compressed");
}

#[test]
fn a_backup_is_restored_from_a_copy_that_was_updated_without_deletions() {
    let (server, parent) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let (backup, copy) = (parent.path().join("backup"), |at: usize| {
        parent.path().join(at.to_string())
    });
    let _process = follow(&backup, server.port(), &[]);
    let carry = || {
        for (at, line) in TOOLS.iter().enumerate() {
            let words: Vec<_> = line.split(' ').collect();
            let mut command = Command::new(words[0]);
            command.args(&words[1..]).arg(backup.join("")).arg(copy(at));
            // A file can be replaced while the tool runs.
            poll(|| {
                command
                    .output()
                    .expect("the tool is installed")
                    .status
                    .success()
                    .then_some(())
            })
            .unwrap();
        }
    };
    write(&server, &backup, "a");
    carry();
    write(&server, &backup, "b");
    close_segment(&server, &backup);
    write(&server, &backup, "c");
    carry();
    for (at, tool) in TOOLS.iter().enumerate() {
        assert_eq!(latest(&copy(at)).0, "a b c", "{tool}");
    }
}

#[test]
fn the_commands_of_the_manual_update_the_copy_of_a_backup_that_grows_meanwhile() {
    let page = fs::read_to_string(kevy_tests::binary::repository().join("docs/BACKUP.md")).unwrap();
    let blocks = page
        .split("```")
        .filter_map(|part| part.strip_prefix("sh\n"));
    let scripts: Vec<_> = blocks
        .filter(|block| block.contains("kevy.progress"))
        .collect();
    assert_eq!(scripts.len(), 2);
    for script in scripts {
        let (server, parent) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
        let backup = parent.path().join("backup");
        let _process = follow(&backup, server.port(), &[]);
        let carry = |limit: &str| {
            // The slow link makes the segment grow while it is copied.
            let script = script.replace(
                "--exclude kevy",
                &format!("--bwlimit {limit} --exclude kevy"),
            );
            let ended = Command::new("sh")
                .args(["-c", &script])
                // A failed attempt deletes the segment from the copy, and a retry would hide that.
                .env("RCLONE_RETRIES", "1")
                .current_dir(&parent)
                .output()
                .unwrap();
            assert!(ended.status.success(), "{ended:?}");
        };
        let mut client = server.connect();
        client.ask(&["SET", "a", &"x".repeat(3_000_000)]);
        write(&server, &backup, "b");
        carry("0");
        write(&server, &backup, "c");
        std::thread::scope(|scope| {
            let copying = scope.spawn(|| carry("2M"));
            while !copying.is_finished() {
                client.run("INCR b");
            }
        });
        assert_eq!(latest(&parent.path().join("copy")).0, "a b c", "{script}");
    }
}

#[test]
fn an_unfinished_copy_of_a_backup_is_restored_up_to_its_first_missing_segment_with_a_warning() {
    let (server, parent) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let backup = parent.path().join("backup");
    let process = follow(&backup, server.port(), &[]);
    write(&server, &backup, "a");
    let (path, bytes) = files(&backup, "log").pop_last().unwrap();
    write(&server, &backup, "b");
    close_segment(&server, &backup);
    write(&server, &backup, "c");
    drop(process);
    // The copy has the segment as it was in the middle of a frame, and lacks its final form.
    fs::remove_file(path.with_extension("log.zst")).unwrap();
    fs::write(path, [&bytes[..], &[7; 9]].concat()).unwrap();
    fs::remove_file(backup.join("kevy.backup")).unwrap();
    let (keys, said) = latest(&backup);
    assert!(
        keys == "a" && said.contains("is missing") && said.contains("where the source ends"),
        "{keys}: {said}"
    );
    assert_eq!(run_kevy(&["check", text(&backup)], &[]).code, Some(1));
}

#[test]
fn a_copy_of_a_backup_with_half_a_segment_is_restored_as_if_that_had_not_been_copied() {
    let (server, parent) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let backup = parent.path().join("backup");
    let process = follow(&backup, server.port(), &[]);
    write(&server, &backup, "a");
    let (growing, beginning) = files(&backup, "log").pop_last().unwrap();
    write(&server, &backup, "b");
    close_segment(&server, &backup);
    write(&server, &backup, "c");
    drop(process);
    let path = growing.with_extension("log.zst");
    let whole = fs::read(&path).unwrap();
    fs::write(growing, beginning).unwrap();
    for length in [0, 10, 24, whole.len() - 1] {
        fs::write(&path, &whole[..length]).unwrap();
        let (keys, said) = latest(&backup);
        assert!(
            keys == "a" && said.contains("lacks its end"),
            "{length} bytes, {keys}: {said}"
        );
        assert_eq!(run_kevy(&["check", text(&backup)], &[]).code, Some(1));
    }
}

#[test]
fn a_copy_of_a_backup_with_half_of_its_newest_snapshot_is_restored_from_the_track_before() {
    let (server, parent) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let backup = parent.path().join("backup");
    let process = follow(&backup, server.port(), &[]);
    write(&server, &backup, "a");
    drop(process);
    let (snapshot, whole) = files(&backup, "kept").pop_last().unwrap();
    let older = snapshot.parent().unwrap();
    // The newer track is a copy of the older one under a later name.
    let newer = backup.join(
        older
            .file_name()
            .unwrap()
            .to_str()
            .unwrap()
            .replacen("track-", "track-9", 1),
    );
    assert!(
        Command::new("cp")
            .arg("-r")
            .arg(older)
            .arg(&newer)
            .status()
            .unwrap()
            .success()
    );
    let path = newer.join(snapshot.file_name().unwrap());
    for length in [Some(0), Some(20), Some(whole.len() - 1), None] {
        match length {
            Some(length) => fs::write(&path, &whole[..length]).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let (keys, said) = latest(&backup);
        assert!(
            keys == "a" && said.contains("its snapshot is missing or lacks its end"),
            "{length:?}, {keys}: {said}"
        );
    }
}

#[test]
fn the_latest_write_is_restored_although_it_shares_its_millisecond_with_the_last_check() {
    let (server, backup) = (Spec::threads(1).durable().start(), TempDir::new().unwrap());
    let process = follow(backup.path(), server.port(), &[]);
    write(&server, backup.path(), "a");
    write(&server, backup.path(), "b");
    drop(process);
    let (path, segment) = files(backup.path(), "log").pop_last().expect("a segment");
    let (mut position, mut time) = (SegmentHeader::decode(&segment).unwrap().position, 0);
    let mut rest = &segment[SEGMENT_HEADER_BYTES..];
    while let Ok(frame) = decode_frame(rest, position) {
        (position, time) = (position + frame.len_bytes() as u64, frame.time());
        rest = &rest[frame.len_bytes()..];
    }
    let text = format!("kevy progress 1\ntime {} position {position}\n", time - 1);
    let text = format!("{text}crc32c {:08x}\n", checksum(text.as_bytes()));
    fs::write(path.with_file_name("kevy.progress"), text).unwrap();
    assert_eq!(latest(backup.path()).0, keys(&server));
}

#[test]
fn a_restore_to_a_time_after_the_end_of_a_log_says_where_that_ends() {
    let server = Spec::threads(1).durable().start();
    server.connect().run("SET a 1");
    let early = now();
    server.connect().run("SET b 1");
    let (_, directory) = server.stop(Signal::KILL);
    let said = |time: &str| restore(directory.path(), &["--until", time, "--commands", "-"]).stderr;
    let end = log(directory.path(), &["--match", "b"]);
    let end = end.split(' ').next().unwrap();
    assert!(said(&now()).contains(&format!("ends at {end}, and its server may have been down")));
    assert!(said("latest").contains(&format!("keys of {end}, where the source ends")));
    assert!(!said(&early).contains("warning") && !said("latest").contains("warning"));
}

#[test]
fn reading_beside_a_server_that_takes_snapshots_finds_no_damage() {
    let server = Spec::threads(2).durable().start();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| (0..40).for_each(|_| _ = log(server.directory(), &[])));
        let mut client = server.connect();
        for _ in (0..400).take_while(|_| !reader.is_finished()) {
            client.run("INCR n");
            client.run("SAVE");
        }
    });
}

#[test]
fn the_log_escapes_every_control_character_in_json_too() {
    let server = Spec::threads(1).durable().start();
    server
        .connect()
        .ask(&["SET", "k", "\u{7f}\u{9b}\u{202e}'\u{e9}"]);
    assert!(log(server.directory(), &["--json"]).contains("\"\\u007f\\u009b\\u202e'\u{e9}\""));
}
