//! The statistics of the log.

use super::Log;

/// The state of the log and the snapshots.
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
    /// Bytes of the log since the last snapshot.
    pub log_bytes: u64,
    /// The size of the last snapshot in bytes.
    pub snapshot_bytes: u64,
    /// Bytes of the log that are not known to be durable.
    pub held_bytes: u64,
    /// Snapshots completed since the store was opened.
    pub snapshots: u64,
    /// Why the log cannot be written now, if it cannot.
    pub fault: Option<String>,
}

impl Log {
    /// The state of the log and the snapshots.
    pub(crate) fn info(&self) -> LogInfo {
        let state = self.lock();
        let (log_bytes, snapshot_bytes) = state.journal.sizes();
        LogInfo {
            log_bytes,
            snapshot_bytes,
            held_bytes: state.journal.held_bytes(),
            snapshots: state.snapshots.completed,
            fault: state.journal.fault().map(ToString::to_string),
        }
    }
}
