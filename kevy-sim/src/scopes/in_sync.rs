//! `in_sync_has_acked`: unless `min_replicas_to_write` is 0, every member of the in-sync set has each acknowledged write. With a
//! minimum, some follower has it even if the set is empty. Under `always` the members of the set have synced it.
//!
//! A take-over rarely shows a breach, because the winner also fetches from members outside of the set.

use crate::members::number_of;
use kevy_proto::domain::InSync;
use kevy_proto::scope::StreamPosition;
use std::collections::{BTreeMap, BTreeSet};

type Offsets = BTreeMap<(usize, u64), u64>;

/// The in-sync sets of one scope.
#[derive(Debug, Default)]
pub(super) struct InSyncSets {
    /// By term and version: the followers of a set, and the members that have stored it.
    stored: BTreeMap<(u64, u64), (Vec<usize>, BTreeSet<usize>)>,
    /// By member and stream: the highest offset that it has ever applied.
    applied: Offsets,
    /// The same for the offsets that it has reported as synced.
    synced: Offsets,
}

impl InSyncSets {
    pub(super) fn note_stored(&mut self, member: usize, set: &InSync) {
        let ids = set.followers.iter().map(|(id, _)| id.as_str());
        let (followers, holders) = self
            .stored
            .entry((set.start.term, set.version))
            .or_default();
        *followers = ids.filter_map(number_of).collect();
        holders.insert(member);
    }

    pub(super) fn note_applied(&mut self, member: usize, position: StreamPosition) {
        raise(&mut self.applied, member, position);
    }

    pub(super) fn note_synced(&mut self, member: usize, position: StreamPosition) {
        raise(&mut self.synced, member, position);
    }

    /// Whether any follower has acknowledged `record`.
    pub(super) fn is_replicated(&self, record: StreamPosition, writer: usize) -> bool {
        (self.applied.keys())
            .any(|(member, _)| *member != writer && has(&self.applied, *member, record))
    }

    /// A follower that has not acknowledged `record`, or with `syncs` has not synced it, in the last set of `term` that a `majority` has stored.
    pub(super) fn follower_without(
        &self,
        record: StreamPosition,
        term: u64,
        majority: usize,
        syncs: bool,
    ) -> Option<usize> {
        let mut sets = self.stored.range((term, 0)..=(term, u64::MAX));
        let (_, (followers, _)) = sets.rfind(|(_, (_, holders))| holders.len() >= majority)?;
        let offsets = if syncs { &self.synced } else { &self.applied };
        (followers.iter().copied()).find(|member| !has(offsets, *member, record))
    }
}

fn raise(offsets: &mut Offsets, member: usize, position: StreamPosition) {
    let offset = offsets.entry((member, position.stream)).or_default();
    *offset = position.offset.max(*offset);
}

fn has(offsets: &Offsets, member: usize, record: StreamPosition) -> bool {
    offsets.get(&(member, record.stream)) >= Some(&record.offset)
}
