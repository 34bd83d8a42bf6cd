//! Sorted sets step by step: `ZSCAN`.

use crate::commands::columns::in_group;
use crate::commands::cost;
use crate::commands::element_scan::{ElementScan, cursor, reply_head, reply_missing};
use crate::keyspace::Encoding;
use crate::value::sorted_set::Cursor;
use crate::value::{Collection, SortedSet};
use crate::{Command, Context};
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Spec, Tip};
use kevy_proto::resp::{Args, DoubleBuffer, Encoder, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[Spec {
    name: "zscan",
    arity: -3,
    flags: Flags::READONLY,
    since: "2.8.0",
    complexity: "O(1) per call, O(N) to scan all N",
    cost: Cost::Part(cost::scanned),
    summary: "Reads a sorted set page by page.",
    syntax: "@key #cursor [MATCH=~pattern] [COUNT=#count]",
    tips: &[Tip::RandomOutput],
    run: zscan,
    ..in_group("sorted-set")
}];

fn zscan(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let cursor = cursor(args)?;
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    let Some(set) = set else {
        reply_missing(&mut cx.reply);
        return Ok(());
    };
    let options = ElementScan::read(args, Some("noscores"))?;
    let mut found: Vec<(&[u8], f64)> = Vec::new();
    let next = Cursor::from_external(cursor).and_then(|from| {
        set.scan(from, options.count, |member, score| {
            if options.accepts(member) {
                found.push((member, score));
            }
        })
    });
    reply_head(&mut cx.reply, next.map(Cursor::external));
    cx.reply
        .array(found.len() * (1 + usize::from(options.values)));
    let is_compact = set.encoding() == Encoding::Listpack;
    for (member, score) in found {
        cx.reply.bulk(member);
        if options.values {
            put_score(&mut cx.reply, score, is_compact);
        }
    }
    Ok(())
}

/// Replies with a score as a string, even in RESP3. Redis's listpacks store integral scores as
/// integers, so `ZSCAN` formats them as integers in that encoding.
fn put_score(reply: &mut Encoder<'_>, score: f64, is_compact: bool) {
    /// The largest score that Redis stores as an integer in a listpack: 2^62.
    const INTEGERS: f64 = (1_u64 << 62) as f64;
    #[expect(clippy::float_cmp, reason = "asks whether the score is an integer")]
    let is_integer = score.abs() <= INTEGERS && score as i64 as f64 == score;
    if is_compact && is_integer {
        reply.bulk_integer(score as i64);
    } else {
        let mut text = DoubleBuffer::new();
        reply.bulk(text.format(score).as_bytes());
    }
}
