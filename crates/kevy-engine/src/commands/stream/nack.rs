//! Giving pending entries back to their group: `XNACK`.

use super::{id, no_group};
use crate::commands::columns::in_group;
use crate::number::{integer, parse_i64};
use crate::value::EncodingLimits;
use crate::value::stream::{Entries, Group, Pending, Stream, StreamId, emit_release};
use crate::{Command, Context};
use alloc::vec::Vec;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[Command {
    name: "xnack",
    arity: -7,
    flags: Flags::WRITE.with(Flags::FAST),
    since: "8.8.0",
    complexity: "O(M log N) for M of N pending entries",
    summary: "Gives pending entries back to the group, so that any consumer can claim them at once.",
    syntax: "@key group (SILENT | FAIL | FATAL) (IDS #numids id+) [RETRYCOUNT=#count] [FORCE]",
    run: xnack,
    ..in_group("stream")
}
.of(Kind::Update)];

#[derive(Debug, Default)]
struct Nack {
    ids: Vec<StreamId>,
    /// The new delivery count, from `RETRYCOUNT` or `FATAL`.
    deliveries: Option<i64>,
    /// `SILENT`: the last delivery does not count.
    is_silent: bool,
    /// Entries that are not pending are released, too.
    force: bool,
    /// In a replay: the entry's place among the released ones.
    rank: Option<i64>,
}

impl Nack {
    fn parse(args: Args<'_>, is_replayed: bool) -> Result<Self, ErrorReply> {
        let mut nack = Self::default();
        match &args.at(3).to_ascii_lowercase()[..] {
            b"silent" => nack.is_silent = true,
            b"fail" => {}
            b"fatal" => nack.deliveries = Some(i64::MAX),
            _ => return Err(ErrorReply::text("ERR mode must be SILENT, FAIL, or FATAL")),
        }
        let (mut at, mut ids) = (4, None);
        while let Some(option) = args.get(at) {
            at += 1;
            match (&option.to_ascii_lowercase()[..], args.get(at)) {
                (b"force", _) => {
                    nack.force = true;
                    continue;
                }
                (b"ids", Some(count)) => {
                    let count = parse_i64(count).filter(|count| *count > 0);
                    let count = count
                        .ok_or(ErrorReply::text("ERR numids must be a positive integer"))?
                        as usize;
                    if count > args.len() - at - 1 {
                        return Err(ErrorReply::text("ERR number of IDs doesn't match numids"));
                    }
                    ids = Some(at + 1..=at + count);
                    at += count;
                }
                (b"retrycount", Some(count)) => {
                    const NEGATIVE: ErrorReply =
                        ErrorReply::text("ERR Invalid RETRYCOUNT value, must be >= 0");
                    let count = Some(integer(count)?).filter(|count| *count >= 0);
                    nack.deliveries = Some(count.ok_or(NEGATIVE)?);
                }
                (b"rank", Some(rank)) if is_replayed => nack.rank = Some(integer(rank)?.max(0)),
                _ => {
                    return Err(ErrorReply::quoting(
                        "ERR Unrecognized XNACK option '",
                        super::shown(option),
                        "'",
                    ));
                }
            }
            at += 1;
        }
        let ids = ids.ok_or(ErrorReply::text("ERR syntax error, expected IDS keyword"))?;
        nack.ids = ids
            .map(|at| id::parse(args.at(at)))
            .collect::<Result<_, _>>()?;
        Ok(nack)
    }

    /// Releases the entry `id` and returns its new state, unless it is not pending.
    fn release(&self, entries: &Entries, group: &mut Group, id: StreamId) -> Option<Pending> {
        let before = match group.pending(id) {
            Some(pending) => pending.deliveries,
            None if self.force && entries.get(id).is_some() => 0,
            None => return None,
        };
        let counted = (before - i64::from(self.is_silent)).max(0);
        let deliveries = self.deliveries.unwrap_or(counted);
        let Some(rank) = self.rank else {
            return Some(group.assign_to_nobody(id, deliveries));
        };
        let pending = Pending::released(rank, deliveries);
        group.assign(id, pending);
        Some(pending)
    }
}

fn xnack(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, name, is_replayed) = (args.at(1), args.at(2), cx.keyspace.is_replaying());
    let change = |stream: &mut Stream, _: &EncodingLimits| {
        stream.edit_group(name, |entries, group| {
            let nack = Nack::parse(args, is_replayed)?;
            let release = |id: &StreamId| Some((*id, nack.release(entries, group, *id)?));
            Ok::<Vec<_>, ErrorReply>(nack.ids.iter().filter_map(release).collect())
        })
    };
    let released = cx.keyspace.edit(key, cx.now, cx.effects, change)?.flatten();
    let released = released.ok_or_else(|| no_group(key, name, ""))??;
    for (id, pending) in &released {
        let rank = pending.rank().expect("the entry was released");
        emit_release(key, name, *id, (rank, pending.deliveries), cx.effects);
    }
    cx.reply.length(released.len());
    Ok(())
}
