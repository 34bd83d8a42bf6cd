//! Dependencies between per-shard logs. Recovery keeps a write only if it keeps all writes acknowledged before it (decision 0021).
//!
//! They are stored as two kinds of `Reached` entries. A *prerequisite* lists positions that other logs must reach for the following
//! entries to be valid. A recovery that finds one unmet logs the *ends* of all logs, because the logs will grow past them later.

use bytes::BytesMut;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entry, push_reached};

/// A `Reached` entry normally lists the positions in other logs on which later entries depend. If it starts with this sentinel pair, it
/// instead lists where all logs ended at a recovery.
const ENDS: (ShardId, u64) = (ShardId(u16::MAX), 0);

/// Where the log of each shard ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ends(pub(crate) Vec<u64>);

impl Ends {
    /// Logged by a repair that cannot keep the logs consistent. Later recoveries ignore all dependencies between logs before it.
    pub(crate) const WAIVER: Self = Self(Vec::new());

    pub(crate) fn of(entry: &Entry<'_>) -> Option<Self> {
        let Entry::Reached(pairs) = entry else {
            return None;
        };
        let ends = pairs.strip_prefix(&[ENDS])?;
        Some(Self(ends.iter().map(|(_, end)| *end).collect()))
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let ends = (0..).map(ShardId).zip(self.0.iter().copied());
        push_reached(out, &[ENDS].into_iter().chain(ends).collect::<Vec<_>>());
    }

    pub(crate) fn meet(&self, prerequisites: &[(ShardId, u64)]) -> bool {
        prerequisites
            .iter()
            .all(|(shard, position)| self.0.get(shard.index()).is_none_or(|end| position <= end))
    }
}

pub(crate) fn prerequisites_of<'a>(entry: &'a Entry<'_>) -> Option<&'a [(ShardId, u64)]> {
    let Entry::Reached(pairs) = entry else {
        return None;
    };
    (!pairs.starts_with(&[ENDS])).then_some(pairs)
}

/// Finds the entries of one log that were rolled back because they depend on a write that another log lost.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rollbacks {
    /// For each recovery in order: its position in this log, and the ends of all logs at that time.
    recoveries: Vec<(u64, Ends)>,
    void_until: u64,
}

impl Rollbacks {
    pub(crate) fn add(&mut self, position: u64, ends: Ends) {
        self.recoveries.push((position, ends));
    }

    /// The log position before which a repair has cancelled all dependencies on other logs, or 0.
    pub(crate) fn waived_until(&self) -> u64 {
        let last = self
            .recoveries
            .iter()
            .rfind(|(_, ends)| *ends == Ends::WAIVER);
        last.map_or(0, |(at, _)| *at)
    }

    /// Whether `entry`, in the frame at `position`, was rolled back. Must be called for each entry in log order.
    pub(crate) fn is_void(&mut self, position: u64, entry: &Entry<'_>) -> bool {
        if position >= self.void_until
            && let Some(prerequisites) = prerequisites_of(entry)
        {
            self.void_until = self
                .recoveries
                .iter()
                .filter(|(at, _)| position < *at)
                .take_while(|(_, ends)| *ends != Ends::WAIVER)
                .find(|(_, ends)| !ends.meet(prerequisites))
                .map_or(0, |(at, _)| *at);
        }
        position < self.void_until
    }
}
