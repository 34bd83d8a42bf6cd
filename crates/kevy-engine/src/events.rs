//! Events of keys, for keyspace notifications: what happened to which key, by the names and classes of Redis
//! (<https://redis.io/docs/latest/develop/use/keyspace-notifications/>).
//!
//! The keyspace itself records `expired`, `evicted`, `keymiss` and `new`; commands record all other
//! events. A disabled event costs one branch.

use crate::keyspace::is_staging_key;
use crate::types::TYPES;
use alloc::vec::Vec;
use core::fmt;

/// A set of classes of events, and of the ways to publish them (`notify-keyspace-events`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(u16);

impl EventClasses {
    /// None: notifications are off.
    pub const NONE: Self = Self(0);
    /// `K`: published to `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: Self = Self(1);
    /// `E`: published to `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: Self = Self(1 << 1);
    /// `g`: commands for keys of any type, such as `DEL`, `EXPIRE` and `RENAME`.
    pub const GENERIC: Self = Self(1 << 2);
    /// `$`: commands for strings.
    pub const STRING: Self = Self(1 << 3);
    /// `l`: commands for lists.
    pub const LIST: Self = Self(1 << 4);
    /// `s`: commands for sets.
    pub const SET: Self = Self(1 << 5);
    /// `h`: commands for hashes.
    pub const HASH: Self = Self(1 << 6);
    /// `z`: commands for sorted sets.
    pub const SORTED_SET: Self = Self(1 << 7);
    /// `x`: a key has expired.
    pub(crate) const EXPIRED: Self = Self(1 << 8);
    /// `e`: a key was evicted.
    pub(crate) const EVICTED: Self = Self(1 << 9);
    /// `t`: commands for streams.
    pub const STREAM: Self = Self(1 << 10);
    /// `d`: commands for the types that Redis has as modules.
    pub(crate) const MODULE: Self = Self(1 << 11);
    /// `n`: a key is new.
    pub const NEW: Self = Self(1 << 12);
    /// `m`: a command read a key that does not exist.
    pub const MISS: Self = Self(1 << 13);
    /// `o`: a command has replaced the whole value of a key.
    pub const OVERWRITTEN: Self = Self(1 << 14);
    /// `c`: the value that has replaced another is of a different type.
    pub const TYPE_CHANGED: Self = Self(1 << 15);
    /// `A`: all classes but `n`, `m`, `o` and `c`.
    pub(crate) const ALL: Self = Self(0b1111_1111_1100);

    /// The letters, in the order in which Redis writes them.
    const LETTERS: [(u8, Self); 16] = [
        (b'g', Self::GENERIC),
        (b'$', Self::STRING),
        (b'l', Self::LIST),
        (b's', Self::SET),
        (b'h', Self::HASH),
        (b'z', Self::SORTED_SET),
        (b'x', Self::EXPIRED),
        (b'e', Self::EVICTED),
        (b't', Self::STREAM),
        (b'd', Self::MODULE),
        (b'n', Self::NEW),
        (b'o', Self::OVERWRITTEN),
        (b'c', Self::TYPE_CHANGED),
        (b'K', Self::KEYSPACE),
        (b'E', Self::KEYEVENT),
        (b'm', Self::MISS),
    ];

    /// Parses the letters of `notify-keyspace-events`, including `A`, in any order. Returns `None`
    /// for an unknown letter.
    pub fn parse(letters: &[u8]) -> Option<Self> {
        let of = |letter: u8| match letter {
            b'A' => Some(Self::ALL),
            // There are no arrays, and so no events of that class.
            b'a' => Some(Self::NONE),
            _ => Self::LETTERS
                .iter()
                .find(|(own, _)| *own == letter)
                .map(|(_, class)| *class),
        };
        letters
            .iter()
            .try_fold(Self::NONE, |all, letter| Some(all.with(of(*letter)?)))
    }

    /// The classes as `CONFIG GET` shows them. Beside `A`, Redis does not show `o` and `c`.
    #[must_use]
    pub const fn as_redis_shows(self) -> Self {
        if self.0 & Self::ALL.0 == Self::ALL.0 {
            Self(self.0 & !(Self::OVERWRITTEN.0 | Self::TYPE_CHANGED.0))
        } else {
            self
        }
    }

