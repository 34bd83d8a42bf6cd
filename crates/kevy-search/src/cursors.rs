//! The cursors of `FT.AGGREGATE ... WITHCURSOR`.
//!
//! A cursor over documents keeps the keys of its remaining rows, in their order, and loads each batch when it is read. A cursor over
//! groups keeps the remaining groups.

use crate::Result;
use crate::aggregate::Pipeline;
use crate::answer::{Answer, Body, Table};
use crate::column::shared_bytes;
use crate::content::Content;
use crate::definition::{Definition, Synonyms};
use crate::index::Index;
use crate::limits::{MAX_CURSOR_IDLE_MS, MAX_CURSORS, check};
use crate::memory::Account;
use crate::meter::Meter;
use crate::request::{Request, RequestText};
use crate::row::{Projection, Row};
use crate::words::{Words, keyword, parse, unknown};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const DEFAULT_BATCH_ROWS: usize = 1000;
/// Ids start from the time, so that a client's id from before a restart names no new cursor.
const IDS_PER_MS: u64 = 1000;
/// A batch ends early once it has passed this many keys whose documents are gone.
const MOST_SKIPPED: usize = 4096;
/// A batch also ends once it has spent this many steps of the meter on matching changed documents against the query.
const MOST_MATCHING_STEPS: usize = 200_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct CursorOptions {
    batch_rows: usize,
    idle_ms: u64,
}

impl CursorOptions {
    pub(crate) fn batch_rows(self) -> usize {
        self.batch_rows
    }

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

/// A document that a cursor has yet to return.
#[derive(Debug)]
pub(crate) struct Member {
    key: Arc<[u8]>,
    /// The scores and distances of its row.
    measures: Box<[Option<f64>]>,
}

impl Member {
    pub(crate) fn new(key: Arc<[u8]>, measures: Box<[Option<f64>]>) -> Self {
        Self { key, measures }
    }

    /// The index has the same key, but only until the document is deleted.
    fn heap_bytes(&self) -> usize {
        shared_bytes(&self.key) + size_of_val(&*self.measures)
    }
}

/// What follows the loaded rows of an answer that wants a cursor.
#[derive(Debug)]
pub(crate) struct Continuation {
    options: CursorOptions,
    members: VecDeque<Member>,
    definition: Arc<Definition>,
    /// The columns that are loaded from each document, and the stages that follow.
    projection: Arc<Projection>,
    pipeline: Arc<Pipeline>,
    /// The query is kept as text, since only a document that has changed needs it.
    text: Arc<RequestText>,
    timeout_ms: u64,
}

impl Continuation {
    pub(crate) fn new(
        options: CursorOptions,
        members: VecDeque<Member>,
        (definition, projection, pipeline): (Arc<Definition>, Arc<Projection>, Arc<Pipeline>),
        (text, timeout_ms): (Arc<RequestText>, u64),
    ) -> Self {
        Self {
            options,
            members,
            definition,
            projection,
            pipeline,
            text,
            timeout_ms,
        }
    }

    /// Whether a member's document still matches the query. `request` holds the parsed query from one call to the next.
    fn still_matches(
        &self,
        member: &Member,
        (index, synonyms): (&Index, &Synonyms),
        (request, account): (&mut Option<Request>, &Account),
        meter: &Meter<'_>,
    ) -> Result<bool> {
        // An index that has replaced the cursor's own may have other fields.
        if index.is_unchanged(&member.key)
            || !index
                .definition()
                .fields()
                .starts_with(self.definition.fields())
        {
            return Ok(true);
        }
        let (text, defaults) = &*self.text;
        let request = match request {
            Some(request) => request,
            None => request.insert(Request::parse(
                (&self.definition, synonyms),
                text.args(),
                defaults,
                account.pool(),
            )?),
        };
        meter.briefly(|| index.matches(request, &member.key, meter))
    }

