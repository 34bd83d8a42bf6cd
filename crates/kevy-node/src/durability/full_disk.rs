//! A start on a full disk: the data is in memory, but the log cannot be opened.
//!
//! Loading stays unfinished and retries, so nothing is logged or replicated before the outcome of recovery is durable.
//! Meanwhile clients can read, and writes get `-MISCONF`.

use super::Durability;
use crate::base::Env;
use kevy_log::DiskFault;
use kevy_proto::replication::Position;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The progress of startup, which all shards share.
#[derive(Debug, Default)]
pub(crate) struct Startup {
    /// The data is loaded and durable, and clients may read it.
    is_readable: AtomicBool,
    /// The first write that failed for lack of room.
    fault: OnceLock<DiskFault>,
}

impl Startup {
    /// Records that the data is loaded, and decides whether it may be read before the log is open. `position` is its replication position.
    pub(super) fn note_loaded(&self, env: &Env, position: Option<&Position>) {
        let is_readable = if env.starts_as_replica() {
            position.is_some_and(|position| !position.history.is_unknown())
                && env.settings().replication.replica_max_staleness_ms == 0
                && env.settings().replication.replica_serve_stale_data
        } else {
            // With scopes, reads must wait too: which member owns each key prefix is known only once the log is open.
            !env.has_scopes()
        };
        self.is_readable.store(is_readable, Ordering::Release);
    }
}

impl Durability {
    /// Sets the maximum file size. Must be called before the first event-loop iteration.
    pub(crate) fn limit_files(&mut self, largest_bytes: u64) {
        self.largest_file_bytes = largest_bytes;
        if let Some(loading) = &mut self.loading {
            loading.largest_file_bytes = largest_bytes;
        }
    }

    /// The disk fault that blocks startup. `None` unless clients may read the data meanwhile.
    #[inline]
    pub(crate) fn startup_fault(&self) -> Option<&DiskFault> {
        self.start.as_ref()?;
        let Startup { is_readable, fault } = &self.shared.startup;
        fault.get().filter(|_| is_readable.load(Ordering::Acquire))
    }

    /// Records and logs the first out-of-space error during startup.
    pub(crate) fn note_startup_fault(&self, env: &Env, fault: &DiskFault) {
        if self.is_starting()
            && fault.is_lack_of_room()
            && self.shared.startup.fault.set(fault.clone()).is_ok()
        {
            tracing::error!(
                "Cannot open the log in {}: {fault}. {}; writes and replication begin once there is room",
                env.settings().server.dir,
                fault.remedy()
            );
        }
    }
}
