//! Tracks the replication position while a log is loaded: the last logged position plus the entries
//! after it.

use kevy_proto::replication::Position;

/// Derives the replication position by counting the log entries that are replayed.
#[derive(Debug, Default)]
pub(super) struct Counting {
    position: Option<Position>,
    /// Whether replay has skipped a rolled-back entry since the last logged replication position. If it applies a later entry,
    /// the data matches no replication offset.
    has_gap: bool,
}

impl Counting {
    /// The loaded data's replication position, if the log has one. Its history is unknown if the replay skipped writes in the middle.
    pub(super) fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    /// Restarts the count at a logged position.
    pub(super) fn restart(&mut self, position: &Position) {
        self.position = Some(position.clone());
        self.has_gap = false;
    }

    /// Advances the replication offset for one replayed entry. Applying an entry after a rolled-back one makes the position unknown,
    /// because the data then has a gap.
    pub(super) fn count(&mut self, in_log: bool, is_skipped: bool, is_dropped: bool) {
        if !in_log {
            return;
        }
        if is_skipped || is_dropped {
            self.has_gap = true;
        } else if self.has_gap {
            self.position = Some(Position::doubtful());
        } else if let Some(position) = &mut self.position {
            position.offset += 1;
        }
    }
}
