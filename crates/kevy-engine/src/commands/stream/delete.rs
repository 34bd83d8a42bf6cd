//! Removing entries with regard to consumer groups: `XDELEX`, `XACKDEL`, and the options `KEEPREF`, `DELREF` and `ACKED`.

use super::id;
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::number::parse_i64;
use crate::value::EncodingLimits;
use crate::value::stream::{Block, IdText, Keep, Stream, StreamId, Trim};
use crate::{Command, Context, Effects, EventClasses, Keyspace};
use alloc::vec::Vec;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "xdelex",
        arity: -5,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "8.2.0",
        complexity: "O(G) for each entry, where G is the number of consumer groups.",
        summary: "Delete entries of a stream, with regard to its consumer groups",
        syntax: "@key [KEEPREF | DELREF | ACKED] IDS=(#numids id+)",
        run: |cx, args| delete(cx, args, None),
        ..in_group("stream")
    }
    .of(Kind::Trim),
    Command {
        name: "xackdel",
        arity: -6,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "8.2.0",
        complexity: "O(G) for each entry, where G is the number of consumer groups.",
        summary: "Acknowledge entries for a consumer group and delete them",
        syntax: "@key group [KEEPREF | DELREF | ACKED] IDS=(#numids id+)",
        run: |cx, args| delete(cx, args, Some(args.at(2))),
        ..in_group("stream")
    }
    .of(Kind::UpdateAndTrim),
];

/// How deletion treats an entry that consumer groups still refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: the entry is deleted, and stays pending.
    #[default]
    Keep,
    /// `DELREF`: the entry is deleted, and is no longer pending.
    Delete,
    /// `ACKED`: it stays until every group has read and acknowledged it.
    Await,
}

impl References {
    pub(super) fn from_option(option: &[u8]) -> Option<Self> {
        const NAMES: [(&[u8], References); 3] = [
            (b"KEEPREF", References::Keep),
            (b"DELREF", References::Delete),
            (b"ACKED", References::Await),
        ];
        let mut names = NAMES.into_iter();
        names
            .find(|(name, _)| option.eq_ignore_ascii_case(name))
            .map(|(_, found)| found)
    }
}

/// The removals from a stream, collected so that they can be logged and replicated.
#[derive(Debug, Default)]
pub(super) struct Removal {
    /// The number of oldest entries that were trimmed. `left` is the stream's length after that trim.
    pub(super) trimmed: u64,
    pub(super) left: u64,
    /// Entries that were deleted one by one, after the trim.
    deleted: Vec<StreamId>,
    /// The stream's last id and max-deleted id, saved if the entries in `deleted` were removed by a trim. They are logged as an `XDEL`,
    /// which can raise the max-deleted id although a trim must not, so an `XSETID` restores these ids.
    kept_ids: Option<(StreamId, StreamId)>,
    /// The ids removed from each group's pending list, by group name.
    released: Vec<(Vec<u8>, Vec<StreamId>)>,
    /// The blocks that the trim has removed whole.
    blocks: Vec<Block>,
}

impl Removal {
    /// Trims `stream`.
    pub(super) fn by_trim(stream: &mut Stream, mut trim: Trim, references: References) -> Self {
        let mut removal = Self::default();
        if references != References::Keep {
            let awaits = references == References::Await;
            let read = stream
                .groups()
                .take_while(|_| awaits)
                .map(|(_, group)| group.last_id);
            let (entries, last) = (stream.entries(), read.min().unwrap_or(StreamId::MAX));
            let mut ids = entries.trimmable(trim, last, |id| awaits && stream.is_needed(id));
            // Only an unbroken prefix of the stream can be logged as a trim. The other ids are
            // deleted one by one.
            let oldest = entries.range(StreamId::MIN, StreamId::MAX).zip(&ids);
            let oldest = oldest.take_while(|(entry, id)| entry.id == **id).count();
            trim = Trim {
                keep: Keep::Newest(entries.len() - oldest as u64),
                approximately: false,
                limit: 0,
            };
            if !awaits {
                removal.release_everywhere(stream, &ids);
            }
            removal.deleted = ids.split_off(oldest);
        }
        let entries = stream.entries_mut();
        removal.trimmed = entries.trim_into(trim, &mut removal.blocks);
        removal.left = entries.len();
        let highest = entries.max_deleted_id();
        removal.deleted.retain(|id| entries.delete(*id));
        if entries.max_deleted_id() != highest {
            entries.restore_max_deleted_id(highest);
            removal.kept_ids = Some((entries.last_id(), highest));
        }
        removal
    }

    fn release_everywhere(&mut self, stream: &mut Stream, ids: &[StreamId]) {
        stream.release_everywhere(ids, |name, ids| self.released.push((name.to_vec(), ids)));
    }

