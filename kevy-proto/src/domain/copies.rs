//! Metadata entries (*notes*) that record how far a member has replicated each scope. They are logged among the writes, so the positions
//! still match the keys after a crash, a log repair or a copy of the directory.

use super::wire::{wire_enum, wire_struct};
use super::{History, Position, Regions, Shape};
use alloc::vec::Vec;

/// The state of a member's local copy of the keys under one prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// The member has no keys, and no replication position.
    Empty,
    /// The member may have keys of unknown origin, which may exist nowhere else.
    Unknown,
    /// The member has an incomplete copy of the writer's keys, which is safe to delete. It is left from an interrupted deletion, or was
    /// received by an earlier kevy release.
    Partial,
    /// The copy is complete, and reflects all writes of this history.
    Whole(History),
    /// The keys are being replaced from a full-sync file. The replacement resumes after a restart.
    Installing(Spool),
    /// A full sync is unfinished or has failed, so the member has only some of the writer's keys. The value identifies that writer's term
    /// ([`Position::branch`]). The keys may reflect any write of it, since writes continue during a full sync.
    Loading(u64),
}

wire_enum!(Contents { 0 => Empty, 1 => Unknown, 2 => Partial, 3 => Whole(history), 4 => Installing(spool), 5 => Loading(branch) });

impl Contents {
    /// Whether the copy is incomplete, and only another member can complete it.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        matches!(self, Self::Partial | Self::Loading(_))
    }

    /// The replication history, if the copy is complete.
    pub fn history(&self) -> Option<&History> {
        if let Self::Whole(history) = self {
            Some(history)
        } else {
            None
        }
    }
}

/// A durable file with the frames of a complete full sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spool {
    /// Identifies the scope that received the full sync. The file is named after it.
    pub shape: Shape,
    /// The replication history of the data in the file.
    pub history: History,
    /// The local keys may have writes that this full sync lacks, so they must be saved to a file before they are replaced.
    pub must_save: bool,
}

wire_struct!(Spool {
    shape,
    history,
    must_save
});

/// The replication state of this member's copy of each scope.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copies(pub Vec<(Shape, Regions<Contents>)>);

wire_struct!(Copies { 0 });

/// A metadata entry in the log that updates the replication state of scopes ([`Copies`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// Replaces the replication state of all scopes. It is written once per process run, and in each snapshot.
    All(Copies),
    /// Replaces the replication state of one scope.
    One(Shape, Regions<Contents>),
    /// The replication positions that these scopes (possibly none) reach with the next log entry of writes. They are valid only if that
    /// entry is present. Writes without such a record were made while the server was not in the group, and make all positions unknown.
    Records(Vec<(Shape, Position)>),
    /// As `Records`, for an entry that this member has made itself. A restore dates each write by its writer's log.
    Written(Vec<(Shape, Position)>),
}

wire_enum!(Note { 0 => All(copies), 1 => One(shape, contents), 2 => Records(positions), 3 => Written(positions) });

impl Copies {
    /// Updates the scopes' replication state from a metadata entry in the log.
    pub fn apply(&mut self, note: &Note) {
        match note {
            Note::All(copies) => self.clone_from(copies),
            Note::One(shape, contents) => self
                .find(*shape)
                .into_iter()
                .for_each(|old| old.clone_from(contents)),
            Note::Records(positions) | Note::Written(positions) => {
                for (shape, position) in positions {
                    if let Some(Contents::Whole(history)) =
                        self.find(*shape).and_then(Regions::only_mut)
                    {
                        history.advance(*position);
                    }
                }
            }
        }
    }

    fn find(&mut self, shape: Shape) -> Option<&mut Regions<Contents>> {
        self.0
            .iter_mut()
            .find(|(other, _)| *other == shape)
            .map(|(_, contents)| contents)
    }
}
