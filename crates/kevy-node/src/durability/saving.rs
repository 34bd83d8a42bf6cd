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

/// While this file is in a directory, files of shards that no layout names are unfinished work and not lost data.
#[doc(hidden)]
pub const UNFINISHED_FILE: &str = "kevy.importing";
/// This file says that the log was switched on while a server ran, so a start without a log loads it.
#[doc(hidden)]
pub const SWITCHED_FILE: &str = "kevy.switched";

/// The data directory, for a server that may begin to write while it runs. Without one it cannot save or switch its log.
#[doc(hidden)]
pub trait DataDirectory: Debug + Send + Sync {
    /// The name of the RDB file that is saved.
    fn dump_file(&self) -> &str;

    /// Locks the directory for this process if necessary, and lists it. Any log that remains in it holds nothing that
    /// the server has not loaded.
    ///
    /// # Errors
    /// Why it cannot be used, for the operator.
    fn claim(&self) -> Result<Listing, String>;
}

/// What a data directory holds.
#[doc(hidden)]
#[derive(Debug)]
pub struct Listing {
    /// The names of its files.
    pub names: Vec<String>,
    /// The generation that its layout names, if it has one.
    pub generation: Option<u64>,
}

/// The shared state of RDB saves, which shard 0 maintains.
#[derive(Debug)]
pub(crate) struct Saving {
    pub(crate) directory: OnceLock<Arc<dyn DataDirectory>>,
    /// Every shard has a log, and a start would load them.
    pub(crate) is_logged: AtomicBool,
    pub(crate) status: Mutex<SaveStatus>,
}

/// How saves of the RDB file have gone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SaveStatus {
    /// When the data was last on disk as a whole, in Unix seconds; at first the start of the process.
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
            is_logged: config.journal.is_some().into(),
            status: Mutex::new(SaveStatus {
                last_save_seconds: config.now.unix.0 / 1000,
                ..SaveStatus::default()
            }),
            directory: OnceLock::new(),
        }
    }
}

impl Durability {
    pub(crate) fn saving(&self) -> &Saving {
        &self.shared.saving
    }

    /// Whether the data is kept in an RDB file, if at all.
    pub(crate) fn saves_dumps(&self) -> bool {
        let saving = self.saving();
        saving.directory.get().is_some() && !saving.is_logged.load(SeqCst)
    }

    /// Whether the data is kept in an RDB file by save points, and so at a shutdown.
    pub(crate) fn has_save_points(&self, env: &Env) -> bool {
        !env.settings().persistence.save.is_empty() && self.saves_dumps()
    }

    /// Why writes are refused because saves fail, if they are.
    pub(crate) fn failed_save_error(&self, env: &Env) -> Option<ErrorReply> {
        let saving = self.saving();
        let has_failed = self.has_save_points(env) && saving.status.lock().has_failed;
        (has_failed && env.settings().persistence.stop_writes_on_bgsave_error).then_some(SAVE_FAILS)
    }

    /// What `INFO` and `LASTSAVE` tell without a log, given the changes that all stores have counted.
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
