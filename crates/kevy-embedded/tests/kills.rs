//! A write that has returned survives a kill of the process. The test runs itself as the process that is killed.

use kevy_embedded::{AppendFsync, Config, KevyResult, Store};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

const DIRECTORY: &str = "KEVY_TEST_VICTIM_DIRECTORY";
const NEVER_SYNCS: &str = "KEVY_TEST_VICTIM_NEVER_SYNCS";

/// Writes in a loop, and prints each write's keys after it returns. Panics once the parent process closes the pipe.
fn write_for_ever(store: &Store, writer: usize) {
    for n in 0..u64::MAX {
        let keys: Vec<String> = (0..=writer)
            .map(|part| format!("{writer}:{n}:{part}"))
            .collect();
        let pairs: Vec<(&[u8], &[u8])> =
            keys.iter().map(|key| (key.as_bytes(), &b"v"[..])).collect();
        store.mset(&pairs).expect("the disk works");
        println!("written {}", keys.join(" "));
        if writer == 0 && n == 100 {
            store.save_snapshot().expect("the disk works");
        }
    }
}

#[test]
fn sigkill_loses_no_acknowledged_write_under_appendfsync_everysec_or_no() -> KevyResult<()> {
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        let policy =
            std::env::var_os(NEVER_SYNCS).map_or(AppendFsync::EverySecond, |_| AppendFsync::Never);
        let store = &Store::open(
            Config::default()
                .with_persist(directory)
                .with_shards(4)
                .with_appendfsync(policy),
        )?;
        std::thread::scope(|scope| {
            for writer in 0..3 {
                scope.spawn(move || write_for_ever(store, writer));
            }
        });
        return Ok(());
    }
    for round in 1..=20 {
        let directory = tempfile::tempdir()?;
        let mut victim = Command::new(std::env::current_exe()?)
            .arg("--nocapture")
            .env(DIRECTORY, directory.path())
            .envs((round % 2 == 0).then_some((NEVER_SYNCS, "1")))
            .stdout(Stdio::piped())
            .spawn()?;
        let mut output = BufReader::new(victim.stdout.take().expect("a pipe"))
            .lines()
            .map_while(Result::ok);
        let mut lines: Vec<String> = output.by_ref().take(round * 200).collect();
        victim.kill()?;
        assert_eq!(victim.wait()?.code(), None, "it ended by itself");
        lines.extend(output);
        let store = Store::open(Config::default().with_persist(&directory))?;
        let writes = lines
            .iter()
            .filter_map(|line| line.strip_prefix("written "));
        for key in writes.flat_map(str::split_whitespace) {
            assert!(
                store.get(key.as_bytes())?.is_some(),
                "{key} is lost: {:?}",
                store.open_report()
            );
        }
    }
    Ok(())
}