    /// Frees the removed blocks, in the background if they are many.
    #[inline]
    pub(super) fn free(self, keyspace: &mut Keyspace) {
        let bytes = self.blocks.iter().map(Block::heap_bytes).sum();
        keyspace.free_nodes(self.blocks, bytes);
    }

    /// The number of entries removed.
    pub(super) fn count(&self) -> u64 {
        self.trimmed + self.deleted.len() as u64
    }

    /// Logs the removals as `XACK`, `XDEL` and `XSETID` commands. The caller must log the trim itself.
    pub(super) fn emit(&self, key: &[u8], effects: &mut Effects) {
        for (name, ids) in &self.released {
            emit_with_ids(effects, &[b"XACK", key, name], ids);
        }
        emit_with_ids(effects, &[b"XDEL", key], &self.deleted);
        if let Some((last, deleted)) = self.kept_ids {
            let (last, deleted) = (last.text(), deleted.text());
            effects.emit(&[
                b"XSETID",
                key,
                last.as_bytes(),
                b"MAXDELETEDID",
                deleted.as_bytes(),
            ]);
        }
    }
}

/// Logs a command that consists of `head` followed by `ids`. Does nothing if `ids` is empty.
pub(super) fn emit_with_ids(effects: &mut Effects, head: &[&[u8]], ids: &[StreamId]) {
    if !ids.is_empty() {
        let texts: Vec<IdText> = ids.iter().map(|id| id.text()).collect();
        effects.emit_with_tail(head, texts.iter().map(IdText::as_bytes));
    }
}

// The per-id result codes of `XDELEX` and `XACKDEL`.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// Runs `XACKDEL` if `group` is given, and otherwise `XDELEX`.
fn delete(cx: &mut Context<'_>, args: Args<'_>, group: Option<&[u8]>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let options = parse_options(args.skip(2 + usize::from(group.is_some())));
    let change = |stream: &mut Stream, _: &EncodingLimits| {
        let (references, ids) = options.clone()?;
        if group.is_some_and(|name| stream.group(name).is_none()) {
            return Ok(None);
        }
        let ids: Vec<StreamId> = ids.iter().map(id::parse).collect::<Result<_, _>>()?;
        Ok(Some(delete_entries(stream, &ids, group, references)))
    };
    let done = cx.keyspace.edit(key, cx.now, cx.effects, change)?;
    let count = options?.1.len();
    let (outcomes, removal) = done.transpose()?.flatten().unwrap_or_default();
    removal.emit(key, cx.effects);
    if removal.count() > 0 {
        cx.keyspace.note_event(EventClasses::STREAM, "xdel", key);
    }
    cx.reply.array(count);
    for at in 0..count {
        cx.reply
            .integer(outcomes.get(at).copied().unwrap_or(NOT_FOUND));
    }
    Ok(())
}

fn delete_entries(
    stream: &mut Stream,
    ids: &[StreamId],
    group: Option<&[u8]>,
    references: References,
) -> (Vec<i64>, Removal) {
    let (mut removal, mut taken) = (Removal::default(), Vec::new());
    let outcome = |&id: &StreamId| {
        let acknowledge = |name| stream.edit_group(name, |_, group| group.release(id));
        if group.and_then(acknowledge) == Some(false) {
            return NOT_FOUND;
        }
        taken.push(id);
        if references == References::Await && stream.is_needed(id) {
            return STILL_NEEDED;
        }
        let existed = stream.entries_mut().delete(id);
        removal.deleted.extend(existed.then_some(id));
        if existed || group.is_some() {
            DELETED
        } else {
            NOT_FOUND
        }
    };
    let outcomes = ids.iter().map(outcome).collect();
    if references == References::Delete {
        removal.release_everywhere(stream, &taken);
    }
    removal
        .released
        .extend(group.map(|name| (name.to_vec(), taken)));
    (outcomes, removal)
}

/// Reads `[KEEPREF | DELREF | ACKED] IDS count id..`, in any order.
fn parse_options(args: Args<'_>) -> Result<(References, Args<'_>), ErrorReply> {
    let (mut references, mut ids, mut at) = (None, None, 0);
    while at < args.len() {
        if let (None, Some(given)) = (references, References::from_option(args.at(at))) {
            references = Some(given);
            at += 1;
        } else if is_option(args, at, "ids") && at + 1 < args.len() {
            let count = parse_i64(args.at(at + 1)).filter(|count| *count > 0);
            let count = count.ok_or(ErrorReply::text(
                "ERR Number of IDs must be a positive integer",
            ))? as usize;
            if count > args.len() - at - 2 {
                return Err(ErrorReply::text(
                    "ERR The `numids` parameter must match the number of arguments",
                ));
            }
            ids = Some(args.skip(at + 2).first(count));
            at += 2 + count;
        } else {
            return Err(ErrorReply::Syntax);
        }
    }
    Ok((
        references.unwrap_or_default(),
        ids.ok_or(ErrorReply::Syntax)?,
    ))
}
