//! `DEBUG RELOAD` and `DEBUG LOADAOF`, on shards whose files are in memory.

use super::*;
use crate::host::Disk;
use kevy_config::AppendFsync;
use kevy_log::at_once;
use kevy_log::memory_disk::MemoryDisk;
use kevy_log::{Opener, open_directory};
use kevy_proto::time::Instant;

/// Commands that create a key of every type.
const FILL: &str = "MSET a 1 b 2 c 3 d 4 e 5\r\nAPPEND text more\r\nRPUSH list a b c\r\nSADD set 1 2 3\r\nHSET hash f v g w\r\n\
                    HPEXPIREAT hash 9999999999999 FIELDS 1 g\r\nZADD zset 1 a 2 b\r\nXADD stream 1-1 f v\r\nXADD stream 2-1 f v\r\n\
                    XGROUP CREATE stream group 0\r\nXREADGROUP GROUP group me COUNT 1 STREAMS stream >\r\nSET dies x PXAT 9999999999999\r\n\
                    RENAME a moved\r\nDEL b";

/// A process with a log on an in-memory disk.
pub(super) struct Durable {
    pub(super) process: Process,
    pub(super) disk: MemoryDisk,
    millis: u64,
}

impl Durable {
    /// Starts a process on the files of `disk`, and waits until it serves clients.
    pub(super) fn start(shards: u16, fsync: AppendFsync, disk: MemoryDisk, run: u64) -> Self {
        Self::start_with(Settings::default(), shards, fsync, disk, run)
    }

    pub(super) fn start_with(
        settings: Settings,
        shards: u16,
        fsync: AppendFsync,
        disk: MemoryDisk,
        run: u64,
    ) -> Self {
        let mut durable = Self::loading(settings, shards, fsync, disk, run);
        durable.run();
        assert!(!durable.process.shards.iter().any(Shard::is_loading));
        durable
    }

    /// A process that has not read its files yet.
    pub(super) fn loading(
        settings: Settings,
        shards: u16,
        fsync: AppendFsync,
        disk: MemoryDisk,
        run: u64,
    ) -> Self {
        Self::with_fine_clock(settings, shards, fsync, disk, run, None)
    }

    pub(super) fn with_fine_clock(
        mut settings: Settings,
        shards: u16,
        fsync: AppendFsync,
        mut disk: MemoryDisk,
        run: u64,
        fine_clock: Option<fn() -> Instant>,
    ) -> Self {
        settings.server.threads = shards;
        settings.persistence.appendfsync = Some(fsync);
        let settings = Arc::new(settings);
        let opener = Opener {
            run,
            seed: run,
            now: Now::default(),
        };
        let journal = at_once(open_directory(&mut disk, &opener)).expect("it can be opened");
        let config = |id| ShardConfig {
            id: ShardId(id),
            settings: Arc::clone(&settings),
            seed: run + u64::from(id),
            process: crate::Process {
                fine_clock,
                ..Default::default()
            },
            now: Now::default(),
            journal: Some(journal.clone()),
            tuning: Tuning::default(),
            replication: ReplicationConfig::default(),
            election: None,
            scopes: None,
        };
        let mut process = Process::new(shards, run);
        process.shards = (0..shards)
            .map(|id| Shard::create(config(id), &GroupMemory::default()))
            .collect();
        Self {
            process,
            disk,
            millis: 0,
        }
    }

    /// Runs three seconds of simulated time.
    pub(super) fn run(&mut self) {
        for _ in 0..600 {
            self.turn();
        }
    }

    /// Runs one event-loop iteration of every shard, including disk operations and messages.
    pub(super) fn turn(&mut self) {
        self.turn_disks();
        self.process.settle();
        for shard in &self.process.shards {
            assert_eq!(shard.failure(), None);
        }
    }

    /// Advances the time and completes disk operations, but delivers no messages between shards.
    pub(super) fn turn_disks(&mut self) {
        self.turn_disks_after(5, true);
    }

    /// As [`Durable::turn_disks`], `millis` later. Unless the disk `works`, every operation fails.
    pub(super) fn turn_disks_after(&mut self, millis: u64, works: bool) {
        self.millis += millis;
        let now = Now {
            monotonic: Instant::from_nanos(self.millis * 1_000_000),
            unix: UnixMillis(1_700_000_000_000 + self.millis as i64),
        };
        for index in 0..self.process.shards.len() {
            self.process.shards[index].handle_time(now);
            while let Some(operation) = self.process.shards[index].poll_disk() {
                let result = if works {
                    at_once(self.disk.perform(&operation.file, operation.action))
                } else {
                    Err(std::io::Error::other("broken").into())
                };
                self.process.shards[index].handle_disk(operation.task, result);
            }
        }
    }

