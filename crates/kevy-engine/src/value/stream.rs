//! Stream: entries in the order of their ids, and groups of consumers that share them.
//!
//! * [`Entries`]: the log itself, in blocks of packed entries.
//! * [`Group`]: how far a group has read, and what is pending for whom.
//! * [`producers`]: what idempotent producers have added recently.
//!
//! A stream continues to exist when it is empty, and keeps its last id, its counters and its
//! groups.

mod block;
mod capture;
mod entries;
mod group;
mod id;
mod pending_capture;
pub(crate) mod producers;
mod radix;
mod rebuild;
pub(crate) mod times;
mod union;

pub use crate::rdb::Element;
pub(crate) use block::Block;
pub use block::Entry;
pub use entries::{Entries, Keep, Trim};
pub use group::Group;
pub(crate) use group::{Consumer, ConsumerNumber, Pending};
pub(crate) use id::IdText;
pub use id::StreamId;
pub(crate) use producers::Producers;
pub use producers::Retention;
pub(crate) use rebuild::{Progress, emit_release};

use super::Collection;
use crate::Effects;
use crate::heap::allocated;
use crate::keyspace::{Encoding, Value};
use crate::mover::Mover;
use crate::raw::CompactBytes;
use crate::sorted_map::SortedMap;
use alloc::boxed::Box;
use alloc::vec::Vec;
use kevy_proto::resp::ErrorReply;

/// The name of a group or a consumer.
type Name = CompactBytes<15>;
type Groups = SortedMap<Name, Box<Group>>;

/// A stream.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    entries: Entries,
    groups: Groups,
    group_bytes: usize,
    /// `None` until the stream gets an idempotent producer or a retention of its own.
    producers: Option<Box<Producers>>,
}

impl Stream {
    /// A stream of these entries, without groups.
    pub(crate) fn from_entries(entries: Entries) -> Self {
        Self {
            entries,
            ..Self::default()
        }
    }

    /// The entries.
    pub fn entries(&self) -> &Entries {
        &self.entries
    }

    /// The entries, to be changed.
    pub fn entries_mut(&mut self) -> &mut Entries {
        &mut self.entries
    }

    pub(crate) fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    /// The producers, which get the retention `default` if the stream has had none.
    pub(crate) fn producers_or(&mut self, default: Retention) -> &mut Producers {
        (self.producers).get_or_insert_with(|| Box::new(Producers::new(default)))
    }

    pub(crate) fn set_producers(&mut self, producers: Producers) {
        self.producers = Some(Box::new(producers));
    }

    /// Frees some of the producers' expired message ids.
    #[inline]
    pub(crate) fn free_expired_messages(&mut self, now_ms: u64) {
        if let Some(producers) = &mut self.producers {
            producers.free_expired(now_ms);
        }
    }

    /// The groups, by name.
    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        let mut groups = self
            .groups
            .iter()
            .map(|(name, group)| (&name[..], &**group));
        (0..self.groups.len()).map(move |_| groups.next().expect("they were counted"))
    }

    /// The group with this name.
    pub(crate) fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).map(|group| &**group)
    }

    /// Adds a group. Returns false if a group with this name already exists.
    pub(crate) fn create_group(&mut self, name: &[u8], group: Group) -> bool {
        let free = self.groups.get(name).is_none();
        if free {
            self.group_bytes += group_bytes(name, &group);
            self.groups.insert(name.into(), Box::new(group));
        }
        free
    }

    /// Removes a group; says whether it was there.
    pub(crate) fn destroy_group(&mut self, name: &[u8]) -> bool {
        let removed = self.groups.remove(name);
        if let Some(group) = &removed {
            self.group_bytes -= group_bytes(name, group);
            for capture in self.entries.capture.all() {
                capture.groups.note_destroyed(name, group);
            }
        }
        removed.is_some()
    }

    /// Changes a group, if there is one with this name.
    pub(crate) fn edit_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&Entries, &mut Group) -> R,
    ) -> Option<R> {
        let group = self.groups.get_mut(name)?;
        let before = group.heap_bytes();
        group.replaced = self.entries.capture.is_active().then(Box::default);
        let result = change(&self.entries, group);
        if let Some(replaced) = group.replaced.take() {
            for capture in self.entries.capture.all() {
                capture.groups.preserve(name, &replaced);
            }
        }
        self.group_bytes = self.group_bytes - before + group.heap_bytes();
        Some(result)
    }

    /// Whether a group has yet to read or to acknowledge the entry `id`.
    pub(crate) fn is_needed(&self, id: StreamId) -> bool {
        let mut groups = self.groups.iter();
        groups.any(|(_, group)| id > group.last_id || group.pending(id).is_some())
    }

    /// Removes `ids` from the pending entries of all groups, and reports each affected group with its removed ids.
    pub(crate) fn release_everywhere(
        &mut self,
        ids: &[StreamId],
        mut see: impl FnMut(&[u8], Vec<StreamId>),
    ) {
        let holders = self
            .groups
            .iter()
            .filter(|(_, group)| ids.iter().any(|id| group.pending(*id).is_some()));
        for name in holders.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            let released = self.edit_group(&name, |_, group| {
                ids.iter()
                    .copied()
                    .filter(|id| group.release(*id))
                    .collect()
            });
            see(&name, released.unwrap_or_default());
        }
    }

    pub(crate) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.entries.relocate(mover);
        self.groups.relocate(mover, |mover, (name, group)| {
            mover.move_bytes(name);
            mover.move_box(group);
        });
        self.groups
            .iter_mut()
            .for_each(|(_, group)| group.relocate(mover));
        if let Some(producers) = &mut self.producers {
            mover.part(|mover| mover.move_box(producers));
            producers.relocate(mover);
        }
    }

    /// `XSETID`: sets the stream's last id, and optionally its entries-added counter and highest
    /// deleted id.
    ///
    /// # Errors
    /// If the new values are inconsistent with the stream's existing entries.
    pub(crate) fn set_id(
        &mut self,
        last_id: StreamId,
        added: Option<i64>,
        max_deleted_id: Option<StreamId>,
    ) -> Result<(), ErrorReply> {
        let entries = &mut self.entries;
        if entries.last().is_some_and(|top| last_id < top.id) {
            return Err(ErrorReply::text(
                "ERR The ID specified in XSETID is smaller than the target stream top item",
            ));
        }
        if added.is_some_and(|added| (added as u64) < entries.len()) {
            return Err(ErrorReply::text(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            ));
        }
        entries.last_id = last_id;
        entries.added = added.unwrap_or(entries.added);
        entries.max_deleted_id = max_deleted_id.unwrap_or(entries.max_deleted_id);
        Ok(())
    }
}

