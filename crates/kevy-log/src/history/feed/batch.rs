//! Selects the effects that a reader gets, and encodes them as the events of one reply.

use super::values::Slot;
use crate::clients::{ClientId, KnownClients};
use crate::replay::changes_libraries;
use bytes::BytesMut;
use kevy_engine::keyspace::{key_of_staged_rename, staging_destination};
use kevy_proto::changes::Cursor;
use kevy_proto::log::{DERIVE, SCOPED, changes_indexes, key_of_effect, split_effect};
use kevy_proto::resp::{Args, Encoder, RequestBuffer, RespVersion};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;

/// A reply ends with the entry that takes it beyond this size.
pub(super) const REPLY_BYTES: usize = 1024 * 1024;
/// An entry is divided where its events in one reply exceed this size.
pub(super) const PART_BYTES: usize = 16 * 1024 * 1024;
/// A reply also ends after this much of the files, so that the cursor advances under a filter that selects little.
const SCANNED_BYTES: usize = 8 * 1024 * 1024;
/// The deadline that hides a staging key from clients.
const HIDING_DEADLINE: &[u8] = b"1";

/// What a reader asks for.
#[derive(Debug)]
pub struct Selection {
    /// The prefixes of its keys. Without any, it gets all keys.
    pub prefixes: Vec<Vec<u8>>,
    /// A reply ends with the entry that takes it to this many events.
    pub count: usize,
    /// Whether it gets the values of keys in place of their effects.
    pub wants_values: bool,
    /// The protocol of the reply.
    pub version: RespVersion,
}

/// What becomes of a logged effect.
pub(super) enum Verdict<'a> {
    Show(Effect<'a>),
    Skip,
    /// The effect cannot be understood without other keys.
    Dependent,
    /// The reader must begin again with all keys.
    Reset,
}

/// An effect as a reader gets it.
#[derive(Clone, Copy)]
pub(super) struct Effect<'a> {
    database: u32,
    key: Option<&'a [u8]>,
    words: Args<'a>,
    /// The first of the words that are left out, and how many are.
    omitted: (usize, usize),
    is_staging: bool,
}

/// An effect with its origin.
pub(super) struct Event<'a> {
    /// The offset of the entry, and the index of the effect in it.
    pub(super) id: Option<(u64, u64)>,
    pub(super) time: u64,
    pub(super) cause: &'static str,
    /// The command as it was sent, its client, and the table with that client's details.
    pub(super) sent: Option<(&'a str, ClientId, &'a KnownClients)>,
    pub(super) effect: Effect<'a>,
}

impl Selection {
    fn selects(&self, key: &[u8]) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(super) fn judge<'a>(&self, effect: Args<'a>) -> Verdict<'a> {
        let (database, words) = split_effect(effect);
        let (name, renamed) = (words.at(0), key_of_staged_rename(effect));
        let key = renamed.or_else(|| key_of_effect(effect));
        let destination = key.and_then(staging_destination);
        let is_selected = destination.or(key).is_none_or(|key| self.selects(key));
        let omitted = match (name, words.len()) {
            (b"RENAME", _) if renamed.is_none() && (is_selected || self.selects(words.at(2))) => {
                return Verdict::Dependent;
            }
            _ if !is_selected => return Verdict::Skip,
            (DERIVE | SCOPED | b"MOVE", _) => return Verdict::Dependent,
            // These records of a snapshot tell when keys and consumers were used.
            (b"ACCESS" | b"CONSUMER", _) => return Verdict::Skip,
            _ if changes_indexes(words) || changes_libraries(words) => return Verdict::Skip,
            // A value that is read after the swap would be swapped a second time by the reader.
            (b"SWAPDB", _) if self.wants_values => return Verdict::Reset,
            // Only a replay accepts these counters and words, and a reader may send its effects to another server.
            (b"XCFGSET", 5) if words.at(2) == b"COUNTS" => return Verdict::Skip,
            _ if destination.is_some() && self.wants_values => return Verdict::Skip,
            (b"BF.INSERT", 3..) if words.at(2) == b"PADDED" => (2, 1),
            (b"BF.RESERVE", 5..) if words.at(4) == b"PADDED" => (4, 1),
            (b"XNACK", 12) if words.at(10) == b"RANK" => (10, 2),
            _ if destination.is_none() => (0, 0),
            (b"PEXPIREAT", 3) if words.at(2) == HIDING_DEADLINE => return Verdict::Skip,
            (b"SET", 5) if words.at(4) == HIDING_DEADLINE => (3, 2),
            _ => (0, 0),
        };
        Verdict::Show(Effect {
            database,
            key,
            words,
            omitted,
            is_staging: destination.is_some(),
        })
    }
}

/// The events of one reply.
#[derive(Debug)]
pub struct Batch {
    selection: Arc<Selection>,
    pub(super) encoded: BytesMut,
    pub(super) count: usize,
    scanned_bytes: usize,
    /// Where the events of the current entry begin in `encoded`.
    entry_start: usize,
    /// The last event does not end its entry.
    pub(super) is_partial: bool,
    /// For a reader of values: each event, and the keys of those since the last flush.
    pub(super) slots: Vec<Slot>,
    keys: BTreeSet<(u32, Vec<u8>)>,
    /// The client of the last event, with its details as text. Most events follow one of the same client.
    client: Option<(ClientId, String)>,
    /// A buffer for the text of a field.
    text: String,
}

