//! What is known about the keys of a replica, and whether clients may read them.

use kevy_proto::time::Instant;

/// Whether reads are served. They are not while the keys may be inconsistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reads {
    Served,
    Refused,
    /// Reads are refused and a crash would roll back to the old data, so a snapshot may replace the keys.
    RefusedForReplacement,
}

/// How the keys relate to the primary's stream. Only a full sync or a promotion makes them `Intact` again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Integrity {
    Intact,
    /// The keys match no replication position: the log marked it unknown, or an entry could not be applied.
    Diverged,
    /// The keys may mix two states. Unless they had diverged too, a rollback can still use their position.
    PartiallySynced {
        has_diverged: bool,
    },
    /// The keys have left memory to make room for a snapshot. If none is arriving at `rollback_at`, they are reloaded from disk.
    Unloaded {
        rollback_at: Instant,
    },
}

impl Reads {
    pub(super) fn are_served(self) -> bool {
        self == Self::Served
    }

    pub(super) fn allows_replacement(self) -> bool {
        self == Self::RefusedForReplacement
    }
}

impl Integrity {
    pub(super) fn has_diverged(self) -> bool {
        matches!(
            self,
            Self::Diverged | Self::PartiallySynced { has_diverged: true } | Self::Unloaded { .. }
        )
    }

    pub(super) fn is_partially_synced(self) -> bool {
        matches!(self, Self::PartiallySynced { .. } | Self::Unloaded { .. })
    }

    pub(super) fn is_unloaded(self) -> bool {
        matches!(self, Self::Unloaded { .. })
    }

    pub(super) fn note_divergence(&mut self) {
        match self {
            Self::Intact | Self::Diverged => *self = Self::Diverged,
            Self::PartiallySynced { has_diverged } => *has_diverged = true,
            Self::Unloaded { .. } => {}
        }
    }

    pub(super) fn note_partial_sync(&mut self) {
        if !self.is_unloaded() {
            let has_diverged = self.has_diverged();
            *self = Self::PartiallySynced { has_diverged };
        }
    }
}
