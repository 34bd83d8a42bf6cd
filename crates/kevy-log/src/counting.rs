//! What a state that is being loaded is as replication counts it: the last position that the log told, and the entries behind it.

use kevy_proto::replication::Position;

/// Counts what is carried out.
#[derive(Debug, Default)]
pub(super) struct Counting {
    position: Option<Position>,
    /// Something that counts was skipped behind it.
    has_gap: bool,
}

impl Counting {
    /// What the state is, if the log has ever said it. Its history is unknown if it is no beginning of what was written.
    pub(super) fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    /// The log says where it is.
    pub(super) fn restart(&mut self, position: &Position) {
        self.position = Some(position.clone());
        self.has_gap = false;
    }

    /// One more entry that counts. Only what is a beginning of all of them has a position.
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
