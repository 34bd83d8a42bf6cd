//! Figures of the logs.

use super::Log;

/// What the files are like.
///
/// ```
/// use kevy_embedded::{Config, LogInfo, Store};
///
/// # let directory = tempfile::tempdir()?;
/// let store = Store::open(Config::default().with_persist(&directory))?;
/// store.set(b"k", b"v")?;
/// let log: LogInfo = store.info().log.expect("it has files");
/// assert!(log.log_bytes > 0 && log.fault.is_none());
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogInfo {
    /// Bytes of the log since the last snapshots.
    pub log_bytes: u64,
    /// Bytes of those snapshots.
    pub snapshot_bytes: u64,
    /// Bytes of the log that are not known to be durable.
    pub held_bytes: u64,
    /// Snapshots completed since the store was opened, of all shards together.
    pub snapshots: u64,
    /// Why the log cannot be written now, if it cannot.
    pub fault: Option<String>,
}

impl Log {
    /// What the files are like.
    pub(crate) fn info(&self) -> LogInfo {
        let mut info = LogInfo::default();
        for shard in &self.shards {
            let state = shard.lock();
            let (log_bytes, snapshot_bytes) = state.journal.sizes();
            info.log_bytes += log_bytes;
            info.snapshot_bytes += snapshot_bytes;
            info.held_bytes += state.journal.held_bytes();
            info.snapshots += state.snapshots.ended;
            info.fault = info
                .fault
                .or_else(|| state.journal.fault().map(ToString::to_string));
        }
        info
    }
}
