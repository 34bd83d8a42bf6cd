//! Replication histories, which tell whether two offsets count the same sequence of writes.
//!
//! Each time a primary starts writing, after an election or a restart, it begins a *branch*: a random [`HistoryId`] and the offset at
//! which it took over. A data set's history is the list of branches that led to it. Two data sets with the same branch and offset are
//! identical. A data set has *forked* from a history if its offset lies beyond the point at which that history left its branch. Histories
//! that cannot be proven to match are treated as different.

use super::Epoch;
use crate::number::parse_digits;
use alloc::vec::Vec;
use core::fmt;

/// The maximum number of branches (one for each run of a primary) that a history remembers. A position on an older branch is treated as
/// unknown.
pub(crate) const MAX_BRANCHES: usize = 32;
/// A marker in the high 32 bits of a replication id. It shows that a standalone server, not an elected primary, continued writing to data
/// that came from a group.
const OUTSIDE_MARK: u128 = 0x534f_4c4f;

/// The random id of a branch, like Redis's replication id. All shards of the process that began the branch share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HistoryId(pub u128);

/// The entries that one run of one primary wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The branch's replication id.
    pub id: HistoryId,
    /// The election epoch in which all entries of this branch were written.
    pub epoch: Epoch,
    /// The offset at which the branch forks. Its first entry has the next offset.
    pub start: u64,
}

/// The replication ids (branches) under which a data set was written, oldest first. Empty if nothing is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    branches: Vec<Branch>,
}

/// The replication position of a shard. It is stored with the data, and must never be ahead of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The replication ids under which the data up to this position was written.
    pub history: History,
    /// The offset of the last entry that the state includes.
    pub offset: u64,
}

/// How a replica's state relates to a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// The replica's state is a prefix of this history.
    Continues,
    /// The histories agree up to `common`. The replica's later entries came from another primary, or another run of it.
    Forked {
        /// The last common offset.
        common: u64,
    },
    /// The relation cannot be determined.
    Unknown,
}

impl History {
    /// An unknown history, without branches.
    pub const fn unknown() -> Self {
        Self {
            branches: Vec::new(),
        }
    }

    /// A history that begins at `start`. Only an empty key space may begin at 0.
    pub fn begin(id: HistoryId, epoch: Epoch, start: u64) -> Self {
        let mut history = Self::unknown();
        history.fork(id, epoch, start);
        history
    }

    /// Whether nothing is known.
    pub fn is_unknown(&self) -> bool {
        self.branches.is_empty()
    }

    /// Starts a new branch (a new primary's run of writes) at `offset`, and drops the branches that began after it.
    pub fn fork(&mut self, id: HistoryId, epoch: Epoch, offset: u64) {
        self.cut(offset);
        if self.branches.len() == MAX_BRANCHES {
            // An old branch without entries goes first, so that restarts without writes do not push the last write's branch out.
            let (first, older) = (self.branches[0].start, &self.branches[..MAX_BRANCHES / 2]);
            let is_empty =
                |pair: &[Branch]| pair[0].start > first && pair[0].start == pair[1].start;
            self.branches
                .remove(older.windows(2).position(is_empty).unwrap_or(0));
        }
        self.branches.push(Branch {
            id,
            epoch,
            start: offset,
        });
    }

    /// Chooses the id and the epoch of a new branch for a primary that was not elected. If the data comes from a group, the epoch is kept,
    /// because epochs cannot decrease, and the id is marked as written outside the group.
    pub fn next_unelected(&self, random: u128) -> (HistoryId, Epoch) {
        match self.tip().map_or(Epoch(0), |tip| tip.epoch) {
            Epoch(0) => (HistoryId(random), Epoch(0)),
            epoch => (HistoryId(OUTSIDE_MARK << 96 | random << 32 >> 32), epoch),
        }
    }

