//! Log entries. An entry holds the writes of one command or of one shard's part of a transaction, or else metadata.

mod notes;
mod request_list;
mod requests;
pub mod units;

pub use notes::{Item, push_note};
pub use request_list::RequestList;
pub use requests::{Requests, push_request};

use crate::ids::{ShardId, TransactionId};
use crate::replication::{History, Position};
use crate::resp::Args;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::BytesMut;
use unsigned_varint::{decode, encode};

const EFFECTS: u8 = 1;
const PART: u8 = 2;
const DROPPED: u8 = 3;
const EARLIER_RUNS_SETTLED: u8 = 4;
const SNAPSHOT_BEGIN: u8 = 5;
const SNAPSHOT_END: u8 = 6;
const ISOLATED_PART: u8 = 7;
const SKIPPED: u8 = 8;
const POSITION: u8 = 9;
const REACHED: u8 = 10;
const PIECE: u8 = 11;
const NOTE: u8 = 12;

/// One entry of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// The writes of a command that involved only this shard.
    Effects(Requests<'a>),
    /// This shard's writes in a cross-shard transaction. They are replayed only if every participant's log contains its own part.
    Part(TransactionPart, Requests<'a>),
    /// Cross-shard transactions that must not be replayed although this log has its share of them, because another shard's log does not.
    Dropped {
        /// The id of the process run that wrote the transactions.
        run: u64,
        /// The ids of the transactions.
        transactions: Vec<TransactionId>,
    },
    /// Rolls back the earlier entries of this log whose logical time is later than `above`. They may depend on a
    /// transaction that another shard lacks.
    Skipped {
        /// The last logical time whose entries are kept.
        above: u64,
    },
    /// Every shard has durably logged the outcome of all transactions from earlier process runs, so recovery need not check them again.
    EarlierRunsSettled,
    /// The replication position at this point of the log. Each later `Effects` or `Part` entry adds one to the offset.
    Position(Position),
    /// Positions in other shards' logs. In a snapshot for a replica, they are replication offsets, read at or after the start of
    /// the snapshot. In a log, they are byte positions that the other logs must reach for the following entries to be valid.
    Reached(Vec<(ShardId, u64)>),
    /// The first entry of a snapshot: the transaction state of the log that it replaces, for each process run in order.
    SnapshotBegin(Vec<SurveyedRun>),
    /// The last entry of a snapshot.
    SnapshotEnd {
        /// How many keys it holds.
        keys: u64,
    },
    /// One fragment of a run of entries that is too long for one frame.
    Piece(Piece<'a>),
}

/// One fragment of a run of entries that is too long for one frame. Concatenating the fragments of consecutive frames yields ordinary
/// entries. They are valid only if the last fragment is present, since a crash may leave only the first ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// The index of this fragment, from 0.
    pub number: u64,
    /// Whether this is the last fragment.
    pub is_last: bool,
    /// Bytes of the entries.
    pub bytes: &'a [u8],
}

/// A summary of the cross-shard transactions that one process run wrote to a log. Other shards may need it to recover theirs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SurveyedRun {
    /// The id of the process run.
    pub run: u64,
    /// For each coordinating shard: its transactions before this number are durable at all of their participants.
    pub settled_below: Vec<(ShardId, u64)>,
    /// The cross-shard transactions that had writes in this log, each with its participating shards.
    pub open: Vec<(TransactionId, Vec<ShardId>)>,
    /// Transactions that must not be replayed.
    pub dropped: Vec<TransactionId>,
}

/// Identifies a transaction and its participants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionPart {
    /// The transaction's id, which is unique within one run of the process.
    pub id: TransactionId,
    /// Transactions of the same coordinator before this one are durable at all of their participants.
    pub settled_below: u64,
    /// The shards whose logs must contain their share of the transaction, this one included.
    pub participants: Vec<ShardId>,
    /// The logical time of the commit. Shards exchange their logical times, so nothing has an earlier
    /// one than what it depends on. The entries up to any logical time therefore form a consistent state.
    pub epoch: u64,
    /// No client saw the transaction's changes before they were durable on all its shards. So recovery can drop it without also dropping
    /// the later log entries.
    pub is_isolated: bool,
}

/// Why bytes are not a valid entry. If their checksum is right, the writer had a bug or is a newer version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryFault {
    /// The bytes end too early, or a number is out of range.
    #[error("an entry is malformed")]
    Malformed,
    /// A kind of entry that this version does not know.
    #[error("an entry has unknown kind {0}")]
    Kind(u8),
}

