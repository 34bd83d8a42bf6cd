//! Incremental point-in-time serialization of one large value, at the pace of its consumer.

use super::{Entry, Keyspace};
use crate::Effects;
use crate::value::capture::{Piece, Reader};
use alloc::boxed::Box;
use kevy_proto::log::{Requests, key_of_effect, split_effect};
use kevy_proto::time::UnixMillis;

/// A large value is serialized in pieces of this many times the `large_value_bytes` threshold.
pub(super) const PIECE_FACTOR: usize = 8;
/// A deadline far in the past, used to hide a partly transferred value. Logs and replicas retain
/// such a key, but clients cannot see it.
pub(crate) const HIDDEN: &[u8] = b"1";
/// `HIDDEN` as a time.
pub(crate) const HIDDEN_AT: UnixMillis = UnixMillis(1);

/// The incremental serialization of one large value into the commands that rebuild it. Dropping this cancels it.
#[derive(Debug)]
pub struct Transfer {
    reader: Reader,
    /// The database in which the emitted commands rebuild the value.
    database: u32,
    /// The commands to emit after the last chunk of the value.
    last: Box<Effects>,
    deadline_ms: Option<i64>,
}

/// The progress of a [`Transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferProgress {
    /// There is more to come.
    Running,
    /// The whole value has been emitted.
    Complete,
    /// The value was removed or replaced.
    Lost,
}

impl Transfer {
    /// Starts emitting commands that rebuild `entry` under `key`, in the database selected in `effects`. Returns `None` if the value
    /// cannot be serialized incrementally.
    pub(super) fn begin(entry: &mut Entry, key: &[u8], effects: &mut Effects) -> Option<Self> {
        let deadline_ms = entry.deadline_ms();
        let value = entry.capturable()?;
        let (reader, mut last) = (Reader::new(key), Box::new(Effects::on()));
        effects.emit(&[b"DEL", key]);
        value.begin_capture(&reader, effects, &mut last);
        Some(Self {
            reader,
            database: effects.database(),
            last,
            deadline_ms,
        })
    }

    /// Emits about `bytes` more of the value.
    pub(super) fn advance(
        &mut self,
        entry: &mut Entry,
        bytes: usize,
        effects: &mut Effects,
    ) -> TransferProgress {
        effects.set_database(self.database);
        match entry
            .capturable()
            .and_then(|value| value.emit_piece(&self.reader, bytes, effects))
        {
            Some(Piece::NotLast) => TransferProgress::Running,
            Some(Piece::Last) => {
                effects.append(&mut self.last);
                TransferProgress::Complete
            }
            None => TransferProgress::Lost,
        }
    }

    /// Emits the saved old versions of changed elements now, so that they need not stay in memory
    /// until the next piece.
    pub(super) fn emit_replaced(&self, entry: &mut Entry, effects: &mut Effects) {
        if let Some(value) = entry.capturable() {
            value.capture().emit_replaced(&self.reader, effects);
        }
    }

    /// Frees the copy-on-write state that `entry` keeps for this transfer.
    pub(super) fn abandon(&self, entry: &mut Entry) {
        if let Some(value) = entry.capturable() {
            value.capture().end(&self.reader);
        }
    }

    /// The key under which the value is rebuilt.
    pub fn key(&self) -> &[u8] {
        self.reader.key()
    }

    /// The database in which the emitted commands rebuild the value.
    pub fn database(&self) -> u32 {
        self.database
    }

    /// Emits a `PEXPIREAT` in the past. Each atomically logged chunk of the value must end with it, so that clients never see the partial
    /// value and expiry removes it after a crash.
    pub fn emit_hiding(&self, effects: &mut Effects) {
        effects.set_database(self.database);
        effects.emit(&[b"PEXPIREAT", self.key(), HIDDEN]);
    }

    /// Emits a `PEXPIREAT` or `PERSIST` that restores the value's original expiry.
    pub fn emit_deadline(&self, effects: &mut Effects) {
        effects.set_database(self.database);
        with_deadline_effect(self.key(), self.deadline_ms, |effect| effects.emit(effect));
    }

