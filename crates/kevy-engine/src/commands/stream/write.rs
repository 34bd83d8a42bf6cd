//! Adding and removing entries: `XADD XTRIM XDEL`.

use super::delete::{References, Removal, emit_with_ids};
use super::id::{self, NewId};
use super::idempotence::Origin;
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::number::integer;
use crate::value::EncodingLimits;
use crate::value::stream::{Entries, IdText, Keep, Stream, StreamId, Trim};
use crate::{Command, Context, EventClasses};
use alloc::string::String;
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Kind, Tip};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "xadd",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        since: "5.0.0",
        complexity: "O(1), plus the entries trimmed",
        cost: Cost::InPlace,
        summary: "Writes an entry at the end of a stream.",
        syntax: "@key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO=pid | (IDMP pid iid)] [(MAXLEN | MINID) ['=' | '~'] threshold [LIMIT=#count]] ('*' | id) (field value)+",
        tips: &[Tip::RandomOutput],
        run: xadd,
        ..in_group("stream")
    }
    .of(Kind::Update),
    Command {
        name: "xtrim",
        arity: -4,
        flags: Flags::WRITE,
        since: "5.0.0",
        complexity: "O(N) for N entries trimmed",
        cost: Cost::InPlace,
        summary: "Drops the oldest entries of a stream.",
        syntax: "@key ((MAXLEN | MINID) ['=' | '~'] threshold [LIMIT=#count] [KEEPREF | DELREF | ACKED])",
        tips: &[Tip::RandomOutput],
        run: xtrim,
        ..in_group("stream")
    }
    .of(Kind::Trim),
    Command {
        name: "xdel",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "5.0.0",
        complexity: "O(M log N) for M of N entries",
        summary: "Drops entries by their IDs.",
        syntax: "@key id+",
        run: xdel,
        ..in_group("stream")
    }
    .of(Kind::Trim),
];

/// The largest entry, in bytes, as in Redis: a block's largest size.
const LARGEST_ENTRY_BYTES: usize = 1 << 30;
const EXHAUSTED: ErrorReply =
    ErrorReply::text("ERR The stream has exhausted the last possible ID, unable to add more items");
const NOT_ABOVE_LAST: ErrorReply = ErrorReply::text(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
);

/// The result of `XADD`: the new entry's id, and the entries trimmed.
struct Added {
    id: StreamId,
    removal: Removal,
}