    /// Sends a request, runs the process for a few seconds, and returns the reply.
    pub(super) fn ask(&mut self, client: Client, request: &str) -> String {
        let at_once = self.process.ask(client, request);
        self.run();
        at_once + &self.received(client)
    }

    pub(super) fn received(&mut self, client: Client) -> String {
        let bytes = self.process.received.remove(&client).unwrap_or_default();
        String::from_utf8(bytes).expect("text")
    }
}

fn each(test: impl Fn(u16, AppendFsync)) {
    for shards in [1, 2, 3] {
        for fsync in [AppendFsync::Always, AppendFsync::Everysec, AppendFsync::No] {
            test(shards, fsync);
        }
    }
}

#[test]
fn debug_reload_and_debug_loadaof_restore_the_same_data() {
    each(|shards, fsync| {
        let mut durable = Durable::start(shards, fsync, MemoryDisk::default(), 1);
        let client = durable.process.connect(0, 0, ConnectionKind::Main);
        let other = durable.process.connect(shards - 1, 1, ConnectionKind::Main);
        let replies = durable.ask(client, FILL);
        assert!(!replies.contains("\r\n-"), "{replies}");
        let digest = durable.ask(client, "DEBUG DIGEST");
        for command in [
            "DEBUG LOADAOF",
            "DEBUG RELOAD",
            "DEBUG RELOAD NOSAVE",
            "DEBUG LOADAOF",
        ] {
            // Two clients request a reload, and a third sends a command before either has a reply.
            durable.process.send(other, b"DEBUG LOADAOF\r\n");
            durable
                .process
                .send(client, format!("{command}\r\nINCR count\r\n").as_bytes());
            durable
                .process
                .send(other, b"MSET x 1 y 2 z 3\r\nDEL x y z\r\n");
            durable.run();
            assert_eq!(durable.received(client), "+OK\r\n:1\r\n", "{command}");
            assert_eq!(durable.received(other), "+OK\r\n+OK\r\n:3\r\n", "{command}");
            assert_eq!(durable.ask(client, "DEL count"), ":1\r\n");
            assert_eq!(durable.ask(client, "DEBUG DIGEST"), digest, "{command}");
            durable.process.assert_nothing_is_left();
        }
        let disk = durable.disk;
        let mut durable = Durable::start(shards, fsync, disk, 2);
        let client = durable.process.connect(0, 0, ConnectionKind::Main);
        assert_eq!(durable.ask(client, "DEBUG DIGEST"), digest);
    });
}

#[test]
fn debug_loadaof_with_a_missing_or_corrupt_log_fails_and_changes_no_key() {
    let mut durable = Durable::start(2, AppendFsync::Everysec, MemoryDisk::default(), 1);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    durable.ask(client, FILL);
    let digest = durable.ask(client, "DEBUG DIGEST");
    let whole = durable.disk.clone();
    let logs = whole
        .files
        .iter()
        .filter(|(name, _)| name.rsplit('.').next() == Some("log"));
    for (name, bytes) in logs.filter(|(_, bytes)| bytes.len() > 64) {
        for damage in [None, Some(bytes.len() - 1)] {
            match damage {
                None => durable.disk.files.remove(name).map(|_| ()),
                Some(at) => durable.disk.files.get_mut(name).map(|file| file[at] ^= 1),
            };
            let reply = durable.ask(client, "DEBUG LOADAOF");
            let text = "-ERR Error trying to load the AOF files, check server logs.\r\n";
            assert_eq!(reply, text, "{name} {damage:?}");
            assert_eq!(durable.ask(client, "DEBUG DIGEST"), digest);
            durable.process.assert_nothing_is_left();
            durable.disk = whole.clone();
        }
    }
    assert_eq!(durable.ask(client, "DEBUG LOADAOF"), "+OK\r\n");
}

#[test]
fn debug_reload_is_refused_without_persistence_within_multi_or_with_an_unknown_option() {
    let mut process = Process::new(2, 1);
    let client = process.connect(0, 0, ConnectionKind::Main);
    let refused = process.ask(client, "DEBUG RELOAD");
    assert!(refused.contains("in memory only"), "{refused}");
    let refused = process.ask(client, "MULTI\r\nDEBUG RELOAD\r\nDISCARD");
    assert!(
        refused.contains("not allowed inside a transaction"),
        "{refused}"
    );
    let refused = process.ask(client, "DEBUG RELOAD EVERYTHING");
    assert!(refused.contains("MERGE, NOFLUSH and NOSAVE"), "{refused}");
}
