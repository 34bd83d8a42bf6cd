//! The metadata and shared helpers of the hash commands.
//!
//! Each command evaluates field expiry at a single time
//! ([`Keyspace::fields_now_ms`](crate::Keyspace::fields_now_ms)), and treats expired fields as
//! missing. A write first removes some expired fields, and logs that as a separate `HDEL`.

mod change;
pub(super) mod expiring;
pub(super) mod field_expiry;
mod random;
mod read;

use super::columns::in_group;
use crate::commands::cost;
use crate::value::{Collection, EncodingLimits, Hash};
use crate::{Command, Context};
use alloc::vec::Vec;
use kevy_proto::command::Cost;
use kevy_proto::command::{Flags, Kind, Tip};
use kevy_proto::resp::ErrorReply;

/// The maximum number of expired fields that a write removes first: enough to keep up with expiry,
/// without adding noticeable latency.
const LAZY_REMOVALS: usize = 64;

/// The flags of commands that change named fields.
const WRITE: Flags = Flags::WRITE.with(Flags::FAST);
/// The flags of commands that may add fields.
const GROW: Flags = WRITE.with(Flags::DENYOOM);
/// The flags of commands that read named fields.
const READ: Flags = Flags::READONLY.with(Flags::FAST);
/// The flags of commands that read the whole hash.
const READ_ALL: Flags = Flags::READONLY;

/// The complexity text of commands that take constant time for each field.
const PER_PAIR: &str = "O(N) for N fields named";
const OF_HASH: &str = "O(N) for a hash of N fields";

/// The hash commands, except those for field expiry.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    row("hset", -4, GROW, "2.0.0", PER_PAIR, "Sets fields of a hash and counts the new ones.", change::hset).of(Kind::Update).syntax("@key (field value)+"),
    row("hmset", -4, GROW, "2.0.0", "O(N) for N fields named", "Sets fields of a hash.", change::hmset).of(Kind::Update).syntax("@key (field value)+"),
    row("hsetnx", 4, GROW, "2.0.0", "O(1)", "Sets a field of a hash, only if it does not exist.", change::hsetnx).of(Kind::Insert).syntax("@key field value"),
    row("hdel", -3, WRITE, "2.0.0", "O(N) for N fields named", "Removes fields of a hash; without fields the hash goes.", change::hdel).of(Kind::Trim).syntax("@key field+"),
    row("hincrby", 4, GROW, "2.0.0", "O(1)", "Adds an integer to a field of a hash.", change::hincrby).syntax("@key field #increment"),
    row("hincrbyfloat", 4, GROW, "2.6.0", "O(1)", "Adds a float to a field of a hash.", change::hincrbyfloat).syntax("@key field %increment"),
    row("hget", 3, READ, "2.0.0", "O(1)", "Reads one field of a hash.", read::hget).syntax("@key field"),
    row("hmget", -3, READ, "2.0.0", "O(N) for N fields named", "Returns the values of the given fields of a hash.", read::hmget).syntax("@key field+"),
    row("hlen", 2, READ, "2.0.0", "O(1)", "Counts the fields of a hash.", read::hlen).of(Kind::Inspect).syntax("@key"),
    row("hstrlen", 3, READ, "3.2.0", "O(1)", "Counts the bytes in one field of a hash.", read::hstrlen).of(Kind::Inspect).syntax("@key field"),
    row("hexists", 3, READ, "2.0.0", "O(1)", "Tells whether a hash has a field.", read::hexists).of(Kind::Inspect).syntax("@key field"),
    row("hkeys", 2, READ_ALL, "2.0.0", OF_HASH, "Returns the names of all fields of a hash.", read::hkeys).cost(Cost::Values).syntax("@key").tips(&[Tip::RandomOrder]),
    row("hvals", 2, READ_ALL, "2.0.0", OF_HASH, "Returns the values of all fields of a hash.", read::hvals).cost(Cost::Values).syntax("@key").tips(&[Tip::RandomOrder]),
    row("hgetall", 2, READ_ALL, "2.0.0", OF_HASH, "Returns all fields of a hash with their values.", read::hgetall).cost(Cost::Values).syntax("@key").tips(&[Tip::RandomOrder]),
    row("hrandfield", -2, READ_ALL, "6.2.0", "O(N) for N results", "Returns random fields of a hash.", random::hrandfield).cost(Cost::Part(cost::drawn)).syntax("@key [#count [WITHVALUES]]").tips(&[Tip::RandomOutput]),
    row("hscan", -3, READ_ALL, "2.8.0", "O(1) per call, O(N) to scan all N", "Iterates over the fields of a hash, some at each call.", read::hscan).cost(Cost::Part(cost::scanned)).syntax("@key #cursor [MATCH=~pattern] [COUNT=#count] [NOVALUES]").tips(&[Tip::RandomOutput]),
];

const fn row(
    name: &'static str,
    arity: i32,
    flags: Flags,
    since: &'static str,
    complexity: &'static str,
    summary: &'static str,
    run: crate::Run,
) -> Command {
    Command {
        name,
        arity,
        flags,
        since,
        complexity,
        summary,
        run,
        ..in_group("hash")
    }
}

/// Changes the hash at `key`, if there is one. The callback is given the current time against which it must check field deadlines.
fn edit<R>(
    cx: &mut Context<'_>,
    key: &[u8],
    change: impl FnOnce(&mut Hash, i64, &EncodingLimits) -> R,
) -> Result<Option<R>, ErrorReply> {
    let now_ms = cx.keyspace.fields_now_ms(cx.now);
    let mut expired = Vec::new();
    let change = |hash: &mut Hash, limits: &EncodingLimits| {
        expired = hash.remove_due(now_ms, LAZY_REMOVALS);
        change(hash, now_ms, limits)
    };
    let result = cx.keyspace.edit(key, cx.now, cx.effects, change)?;
    cx.keyspace.note_expired_fields(key, &expired, cx.effects);
    Ok(result)
}

/// As [`edit`]; a missing hash is created first.
fn edit_or_create<R>(
    cx: &mut Context<'_>,
    key: &[u8],
    mut change: impl FnOnce(&mut Hash, i64, &EncodingLimits) -> R,
) -> Result<R, ErrorReply> {
    let now_ms = cx.keyspace.fields_now_ms(cx.now);
    // If lazy expiry empties the hash, delete the key and its TTL, as replaying the `HDEL` would.
    // The second iteration then creates a new hash.
    loop {
        let mut expired = None;
        let attempt = |hash: &mut Hash, limits: &EncodingLimits| {
            if hash.has_due(now_ms) {
                expired = Some(hash.remove_due(now_ms, LAZY_REMOVALS));
                if hash.is_vacant() {
                    return Err(change);
                }
            }
            Ok(change(hash, now_ms, limits))
        };
        let result = cx
            .keyspace
            .edit_or_create(key, cx.now, cx.effects, attempt)?;
        if let Some(expired) = expired {
            cx.keyspace.note_expired_fields(key, &expired, cx.effects);
        }
        match result {
            Ok(result) => return Ok(result),
            Err(unused) => change = unused,
        }
    }
}