    /// Drops the replication ids (branches) that began after `offset`.
    pub fn cut(&mut self, offset: u64) {
        self.branches.retain(|branch| branch.start <= offset);
    }

    /// Puts branches without entries before all others, which changes the meaning of no offset. A full history loses its oldest branches.
    ///
    /// # Panics
    /// If that would leave no branch of its own.
    pub fn prepend(&mut self, ids: &[HistoryId]) {
        assert!(ids.len() < MAX_BRANCHES, "the newest branch stays");
        let excess = (self.branches.len() + ids.len()).saturating_sub(MAX_BRANCHES);
        if let Some(&first) = self.branches.get(excess) {
            let added = ids.iter().map(|&id| Branch { id, ..first });
            self.branches.splice(..excess, added);
        }
    }

    /// Removes the first branch that [`History::prepend`] has added, if `read` recognizes its id.
    pub fn take_prepended<T>(&mut self, read: impl FnOnce(HistoryId) -> Option<T>) -> Option<T> {
        let found = read(self.branches.first()?.id)?;
        self.branches.remove(0);
        Some(found)
    }

    /// Whether this history, which ends at offset `last`, has all entries of `other` up to `offset`.
    pub fn contains(&self, last: u64, other: &Self, offset: u64) -> bool {
        // Where a branch begins exactly at `offset`, that offset belongs to the previous branch too.
        let has_branch = other.branches.iter().enumerate().any(|(at, branch)| {
            let next = other.branches.get(at + 1);
            (branch.start..=next.map_or(u64::MAX, |next| next.start)).contains(&offset)
                && self.judge(Some(branch.id), Some(branch.epoch), offset, last)
                    == Continuity::Continues
        });
        has_branch || offset == 0
    }

    /// Whether this history has forgotten the branch on which it passed `offset`, because too many have followed.
    pub fn has_forgotten(&self, offset: u64) -> bool {
        self.branches.len() == MAX_BRANCHES && offset <= self.branches[0].start
    }

    /// The newest branch, which has the current replication id.
    pub fn tip(&self) -> Option<&Branch> {
        self.branches.last()
    }

    /// The branches, oldest first.
    pub fn branches(&self) -> &[Branch] {
        &self.branches
    }

    /// The newest replication id (branch) that began at or before `offset`.
    pub fn branch_at(&self, offset: u64) -> Option<&Branch> {
        self.branches.iter().rev().find(|b| b.start <= offset)
    }

    /// The replication id (branch) under which the entry at `offset` was written.
    pub fn branch_of_entry(&self, offset: u64) -> Option<&Branch> {
        self.branches.iter().rev().find(|b| b.start < offset)
    }

    /// Compares a replica's position (`id`, `epoch`, `offset`) with this history, which ends at offset `last`.
    ///
    /// Offset 0 is the empty keyspace, and needs no branch id. Any other offset does.
    pub fn judge(
        &self,
        id: Option<HistoryId>,
        epoch: Option<Epoch>,
        offset: u64,
        last: u64,
    ) -> Continuity {
        if offset == 0 {
            let from_nothing = self.branches.first().is_some_and(|first| first.start == 0);
            return if from_nothing {
                Continuity::Continues
            } else {
                Continuity::Unknown
            };
        }
        let named = id.and_then(|id| self.branches.iter().position(|b| b.id == id));
        let Some(at) = named else {
            return Continuity::Unknown;
        };
        let branch = self.branches[at];
        if epoch.is_some_and(|epoch| epoch != branch.epoch) || offset < branch.start {
            return Continuity::Unknown;
        }
        let end = self.branches.get(at + 1).map_or(last, |next| next.start);
        if offset > end {
            return Continuity::Forked { common: end };
        }
        Continuity::Continues
    }