    /// The union of `self` and `others`.
    #[must_use]
    pub const fn with(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Whether `self` and `others` have a class in common.
    #[inline]
    pub const fn any(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    /// The classes whose events must be recorded. Without `K` or `E` nothing is published, so the
    /// set is empty.
    #[must_use]
    pub(crate) const fn to_note(self) -> Self {
        if self.any(Self::KEYSPACE.with(Self::KEYEVENT)) {
            self
        } else {
            Self::NONE
        }
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.0 & Self::ALL.0 == Self::ALL.0;
        if all {
            f.write_str("A")?;
        }
        for (letter, class) in Self::LETTERS {
            if self.any(class) && !(all && Self::ALL.any(class)) {
                write!(f, "{}", char::from(letter))?;
            }
        }
        Ok(())
    }
}

/// Something that happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The event's name in Redis.
    pub name: &'static str,
    /// The key that it concerns.
    pub key: Vec<u8>,
}

/// How a command on the primary changed its key. This decides which events a replica publishes when it applies the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The command changed the key in place. The replica keeps the `new` and `del` events that applying the change caused.
    Edit,
    /// The command created a new key, replacing any old one.
    Create,
    /// Any other change, such as the result of `SUNIONSTORE`. The replica publishes only the event that the primary
    /// named, and drops the events of the replicated commands, such as `del` and `sadd`.
    Replace,
}

/// Looks up a keyspace event name that the primary sent along with a write. Returns `None` for a name from a later version.
pub(crate) fn labelled(name: &[u8]) -> Option<(EventClasses, Change, &'static str)> {
    const EVENTS: &[(EventClasses, Change, &[&str])] = &[
        (
            EventClasses::STRING,
            Change::Edit,
            &["incrby", "set", "append", "pfadd"],
        ),
        (EventClasses::HASH, Change::Edit, &["hincrby", "hset"]),
        (
            EventClasses::SORTED_SET,
            Change::Edit,
            &[
                "zincr",
                "zpopmin",
                "zpopmax",
                "zremrangebyrank",
                "zremrangebyscore",
                "zremrangebylex",
            ],
        ),
        (
            EventClasses::GENERIC,
            Change::Create,
            &["rename_to", "move_to", "copy_to", "restore"],
        ),
        (
            EventClasses::GENERIC,
            Change::Replace,
            &["rename_from", "move_from"],
        ),
        (EventClasses::NEW, Change::Replace, &["new"]),
        (EventClasses::LIST, Change::Replace, &["sortstore"]),
        (
            EventClasses::SET,
            Change::Replace,
            &["sunionstore", "sinterstore", "sdiffstore"],
        ),
        (
            EventClasses::SORTED_SET,
            Change::Replace,
            &[
                "zunionstore",
                "zinterstore",
                "zdiffstore",
                "zrangestore",
                "geosearchstore",
                "georadiusstore",
            ],
        ),
    ];
    let of_modules = TYPES
        .iter()
        .map(|known| (EventClasses::MODULE, Change::Edit, known.labels()));
    EVENTS
        .iter()
        .copied()
        .chain(of_modules)
        .find_map(|(class, change, names)| {
            Some((
                class,
                change,
                *names.iter().find(|known| known.as_bytes() == name)?,
            ))
        })
}

/// The queue of keyspace events that have not been published yet.
#[derive(Debug, Default)]
pub(crate) struct Events {
    wanted: EventClasses,
    /// The database in which subsequently queued events occur.
    database: u32,
    noted: Vec<(u32, Event)>,
    /// A key that was deleted because it became empty. Its `del` event is deferred until after the
    /// event of the command that emptied it.
    emptied: Option<Vec<u8>>,
    /// On a replica: for each replicated command, the index in `noted` of its first event. `relabel` uses it to find
    /// the events to replace with the event that the primary published.
    starts: Vec<usize>,
}

impl Events {
    pub(crate) fn want(&mut self, classes: EventClasses) {
        self.wanted = classes.to_note();
    }

    pub(crate) fn wanted(&self) -> EventClasses {
        self.wanted
    }

    /// An empty queue that records the same classes.
    pub(crate) fn empty_like(&self) -> Self {
        Self {
            wanted: self.wanted,
            ..Self::default()
        }
    }

    pub(crate) fn extend(&mut self, events: impl Iterator<Item = (u32, Event)>) {
        self.end_emptied();
        self.noted.extend(events);
    }

    #[inline]
    pub(crate) fn note(&mut self, class: EventClasses, name: &'static str, key: &[u8]) {
        if self.wanted != EventClasses::NONE {
            self.note_wanted(class, name, key);
        }
    }