impl Batch {
    /// An empty batch.
    pub fn new(selection: Arc<Selection>) -> Self {
        Self {
            selection,
            encoded: BytesMut::new(),
            count: 0,
            scanned_bytes: 0,
            entry_start: 0,
            is_partial: false,
            slots: Vec::new(),
            keys: BTreeSet::new(),
            client: None,
            text: String::new(),
        }
    }

    /// What the reader has asked for.
    pub fn selection(&self) -> &Selection {
        &self.selection
    }

    /// Whether the batch has no event.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether no further entry may begin.
    pub(super) fn is_full(&self) -> bool {
        self.count >= self.selection.count
            || self.encoded.len() >= REPLY_BYTES
            || self.scanned_bytes >= SCANNED_BYTES
    }

    /// Notes that the next events come from another entry, which has this many bytes in its file.
    pub(super) fn begin_entry(&mut self, bytes: usize) {
        self.scanned_bytes += bytes;
        self.entry_start = self.encoded.len();
    }

    pub(super) fn is_entry_empty(&self) -> bool {
        self.entry_start == self.encoded.len()
    }

    /// Whether the current entry may have another event in this reply. If not, the reply is marked as partial.
    pub(super) fn has_room_in_entry(&mut self) -> bool {
        self.is_partial = self.encoded.len() - self.entry_start >= PART_BYTES;
        !self.is_partial
    }

    /// Adds the event that tells a reader to drop all that it has.
    pub(super) fn push_reset(&mut self, time: u64) {
        let flush = RequestBuffer::from_slices([&b"FLUSHALL"[..]]);
        let effect = Effect {
            database: 0,
            key: None,
            words: flush.args(),
            omitted: (0, 0),
            is_staging: false,
        };
        self.begin_entry(0);
        let event = Event {
            id: None,
            time,
            cause: "reset",
            sent: None,
            effect,
        };
        self.push(Cursor::Start, &event);
    }

    /// Adds an event that follows the cursor `before`. A reader of values gets each key once.
    pub(super) fn push(&mut self, before: Cursor, event: &Event<'_>) {
        let (Effect { database, key, .. }, start) = (event.effect, self.encoded.len());
        if self.selection.wants_values {
            match key {
                Some(key) if !self.keys.insert((database, key.to_vec())) => return,
                Some(_) => {}
                None => self.keys.clear(),
            }
            self.slots.push(Slot {
                start,
                before,
                begins_entry: self.is_entry_empty(),
                key: key.map(|key| (database, key.to_vec())),
            });
        }
        self.count += 1;
        self.encode(event);
    }

    /// Encodes the fields of an event, up to `partial`. A reader of values gets three more later.
    fn encode(&mut self, event: &Event<'_>) {
        let (effect, wants_values) = (&event.effect, self.selection.wants_values);
        let mut out = Encoder::new(&mut self.encoded, self.selection.version);
        out.map(if wants_values { 12 } else { 9 });
        out.bulk(b"id");
        self.text.clear();
        if let Some((offset, index)) = event.id {
            _ = write!(self.text, "{offset}-{index}");
        }
        out.bulk_or_null(event.id.map(|_| self.text.as_bytes()));
        out.bulk(b"time");
        out.integer(event.time.cast_signed());
        out.bulk(b"db");
        out.integer(effect.database.into());
        out.bulk(b"key");
        out.bulk_or_null(effect.key);
        out.bulk(b"cause");
        out.bulk(
            if effect.is_staging {
                "staging"
            } else {
                event.cause
            }
            .as_bytes(),
        );

        let client = event.sent.and_then(|(_, id, clients)| {
            if self.client.as_ref().is_none_or(|(last, _)| *last != id) {
                self.client = Some((id, clients.get(id)?.to_string()));
            }
            self.client.as_ref()
        });
        out.bulk(b"client");
        out.bulk_or_null(client.map(|(_, details)| details.as_bytes()));
        out.bulk(b"command");
        self.text.clear();
        self.text.extend(event.sent.map(|(command, ..)| command));
        self.text.make_ascii_uppercase();
        out.bulk_or_null(event.sent.map(|_| self.text.as_bytes()));

        let has_value = wants_values && effect.key.is_some();
        let (words, length) = (effect.words.iter(), effect.words.len());
        let (first, count) = if has_value {
            (0, length)
        } else {
            effect.omitted
        };
        out.bulk(b"effect");
        out.array(length - count);
        let shown = words
            .enumerate()
            .filter(|(at, _)| !(first..first + count).contains(at));
        shown.for_each(|(_, word)| out.bulk(word));
        out.bulk(b"partial");
        out.integer(0);
    }

    /// Sets the field `partial` of the last event in `encoded`, if the batch ends within an entry.
    pub(super) fn mark_if_partial(&mut self) {
        if std::mem::take(&mut self.is_partial) {
            let at = self.encoded.len() - "0\r\n".len();
            assert_eq!(self.encoded[at], b'0', "an event ends with that field");
            self.encoded[at] = b'1';
        }
    }

    /// The whole reply, with the `cursor` that follows its events. A reader of values needs [`SharedValues`](super::SharedValues) first.
    pub fn into_reply(mut self, cursor: Cursor) -> Vec<u8> {
        self.mark_if_partial();
        let mut head = BytesMut::new();
        let mut out = Encoder::new(&mut head, self.selection.version);
        out.array(2);
        out.bulk(cursor.to_string().as_bytes());
        out.array(self.count);
        [&head[..], &self.encoded].concat()
    }
}