    /// Parses the text form that `Display` produces.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text == b"-" {
            return Some(Self::unknown());
        }
        let mut branches: Vec<Branch> = Vec::new();
        for part in text.split(|byte| *byte == b',') {
            let branch = Branch::parse(part)?;
            let ordered = branches
                .last()
                .is_none_or(|last| last.start <= branch.start && last.epoch <= branch.epoch);
            if !ordered || branches.len() == MAX_BRANCHES {
                return None;
            }
            branches.push(branch);
        }
        Some(Self { branches })
    }
}

impl Branch {
    fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = text.split(|byte| *byte == b':');
        let branch = Self {
            id: HistoryId::parse(fields.next()?)?,
            epoch: Epoch(parse_digits(fields.next()?)?),
            start: parse_digits(fields.next()?)?,
        };
        fields.next().is_none().then_some(branch)
    }
}

impl HistoryId {
    /// Whether a standalone server generated this replication id for data from a group. Its entries carry the group's election epoch, but
    /// no elected primary wrote them.
    pub fn is_outside_group(self) -> bool {
        self.0 >> 96 == OUTSIDE_MARK
    }

    /// Reads what `Display` writes: 32 hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let digits = text.len() == 32 && text.iter().all(u8::is_ascii_hexdigit);
        let text = core::str::from_utf8(text).ok().filter(|_| digits)?;
        u128::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.id, self.epoch, self.start)
    }
}

impl fmt::Display for History {
    /// `id:epoch:start`, with commas between branches; `-` for none.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.branches.is_empty() {
            return f.write_str("-");
        }
        for (at, branch) in self.branches.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{branch}")?;
        }
        Ok(())
    }
}

impl Position {
    /// The position of an empty keyspace. A replica there can resume any history that starts at offset 0.
    pub const fn empty() -> Self {
        Self {
            history: History::unknown(),
            offset: 0,
        }
    }

    /// The position of data whose origin is unknown. Unlike [`Position::empty`], it always requires a full
    /// sync, even if there are no keys.
    pub const fn doubtful() -> Self {
        Self {
            history: History::unknown(),
            offset: 1,
        }
    }

    /// Drops the replication ids that were added only because a group's data was opened by a standalone server that wrote nothing.
    pub fn forget_idle_runs(&mut self) {
        self.history
            .branches
            .retain(|branch| branch.start < self.offset || !branch.id.is_outside_group());
    }

    /// Whether the data is of unknown origin ([`Position::doubtful`]), even if later entries have advanced the offset.
    pub fn is_doubtful(&self) -> bool {
        self.history.is_unknown() && self.offset > 0
    }

    /// Parses the text form that `Display` produces.
    pub fn parse(text: &str) -> Option<Self> {
        let (offset, history) = text.split_once(' ')?;
        Some(Self {
            history: History::parse(history.as_bytes())?,
            offset: offset.parse().ok()?,
        })
    }
}

impl fmt::Display for Position {
    /// The offset and the history, in a line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.offset, self.history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::prelude::*;

    const A: HistoryId = HistoryId(0xa);
    const B: HistoryId = HistoryId(0xb);
    const C: HistoryId = HistoryId(0xc);

    /// A history of three primaries: A wrote offsets 1 to 100 at least, B took over at 100, and C took over at 150 and has reached 170.
    fn history() -> History {
        let mut history = History::begin(A, Epoch(1), 0);
        history.fork(B, Epoch(2), 100);
        history.fork(C, Epoch(2), 150);
        history
    }

    #[test]
    fn a_partial_resync_is_allowed_only_up_to_the_last_offset_of_the_replicas_replication_id() {
        let judge = |id, epoch, offset| history().judge(Some(id), Some(Epoch(epoch)), offset, 170);
        assert_eq!(judge(A, 1, 1), Continuity::Continues);
        assert_eq!(judge(A, 1, 100), Continuity::Continues);
        assert_eq!(judge(A, 1, 101), Continuity::Forked { common: 100 });
        assert_eq!(judge(B, 2, 100), Continuity::Continues);
        assert_eq!(judge(B, 2, 151), Continuity::Forked { common: 150 });
        assert_eq!(judge(C, 2, 170), Continuity::Continues);
        assert_eq!(judge(C, 2, 171), Continuity::Forked { common: 170 });
    }

