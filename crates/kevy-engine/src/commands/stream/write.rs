//! Adding and removing entries: `XADD XTRIM XDEL XSETID`.

use super::delete::{References, Removal, emit_with_ids};
use super::id::{self, NewId};
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::number::integer;
use crate::value::EncodingLimits;
use crate::value::stream::{Entries, Keep, Stream, StreamId, Trim};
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
        syntax: "@key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [(MAXLEN | MINID) ['=' | '~'] threshold [LIMIT=#count]] ('*' | id) (field value)+",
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
    Command {
        name: "xsetid",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        since: "5.0.0",
        complexity: "O(1)",
        summary: "Overwrites the last ID and the counters of a stream.",
        syntax: "@key last-id [ENTRIESADDED=#entries-added] [MAXDELETEDID=max-deleted-id]",
        run: xsetid,
        ..in_group("stream")
    }
    .of(Kind::Update),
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
    let now_ms = cx.now.unix.0.max(0) as u64;
    let add = |stream: &mut Stream, limits: &EncodingLimits| {
        let entries = stream.entries_mut();
        let id = choose_id(entries, options.id, now_ms)?;
        entries.append(id, pairs, limits);
        let removal = options
            .trim
            .map(|trim| trim.run(stream, limits))
            .unwrap_or_default();
        Ok(Added { id, removal })
    };
    let added = if options.no_mkstream {
        let Some(added) = cx.keyspace.edit(key, cx.now, cx.effects, add)? else {
            cx.reply.null();
            return Ok(());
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
    cx.reply.bulk(id.as_bytes());
    Ok(())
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
    Ok(())
}

/// The options of `XADD` and `XTRIM`.
#[derive(Debug)]
struct Options {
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

impl Options {
    fn of_xadd(args: Args<'_>, is_replayed: bool) -> Result<Self, ErrorReply> {
        let mut parser = Parser::new(args, is_replayed);
        let mut id = None;
        while id.is_none() && parser.at < args.len() {
            if args.at(parser.at) != b"*" && parser.trim_option()? {
                continue;
            }
            if is_option(args, parser.at, "nomkstream") {
                parser.no_mkstream = true;
            } else {
                id = Some(id::parse_new(args.at(parser.at))?);
            }
            parser.at += 1;
        }
        // A missing id means that there are no fields either, so the caller will report an arity
        // error.
        let id = id.unwrap_or(NewId::Auto);
        Ok(Self {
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

fn xsetid(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let last_id = id::parse(args.at(2))?;
    let (added, max_deleted_id) = setid_options(args, last_id)?;
    let is_replayed = cx.keyspace.is_replaying();
    // From a client, `MAXDELETEDID 0-0` leaves the id unchanged.
    let max_deleted_id = max_deleted_id.filter(|id| *id != StreamId::MIN || is_replayed);
    let set = |stream: &mut Stream, _: &EncodingLimits| {
        if last_id < stream.entries().max_deleted_id() && !is_replayed {
            return Err(ErrorReply::text(
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
            ));
        }
        let ids =
            |entries: &Entries| (entries.last_id(), entries.added(), entries.max_deleted_id());
        let before = ids(stream.entries());
        stream.set_id(last_id, added, max_deleted_id)?;
        let after = ids(stream.entries());
        Ok((before != after).then_some(after))
    };
    let changed = cx.keyspace.edit(key, cx.now, cx.effects, set)?;
    if changed.ok_or(ErrorReply::NoSuchKey)??.is_some() {
        let (last, deleted) = (last_id.text(), max_deleted_id.map(StreamId::text));
        let mut digits = itoa::Buffer::new();
        let mut request = Vec::from([&b"XSETID"[..], key, last.as_bytes()]);
        if let Some(added) = added {
            request.extend([&b"ENTRIESADDED"[..], digits.format(added).as_bytes()]);
        }
        if let Some(deleted) = &deleted {
            request.extend([&b"MAXDELETEDID"[..], deleted.as_bytes()]);
        }
        cx.effects.emit(&request);
    }
    cx.keyspace.note_event(EventClasses::STREAM, "xsetid", key);
    cx.reply.ok();
    Ok(())
}

/// Reads `[ENTRIESADDED n] [MAXDELETEDID id]`.
fn setid_options(
    args: Args<'_>,
    last_id: StreamId,
) -> Result<(Option<i64>, Option<StreamId>), ErrorReply> {
    let (mut added, mut max_deleted_id) = (None, None);
    let mut at = 3;
    while at < args.len() {
        if at + 1 == args.len() {
            return Err(ErrorReply::Syntax);
        }
        let value = args.at(at + 1);
        if is_option(args, at, "entriesadded") {
            let count = integer(value)?;
            if count < 0 {
                return Err(ErrorReply::text("ERR entries_added must be positive"));
            }
            added = Some(count);
        } else if is_option(args, at, "maxdeletedid") {
            max_deleted_id = Some(id::parse(value)?);
            if Some(last_id) < max_deleted_id {
                return Err(ErrorReply::text(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
        } else {
            return Err(ErrorReply::Syntax);
        }
        at += 2;
    }
    Ok((added, max_deleted_id))
}
