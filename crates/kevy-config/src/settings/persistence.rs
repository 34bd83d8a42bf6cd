//! The settings of the log, of snapshots and of the history.

use crate::configuration::REDIS_FILES;
use crate::{AppendFsync, SavePoint};

/// `[persistence]`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Persistence {
    /// Whether writes are logged to disk.
    pub aof: bool,
    /// When the log is synced to disk, if the user has chosen that. [`Persistence::fsync`] gives the policy in force.
    pub appendfsync: Option<AppendFsync>,
    /// The log growth that triggers a snapshot, as a percentage of the last snapshot's size; 0: never.
    pub auto_aof_rewrite_percentage: u32,
    /// The minimum log size for an automatic snapshot, in bytes.
    pub auto_aof_rewrite_min_size: u64,
    /// The save points at which additional snapshots are taken.
    pub save: Vec<SavePoint>,
    /// The Redis files in `dir` to import at the first start. Only one is loaded.
    pub redis_files: Vec<String>,
    /// Whether an append-only file of Redis is imported although its last command is incomplete.
    pub aof_load_truncated: bool,
    /// The longest unreadable end of an append-only file of Redis that is left out, in bytes.
    pub aof_load_corrupt_tail_max_size: u64,
    /// The RDB file in `dir` that a server without a log saves.
    pub dbfilename: String,
    /// `stop-writes-on-bgsave-error`.
    pub stop_writes_on_bgsave_error: bool,
    /// `scrub-rate`: how many bytes per second, over all shards, are read back from the log and snapshots to detect damage.
    pub scrub_rate: u64,
    /// `history-seconds`: how far back `kevy restore` can go. Superseded snapshots and log segments are kept for this long.
    pub history_seconds: u64,
    /// `history-max-size`: the disk space that the files kept for `kevy restore` may take, in bytes.
    pub history_max_size: u64,
    /// `history-pinned`.
    pub history_pinned: bool,
    /// `changes`: whether the server offers the change feed.
    pub changes: bool,
}

impl Default for Persistence {
    fn default() -> Self {
        Self {
            aof: true,
            appendfsync: None,
            auto_aof_rewrite_percentage: 100,
            auto_aof_rewrite_min_size: 64 << 20,
            save: Vec::new(),
            redis_files: REDIS_FILES.map(String::from).into(),
            aof_load_truncated: true,
            aof_load_corrupt_tail_max_size: 0,
            dbfilename: "dump.rdb".into(),
            stop_writes_on_bgsave_error: true,
            scrub_rate: 1024 * 1024,
            history_seconds: 3600,
            history_max_size: 0,
            history_pinned: false,
            changes: false,
        }
    }
}
