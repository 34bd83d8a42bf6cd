//! The cursors of `FT.AGGREGATE ... WITHCURSOR`. A cursor holds the rest of a finished result, so later writes do not change it.

use crate::Result;
use crate::answer::{Answer, Body, Table};
use crate::limits::{MAX_CURSOR_IDLE_MS, MAX_CURSORS, MAX_ROW_BYTES, check};
use crate::row::Row;
use crate::words::{Words, keyword, parse, unknown};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use std::collections::BTreeMap;

const DEFAULT_BATCH_ROWS: usize = 1000;
/// Ids start from the time, so that a client's id from before a restart names no new cursor.
const IDS_PER_MS: u64 = 1000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct CursorOptions {
    batch_rows: usize,
    idle_ms: u64,
}

impl CursorOptions {
    /// Reads what follows `WITHCURSOR`.
    pub(crate) fn parse(words: &mut Words<'_>) -> Result<Self> {
        let mut options = Self {
            batch_rows: DEFAULT_BATCH_ROWS,
            idle_ms: MAX_CURSOR_IDLE_MS,
        };
        loop {
            if words.accept("COUNT") {
                options.batch_rows = words.integer("COUNT")?.max(1);
            } else if words.accept("MAXIDLE") {
                options.idle_ms = (words.integer("MAXIDLE")? as u64).min(MAX_CURSOR_IDLE_MS);
            } else {
                return Ok(options);
            }
        }
    }
}

#[derive(Debug)]
struct Cursor {
    table: Table,
    options: CursorOptions,
    read_at_ms: u64,
    bytes: usize,
}

#[derive(Debug, Default)]
pub struct Cursors {
    open: BTreeMap<u64, Cursor>,
    last_id: u64,
}

impl Cursors {
    /// Writes the first rows of an answer, and keeps the others. An answer that wants no cursor is written whole.
    pub fn open(&mut self, answer: Answer, now_ms: u64, out: &mut Encoder<'_>) -> Result<()> {
        let body = answer.into_body();
        let Body::Table(
            table @ Table {
                cursor: Some(options),
                ..
            },
        ) = body
        else {
            Answer::new(body).write(out);
            return Ok(());
        };
        self.expire(now_ms);
        let bytes = table
            .rows
            .iter()
            .map(|row| size_of::<Row>() + row.heap_bytes())
            .sum();
        check("Number of cursors", self.open.len() + 1, MAX_CURSORS)?;
        check(
            "Size of all cursors in bytes",
            self.heap_bytes() + bytes,
            MAX_ROW_BYTES,
        )?;
        self.last_id = (self.last_id + 1).max(now_ms.saturating_mul(IDS_PER_MS));
        self.write_batch(
            self.last_id,
            Cursor {
                table,
                options,
                read_at_ms: now_ms,
                bytes,
            },
            out,
        );
        Ok(())
    }

    /// Runs `FT.CURSOR READ` or `FT.CURSOR DEL`.
    pub fn command(&mut self, args: Args<'_>, now_ms: u64, out: &mut Encoder<'_>) -> Result<()> {
        self.expire(now_ms);
        let action = args.get(1).unwrap_or_default();
        let mut words = Words::new(args, 3);
        let id = parse(words.value("FT.CURSOR")?).ok_or(ErrorReply::text("Bad cursor ID"))?;
        match &*keyword(action) {
            b"READ" => {
                let count = words
                    .accept("COUNT")
                    .then(|| words.integer("COUNT"))
                    .transpose()?;
                words.end()?;
                let mut cursor = self
                    .open
                    .remove(&id)
                    .ok_or(ErrorReply::text("Cursor not found"))?;
                cursor.options.batch_rows = count
                    .filter(|count| *count > 0)
                    .unwrap_or(cursor.options.batch_rows);
                cursor.read_at_ms = now_ms;
                self.write_batch(id, cursor, out);
            }
            b"DEL" => {
                words.end()?;
                self.open
                    .remove(&id)
                    .ok_or(ErrorReply::text("Cursor does not exist"))?;
                out.ok();
            }
            _ => return Err(unknown(action)),
        }
        Ok(())
    }

    fn write_batch(&mut self, id: u64, mut cursor: Cursor, out: &mut Encoder<'_>) {
        let count = cursor.options.batch_rows.min(cursor.table.rows.len());
        out.array(2);
        cursor.table.write(count, out);
        cursor.bytes -= cursor
            .table
            .rows
            .drain(..count)
            .map(|row| row.heap_bytes())
            .sum::<usize>();
        if cursor.table.rows.is_empty() {
            out.integer(0);
        } else {
            out.integer(id as i64);
            self.open.insert(id, cursor);
        }
    }

    /// Drops the cursors that have been idle for too long.
    pub fn expire(&mut self, now_ms: u64) {
        self.open
            .retain(|_, cursor| now_ms.saturating_sub(cursor.read_at_ms) <= cursor.options.idle_ms);
    }

    pub fn heap_bytes(&self) -> usize {
        self.open.values().map(|cursor| cursor.bytes).sum()
    }
}