/// The entries of a frame, in order; ends after the first fault.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    rest: &'a [u8],
}

/// Appends an [`Entry::Effects`] with the writes of one command.
pub fn push_effects<'a>(out: &mut BytesMut, requests: impl ExactSizeIterator<Item = Args<'a>>) {
    out.extend_from_slice(&[EFFECTS]);
    push_requests(out, requests);
}

/// Like [`push_effects`], for requests that are already encoded.
pub fn push_encoded_effects(out: &mut BytesMut, requests: &Requests<'_>) {
    out.extend_from_slice(&[EFFECTS]);
    push_number(out, requests.count);
    out.extend_from_slice(requests.bytes);
}

/// Like [`push_encoded_effects`], but keeps only the requests for which `selects` is true. The entry may be empty.
pub fn push_selected_effects(
    out: &mut BytesMut,
    requests: &Requests<'_>,
    mut selects: impl FnMut(Args<'_>) -> bool,
) {
    let (mut count, mut selected) = (0, BytesMut::new());
    requests.walk(|args, encoded| {
        if selects(args) {
            count += 1;
            selected.extend_from_slice(encoded);
        }
    });
    out.extend_from_slice(&[EFFECTS]);
    push_number(out, count);
    out.extend_from_slice(&selected);
}

/// Appends an [`Entry::Part`] with this shard's writes in a cross-shard transaction.
pub fn push_part<'a>(
    out: &mut BytesMut,
    part: &TransactionPart,
    requests: impl ExactSizeIterator<Item = Args<'a>>,
) {
    push_part_head(out, part);
    push_requests(out, requests);
}

/// Like [`push_part`], for requests that are already encoded.
pub(crate) fn push_encoded_part(
    out: &mut BytesMut,
    part: &TransactionPart,
    requests: &Requests<'_>,
) {
    push_part_head(out, part);
    push_number(out, requests.count);
    out.extend_from_slice(requests.bytes);
}

fn push_part_head(out: &mut BytesMut, part: &TransactionPart) {
    out.extend_from_slice(&[if part.is_isolated {
        ISOLATED_PART
    } else {
        PART
    }]);
    push_id(out, part.id);
    push_number(out, part.epoch);
    push_number(out, part.settled_below);
    push_shards(out, &part.participants);
}

/// Appends an [`Entry::Dropped`], which lists the transactions of `run` that must not be replayed.
pub fn push_dropped(out: &mut BytesMut, run: u64, transactions: &[TransactionId]) {
    out.extend_from_slice(&[DROPPED]);
    push_number(out, run);
    push_number(out, transactions.len() as u64);
    transactions.iter().for_each(|id| push_id(out, *id));
}

/// Appends a rollback of the earlier entries whose logical time is later than `above`.
pub fn push_skipped(out: &mut BytesMut, above: u64) {
    out.extend_from_slice(&[SKIPPED]);
    push_number(out, above);
}

/// Appends a marker that all cross-shard transactions of earlier process runs are durably resolved, so recovery need not check them.
pub fn push_earlier_runs_settled(out: &mut BytesMut) {
    out.extend_from_slice(&[EARLIER_RUNS_SETTLED]);
}

/// Appends the replication position.
pub fn push_position(out: &mut BytesMut, position: &Position) {
    let history = position.history.to_string();
    out.extend_from_slice(&[POSITION]);
    push_number(out, position.offset);
    push_number(out, history.len() as u64);
    out.extend_from_slice(history.as_bytes());
}

/// Appends an [`Entry::Reached`] with the given positions in other shards' logs.
pub fn push_reached(out: &mut BytesMut, shards: &[(ShardId, u64)]) {
    out.extend_from_slice(&[REACHED]);
    push_number(out, shards.len() as u64);
    for (shard, offset) in shards {
        push_number(out, u64::from(shard.0));
        push_number(out, *offset);
    }
}

/// Appends the first entry of a snapshot.
pub fn push_snapshot_begin(out: &mut BytesMut, runs: &[SurveyedRun]) {
    out.extend_from_slice(&[SNAPSHOT_BEGIN]);
    push_number(out, runs.len() as u64);
    for run in runs {
        push_number(out, run.run);
        push_number(out, run.settled_below.len() as u64);
        for (coordinator, below) in &run.settled_below {
            push_number(out, u64::from(coordinator.0));
            push_number(out, *below);
        }
        push_number(out, run.open.len() as u64);
        for (id, participants) in &run.open {
            push_id(out, *id);
            push_shards(out, participants);
        }
        push_number(out, run.dropped.len() as u64);
        run.dropped.iter().for_each(|id| push_id(out, *id));
    }
}

