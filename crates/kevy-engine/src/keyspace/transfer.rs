//! One large value, written in pieces as it was at one moment, for a reader that takes its time.

use super::{Entry, Keyspace};
use crate::Effects;
use crate::value::capture::{Piece, Reader};
use alloc::boxed::Box;
use kevy_proto::log::{Requests, key_of_effect, split_effect};
use kevy_proto::time::UnixMillis;

/// How many times the size of a large value a piece has.
pub(super) const PIECE_FACTOR: usize = 8;
/// A deadline that has passed for every clock. A log and a follower keep such a key, but show it to nobody.
pub(crate) const HIDDEN: &[u8] = b"1";
/// `HIDDEN` as a time.
pub(crate) const HIDDEN_AT: UnixMillis = UnixMillis(1);

/// A large value that is being emitted as effects, piece by piece. Dropping this cancels the transfer.
#[derive(Debug)]
pub struct Transfer {
    reader: Reader,
    /// The database that its effects name.
    database: u32,
    /// What follows the last piece.
    last: Box<Effects>,
    deadline_ms: Option<i64>,
}

/// How far a [`Transfer`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferProgress {
    /// There is more to come.
    Running,
    /// All of it was emitted.
    Complete,
    /// The value was removed or replaced.
    Lost,
}

impl Transfer {
    /// Begins to rebuild `entry` under `key` in the database of `effects`, unless it cannot be cut into pieces.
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

    /// Emits about `bytes` more.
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

    /// Emits what changes have replaced, so that it need not stay in memory until the next piece.
    pub(super) fn emit_replaced(&self, entry: &mut Entry, effects: &mut Effects) {
        if let Some(value) = entry.capturable() {
            value.capture().emit_replaced(&self.reader, effects);
        }
    }

    /// Frees what `entry` keeps for this.
    pub(super) fn abandon(&self, entry: &mut Entry) {
        if let Some(value) = entry.capturable() {
            value.capture().end(&self.reader);
        }
    }

    /// The key that its effects name.
    pub fn key(&self) -> &[u8] {
        self.reader.key()
    }

    /// The database of that key.
    pub fn database(&self) -> u32 {
        self.database
    }

    /// Emits a deadline in the past. If that ends every atomic write of pieces, no reader sees a part of the value, and expiry
    /// removes what a crash leaves.
    pub fn emit_hiding(&self, effects: &mut Effects) {
        effects.set_database(self.database);
        effects.emit(&[b"PEXPIREAT", self.key(), HIDDEN]);
    }

    /// Emits the deadline that the value had, or that it had none.
    pub fn emit_deadline(&self, effects: &mut Effects) {
        effects.set_database(self.database);
        with_deadline_effect(self.key(), self.deadline_ms, |effect| effects.emit(effect));
    }

    pub(super) fn has_deadline(&self) -> bool {
        self.deadline_ms.is_some()
    }
}

impl Keyspace {
    /// From which size on a value is large. Simulations set less, so that their small values are written in pieces.
    pub fn set_large_value_bytes(&mut self, bytes: usize) {
        self.large_value_bytes = bytes.max(1);
    }

    /// About how much of a large value is written at a time.
    pub fn piece_bytes(&self) -> usize {
        self.large_value_bytes * PIECE_FACTOR
    }

    /// Whether `key` holds a value of more than one piece.
    pub fn has_pieces(&mut self, key: &[u8]) -> bool {
        let piece_bytes = self.piece_bytes();
        let entry = self.held_mut(key);
        entry.is_some_and(|entry| entry.has_pieces(piece_bytes))
    }

    /// Begins to emit what rebuilds the value at `key`, but for its deadline. `None` if it cannot be cut into pieces.
    pub fn begin_transfer(&mut self, key: &[u8], effects: &mut Effects) -> Option<Transfer> {
        effects.set_database(self.database);
        Transfer::begin(self.held_mut(key)?, key, effects)
    }

    /// Selects the database of the transfer, and emits the next piece.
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
        let place = self.find(self.table.hash(key), key)?;
        self.table.get_mut(place)
    }
}

/// Whether these effects, as one atomic write, only add to a value that is hidden before and after.
#[doc(hidden)]
pub fn is_hidden_piece(effects: Requests<'_>) -> bool {
    let (mut is_piece, mut ends_hidden, mut first) = (true, false, None);
    if effects.bytes().ends_with(HIDDEN) {
        effects.for_each(|effect| {
            let (database, request) = split_effect(effect);
            let key = key_of_effect(effect).unwrap_or_default();
            let first = first.get_or_insert_with(|| (database, key.to_vec()));
            // A transfer begins with `DEL`, which may remove what clients have seen.
            is_piece &= (first.0, &first.1[..]) == (database, key) && request.at(0) != b"DEL";
            ends_hidden = request.at(0) == b"PEXPIREAT" && request.get(2) == Some(HIDDEN);
        });
    }
    is_piece && ends_hidden
}

/// Whether these effects are a hidden piece that is enough work for one turn. A piece of short elements has few bytes, but takes
/// as long to apply as any other.
#[doc(hidden)]
#[inline]
pub fn is_full_piece(effects: Requests<'_>) -> bool {
    /// A lower bound on the encoded size of a full piece.
    const LEAST_BYTES: usize = 1024;
    effects.bytes().len() >= LEAST_BYTES && is_hidden_piece(effects)
}

/// Gives `emit` the effect after which `key` has this deadline, or none.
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