    /// The row of a member's document, unless that no longer belongs to the index or fails a filter.
    fn row(&self, member: &Member, content: Content<'_>, meter: &Meter<'_>) -> Result<Option<Row>> {
        if !self
            .definition
            .admits(&member.key, content, &Meter::for_indexing(content))
        {
            return Ok(None);
        }
        meter.begin_document(content);
        let mut row =
            self.projection
                .row_from_content((&member.key, &member.measures), content, meter)?;
        meter.allocate(size_of::<Row>() + size_of_val(&*row.values))?;
        Ok(self
            .pipeline
            .admit_again(&mut row.values, meter)?
            .then_some(row))
    }
}

/// Calls its second argument with the document at a key, if there is one, and with the cursor's index in that key's shard, if that is built.
pub type Lookup<'a> =
    dyn FnMut(&[u8], &mut dyn FnMut(Content<'_>, Option<(&Index, &Synonyms)>)) + 'a;

#[derive(Debug)]
pub struct Cursor {
    id: u64,
    /// The rows that are loaded. They come before those of `rest`.
    table: Table,
    rest: Box<Continuation>,
    read_at_ms: u64,
    account: Account,
}

impl Cursor {
    pub fn definition(&self) -> &Arc<Definition> {
        &self.rest.definition
    }

    /// The time that loading a batch may take. Zero means no limit.
    pub fn timeout_ms(&self) -> u64 {
        self.rest.timeout_ms
    }

    /// Loads the documents of the next batch, as they are now. The batch is short if time or memory runs out after its first row.
    pub fn load(&mut self, lookup: &mut Lookup<'_>, is_late: &dyn Fn() -> bool) -> Result<()> {
        // The batch has an account of its own, so that a small one is never refused.
        let account = self.account.sibling();
        let (meter, mut skipped) = (Meter::new(&account, is_late), 0);
        let (matching, mut request) = (Meter::new(&account, is_late), None);
        while self.table.rows.len() < self.rest.options.batch_rows
            && skipped < MOST_SKIPPED
            && matching.steps() < MOST_MATCHING_STEPS
            && let Some(member) = self.rest.members.pop_front()
        {
            let mut row = Ok(None);
            lookup(&member.key, &mut |content, index| {
                let matches = index.map_or(Ok(true), |index| {
                    (self.rest).still_matches(&member, index, (&mut request, &account), &matching)
                });
                row = match matches {
                    Ok(true) => self.rest.row(&member, content, &meter),
                    other => other.map(|_| None),
                };
            });
            match row {
                Ok(Some(row)) => self.table.rows.push_back(row),
                Ok(None) => skipped += 1,
                Err(error) if self.table.rows.is_empty() => return Err(error),
                Err(_) => {
                    self.rest.members.push_front(member);
                    break;
                }
            }
            self.account.release(member.heap_bytes());
        }
        Ok(())
    }

    fn is_finished(&self) -> bool {
        self.table.rows.is_empty() && self.rest.members.is_empty()
    }
}

#[derive(Debug, Default)]
pub struct Cursors {
    open: BTreeMap<u64, Cursor>,
    last_id: u64,
    /// The cursors that have ended, until [`Cursors::take_closed`].
    closed: Vec<Cursor>,
}

impl Cursors {
    /// Writes the first rows of an answer, and keeps what the others need. An answer that wants no cursor is written whole.
    pub fn open(&mut self, answer: Answer, now_ms: u64, out: &mut Encoder<'_>) -> Result<()> {
        let Body::Table(mut table, Some(mut rest)) = answer.body else {
            answer.write(out);
            return Ok(());
        };
        self.expire(now_ms);
        table.rows.shrink_to_fit();
        rest.members.shrink_to_fit();
        let rows = table.rows.iter().skip(rest.options.batch_rows);
        let bytes = rows
            .map(|row| size_of::<Row>() + row.heap_bytes())
            .sum::<usize>()
            + rest.members.capacity() * size_of::<Member>()
            + rest.members.iter().map(Member::heap_bytes).sum::<usize>();
        let account = answer.account.sibling();
        if bytes > 0 {
            check("Number of cursors", self.open.len() + 1, MAX_CURSORS)?;
            answer.account.clear();
            account.charge_cursor(bytes + rest.text.0.capacity_bytes())?;
        }
        self.last_id = (self.last_id + 1).max(now_ms.saturating_mul(IDS_PER_MS));
        let cursor = Cursor {
            id: self.last_id,
            table,
            rest,
            read_at_ms: now_ms,
            account,
        };
        self.write_rows(cursor, false, out);
        Ok(())
    }

    /// Runs `FT.CURSOR DEL`, or takes out the cursor of `FT.CURSOR READ`. The caller must [load](Cursor::load) that, and pass it to
    /// [`Cursors::write_batch`].
    pub fn command(
        &mut self,
        args: Args<'_>,
        now_ms: u64,
        out: &mut Encoder<'_>,
    ) -> Result<Option<Cursor>> {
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
                let options = &mut cursor.rest.options;
                options.batch_rows = count
                    .filter(|count| *count > 0)
                    .unwrap_or(options.batch_rows);
                cursor.read_at_ms = now_ms;
                Ok(Some(cursor))
            }
            b"DEL" => {
                words.end()?;
                let cursor = self.open.remove(&id);
                self.close(cursor.ok_or(ErrorReply::text("Cursor does not exist"))?);
                out.ok();
                Ok(None)
            }
            _ => Err(unknown(action)),
        }
    }

    /// Replies with the next batch, and keeps the cursor if it has more.
    pub fn write_batch(&mut self, cursor: Cursor, out: &mut Encoder<'_>) {
        let is_charged = cursor.rest.pipeline.has_groups();
        self.write_rows(cursor, is_charged, out);
    }

    fn write_rows(&mut self, mut cursor: Cursor, is_charged: bool, out: &mut Encoder<'_>) {
        let count = cursor.rest.options.batch_rows.min(cursor.table.rows.len());
        out.array(2);
        cursor.table.write(count, out);
        let bytes = cursor.table.rows.drain(..count).map(|row| row.heap_bytes());
        cursor.account.release(bytes.filter(|_| is_charged).sum());
        if cursor.is_finished() {
            out.integer(0);
        } else {
            out.integer(cursor.id as i64);
            self.open.insert(cursor.id, cursor);
        }
    }

    fn close(&mut self, cursor: Cursor) {
        cursor.account.clear();
        self.closed.push(cursor);
    }

    /// Closes the cursors that have been idle for too long.
    pub fn expire(&mut self, now_ms: u64) {
        let is_idle = |_: &u64, cursor: &mut Cursor| {
            now_ms.saturating_sub(cursor.read_at_ms) > cursor.rest.options.idle_ms
        };
        let idle: Vec<_> = self.open.extract_if(.., is_idle).collect();
        idle.into_iter().for_each(|(_, cursor)| self.close(cursor));
    }

    /// Returns the closed cursors with about their size, so that the caller can free large ones in the background.
    pub fn take_closed(&mut self) -> Option<(Vec<Cursor>, usize)> {
        let count = |cursor: &Cursor| cursor.table.rows.len() + cursor.rest.members.len();
        let bytes = self.closed.iter().map(count).sum::<usize>() * size_of::<Row>();
        (!self.closed.is_empty()).then(|| (std::mem::take(&mut self.closed), bytes))
    }
}