impl Entries {
    /// The entries-read counter of a group that has read up to `id`, counted from the first entry
    /// ever added. Returns `None` if it cannot be determined, for example after deletions.
    pub(crate) fn read_up_to(&self, id: StreamId) -> Option<i64> {
        if self.added() == 0 {
            return Some(0);
        }
        if self.is_empty() && id <= self.last_id() {
            return Some(self.added());
        }
        if id != StreamId::MIN && id < self.max_deleted_id() {
            return None;
        }
        if id == self.last_id() {
            return Some(self.added());
        }
        // If `XDEL` has left no gaps, all removed entries precede the first remaining one, so the counter is known for
        // ids up to that entry. For a later id, the entries before it would have to be counted, so return `None`.
        let gapless = self.max_deleted_id() < self.first_id();
        let before_first = self.added() - self.len() as i64;
        match id.cmp(&self.first_id()) {
            _ if id > self.last_id() || !gapless => None,
            core::cmp::Ordering::Less => Some(before_first),
            core::cmp::Ordering::Equal => Some(before_first + 1),
            core::cmp::Ordering::Greater => None,
        }
    }

    /// Whether an entry at or after `id` may have been deleted, judging by the highest deleted id.
    pub(crate) fn deleted_since(&self, id: StreamId) -> bool {
        !self.is_empty() && self.max_deleted_id() != StreamId::MIN && id <= self.max_deleted_id()
    }
}

impl Group {
    /// Advances the group's last id and entries-read counter after the first delivery of entry
    /// `id`.
    pub(crate) fn advance(&mut self, entries: &Entries, id: StreamId) {
        if id <= self.last_id {
            return;
        }
        let missed_none =
            self.last_id >= entries.first_id() && !entries.deleted_since(self.last_id);
        self.entries_read = match self.entries_read {
            Some(read) if missed_none => Some(read.saturating_add(1)),
            read if entries.added() == 0 => read,
            _ => entries.read_up_to(id),
        };
        self.last_id = id;
    }

    /// The number of entries that the group has not read yet, or `None` if deletions make that
    /// unknown.
    pub(crate) fn lag(&self, entries: &Entries) -> Option<i64> {
        if entries.is_empty() {
            return Some(0);
        }
        if self.last_id.max(entries.max_deleted_id()) < entries.first_id() {
            return Some(entries.len() as i64);
        }
        let read = self
            .entries_read
            .filter(|_| !entries.deleted_since(self.last_id))
            .or_else(|| entries.read_up_to(self.last_id))?;
        Some(entries.added().saturating_sub(read))
    }
}

fn group_bytes(name: &[u8], group: &Group) -> usize {
    Name::from(name).heap_bytes() + allocated(size_of::<Group>()) + group.heap_bytes()
}

impl Collection for Stream {
    fn view(value: &Value) -> Option<&Self> {
        if let Value::Stream(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn view_mut(value: &mut Value) -> Option<&mut Self> {
        if let Value::Stream(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn into_value(self) -> Value {
        Value::Stream(Box::new(self))
    }

    fn is_vacant(&self) -> bool {
        false
    }

    fn encoding(&self) -> Encoding {
        Encoding::Stream
    }

    fn heap_bytes(&self) -> usize {
        allocated(size_of::<Self>())
            + self.entries.heap_bytes()
            + self.group_bytes
            + self.groups.heap_bytes()
            + self.producers().map_or(0, Producers::heap_bytes)
    }

    fn emit_rebuild(&self, key: &[u8], effects: &mut Effects) {
        rebuild::emit(self, key, effects);
    }
}
