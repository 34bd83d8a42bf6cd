//! The files that kevy creates are private to their user, and one that it replaces keeps its access.

use kevy_embedded::{Config, Store};
use kevy_tests::process::{Process, Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Spec, bare_kevy, run_kevy};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Everything below `directory`.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let own = directory.read_dir().into_iter().flatten().flatten();
    own.flat_map(|entry| [entries(&entry.path()), vec![entry.path()]].concat())
        .collect()
}

/// Checks everything below `directory`, except for the output of the test's processes.
fn assert_private(directory: &Path, is_of_kevy: impl Fn(&str) -> bool) {
    let mut all = entries(directory);
    all.retain(|path| is_of_kevy(&path.file_name().expect("a name").to_string_lossy()));
    assert!(all.len() > 2, "{all:?}");
    all.retain(|path| fs::metadata(path).is_ok_and(|file| file.mode() & 0o077 != 0));
    assert_eq!(all, [] as [PathBuf; 0]);
}

#[test]
fn the_files_of_a_server_and_of_the_tools_are_private() {
    // Without locked memory, the server does its file I/O without io_uring.
    for spec in [Spec::threads(2), Spec::threads(2).ulimit("-l 0")] {
        let (server, home) = (spec.durable().start(), TempDir::new().unwrap());
        let (mut client, port) = (server.connect(), server.port().to_string());
        for line in ["SET k 1", "SAVE", "SET k 2"] {
            assert_eq!(client.run(line), Reply::ok());
        }
        let (data, out) = (server.directory().to_owned(), home.path().join("out"));
        let has = |directory: &Path, end: &str| {
            let is_it = |path: &PathBuf| path.to_string_lossy().ends_with(end);
            entries(directory).iter().any(is_it).then_some(())
        };
        poll(|| has(&data, ".zst")).expect("the history is compressed");
        fs::create_dir(&out).unwrap();
        let run = |line: &str| {
            let line = line.replace("OUT", out.to_str().unwrap());
            let line = line.replace("DATA", data.to_str().unwrap());
            let ended = run_kevy(&line.split(' ').collect::<Vec<_>>(), &[]);
            assert_eq!(ended.code, Some(0), "{ended:?}");
            ended.stdout
        };
        let log = run("log DATA");
        let position = log.lines().last().unwrap().split(' ').nth(1).unwrap();
        run(&format!(
            "undo {position} --port {port} --yes --save OUT/undo.resp"
        ));
        run(&format!("backup --port {port} --rdb OUT/backup.rdb"));
        run(&format!("analyze --port {port} --html OUT/report.html"));
        let mut command = bare_kevy();
        command.args(["backup", "--port", &port, "--follow"]);
        command.arg(out.join("continuous"));
        let _follower = Process::spawn("backup", command, home.path());
        poll(|| has(&out, "kevy.progress")).expect("the backup has caught up");
        let (_, _directory) = server.stop(Signal::TERM);
        run("export --dir DATA --rdb OUT/export.rdb.gz");
        run("restore --from DATA --until latest --dir OUT/restored");
        run("restore --from DATA --until latest --commands OUT/commands.resp");
        run("import OUT/backup.rdb --dir OUT/imported");
        assert_private(&out, |_| true);
        assert_private(&data, |name| {
            name.contains("shard") || name == "kevy.layout"
        });
    }
}

#[test]
fn the_files_of_an_embedded_store_are_private() {
    let home = TempDir::new().unwrap();
    let store = Store::open(Config::default().with_persist(home.path().join("data"))).unwrap();
    store.set(b"k", b"v").unwrap();
    store.save_snapshot().unwrap();
    assert_private(home.path(), |_| true);
}

#[test]
fn a_new_rdb_file_is_private_and_a_replaced_one_keeps_its_mode_and_group() {
    for spec in [Spec::threads(1), Spec::threads(1).ulimit("-l 0")] {
        let server = spec.arg("--save").arg("3600 1").start();
        let path = server.directory().join("dump.rdb");
        let saved = || {
            assert_eq!(server.connect().run("SAVE"), Reply::ok());
            let file = fs::metadata(&path).expect("the RDB file");
            (file.mode() & 0o777, file.gid())
        };
        let (mode, own_group) = saved();
        assert_eq!(mode, 0o600);
        // Only root may choose any group.
        let group = chown(&path, None, Some(4711)).map_or(own_group, |()| 4711);
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert_eq!(saved(), (0o640, group));
    }
}
