//! What a unit has changed in a store, until it commits; and how far the store's commits have come.

use kevy_engine::keyspace::is_hidden_piece;
use kevy_log::epochs::Records;

/// A store's side of the log.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    /// The effects of the running unit.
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

    /// The store has changed in `epoch`.
    #[inline]
    pub(crate) fn show(&mut self, epoch: u64) {
        self.shown = self.shown.max(epoch);
    }

    /// The commits behind `shown` have changed nothing that a client can see, so they hold up no reader.
    pub(crate) fn hide_behind(&mut self, shown: u64) {
        self.shown = shown;
    }
}