/// Appends the last entry of a snapshot.
pub fn push_snapshot_end(out: &mut BytesMut, keys: u64) {
    out.extend_from_slice(&[SNAPSHOT_END]);
    push_number(out, keys);
}

/// Appends one fragment of a run of entries that is too long for one frame.
pub fn push_piece(out: &mut BytesMut, piece: &Piece<'_>) {
    push_piece_head(out, piece);
    out.extend_from_slice(piece.bytes);
}

/// Appends the part of [`push_piece`] that precedes the fragment's bytes.
pub fn push_piece_head(out: &mut BytesMut, piece: &Piece<'_>) {
    out.extend_from_slice(&[PIECE]);
    push_number(out, piece.number);
    push_number(out, u64::from(piece.is_last));
    push_number(out, piece.bytes.len() as u64);
}

fn push_shards(out: &mut BytesMut, shards: &[ShardId]) {
    push_number(out, shards.len() as u64);
    shards
        .iter()
        .for_each(|shard| push_number(out, u64::from(shard.0)));
}

fn push_id(out: &mut BytesMut, id: TransactionId) {
    push_number(out, u64::from(id.coordinator.0));
    push_number(out, id.sequence);
}

fn push_requests<'a>(out: &mut BytesMut, requests: impl ExactSizeIterator<Item = Args<'a>>) {
    push_number(out, requests.len() as u64);
    requests.for_each(|request| push_request(out, request));
}

#[inline]
fn push_number(out: &mut BytesMut, number: u64) {
    match number {
        // Fast path for the usual one-byte LEB128 number: appending a fixed-size array avoids a call to `memcpy`.
        ..0x80 => out.extend_from_slice(&[number as u8]),
        _ => push_long_number(out, number),
    }
}

#[inline(never)]
fn push_long_number(out: &mut BytesMut, number: u64) {
    out.extend_from_slice(encode::u64(number, &mut encode::u64_buffer()));
}

impl<'a> Entries<'a> {
    /// Iterates over the encoded entries of a frame.
    pub fn of(entries: &'a [u8]) -> Self {
        Self { rest: entries }
    }

