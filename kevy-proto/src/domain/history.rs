//! Replication positions and histories of a scope.

use super::wire::{Wire, wire_struct};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

/// The maximum number of earlier branches (one writer's entries in one term) that a history remembers. A replica on an older branch is
/// treated as diverged.
const MOST_ANCESTORS: usize = 128;
/// Larger offsets are rejected as malformed, so that incrementing an offset, or summing those of all scopes, cannot overflow.
const MAX_OFFSET: u64 = 1 << 56;

/// Identifies the last log entry that a member has applied. Data at a greater position includes every acknowledged write of a smaller one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The term in which the record was written.
    pub term: u64,
    /// The entry's offset in the scope's replication stream.
    pub offset: u64,
    /// A random id that the writer chose for its term, like a Redis replication id. It is 0 for data written by an earlier kevy release.
    pub branch: u64,
}

impl Wire for Position {
    fn put(&self, out: &mut BytesMut) {
        (self.term, (self.offset, self.branch)).put(out);
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        let (term, (offset, branch)) = Wire::take(input)?;
        (offset <= MAX_OFFSET).then_some(Self {
            term,
            offset,
            branch,
        })
    }
}

/// A replication position and its ancestry. A *branch* is the sequence of records that one writer wrote in one term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    position: Position,
    /// The last position that this history includes from each earlier writer's term (branch), oldest first.
    ancestors: Vec<Position>,
    /// The offset at which this history was created, for example by merging the keys of several scopes. Replaying log entries
    /// cannot reproduce that step, so a follower at an earlier offset needs a full sync.
    base: u64,
}

wire_struct!(History {
    position,
    ancestors,
    base
});

impl History {
    /// Creates a replication history that begins at `position`, and includes the earlier writes up to each position in `ancestors`.
    pub fn new(position: Position, mut ancestors: Vec<Position>) -> Self {
        // After scopes are merged, one writer's term (branch) can appear with several end offsets. Keep the smallest, since only the
        // writes up to it are present for all keys.
        ancestors.sort_unstable_by_key(|end| (end.term, end.branch, end.offset));
        ancestors.dedup_by_key(|end| end.branch);
        ancestors.drain(..ancestors.len().saturating_sub(MOST_ANCESTORS));
        Self {
            position,
            ancestors,
            base: position.offset,
        }
    }

    /// The position of the last log entry.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The end position of each branch (one writer's entries in one term), oldest first.
    pub fn branches(&self) -> impl Iterator<Item = Position> {
        self.ancestors.iter().copied().chain([self.position])
    }

    /// Advances to the position of the next log entry, which may come from a new writer.
    pub fn advance(&mut self, next: Position) {
        if next.branch != self.position.branch {
            self.ancestors
                .drain(..self.ancestors.len().saturating_sub(MOST_ANCESTORS - 1));
            self.ancestors.push(self.position);
        }
        self.position = next;
    }

    /// Whether this history has all writes of a copy at `position`.
    pub fn includes(&self, position: Position) -> bool {
        self.branches()
            .any(|end| end.branch == position.branch && position.offset <= end.offset)
    }

    /// Whether a follower at `position` can catch up by replaying records, without a full sync.
    pub fn continues(&self, position: Position) -> bool {
        position.branch != 0 && position.offset >= self.base && self.includes(position)
    }

    /// The last position that both histories share, provided that replaying records from there leads to the end of this history.
    pub fn fork(&self, other: &Self) -> Option<Position> {
        let shared = self.branches().filter_map(|own| {
            Some(own.min(other.branches().find(|end| end.branch == own.branch)?))
        });
        shared.max().filter(|fork| self.continues(*fork))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, offset: u64) -> Position {
        Position {
            term,
            offset,
            branch: term * 7,
        }
    }

    #[test]
    fn the_history_of_a_former_writer_forks_at_the_last_entry_that_its_successor_has() {
        let mut former = History::new(at(1, 1), Vec::new());
        former.advance(at(1, 2));
        let mut successor = former.clone();
        former.advance(at(1, 3));
        successor.advance(at(2, 3));
        assert!(successor.continues(at(1, 2)) && !successor.includes(former.position()));
        assert_eq!(former.fork(&successor), Some(at(1, 2)));
    }

    /// Key prefixes with separate replication histories (the sources) are merged into one when the `scopes` setting changes.
    #[test]
    fn a_merged_history_includes_the_writes_of_its_sources_but_allows_them_no_partial_resync() {
        let merged = History::new(at(3, 10), alloc::vec![at(1, 9), at(2, 4), at(1, 5)]);
        assert!(
            merged.includes(at(2, 4)) && merged.includes(at(1, 5)) && !merged.includes(at(1, 6))
        );
        assert!(!merged.continues(at(2, 4)));
    }
}
