//! The shared state of RDB saves, and the host's interface to the data directory.

use super::{Durability, SaveKind, SaveReport};
use crate::base::{Env, ShardConfig};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use parking_lot::Mutex;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const SAVE_FAILS: ErrorReply = ErrorReply::text(
    "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands that may modify the \
     data set are disabled, because this instance is configured to report errors during writes if RDB snapshotting fails \
     (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB error.",
);

/// A marker file that exists while a new log is being created. Log files that `kevy.layout` does not list are then leftovers of that
/// attempt, and no sign of lost data.
pub const UNFINISHED_FILE: &str = "kevy.importing";
/// A marker file that records that the log was switched on at run time. The next start loads the log even if `appendonly` is off.
/// The file is not empty if replication has used the log, which the next start then leaves on.
pub const SWITCHED_FILE: &str = "kevy.switched";

/// Access to the data directory, for a server that may start to persist at run time. Without it the server cannot save
/// an RDB file or switch its log on and off.
pub trait DataDirectory: Debug + Send + Sync {
    /// The name of the RDB file that is saved.
    fn dump_file(&self) -> &str;

    /// Whether saves write that file beside the log: it exists, or the configuration asks for it.
    fn wants_dump(&self) -> bool;

    /// The absolute path of the directory.
    fn absolute_path(&self) -> String;

    /// Records that replication uses the log, so that a restart keeps it on. Only the log tells replicas that no data was lost.
    fn note_replication(&self);

    /// Makes the log count as newer than any RDB file that has been written so far, so that no start prefers such a file to it.
    ///
    /// # Errors
    /// A message for the operator if the directory cannot be changed.
    fn mark_log_as_newest(&self) -> Result<(), String>;

    /// Locks the directory for this process if necessary, and lists it. After success, any log in the directory is safe to replace: it
    /// holds nothing that the server has not loaded.
    ///
    /// # Errors
    /// A message for the operator if the directory cannot be used.
    fn claim(&self) -> Result<Listing, String>;
}

/// The contents of a data directory.
#[derive(Debug)]
pub struct Listing {
    /// The names of its files.
    pub names: Vec<String>,
    /// The generation of log files that the layout file names, if there is a layout file.
    pub generation: Option<u64>,
}

/// The shared state of RDB saves, which shard 0 maintains.
#[derive(Debug)]
pub(crate) struct Saving {
    pub(crate) directory: OnceLock<Arc<dyn DataDirectory>>,
    /// The log is on and complete, so a restart would load it.
    pub(crate) is_logged: AtomicBool,
    /// The result of [`DataDirectory::wants_dump`] when the directory was last looked at.
    wants_dump: AtomicBool,
    pub(crate) status: Mutex<SaveStatus>,
}

/// The status of RDB saves.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SaveStatus {
    /// The time of the last complete save in Unix seconds; initially the start of the process.
    pub(crate) last_save_seconds: i64,
    /// The total change count of all stores at the last save.
    pub(crate) changes_saved: u64,
    pub(crate) saves: u64,
    pub(crate) has_failed: bool,
    pub(crate) last_took: Option<Duration>,
    pub(crate) running_since: Option<Instant>,
}

impl Saving {
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self {
            is_logged: config.has_log().into(),
            status: Mutex::new(SaveStatus {
                last_save_seconds: config.now.unix.0 / 1000,
                ..SaveStatus::default()
            }),
            directory: OnceLock::new(),
            wants_dump: false.into(),
        }
    }
}

impl Durability {
    pub(crate) fn saving(&self) -> &Saving {
        &self.shared.saving
    }

    /// Whether the log is off, so that saves write an RDB file.
    pub(crate) fn saves_dumps(&self) -> bool {
        let saving = self.saving();
        saving.directory.get().is_some() && !saving.is_logged.load(SeqCst)
    }

    /// Whether saves write the RDB file. With the log on they do so only where a backup script may rely on it.
    pub(crate) fn keeps_dump(&self) -> bool {
        self.saves_dumps() || self.saving().wants_dump.load(SeqCst)
    }

    /// Updates [`Durability::keeps_dump`] from the directory.
    pub(crate) fn look_for_dump(&self) {
        let saving = self.saving();
        let wants_dump = saving.directory.get().is_some_and(|it| it.wants_dump());
        saving.wants_dump.store(wants_dump, SeqCst);
    }

    /// Whether the data depends on the RDB file that is saved at `save` points and at shutdown.
    pub(crate) fn has_save_points(&self, env: &Env) -> bool {
        !env.settings().persistence.save.is_empty() && self.saves_dumps()
    }

    /// The error for writes while RDB saves are failing (`stop-writes-on-bgsave-error`).
    pub(crate) fn failed_save_error(&self, env: &Env) -> Option<ErrorReply> {
        let saving = self.saving();
        let has_failed = self.has_save_points(env) && saving.status.lock().has_failed;
        (has_failed && env.settings().persistence.stop_writes_on_bgsave_error).then_some(SAVE_FAILS)
    }

    /// The data for `INFO` and `LASTSAVE` while saves write the RDB file. `changes` is the total change count of all stores.
    pub(crate) fn dump_report(&self, env: &Env, changes: u64) -> SaveReport {
        let status = *self.saving().status.lock();
        let running = |since| (SaveKind::Save, env.now().monotonic.saturating_since(since));
        SaveReport {
            last_save_seconds: status.last_save_seconds,
            saves: status.saves,
            last_save_failed: status.has_failed,
            last_save_took: status.last_took,
            changes_since: changes.saturating_sub(status.changes_saved),
            running: status.running_since.map(running),
            ..SaveReport::default()
        }
    }
}