fn xadd(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let options = Options::of_xadd(args, cx.keyspace.is_replaying())?;
    let (key, pairs) = (args.at(1), args.skip(options.end));
    if pairs.len() < 2 || pairs.len() % 2 == 1 {
        return Err(ErrorReply::WrongArity(String::from("xadd")));
    }
    if options.id == NewId::Exact(StreamId::MIN) {
        return Err(ErrorReply::text(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    if pairs.iter().map(<[u8]>::len).sum::<usize>() > LARGEST_ENTRY_BYTES {
        return Err(ErrorReply::text("ERR Elements are too large to be stored"));
    }
    let add = |cx: &mut Context<'_>| add_entry(cx, (key, pairs), &options);
    let id = match options.origin {
        Some(origin) => {
            let add = |cx: &mut Context<'_>| Ok(add(cx)?.map(|(id, _)| id));
            let id = origin.add(cx, (key, pairs), options.id != NewId::Auto, add)?;
            id.map(StreamId::text)
        }
        None => add(cx)?.map(|(_, text)| text),
    };
    cx.reply.bulk_or_null(id.as_ref().map(IdText::as_bytes));
    Ok(())
}

/// Adds the entry and returns its id, unless the stream is missing under `NOMKSTREAM`.
#[inline]
fn add_entry(
    cx: &mut Context<'_>,
    (key, pairs): (&[u8], Args<'_>),
    options: &Options<'_>,
) -> Result<Option<(StreamId, IdText)>, ErrorReply> {
    let now_ms = cx.now.unix.0.max(0) as u64;
    let add = |stream: &mut Stream, limits: &EncodingLimits| {
        let entries = stream.entries_mut();
        let id = choose_id(entries, options.id, now_ms)?;
        entries.append(id, pairs, limits);
        stream.free_expired_messages(now_ms);
        let removal = options
            .trim
            .map(|trim| trim.run(stream, limits))
            .unwrap_or_default();
        Ok(Added { id, removal })
    };
    let added = if options.no_mkstream {
        let Some(added) = cx.keyspace.edit(key, cx.now, cx.effects, add)? else {
            return Ok(None);
        };
        added?
    } else {
        cx.keyspace.edit_or_create(key, cx.now, cx.effects, add)??
    };
    let id = added.id.text();
    emit_added(cx, (key, id.as_bytes()), &added, pairs);
    cx.keyspace.note_event(EventClasses::STREAM, "xadd", key);
    if added.removal.count() > 0 {
        cx.keyspace.note_event(EventClasses::STREAM, "xtrim", key);
    }
    added.removal.free(cx.keyspace);
    Ok(Some((added.id, id)))
}

fn emit_added(cx: &mut Context<'_>, (key, id): (&[u8], &[u8]), added: &Added, pairs: Args<'_>) {
    let mut digits = itoa::Buffer::new();
    if added.removal.trimmed == 0 {
        cx.effects.emit_with_tail(&[b"XADD", key, id], pairs.iter());
    } else {
        let left = digits.format(added.removal.left).as_bytes();
        let head = [b"XADD", key, b"MAXLEN", b"=", left, id];
        cx.effects.emit_with_tail(&head, pairs.iter());
    }
    added.removal.emit(key, cx.effects);
}

fn choose_id(entries: &Entries, wanted: NewId, now_ms: u64) -> Result<StreamId, ErrorReply> {
    let last = entries.last_id();
    if last == StreamId::MAX {
        return Err(EXHAUSTED);
    }
    let of_time = |ms| {
        if ms > last.ms {
            return Some(StreamId { ms, seq: 0 });
        }
        last.next().filter(|next| next.ms == ms)
    };
    let id = match wanted {
        NewId::Auto => of_time(now_ms).or(last.next()),
        NewId::AutoSeq(ms) => of_time(ms),
        NewId::Exact(id) => Some(id).filter(|id| *id > last),
    };
    id.ok_or(NOT_ABOVE_LAST)
}

fn xtrim(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let trim = Options::of_xtrim(args, cx.keyspace.is_replaying())?;
    let key = args.at(1);
    let trim = |stream: &mut Stream, limits: &EncodingLimits| trim.run(stream, limits);
    let removal = cx
        .keyspace
        .edit(key, cx.now, cx.effects, trim)?
        .unwrap_or_default();
    if removal.trimmed > 0 {
        let mut digits = itoa::Buffer::new();
        let left = digits.format(removal.left).as_bytes();
        cx.effects.emit(&[b"XTRIM", key, b"MAXLEN", b"=", left]);
    }
    removal.emit(key, cx.effects);
    if removal.count() > 0 {
        cx.keyspace.note_event(EventClasses::STREAM, "xtrim", key);
    }
    cx.reply.integer(removal.count() as i64);
    removal.free(cx.keyspace);
    Ok(())
}

/// The options of `XADD` and `XTRIM`.
#[derive(Debug)]
struct Options<'a> {
    origin: Option<Origin<'a>>,
    no_mkstream: bool,
    trim: Option<TrimOption>,
    id: NewId,
    /// The index of the first argument after the options and the id, where the field-value pairs of `XADD` begin.
    end: usize,
}

/// The trimming options given in the request.
#[derive(Clone, Copy, Debug)]
struct TrimOption {
    keep: Keep,
    approximately: bool,
    limit: Option<u64>,
    references: References,
}

impl TrimOption {
    fn run(self, stream: &mut Stream, limits: &EncodingLimits) -> Removal {
        let trim = Trim {
            keep: self.keep,
            approximately: self.approximately,
            limit: self.limit.unwrap_or_else(|| self.usual_limit(limits)),
        };
        Removal::by_trim(stream, trim, self.references)
    }

    /// The default `LIMIT`, which bounds the work of an approximate trim. An exact trim has no
    /// limit (0).
    fn usual_limit(self, limits: &EncodingLimits) -> u64 {
        const BLOCKS: usize = 100;
        const LEAST: u64 = 10_000;
        const MOST: u64 = 1_000_000;
        match (self.approximately, limits.stream_node_max_entries) {
            (false, _) => 0,
            (true, 0) => LEAST,
            (true, entries) => (entries.saturating_mul(BLOCKS) as u64).min(MOST),
        }
    }
}

impl<'a> Options<'a> {
    fn of_xadd(args: Args<'a>, is_replayed: bool) -> Result<Self, ErrorReply> {
        let mut parser = Parser::new(args, is_replayed);
        let (mut id, mut origin) = (None, None);
        while id.is_none() && parser.at < args.len() {
            if args.at(parser.at) == b"*" {
                id = Some(NewId::Auto);
            } else if parser.trim_option()? || Origin::parse(args, &mut parser.at, &mut origin)? {
                continue;
            } else if is_option(args, parser.at, "nomkstream") {
                parser.no_mkstream = true;
            } else {
                id = Some(id::parse_new(args.at(parser.at))?);
            }
            parser.at += 1;
        }
        if origin.is_some() && id.is_some_and(|id| id != NewId::Auto) && !is_replayed {
            return Err(ErrorReply::text(
                "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
            ));
        }
        // A missing id means that there are no fields either, so the caller will report an arity
        // error.
        let id = id.unwrap_or(NewId::Auto);
        Ok(Self {
            origin,
            no_mkstream: parser.no_mkstream,
            id,
            end: parser.at,
            trim: parser.trim()?,
        })
    }

    fn of_xtrim(args: Args<'_>, is_replayed: bool) -> Result<TrimOption, ErrorReply> {
        let mut parser = Parser::new(args, is_replayed);
        while parser.at < args.len() {
            if !parser.trim_option()? {
                return Err(ErrorReply::Syntax);
            }
        }
        // `LIMIT 0` counts as no limit, so on its own it causes the error for a missing `MAXLEN` or
        // `MINID`.
        parser.trim_of_xtrim()
    }
}

#[derive(Debug)]
struct Parser<'a> {
    args: Args<'a>,
    at: usize,
    no_mkstream: bool,
    keep: Option<Keep>,
    approximately: bool,
    limit: Option<u64>,
    references: Option<References>,
    is_replayed: bool,
}

impl<'a> Parser<'a> {
    fn new(args: Args<'a>, is_replayed: bool) -> Self {
        Self {
            args,
            is_replayed,
            at: 2,
            no_mkstream: false,
            keep: None,
            approximately: false,
            limit: None,
            references: None,
        }
    }

    /// Reads `MAXLEN`, `MINID` or `LIMIT` with its value, or the first of `KEEPREF`, `DELREF` and `ACKED`, if one stands here.
    fn trim_option(&mut self) -> Result<bool, ErrorReply> {
        if let (None, Some(given)) = (
            self.references,
            References::from_option(self.args.at(self.at)),
        ) {
            self.references = Some(given);
            self.at += 1;
            return Ok(true);
        }
        if self.at + 1 >= self.args.len() {
            return Ok(false);
        }
        if is_option(self.args, self.at, "maxlen") {
            let count = integer(self.threshold()?)?;
            let count = u64::try_from(count)
                .map_err(|_| ErrorReply::text("ERR The MAXLEN argument must be >= 0."))?;
            self.keep = Some(Keep::Newest(count));
        } else if is_option(self.args, self.at, "minid") {
            self.keep = Some(Keep::From(id::parse(self.threshold()?)?));
        } else if is_option(self.args, self.at, "limit") {
            let limit = integer(self.args.at(self.at + 1))?;
            let limit = u64::try_from(limit)
                .map_err(|_| ErrorReply::text("ERR The LIMIT argument must be >= 0."))?;
            self.limit = Some(limit);
            self.at += 2;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Steps over `MAXLEN` or `MINID`, `~` or `=`, and the value, which it returns.
    fn threshold(&mut self) -> Result<&'a [u8], ErrorReply> {
        if self.keep.is_some() {
            return Err(ErrorReply::text(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        self.approximately = false;
        let mut at = self.at + 1;
        if at + 1 < self.args.len() && matches!(self.args.at(at), b"~" | b"=") {
            self.approximately = self.args.at(at) == b"~";
            at += 1;
        }
        self.at = at + 1;
        Ok(self.args.at(at))
    }

    fn trim(&self) -> Result<Option<TrimOption>, ErrorReply> {
        if self.keep.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(ErrorReply::text(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        // A replay must accept `LIMIT` without `~`, because Redis propagates `~` as `=` with the
        // resulting length and keeps the `LIMIT`.
        if self.limit.is_some() && !self.approximately && !self.is_replayed {
            return Err(ErrorReply::text(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        Ok(self.keep.map(|keep| TrimOption {
            keep,
            approximately: self.approximately,
            limit: self.limit.filter(|_| self.approximately),
            references: self.references.unwrap_or_default(),
        }))
    }

    fn trim_of_xtrim(&self) -> Result<TrimOption, ErrorReply> {
        const MISSING: ErrorReply =
            ErrorReply::text("ERR syntax error, XTRIM must be called with a trimming strategy");
        if self.keep.is_none() && self.limit == Some(0) {
            return Err(MISSING);
        }
        self.trim()?.ok_or(MISSING)
    }
}

fn xdel(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let delete = |stream: &mut Stream, _: &EncodingLimits| {
        let ids: Result<Vec<StreamId>, _> = args.skip(2).iter().map(id::parse).collect();
        let entries = stream.entries_mut();
        let mut ids = ids?;
        ids.retain(|id| entries.delete(*id));
        Ok(ids)
    };
    let deleted = cx.keyspace.edit(key, cx.now, cx.effects, delete)?;
    let deleted = deleted.transpose()?.unwrap_or_default();
    emit_with_ids(cx.effects, &[b"XDEL", key], &deleted);
    if !deleted.is_empty() {
        cx.keyspace.note_event(EventClasses::STREAM, "xdel", key);
    }
    cx.reply.length(deleted.len());
    Ok(())
}
