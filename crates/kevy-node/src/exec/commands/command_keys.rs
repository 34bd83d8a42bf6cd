//! `COMMAND GETKEYS` and `COMMAND GETKEYSANDFLAGS`, which find the keys of a request without running it.

use super::command::{Columns, named};
use super::command_tags::{Uses, uses_of};
use super::{Answered, Outcome};
use crate::clients::Session;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Keys};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer};

/// The key flags of the first key and of the other keys.
type Both = [Uses; 2];

/// Returns the keys of the command passed to `COMMAND GETKEYS`, with their key flags.
fn keys_of<'a>(shard: &mut Shard, args: Args<'a>) -> Result<(Vec<&'a [u8]>, Both), ErrorReply> {
    let inner = args.skip(2);
    // The error for a command without keys takes precedence over that for a wrong arity.
    let (described, arity_fits) = match shard.commands.find(inner) {
        Ok(found) => (shard.commands.all().get(found.index), true),
        Err(ErrorReply::WrongArity(name)) => (named(shard, name.as_bytes()), false),
        Err(_) => (None, false),
    };
    let described = described.ok_or(ErrorReply::text("ERR Invalid command specified"))?;
    let columns = Columns::of(described.handler);
    if columns.keys == Keys::None {
        return Err(ErrorReply::text("ERR The command has no key arguments"));
    }
    if !arity_fits {
        return Err(ErrorReply::text(
            "ERR Invalid number of arguments specified for command",
        ));
    }
    let positions = reported_positions(columns.keys, inner);
    if positions.is_empty() && !columns.flags.contains(Flags::NO_MANDATORY_KEYS) {
        return Err(ErrorReply::text(
            "ERR Invalid arguments specified for command",
        ));
    }
    let uses = uses_of(columns.kind, columns.flags, inner);
    let keys = positions.into_iter().map(|position| inner.at(position));
    Ok((keys.collect(), uses))
}

/// Returns the positions of the keys that `COMMAND GETKEYS` names. Redis reads a count of keys here only up to its first character
/// that is no digit, and names no destination unless there is a source.
fn reported_positions(keys: Keys, args: Args<'_>) -> Vec<usize> {
    let mut positions = Vec::new();
    let Keys::Counted { count_at, .. } = keys else {
        keys.positions(args, &mut positions);
        return positions;
    };
    let count_at = count_at.max(0) as usize;
    let count = args.get(count_at).unwrap_or_default().trim_ascii_start();
    let count = count.strip_prefix(b"+").unwrap_or(count);
    let digits = &count[..count.iter().take_while(|it| it.is_ascii_digit()).count()];
    if digits.iter().any(|digit| *digit != b'0') {
        let words = args.iter().enumerate();
        let request = RequestBuffer::from_slices(
            words.map(|(at, word)| if at == count_at { digits } else { word }),
        );
        keys.positions(request.args(), &mut positions);
    }
    positions
}

pub(super) fn get_keys(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let (keys, _) = keys_of(shard, args)?;
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(keys.len());
    keys.into_iter().for_each(|key| reply.bulk(key));
    Ok(Outcome::Replied)
}

pub(super) fn get_keys_and_flags(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let (keys, [first, others]) = keys_of(shard, args)?;
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(keys.len());
    for (index, key) in keys.into_iter().enumerate() {
        let flags = if index == 0 { first } else { others };
        reply.array(2);
        reply.bulk(key);
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.simple(flag));
    }
    Ok(Outcome::Replied)
}
