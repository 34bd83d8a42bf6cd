//! Combines two streams, for `RESTORE .. MERGE`.

use super::{Entries, Stream, StreamId};
use crate::value::EncodingLimits;
use alloc::vec::Vec;
use kevy_proto::resp::RequestBuffer;

impl Stream {
    /// A copy of this stream that also has those entries and groups of `other` whose ids and names it lacks.
    pub(crate) fn union(&self, other: &Self, limits: &EncodingLimits) -> Self {
        let (own, theirs) = (&self.entries, &other.entries);
        let mut all: Vec<_> = [own, theirs]
            .iter()
            .flat_map(|entries| entries.range(StreamId::MIN, StreamId::MAX))
            .collect();
        // The sort is stable, so of two entries with one id this stream's stays.
        all.sort_by_key(|entry| entry.id);
        all.dedup_by_key(|entry| entry.id);
        let (mut entries, mut pairs) = (Entries::default(), RequestBuffer::new());
        for entry in &all {
            pairs.clear();
            for element in entry.elements() {
                element.with_text(|text| pairs.push(text));
            }
            entries.append(entry.id, pairs.args(), limits);
        }
        let gained = (entries.len() - own.len()) as i64;
        entries.last_id = own.last_id.max(theirs.last_id);
        entries.max_deleted_id = own.max_deleted_id.max(theirs.max_deleted_id);
        entries.added = own.added.saturating_add(gained).max(theirs.added);
        let mut union = Self {
            producers: self.producers.clone().or_else(|| other.producers.clone()),
            ..Self::from_entries(entries)
        };
        for (name, group) in self.groups().chain(other.groups()) {
            let mut group = group.clone();
            // The counter no longer fits the entries, so the group's lag is derived from its last id.
            group.entries_read = union.entries.read_up_to(group.last_id);
            union.create_group(name, group);
        }
        union
    }
}