    fn take(&mut self) -> Result<Entry<'a>, EntryFault> {
        match self.byte()? {
            EFFECTS => Ok(Entry::Effects(self.requests()?)),
            kind @ (PART | ISOLATED_PART) => {
                let part = TransactionPart {
                    id: self.id()?,
                    epoch: self.number()?,
                    settled_below: self.number()?,
                    participants: self.shards()?,
                    is_isolated: kind == ISOLATED_PART,
                };
                Ok(Entry::Part(part, self.requests()?))
            }
            SKIPPED => Ok(Entry::Skipped {
                above: self.number()?,
            }),
            DROPPED => Ok(Entry::Dropped {
                run: self.number()?,
                transactions: self.ids()?,
            }),
            EARLIER_RUNS_SETTLED => Ok(Entry::EarlierRunsSettled),
            POSITION => Ok(Entry::Position(self.position()?)),
            REACHED => Ok(Entry::Reached(
                (0..self.bounded_count()?)
                    .map(|_| Ok((self.shard()?, self.number()?)))
                    .collect::<Result<_, _>>()?,
            )),
            SNAPSHOT_BEGIN => Ok(Entry::SnapshotBegin(
                (0..self.bounded_count()?)
                    .map(|_| self.surveyed_run())
                    .collect::<Result<_, _>>()?,
            )),
            SNAPSHOT_END => Ok(Entry::SnapshotEnd {
                keys: self.number()?,
            }),
            PIECE => Ok(Entry::Piece(self.piece()?)),
            kind => Err(EntryFault::Kind(kind)),
        }
    }

    fn piece(&mut self) -> Result<Piece<'a>, EntryFault> {
        let number = self.number()?;
        let is_last = match self.number()? {
            0 => false,
            1 => true,
            _ => return Err(EntryFault::Malformed),
        };
        let length = self.bounded_count()?;
        let (bytes, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(Piece {
            number,
            is_last,
            bytes,
        })
    }

    fn byte(&mut self) -> Result<u8, EntryFault> {
        let (first, rest) = self.rest.split_first().ok_or(EntryFault::Malformed)?;
        self.rest = rest;
        Ok(*first)
    }

    #[inline]
    fn number(&mut self) -> Result<u64, EntryFault> {
        if let [number @ ..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok((*number).into());
        }
        self.long_number()
    }

    #[inline(never)]
    fn long_number(&mut self) -> Result<u64, EntryFault> {
        let (number, rest) = decode::u64(self.rest).map_err(|_| EntryFault::Malformed)?;
        self.rest = rest;
        Ok(number)
    }

    /// Reads a count of items. Each takes at least a byte, so a count beyond the remaining input is
    /// refused before anything is allocated.
    #[inline]
    fn bounded_count(&mut self) -> Result<usize, EntryFault> {
        let count = self.number()?;
        if count > self.rest.len() as u64 {
            return Err(EntryFault::Malformed);
        }
        Ok(count as usize)
    }

    fn shard(&mut self) -> Result<ShardId, EntryFault> {
        let index = u16::try_from(self.number()?).map_err(|_| EntryFault::Malformed)?;
        Ok(ShardId(index))
    }

    fn shards(&mut self) -> Result<Vec<ShardId>, EntryFault> {
        (0..self.bounded_count()?).map(|_| self.shard()).collect()
    }

    fn id(&mut self) -> Result<TransactionId, EntryFault> {
        Ok(TransactionId {
            coordinator: self.shard()?,
            sequence: self.number()?,
        })
    }

    fn ids(&mut self) -> Result<Vec<TransactionId>, EntryFault> {
        (0..self.bounded_count()?).map(|_| self.id()).collect()
    }

    fn position(&mut self) -> Result<Position, EntryFault> {
        let offset = self.number()?;
        let length = self.bounded_count()?;
        let (history, rest) = self.rest.split_at(length);
        self.rest = rest;
        let history = History::parse(history).ok_or(EntryFault::Malformed)?;
        Ok(Position { history, offset })
    }

    fn surveyed_run(&mut self) -> Result<SurveyedRun, EntryFault> {
        Ok(SurveyedRun {
            run: self.number()?,
            settled_below: (0..self.bounded_count()?)
                .map(|_| Ok((self.shard()?, self.number()?)))
                .collect::<Result<_, _>>()?,
            open: (0..self.bounded_count()?)
                .map(|_| Ok((self.id()?, self.shards()?)))
                .collect::<Result<_, _>>()?,
            dropped: self.ids()?,
        })
    }

    /// Validates the requests up front, so that reading them later cannot fail.
    fn requests(&mut self) -> Result<Requests<'a>, EntryFault> {
        let count = self.bounded_count()? as u64;
        let start = self.rest;
        for _ in 0..count {
            for _ in 0..self.bounded_count()? {
                let length = self.bounded_count()?;
                self.rest = &self.rest[length..];
            }
        }
        let bytes = &start[..start.len() - self.rest.len()];
        Ok(Requests { count, bytes })
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<Entry<'a>, EntryFault>;

    fn next(&mut self) -> Option<Self::Item> {
        while *self.rest.first()? == NOTE {
            if let Err(fault) = self.next_item()? {
                return Some(Err(fault));
            }
        }
        let entry = self.take();
        if entry.is_err() {
            self.rest = &[];
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::{Epoch, HistoryId};
    use crate::resp::RequestBuffer;
    use alloc::vec;
    use proptest::prelude::*;

    fn requests(of: &[Vec<Vec<u8>>]) -> Vec<RequestBuffer> {
        of.iter()
            .map(|args| RequestBuffer::from_slices(args.iter().map(Vec::as_slice)))
            .collect()
    }

    fn read(requests: &Requests<'_>) -> Vec<Vec<Vec<u8>>> {
        let mut seen = Vec::new();
        requests.for_each(|args| seen.push(args.iter().map(<[u8]>::to_vec).collect()));
        seen
    }

    fn id(coordinator: u16, sequence: u64) -> TransactionId {
        TransactionId {
            coordinator: ShardId(coordinator),
            sequence,
        }
    }

    #[test]
    fn entries_round_trip_in_order() {
        let set = requests(&[vec![b"SET".to_vec(), b"k".to_vec(), Vec::new()]]);
        let part = TransactionPart {
            id: id(2, 1 << 40),
            settled_below: 7,
            participants: vec![ShardId(0), ShardId(2), ShardId(300)],
            epoch: 1 << 50,
            is_isolated: true,
        };
        let mut out = BytesMut::new();
        push_effects(&mut out, set.iter().map(RequestBuffer::args));
        push_part(&mut out, &part, set.iter().map(RequestBuffer::args));
        push_dropped(&mut out, u64::MAX, &[id(0, 1), id(1, 0)]);
        let entries: Vec<_> = Entries::of(&out)
            .map(|entry| entry.expect("well-formed"))
            .collect();
        let expected = vec![vec![b"SET".to_vec(), b"k".to_vec(), Vec::new()]];
        let [
            Entry::Effects(first),
            Entry::Part(read_part, second),
            Entry::Dropped { run, transactions },
        ] = &entries[..]
        else {
            panic!("{entries:?}");
        };
        assert_eq!((read(first), read(second)), (expected.clone(), expected));
        assert_eq!(read_part, &part);
        assert_eq!(
            (*run, &transactions[..]),
            (u64::MAX, &[id(0, 1), id(1, 0)][..])
        );
    }

    #[test]
    fn snapshot_and_recovery_metadata_entries_round_trip() {
        let runs = vec![
            SurveyedRun {
                run: 9,
                settled_below: vec![(ShardId(1), 1 << 33)],
                open: vec![(id(0, 5), vec![ShardId(0), ShardId(3)])],
                dropped: vec![id(2, 7)],
            },
            SurveyedRun::default(),
        ];
        let mut out = BytesMut::new();
        push_snapshot_begin(&mut out, &runs);
        push_earlier_runs_settled(&mut out);
        push_skipped(&mut out, 1 << 40);
        let position = Position {
            history: History::begin(HistoryId(7), Epoch(2), 5),
            offset: 1 << 34,
        };
        push_position(&mut out, &position);
        push_reached(&mut out, &[(ShardId(3), 1 << 50)]);
        push_snapshot_end(&mut out, 77);
        let entries: Vec<_> = Entries::of(&out).collect();
        let expected = [
            Ok(Entry::SnapshotBegin(runs)),
            Ok(Entry::EarlierRunsSettled),
            Ok(Entry::Skipped { above: 1 << 40 }),
            Ok(Entry::Position(position)),
            Ok(Entry::Reached(vec![(ShardId(3), 1 << 50)])),
            Ok(Entry::SnapshotEnd { keys: 77 }),
        ];
        assert_eq!(entries, expected);
    }

    #[test]
    fn fragments_of_oversized_entries_round_trip() {
        let pieces = [
            Piece {
                number: 0,
                is_last: false,
                bytes: b"some",
            },
            Piece {
                number: 1 << 40,
                is_last: true,
                bytes: b"",
            },
        ];
        let mut out = BytesMut::new();
        pieces.iter().for_each(|piece| push_piece(&mut out, piece));
        let read: Vec<_> = Entries::of(&out).collect();
        assert_eq!(read, pieces.map(|piece| Ok(Entry::Piece(piece))));
        let longer_than_there_is = [PIECE, 0, 1, 5, b'x'];
        let fault = Entries::of(&longer_than_there_is).next();
        assert_eq!(fault, Some(Err(EntryFault::Malformed)));
    }

    #[test]
    fn a_count_larger_than_the_input_is_rejected_before_allocating() {
        let mut out = BytesMut::new();
        out.extend_from_slice(&[DROPPED, 1]);
        push_number(&mut out, u64::MAX);
        assert_eq!(Entries::of(&out).next(), Some(Err(EntryFault::Malformed)));
        assert_eq!(Entries::of(&[99]).next(), Some(Err(EntryFault::Kind(99))));
    }

    proptest! {
        #[test]
        fn arbitrary_commands_round_trip_through_a_log_entry(
            all in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..5), 0..20)
        ) {
            let mut out = BytesMut::new();
            let encoded = requests(&all);
            push_effects(&mut out, encoded.iter().map(RequestBuffer::args));
            let Some(Ok(Entry::Effects(back))) = Entries::of(&out).next() else {
                panic!("no effects");
            };
            prop_assert_eq!(read(&back), all);
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            for entry in Entries::of(&bytes).flatten() {
                match entry {
                    Entry::Effects(requests) | Entry::Part(_, requests) => {
                        prop_assert_eq!(read(&requests).len() as u64, requests.len());
                    }
                    Entry::Dropped { .. }
                    | Entry::Skipped { .. }
                    | Entry::EarlierRunsSettled
                    | Entry::SnapshotBegin(_)
                    | Entry::Position(_)
                    | Entry::Reached(_)
                    | Entry::SnapshotEnd { .. }
                    | Entry::Piece(_) => {}
                }
            }
        }
    }
}
