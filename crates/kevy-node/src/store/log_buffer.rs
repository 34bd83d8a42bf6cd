//! A store's uncommitted effects, and the group commit (epoch) that has its latest client-visible write.

use kevy_engine::keyspace::is_hidden_piece;
use kevy_log::epochs::Records;

/// The per-store state for logging.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    /// The uncommitted effects of the running command, transaction or script.
    pub(crate) staged: Records,
    /// The number of the group commit (epoch) with this store's last write that a client could see. Replies from the store wait until it
    /// is logged.
    shown: u64,
}

impl LogBuffer {
    #[inline]
    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Whether the uncommitted writes are only a chunk of a large value, logged under a hidden key ahead of a `RENAME`.
    pub(crate) fn has_staged_piece(&self) -> bool {
        is_hidden_piece(self.staged.requests())
    }

    #[inline]
    pub(crate) fn shown(&self) -> u64 {
        self.shown
    }

    /// Records that group commit `epoch` has a client-visible change of the store, so that reads wait until it is safely logged.
    #[inline]
    pub(crate) fn show(&mut self, epoch: u64) {
        self.shown = self.shown.max(epoch);
    }

    /// Resets the group commit that reads wait for to `shown`. Later commits changed nothing that clients can
    /// see, so reads need not wait for them.
    pub(crate) fn hide_behind(&mut self, shown: u64) {
        self.shown = shown;
    }
}
