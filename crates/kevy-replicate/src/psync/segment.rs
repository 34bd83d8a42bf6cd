//! Encodes each store's recent writes as Redis commands, and merges those of all stores into one transaction.

use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder, RespVersion, encode_request};
use std::ops::Range;

/// The size at which an `MSET` that merges several `SET`s is ended.
const RUN_BYTES: usize = 8 * 1024;

/// One store's commands.
#[derive(Debug, Default)]
pub struct Segment {
    bytes: BytesMut,
    /// The keys and values of the consecutive plain `SET`s that follow `bytes`, and their count. One `MSET` costs a
    /// replica far less.
    run: BytesMut,
    run_keys: usize,
    /// The database of the last `SELECT` in `bytes`. It is reset wherever the merged stream may insert another shard's commands,
    /// which could select a different database.
    database: Option<u32>,
    /// The commands that concern other stores too, in order.
    marks: Vec<Mark>,
    /// How many of those are barriers.
    barriers: usize,
    has_field_deadlines: bool,
    modules: u32,
}

/// A command that must keep its place among the commands of other stores.
#[derive(Debug)]
struct Mark {
    /// The number of barriers before the command, and its own number, which all stores agree on.
    order: (usize, u64),
    /// The range is empty if another store has the command.
    bytes: Range<usize>,
}

/// The number of a barrier: a command on whole databases or on function libraries. Every store has the same ones, in the same order.
const BARRIER: u64 = u64::MAX;

impl Segment {
    /// Adds a command on keys of this store.
    pub fn push(&mut self, database: u32, command: Args<'_>) {
        let joins_run = command.len() == 3
            && command.at(0) == b"SET"
            && command.at(1).len() + command.at(2).len() < RUN_BYTES;
        let is_selected = self.database.replace(database) == Some(database);
        // Pending `SET`s must be written before any other command or `SELECT`, to keep the order.
        if !joins_run || !is_selected || self.run.len() >= RUN_BYTES {
            self.end_run();
        }
        if !is_selected {
            encode_request(
                [b"SELECT", database.to_string().as_bytes()],
                &mut self.bytes,
            );
        }
        if joins_run {
            let mut run = Encoder::new(&mut self.run, RespVersion::default());
            run.bulk(command.at(1));
            run.bulk(command.at(2));
            self.run_keys += 1;
            return;
        }
        self.has_field_deadlines |= matches!(command.at(0), b"HPEXPIREAT" | b"HPERSIST");
        encode_request(command.iter(), &mut self.bytes);
    }

    /// Encodes the pending `SET`s as one `SET` or `MSET`.
    pub(super) fn end_run(&mut self) {
        let keys = std::mem::take(&mut self.run_keys);
        debug_assert_eq!(
            keys == 0,
            self.run.is_empty(),
            "every pending SET is counted"
        );
        if keys > 0 {
            let mut head = Encoder::new(&mut self.bytes, RespVersion::default());
            head.array(1 + 2 * keys);
            head.bulk(if keys == 1 { b"SET" } else { b"MSET" });
            self.bytes.extend_from_slice(&self.run);
            self.run.clear();
        }
    }

    /// Adds a command such as `FLUSHDB`, which every store records but a replica must run only once.
    pub fn push_barrier(&mut self, database: u32, command: Args<'_>) {
        self.push_ordered(BARRIER, Some((database, command)));
        self.barriers += 1;
    }

    /// Adds a command that uses keys of several stores. Each of them passes the same `number`, and one the command with its database.
    pub fn push_ordered(&mut self, number: u64, command: Option<(u32, Args<'_>)>) {
        self.end_run();
        let start = self.bytes.len();
        self.database = None;
        if let Some((database, command)) = command {
            self.push(database, command);
            self.end_run();
            self.database = None;
        }
        self.marks.push(Mark {
            order: (self.barriers, number),
            bytes: start..self.bytes.len(),
        });
    }

    /// The size of the encoded commands.
    pub fn len_bytes(&self) -> usize {
        self.bytes.len() + self.run.len()
    }

    /// Takes the commands, and preallocates a new buffer of the same size, up to `INPUT_BYTES`.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let bytes = BytesMut::with_capacity(self.bytes.len().min(super::INPUT_BYTES));
        std::mem::replace(
            self,
            Self {
                bytes,
                ..Self::default()
            },
        )
    }

    /// Records which Redis modules, such as JSON, a replica needs to apply these commands. `modules` has a bit for each.
    pub fn need_modules(&mut self, modules: u32) {
        self.modules |= modules;
    }

    pub(super) fn modules(&self) -> u32 {
        self.modules
    }

    pub(super) fn has_field_deadlines(&self) -> bool {
        self.has_field_deadlines
    }

    /// Splits the commands at the marks. Each piece comes with the order of the next mark, and with whether it is that mark's command.
    fn pieces(&self) -> impl Iterator<Item = (((usize, u64), bool), &[u8])> {
        let mut at = 0;
        let marked = self.marks.iter().flat_map(move |mark| {
            let before = std::mem::replace(&mut at, mark.bytes.end)..mark.bytes.start;
            [
                ((mark.order, false), &self.bytes[before]),
                ((mark.order, true), &self.bytes[mark.bytes.clone()]),
            ]
        });
        let rest = self.marks.last().map_or(0, |mark| mark.bytes.end);
        marked.chain([(((self.barriers, BARRIER), false), &self.bytes[rest..])])
    }

    fn barriers(&self) -> impl Iterator<Item = &[u8]> {
        let barriers = self.marks.iter().filter(|mark| mark.order.1 == BARRIER);
        barriers.map(|mark| &self.bytes[mark.bytes.clone()])
    }
}

/// Merges one segment per store into a `MULTI`/`EXEC` block, followed by `tail`. `None` if their all-store commands differ.
pub(super) fn transaction(segments: &[Segment], tail: &[u8]) -> Option<Vec<u8>> {
    const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
    const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";
    let (first, length) = (
        segments.first()?,
        segments.iter().map(Segment::len_bytes).sum::<usize>(),
    );
    if !segments
        .iter()
        .all(|other| other.barriers().eq(first.barriers()))
    {
        return None;
    }
    let mut out = Vec::with_capacity(MULTI.len() + length + EXEC.len() + tail.len());
    if length > 0 {
        out.extend_from_slice(MULTI);
        // Each marked command is emitted once, after the commands that precede it in any store.
        let pieces = segments.iter().flat_map(Segment::pieces);
        let mut pieces: Vec<_> = pieces.filter(|(_, bytes)| !bytes.is_empty()).collect();
        pieces.sort_by_key(|(order, _)| *order);
        pieces.dedup_by(|(order, _), (before, _)| order.1 && order == before);
        for (_, bytes) in pieces {
            out.extend_from_slice(bytes);
        }
        out.extend_from_slice(EXEC);
    }
    out.extend_from_slice(tail);
    Some(out)
}
