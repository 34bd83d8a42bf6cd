//! Facts about the process and operating system hooks that the host gives a shard. All are optional, and a simulation has none.

use super::signals::ScriptSignals;
use kevy_config::LogLevel;
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Details of the process, for `INFO server`.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// Process id.
    pub id: u32,
    /// Identifies this run: 40 hex digits.
    pub run_id: String,
    /// Operating system, release and machine.
    pub os: String,
    /// The name of the I/O multiplexing API.
    pub multiplexing_api: String,
    /// Path of the program.
    pub executable: String,
    /// Path of the configuration file, empty without one.
    pub config_file: String,
    /// Reads the monotonic clock to time commands. A simulation has none, so its commands take no time.
    pub fine_clock: Option<fn() -> Instant>,
    /// Blocks the calling shard for `DEBUG SLEEP`. Without this hook the command returns at once.
    pub sleep: Option<fn(Duration)>,
    /// Rewrites the configuration file atomically (`CONFIG REWRITE`).
    pub rewrite_config: Option<RewriteConfig>,
    /// Reads the user and the system CPU time of the process.
    pub cpu_time: Option<fn() -> [Duration; 2]>,
    /// Reads the resident memory of the process, in bytes.
    pub resident_bytes: Option<fn() -> u64>,
    /// Memory of the machine, in bytes.
    pub machine_bytes: u64,
    /// Resident memory at startup, excluding the program's code, in bytes.
    pub startup_bytes: u64,
    /// Changes how much is logged (`CONFIG SET loglevel`).
    pub set_log_level: Option<fn(LogLevel)>,
    /// Reads how many more bytes fit into a directory.
    pub free_bytes: Option<fn(&str) -> Option<u64>>,
    /// The least size of the last snapshot that had no room on the disk, and when that was in Unix milliseconds. It outlasts a restart of
    /// the shards.
    pub declined_snapshot: Arc<parking_lot::Mutex<Option<(u64, i64)>>>,
    /// The registry of slow scripts, which all shards share.
    pub scripts: Arc<ScriptSignals>,
    /// The host is still importing or converting files when the shards start, and passes the result to shard 0.
    pub is_preparing: bool,
    /// How far the start has read its files.
    pub loading: Arc<LoadingProgress>,
}

/// The progress of the current pass over the files of a start. An import or a conversion is a pass of its own.
#[derive(Debug, Default)]
pub struct LoadingProgress {
    total_bytes: AtomicU64,
    done_bytes: AtomicU64,
}

impl LoadingProgress {
    /// Begins a pass over about `total_bytes`.
    pub fn begin(&self, total_bytes: u64) {
        self.done_bytes.store(0, Relaxed);
        self.total_bytes.store(total_bytes, Relaxed);
    }

    /// Records how much of the pass is done.
    pub fn reach(&self, done_bytes: u64) {
        self.done_bytes.store(done_bytes, Relaxed);
    }

    /// The bytes that are done, and the total.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        let done = self.done_bytes.load(Relaxed);
        (done, self.total_bytes.load(Relaxed).max(done))
    }
}

/// Reads the configuration file, passes its text to `edit`, and replaces the file with the result. After a crash the
/// file has either the old or the new text. If that `has_password`, the file must not be readable by every user.
///
/// If `edit` or the file system fails, the error is returned and the file is unchanged.
pub(crate) type RewriteConfig = fn(
    path: &str,
    has_password: bool,
    edit: &dyn Fn(&str) -> Result<String, String>,
) -> std::io::Result<()>;

impl Process {
    /// The user and the system CPU time, or zeros if the host does not report them.
    pub(crate) fn cpu_time(&self) -> [Duration; 2] {
        self.cpu_time.map(|read| read()).unwrap_or_default()
    }

    /// The resident memory, or zero if the host does not report it.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.resident_bytes.map_or(0, |read| read())
    }
}
