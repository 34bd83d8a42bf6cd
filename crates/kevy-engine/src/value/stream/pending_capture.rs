//! Copy-on-write serialization of a stream's pending entries. It makes two passes over the groups,
//! because [`rebuild`] needs the entries that were deleted from the stream first.

use super::{Group, Groups, Name, Pending, StreamId, rebuild};
use crate::Effects;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Included, Unbounded};

/// Tracks changes to a stream's pending entries while a snapshot or transfer reads the stream.
#[derive(Debug)]
pub(super) struct PendingCapture {
    /// The groups that had pending entries, by name.
    groups: Vec<GroupCapture>,
    /// The index of the group being scanned, and the last id visited in it.
    cursor: (usize, Option<StreamId>),
}

#[derive(Debug)]
struct GroupCapture {
    name: Name,
    /// The consumers' names, by number.
    consumers: Vec<Option<Name>>,
    /// The group's highest pending id when serialization began. Higher ids became pending later, and are not
    /// serialized.
    last: StreamId,
    /// The original state of each id that has changed since serialization began. `None` means that
    /// it was not pending.
    saved: BTreeMap<StreamId, Option<Pending>>,
    /// Whether the group was destroyed. All its pending entries are then in `saved`, and a new
    /// group with the same name is ignored.
    is_destroyed: bool,
    /// The pending ids whose stream entries were deleted. `emit_gone` has already written them, so `emit_rest` skips
    /// them.
    gone: BTreeSet<StreamId>,
}

impl PendingCapture {
    pub(super) fn new(groups: &Groups) -> Self {
        let captures = groups.iter().filter_map(|(name, group)| {
            let (last, _) = group
                .pending_range(StreamId::MIN, StreamId::MAX)
                .next_back()?;
            Some(GroupCapture {
                name: name.clone(),
                consumers: group.consumer_names(),
                last,
                saved: BTreeMap::new(),
                is_destroyed: false,
                gone: BTreeSet::new(),
            })
        });
        Self {
            groups: captures.collect(),
            cursor: (0, None),
        }
    }

    /// Saves the old state of the pending entries that a write to group `name` has changed, so that they are serialized as they were.
    pub(super) fn preserve(&mut self, name: &[u8], replaced: &[(StreamId, Option<Pending>)]) {
        if let Some(capture) = self.live(name) {
            capture.preserve(replaced.iter().copied());
        }
    }

    pub(super) fn note_destroyed(&mut self, name: &[u8], group: &Group) {
        if let Some(capture) = self.live(name) {
            let all = group.pending_range(StreamId::MIN, StreamId::MAX);
            capture.preserve(all.map(|(id, pending)| (id, Some(*pending))));
            capture.is_destroyed = true;
        }
    }

    /// The first pass: checks about `count` more pending ids, and emits those whose stream entry was deleted. Returns
    /// whether the pass is complete.
    pub(super) fn emit_gone(
        &mut self,
        (groups, key): (&Groups, &[u8]),
        count: usize,
        existed: impl Fn(StreamId) -> bool,
        effects: &mut Effects,
    ) -> bool {
        self.walk(groups, count, |capture, mut batch| {
            batch.retain(|(id, _)| !existed(*id));
            for (id, pending) in &batch {
                rebuild::emit_placeholder(key, *id, effects);
                capture.emit_claim(key, (*id, pending), effects);
                capture.gone.insert(*id);
            }
            if !batch.is_empty() {
                rebuild::emit_removal_of_placeholders(key, effects);
            }
        })
    }

    /// The second pass: emits about `count` of the pending entries that still exist in the stream.
    /// Returns whether the pass is complete.
    pub(super) fn emit_rest(
        &mut self,
        (groups, key): (&Groups, &[u8]),
        count: usize,
        effects: &mut Effects,
    ) -> bool {
        self.walk(groups, count, |capture, batch| {
            for (id, pending) in &batch {
                if !capture.gone.remove(id) {
                    capture.emit_claim(key, (*id, pending), effects);
                }
            }
        })
    }

    /// Visits up to `count` more pending entries, in batches by group. Returns whether the pass is
    /// complete; the next call then starts a new pass.
    fn walk(
        &mut self,
        groups: &Groups,
        mut count: usize,
        mut visit: impl FnMut(&mut GroupCapture, Vec<(StreamId, Pending)>),
    ) -> bool {
        while let Some(capture) = self.groups.get_mut(self.cursor.0) {
            if count == 0 {
                return false;
            }
            let next = capture.next(groups, self.cursor.1, count);
            count -= next.len();
            self.cursor = match next.last_key_value() {
                Some((id, _)) if *id < capture.last => (self.cursor.0, Some(*id)),
                Some(_) | None => (self.cursor.0 + 1, None),
            };
            let batch = next.into_iter().filter_map(|(id, was)| Some((id, was?)));
            visit(capture, batch.collect());
        }
        self.cursor = (0, None);
        true
    }

    fn live(&mut self, name: &[u8]) -> Option<&mut GroupCapture> {
        let at = self
            .groups
            .binary_search_by(|group| (*group.name).cmp(name));
        Some(&mut self.groups[at.ok()?]).filter(|capture| !capture.is_destroyed)
    }
}

impl GroupCapture {
    fn preserve(&mut self, replaced: impl Iterator<Item = (StreamId, Option<Pending>)>) {
        for (id, before) in replaced.filter(|(id, _)| *id <= self.last) {
            self.saved.entry(id).or_insert(before);
        }
    }

    /// The original state of the next `count` ids after `after`, merging the current pending
    /// entries with the saved ones.
    fn next(
        &self,
        groups: &Groups,
        after: Option<StreamId>,
        count: usize,
    ) -> BTreeMap<StreamId, Option<Pending>> {
        let group = groups.get(&self.name).filter(|_| !self.is_destroyed);
        let from = after.unwrap_or(StreamId::MIN);
        let live = group
            .into_iter()
            .flat_map(|group| group.pending_range(from, self.last));
        let live = live.filter(|(id, _)| Some(*id) != after).take(count);
        let mut next: BTreeMap<_, _> = live.map(|(id, pending)| (id, Some(*pending))).collect();
        let ahead = (after.map_or(Unbounded, Excluded), Included(self.last));
        next.extend(self.saved.range(ahead).take(count));
        while next.len() > count {
            next.pop_last();
        }
        next
    }

    fn emit_claim(&self, key: &[u8], (id, pending): (StreamId, &Pending), effects: &mut Effects) {
        let consumer = self.consumers.get(pending.consumer.0 as usize);
        let consumer = consumer.and_then(Option::as_deref);
        rebuild::emit_claim(key, &self.name, consumer, (id, pending), effects);
    }
}