    #[test]
    fn a_position_with_a_missing_or_mismatched_replication_id_is_judged_unknown() {
        let history = history();
        let nobody = Some(HistoryId(0xd));
        assert_eq!(history.judge(None, None, 50, 170), Continuity::Unknown);
        assert_eq!(
            history.judge(None, Some(Epoch(1)), 50, 170),
            Continuity::Unknown
        );
        assert_eq!(history.judge(nobody, None, 50, 170), Continuity::Unknown);
        assert_eq!(
            history.judge(Some(A), Some(Epoch(2)), 50, 170),
            Continuity::Unknown
        );
        assert_eq!(history.judge(Some(B), None, 99, 170), Continuity::Unknown);
    }

    #[test]
    fn an_empty_replica_can_skip_the_full_sync_only_if_the_primary_also_started_empty() {
        assert_eq!(history().judge(None, None, 0, 170), Continuity::Continues);
        let imported = History::begin(A, Epoch(0), 1);
        assert_eq!(imported.judge(None, None, 0, 1), Continuity::Unknown);
        assert_eq!(imported.judge(Some(A), None, 0, 1), Continuity::Unknown);
        let unknown = History::unknown();
        assert_eq!(unknown.judge(None, None, 0, 0), Continuity::Unknown);
    }

    #[test]
    fn a_new_replication_id_drops_the_ids_that_began_at_later_offsets() {
        let mut history = history();
        history.fork(HistoryId(0xd), Epoch(3), 120);
        assert_eq!(
            history.judge(Some(C), None, 150, 130),
            Continuity::Unknown,
            "C began after the point of the fork"
        );
        assert_eq!(
            history.judge(Some(B), None, 130, 130),
            Continuity::Forked { common: 120 }
        );
        assert_eq!(history.branch_of_entry(100).map(|b| b.id), Some(A));
        assert_eq!(history.branch_of_entry(101).map(|b| b.id), Some(B));
        assert_eq!(history.branch_at(100).map(|b| b.id), Some(B));
    }

    #[test]
    fn the_number_of_remembered_replication_ids_is_bounded() {
        let mut history = History::begin(A, Epoch(0), 0);
        for run in 0..100 {
            history.fork(HistoryId(run + 100), Epoch(0), run as u64);
        }
        assert_eq!(history.branches().len(), MAX_BRANCHES);
        assert_eq!(history.judge(None, None, 0, 100), Continuity::Unknown);
    }

    #[test]
    fn the_branch_of_the_last_entry_outlives_any_number_of_empty_ones() {
        let mut history = History::begin(A, Epoch(0), 0);
        for run in 1..200 {
            history.fork(HistoryId(run + 100), Epoch(0), run.min(50) as u64);
        }
        assert_eq!(history.branches().len(), MAX_BRANCHES);
        assert_eq!(
            history.judge(Some(HistoryId(149)), None, 50, 50),
            Continuity::Continues
        );
    }

    proptest! {
        #[test]
        fn a_history_of_replication_ids_round_trips_through_text(
            forks in prop::collection::vec((any::<u128>(), 0..3_u64, 0..1000_u64), 0..40)
        ) {
            let (mut history, mut epoch) = (History::unknown(), 0);
            for (id, more, offset) in forks {
                epoch += more;
                history.fork(HistoryId(id), Epoch(epoch), offset);
            }
            let text = history.to_string();
            prop_assert!(text.len() < super::super::MAX_LINE_BYTES / 2);
            prop_assert_eq!(History::parse(text.as_bytes()), Some(history));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Some(history) = History::parse(&bytes) {
                prop_assert_eq!(History::parse(history.to_string().as_bytes()), Some(history));
            }
        }
    }
}
