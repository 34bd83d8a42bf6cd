//! The events of a keyspace, for notifications.

use super::{Entry, Keyspace};
use crate::{Effects, Event, EventClasses};
use alloc::vec::Vec;
use kevy_proto::log::LABEL;
use kevy_proto::number::parse_i64;
use kevy_proto::resp::Args;
use kevy_proto::time::Now;

impl Keyspace {
    /// Sets the classes of keyspace events to record.
    pub fn want_events(&mut self, classes: EventClasses) {
        self.events.want(classes);
    }

    /// Queues a keyspace event for `key`, if its class is enabled.
    #[inline]
    pub(crate) fn note_event(&mut self, class: EventClasses, name: &'static str, key: &[u8]) {
        self.events.note(class, name, key);
    }

    /// Whether commands must record that they replace a value.
    #[inline]
    pub(super) fn wants_replacements(&self) -> bool {
        (self.events.wanted()).any(EventClasses::OVERWRITTEN.with(EventClasses::TYPE_CHANGED))
    }

    /// The type of the value at `key`, which a command is about to replace. It is `None` unless that needs an event.
    pub(crate) fn replaced_type(
        &mut self,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
    ) -> Option<&'static str> {
        let exists = self.wants_replacements() && self.is_live(key, now, effects);
        exists.then(|| self.held(key))?.map(Entry::type_name)
    }

    /// Records that the value at `key` has taken the place of one whose [type](Self::replaced_type) was `before`.
    pub(crate) fn note_replaced(&mut self, key: &[u8], before: Option<&str>) {
        if let Some(before) = before
            && let Some(after) = self.held(key).map(Entry::type_name)
        {
            self.note_replacement(key, before != after);
        }
    }

    #[cold]
    pub(super) fn note_replacement(&mut self, key: &[u8], changes_type: bool) {
        self.note_event(EventClasses::OVERWRITTEN, "overwritten", key);
        if changes_type {
            self.note_event(EventClasses::TYPE_CHANGED, "type_changed", key);
        }
    }

    /// Records the event of a command that stores its result in `key`, given whether the key exists now and existed before. `first` is the
    /// index of the first change that the command logged.
    pub(crate) fn note_stored(
        &mut self,
        (class, name): (EventClasses, &'static str),
        key: &[u8],
        (before, now): (bool, bool),
        (effects, mut first): (&mut Effects, usize),
    ) {
        if now && !before {
            self.note_event(EventClasses::NEW, "new", key);
            effects.label(first, key, "new");
            first = effects.len();
        }
        if now {
            self.note_event(class, name, key);
            effects.label(first, key, name);
        } else if before {
            self.note_event(EventClasses::GENERIC, "del", key);
        }
    }

    /// Marks the start of a replicated log entry. The replica must not drain the events until it
    /// has applied the whole entry.
    #[inline]
    pub fn begin_entry(&mut self) {
        self.events.begin_entry();
    }

    /// Call this before applying each command of a replicated entry, without its database prefix. Returns true for a label: a record that
    /// only names the keyspace event to publish, and must not be executed.
    #[inline]
    pub fn take_label(&mut self, effect: Args<'_>) -> bool {
        let is_label = effect.at(0) == LABEL;
        if !is_label {
            self.events.begin_effect();
        } else if let Some(count @ 0..) = parse_i64(effect.at(2)) {
            self.events
                .relabel(effect.at(1), count as usize, effect.at(3));
        }
        is_label
    }

    /// Whether any keyspace events are queued.
    #[inline]
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Drains the queued keyspace events, in order.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.events.take()
    }

    /// Drains the queued keyspace events, each with its database.
    pub fn take_events_with_databases(&mut self) -> Vec<(u32, Event)> {
        self.events.take_with_databases()
    }
}