    pub(super) fn has_deadline(&self) -> bool {
        self.deadline_ms.is_some()
    }
}

impl Keyspace {
    /// Sets the size from which a value counts as large. Simulations lower it to exercise
    /// incremental serialization with small values.
    pub fn set_large_value_bytes(&mut self, bytes: usize) {
        self.large_value_bytes = bytes.max(1);
    }

    /// About how much of a large value is written at a time.
    pub fn piece_bytes(&self) -> usize {
        self.large_value_bytes * PIECE_FACTOR
    }

    /// Whether the value at `key` exceeds [`Keyspace::piece_bytes`] and can be serialized
    /// incrementally.
    pub fn has_pieces(&mut self, key: &[u8]) -> bool {
        let piece_bytes = self.piece_bytes();
        let entry = self.held_mut(key);
        entry.is_some_and(|entry| entry.has_pieces(piece_bytes))
    }

    /// Starts emitting commands that rebuild the value at `key`, without its deadline. Returns `None` if the value cannot be serialized
    /// incrementally.
    pub fn begin_transfer(&mut self, key: &[u8], effects: &mut Effects) -> Option<Transfer> {
        effects.set_database(self.database);
        Transfer::begin(self.held_mut(key)?, key, effects)
    }

    /// Selects the transfer's database, and emits the commands that rebuild the next chunk of its large value.
    pub fn advance_transfer(
        &mut self,
        transfer: &mut Transfer,
        effects: &mut Effects,
    ) -> TransferProgress {
        self.select(transfer.database);
        let bytes = self.piece_bytes();
        let entry = self.held_mut(transfer.key());
        entry.map_or(TransferProgress::Lost, |entry| {
            transfer.advance(entry, bytes, effects)
        })
    }

    pub(super) fn held_mut(&mut self, key: &[u8]) -> Option<&mut Entry> {
        self.select_table(self.table_id_of(key));
        self.table.get_mut_by_key(key)
    }
}

/// Whether this atomic write only extends a partly transferred value, which stays hidden from
/// clients by a deadline in the past.
pub fn is_hidden_piece(effects: Requests<'_>) -> bool {
    let (mut is_piece, mut ends_hidden, mut first) = (true, false, None);
    if effects.bytes().ends_with(HIDDEN) {
        effects.for_each(|effect| {
            let (database, request) = split_effect(effect);
            let key = key_of_effect(effect).unwrap_or_default();
            let first = first.get_or_insert_with(|| (database, key.to_vec()));
            // Every command must be on the same key, and none may be a `DEL`. The first chunk of a large value starts
            // with a `DEL` of the old value, which is a change that clients can see.
            is_piece &= (first.0, &first.1[..]) == (database, key) && request.at(0) != b"DEL";
            ends_hidden = request.at(0) == b"PEXPIREAT" && request.get(2) == Some(HIDDEN);
        });
    }
    is_piece && ends_hidden
}

/// Whether this write is a chunk of an incrementally replicated value, and is large enough to use up one event-loop iteration. A chunk of
/// short elements has few bytes, but takes as long to apply as any other.
#[inline]
pub fn is_full_piece(effects: Requests<'_>) -> bool {
    /// The smallest encoded size at which a chunk counts as full.
    const LEAST_BYTES: usize = 1024;
    effects.bytes().len() >= LEAST_BYTES && is_hidden_piece(effects)
}

/// Calls `emit` with the `PEXPIREAT` or `PERSIST` that sets the expiry of `key` to `deadline_ms`.
pub(super) fn with_deadline_effect(
    key: &[u8],
    deadline_ms: Option<i64>,
    emit: impl FnOnce(&[&[u8]]),
) {
    match deadline_ms {
        Some(at) => emit(&[b"PEXPIREAT", key, itoa::Buffer::new().format(at).as_bytes()]),
        None => emit(&[b"PERSIST", key]),
    }
}
