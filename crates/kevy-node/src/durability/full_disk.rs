//! A start on a full disk: the data is in memory, but the log cannot be opened.
//!
//! Loading stays unfinished and retries, so nothing is logged or replicated before the outcome of recovery is durable on
//! every shard. Meanwhile clients can read, and writes get `-MISCONF`.

use crate::command_table::{Found, Handler};
use crate::log::DiskFault;
use crate::settings::ReplicationRole;
use crate::shard::Shard;
use kevy_proto::command::Flags;
use kevy_proto::replication::Position;
use kevy_proto::resp::ErrorReply;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

const LOADING: ErrorReply = ErrorReply::text("LOADING Redis is loading the dataset in memory");

/// How far the shards of a process have come with their start.
#[derive(Debug, Default)]
pub(crate) struct Startup {
    /// Shards whose data is loaded, durable and fit to be read.
    readable: AtomicU16,
    /// The first write that failed for lack of room.
    fault: OnceLock<DiskFault>,
}

impl Shard {
    /// Before the first turn: no file may grow beyond this size.
    pub(crate) fn limit_files(&mut self, largest_bytes: u64) {
        if let Some(loading) = &mut self.loading {
            loading.largest_file_bytes = largest_bytes;
        }
    }

    /// Why the start cannot complete, if clients may read meanwhile.
    pub(crate) fn startup_fault(&self) -> Option<&DiskFault> {
        self.loading.as_ref()?;
        let Startup { readable, fault } = &self.shared.startup;
        fault
            .get()
            .filter(|_| readable.load(Ordering::Acquire) == self.shards())
    }

    /// Whether this node follows a primary once it has started.
    pub(crate) fn starts_as_replica(&self) -> bool {
        self.elects() || self.settings.replication.role == ReplicationRole::Replica
    }

    /// This shard's data is in memory. `position` is its place in the replication stream.
    pub(super) fn note_loaded(&self, position: Option<&Position>) {
        let is_readable = if self.starts_as_replica() {
            position.is_some_and(|position| !position.history.is_unknown())
                && self.settings.replication.replica_max_staleness_ms == 0
        } else {
            // An interrupted move of a scope is completed only once the log is open.
            !self.has_scopes()
        };
        self.shared
            .startup
            .readable
            .fetch_add(is_readable.into(), Ordering::Release);
    }

    /// An operation on a file has failed.
    pub(super) fn note_startup_fault(&self, fault: &DiskFault) {
        if self.loading.is_some()
            && fault.is_lack_of_room()
            && self.shared.startup.fault.set(fault.clone()).is_ok()
        {
            tracing::error!(
                "Cannot open the log in {}: {fault}. Free some space; writes and replication begin once there is room",
                self.settings.server.dir
            );
        }
    }

    /// Why a command cannot run before the start is complete, if it cannot.
    #[cold]
    pub(crate) fn refusal_while_loading(&self, found: Found) -> Option<ErrorReply> {
        let flags = found.handler.flags();
        if flags.contains(Flags::LOADING) {
            return None;
        }
        if self.startup_fault().is_none() {
            return Some(LOADING);
        }
        let needs_log = flags.contains(Flags::WRITE)
            || flags.contains(Flags::ADMIN)
            || matches!(found.handler, Handler::Node(row) if matches!(row.name, "wait" | "waitaof" | "repl.wait" | "repl.token"));
        self.write_refusal().filter(|_| needs_log)
    }
}
