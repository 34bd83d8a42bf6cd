//! A store's uncommitted effects, and the epoch of its latest client-visible commit.

use kevy_engine::keyspace::is_hidden_piece;
use kevy_log::epochs::Records;

/// The per-store state for logging.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    /// The uncommitted effects of the running command, transaction or script.
    pub(crate) staged: Records,
    /// The epoch of the last commit that a client could see. Replies wait for it.
    shown: u64,
}

impl LogBuffer {
    #[inline]
    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Whether the staged effects are only a piece of a large value that clients cannot see yet.
    pub(crate) fn has_staged_piece(&self) -> bool {
        is_hidden_piece(self.staged.requests())
    }

    #[inline]
    pub(crate) fn shown(&self) -> u64 {
        self.shown
    }

    /// Records a client-visible change of the store in `epoch`.
    #[inline]
    pub(crate) fn show(&mut self, epoch: u64) {
        self.shown = self.shown.max(epoch);
    }

    /// Resets the last visible epoch to `shown`. Later commits changed nothing that clients can see, so reads need not wait for them.
    pub(crate) fn hide_behind(&mut self, shown: u64) {
        self.shown = shown;
    }
}