    #[cold]
    fn note_wanted(&mut self, class: EventClasses, name: &'static str, key: &[u8]) {
        let other = self.emptied.as_ref().is_some_and(|emptied| emptied != key);
        if other {
            self.end_emptied();
        }
        self.push(class, name, key);
        self.end_emptied();
    }

    fn push(&mut self, class: EventClasses, name: &'static str, key: &[u8]) {
        if self.wanted.any(class) && !is_staging_key(key) {
            let key = key.to_vec();
            self.noted.push((self.database, Event { name, key }));
        }
    }

    #[inline]
    pub(crate) fn begin_entry(&mut self) {
        self.starts.clear();
    }

    #[inline]
    pub(crate) fn begin_effect(&mut self) {
        if self.wanted != EventClasses::NONE {
            self.end_emptied();
            self.starts.push(self.noted.len());
        }
    }

    /// Replaces the events of the last `count` replicated commands with the primary's event `name`. An empty name only drops them.
    pub(crate) fn relabel(&mut self, key: &[u8], count: usize, name: &[u8]) {
        if self.wanted == EventClasses::NONE {
            return;
        }
        let event = labelled(name);
        if event.is_none() && !name.is_empty() {
            return;
        }
        self.end_emptied();
        let start = self
            .starts
            .get(self.starts.len().saturating_sub(count))
            .map_or(self.noted.len(), |start| self.noted.len().min(*start));
        let replaced = self.noted.split_off(start);
        let Some((class, change, name)) = event else {
            return;
        };
        let keeps =
            |kept| change == Change::Edit && replaced.iter().any(|(_, event)| event.name == kept);
        if change == Change::Create || keeps("new") {
            self.push(EventClasses::NEW, "new", key);
        }
        self.push(class, name, key);
        if keeps("del") {
            self.push(EventClasses::GENERIC, "del", key);
        }
    }

    /// Records that `key` was deleted because its collection became empty.
    #[inline]
    pub(crate) fn note_emptied(&mut self, key: &[u8]) {
        if self.wanted.any(EventClasses::GENERIC) {
            self.end_emptied();
            self.emptied = Some(key.to_vec());
        }
    }

    fn end_emptied(&mut self) {
        if let Some(key) = self.emptied.take() {
            self.push(EventClasses::GENERIC, "del", &key);
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.noted.is_empty() && self.emptied.is_none()
    }

    pub(crate) fn set_database(&mut self, database: u32) {
        self.end_emptied();
        self.database = database;
    }

    pub(crate) fn take(&mut self) -> Vec<Event> {
        let events = self.take_with_databases().into_iter();
        events.map(|(_, event)| event).collect()
    }

    pub(crate) fn take_with_databases(&mut self) -> Vec<(u32, Event)> {
        self.end_emptied();
        core::mem::take(&mut self.noted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn notify_keyspace_events_flags_are_formatted_as_in_redis() {
        let cases = [
            ("KEA", "AKE"),
            ("KEmn", "nKEm"),
            ("KEg$n", "g$nKE"),
            ("g$lshzxetdKE", "AKE"),
            ("xK", "xK"),
            ("", ""),
        ];
        for (given, shown) in cases {
            let classes = EventClasses::parse(given.as_bytes()).unwrap();
            assert_eq!(classes.to_string(), shown);
            assert_eq!(EventClasses::parse(shown.as_bytes()), Some(classes));
        }
        assert_eq!(EventClasses::parse(b"Kq"), None);
        assert_eq!(
            EventClasses::parse(b"A").unwrap().to_note(),
            EventClasses::NONE
        );
    }

    #[test]
    fn the_del_event_of_an_emptied_key_follows_the_event_of_its_command() {
        let mut events = Events::default();
        events.want(EventClasses::parse(b"Klg").unwrap());
        events.note_emptied(b"a");
        events.note(EventClasses::LIST, "rpop", b"a");
        events.note(EventClasses::SET, "sadd", b"not wanted");
        events.note_emptied(b"b");
        events.note(EventClasses::LIST, "lpush", b"c");
        events.note_emptied(b"d");
        let names: Vec<_> = events
            .take()
            .into_iter()
            .map(|e| (e.name, e.key[0]))
            .collect();
        let expected = [
            ("rpop", b'a'),
            ("del", b'a'),
            ("del", b'b'),
            ("lpush", b'c'),
            ("del", b'd'),
        ];
        assert_eq!(names, expected);
        assert!(events.is_empty());
    }
}
