//! The keyspace as a whole: `KEYS SCAN RANDOMKEY DBSIZE FLUSHALL FLUSHDB SWAPDB`.

use super::columns::in_group;
use super::is_option;
use crate::glob;
use crate::keyspace::{Cursor, Entry, ExpiryMode, ForeignKeys, HIDDEN_AT, Keyspace};
use crate::number::{database_below, integer};
use crate::{Command, Context};
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Join, Keys, Kind, Placement, Tip};
use kevy_proto::log::{MAX_DATABASES, Scoped};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::time::Now;

/// How many entries a step of `SCAN` looks at unless told otherwise (Redis's default).
pub(super) const SCAN_COUNT: usize = 10;
/// How many times `RANDOMKEY` retries after picking an expired key (Redis's limit).
const RANDOM_KEY_TRIES: usize = 100;

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "keys",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::None,
        placement: Placement::EveryShard(Join::Concat),
        since: "1.0.0",
        complexity: "O(N) for a database of N keys",
        cost: Cost::Keyspace,
        summary: "Lists every key whose name fits a glob.",
        syntax: "~pattern",
        tips: &[Tip::AllShards, Tip::RandomOrder],
        run: keys,
        ..in_group("generic")
    }
    .of(Kind::Enumerate)
    .with(Flags::DANGEROUS),
    Command {
        name: "scan",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::None,
        placement: Placement::Cursor(1),
        since: "2.8.0",
        complexity: "O(1) per call, O(N) to scan all N",
        cost: Cost::Keyspace,
        summary: "Iterates over the key names, some at each call.",
        syntax: "#cursor [MATCH=~pattern] [COUNT=#count] [TYPE=type]",
        tips: &[Tip::RandomOutput, Tip::SpecialRequest, Tip::SpecialResponse],
        run: scan,
        ..in_group("generic")
    },
    Command {
        name: "randomkey",
        arity: 1,
        flags: Flags::READONLY,
        keys: Keys::None,
        placement: Placement::EveryShard(Join::Weighted),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Picks any key.",
        tips: &[Tip::RandomOutput, Tip::AllShards, Tip::SpecialResponse],
        run: randomkey,
        ..in_group("generic")
    },
    Command {
        name: "dbsize",
        arity: 1,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: Keys::None,
        placement: Placement::EveryShard(Join::Sum),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Counts the keys of the selected database.",
        tips: &[Tip::AllShards, Tip::Sum],
        run: dbsize,
        ..in_group("server")
    }
    .of(Kind::Enumerate),
    Command {
        name: "flushall",
        arity: -1,
        flags: Flags::WRITE,
        keys: Keys::None,
        placement: Placement::EveryShard(Join::Same),
        since: "1.0.0",
        complexity: "O(N) for a server with N keys",
        cost: Cost::Request,
        summary: "Empties every database.",
        syntax: "[ASYNC | SYNC] [LOCAL]",
        tips: &[Tip::AllShards, Tip::AllSucceeded],
        run: flushall,
        ..in_group("server")
    }
    .of(Kind::FlushAll)
    .with(Flags::DANGEROUS),
    Command {
        name: "flushdb",
        arity: -1,
        flags: Flags::WRITE,
        keys: Keys::None,
        placement: Placement::EveryShard(Join::Same),
        since: "1.0.0",
        complexity: "O(N) for a database of N keys",
        cost: Cost::Request,
        summary: "Removes all keys of the selected database.",
        syntax: "[ASYNC | SYNC] [LOCAL]",
        tips: &[Tip::AllShards, Tip::AllSucceeded],
        run: flushdb,
        ..in_group("server")
    }
    .of(Kind::FlushDatabase)
    .with(Flags::DANGEROUS),
    Command {
        name: "swapdb",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: Keys::None,
        placement: Placement::EveryShard(Join::Same),
        since: "4.0.0",
        complexity: "O(N) for N keys that clients watch or wait for",
        cost: Cost::InPlace,
        summary: "Exchanges the contents of two databases.",
        syntax: "#index1 #index2",
        run: swapdb,
        ..in_group("server")
    }
    .of(Kind::SwapDatabases)
    .with(Flags::DANGEROUS),
];

/// The internal command that replays a flush or swap restricted by key prefixes ([`Scoped`]). It is
/// not in the command table, so clients cannot call it.
pub const SCOPED_EFFECT: &Command = &Command {
    name: "scoped",
    arity: -2,
    flags: Flags::WRITE,
    keys: Keys::None,
    placement: Placement::EveryShard(Join::Same),
    run: scoped,
    ..in_group("server")
};

fn keys(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let filter = Filter {
        pattern: args.at(1),
        type_name: None,
    };
    let all = cx.keyspace.iter();
    let found: Vec<&Entry> = all.filter(|entry| filter.accepts(entry)).collect();
    let expired = reply_names(&mut cx.reply, cx.keyspace, &found, cx.now);
    cx.keyspace.expire_found(&expired, cx.now, cx.effects);
    Ok(())
}

fn scan(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let cursor = parse_cursor(args.at(1)).ok_or(ErrorReply::text("ERR invalid cursor"))?;
    let (filter, count) = scan_options(args)?;
    let step = cx.keyspace.scan(Cursor::from_external(cursor), count);
    let met = step.entries.into_iter();
    let found: Vec<&Entry> = met.filter(|entry| filter.accepts(entry)).collect();
    cx.reply.array(2);
    cx.reply.bulk_integer(step.next.external() as i64);
    let expired = reply_names(&mut cx.reply, cx.keyspace, &found, cx.now);
    cx.keyspace.expire_found(&expired, cx.now, cx.effects);
    Ok(())
}

/// Replies with the names of the unexpired entries of `found`. Returns the names of the expired
/// ones.
fn reply_names(
    reply: &mut Encoder<'_>,
    keyspace: &Keyspace,
    found: &[&Entry],
    now: Now,
) -> Vec<Vec<u8>> {
    let is_hidden = |entry: &&&Entry| keyspace.is_hidden(entry, now);
    let expired: Vec<Vec<u8>> = found
        .iter()
        .filter(is_hidden)
        .map(|entry| entry.key().to_vec())
        .collect();
    reply.array(found.len() - expired.len());
    for entry in found.iter().filter(|entry| !is_hidden(entry)) {
        reply.bulk(entry.key());
    }
    expired
}

/// The pattern and type filters of `KEYS` and `SCAN`.
struct Filter<'a> {
    pattern: &'a [u8],
    type_name: Option<&'a [u8]>,
}

impl Filter<'_> {
    fn accepts(&self, entry: &Entry) -> bool {
        let wanted = |name: &[u8]| name.eq_ignore_ascii_case(entry.type_name().as_bytes());
        self.matches(entry.key()) && self.type_name.is_none_or(wanted)
    }

    fn matches(&self, key: &[u8]) -> bool {
        // `*` alone matches the empty key too, as in Redis.
        self.pattern == b"*" || glob::matches(self.pattern, key)
    }
}

/// The pattern and type filters of a `KEYS` or `SCAN` request, which may outlive it.
#[derive(Debug)]
pub struct NameFilter {
    pattern: Vec<u8>,
    type_name: Option<Vec<u8>>,
}

impl NameFilter {
    /// Reads the filter, the cursor and the count of a `KEYS` or `SCAN` request.
    pub fn parse(args: Args<'_>) -> Option<(Self, Cursor, usize)> {
        let (filter, cursor, count) = if is_option(args, 0, "scan") {
            let (filter, count) = scan_options(args).ok()?;
            (filter, parse_cursor(args.at(1))?, count)
        } else {
            (
                Filter {
                    pattern: args.at(1),
                    type_name: None,
                },
                0,
                usize::MAX,
            )
        };
        let owned = Self {
            pattern: filter.pattern.to_vec(),
            type_name: filter.type_name.map(<[u8]>::to_vec),
        };
        Some((owned, Cursor::from_external(cursor), count))
    }

    /// Whether `key` fits the pattern.
    pub fn matches(&self, key: &[u8]) -> bool {
        self.borrowed().matches(key)
    }

    /// Whether the request asks for keys of one type.
    pub fn has_type(&self) -> bool {
        self.type_name.is_some()
    }

    pub(crate) fn accepts(&self, entry: &Entry) -> bool {
        self.borrowed().accepts(entry)
    }

    fn borrowed(&self) -> Filter<'_> {
        Filter {
            pattern: &self.pattern,
            type_name: self.type_name.as_deref(),
        }
    }
}

/// Reads `[MATCH pattern] [COUNT count] [TYPE type]`.
fn scan_options(args: Args<'_>) -> Result<(Filter<'_>, usize), ErrorReply> {
    let mut filter = Filter {
        pattern: b"*",
        type_name: None,
    };
    let mut count = SCAN_COUNT;
    for at in (2..args.len()).step_by(2) {
        if is_option(args, at, "novalues") {
            return Err(super::element_scan::NOVALUES_ELSEWHERE);
        }
        let value = args.get(at + 1).ok_or(ErrorReply::Syntax)?;
        if is_option(args, at, "count") {
            let given = usize::try_from(integer(value)?).ok();
            count = given.filter(|&count| count > 0).ok_or(ErrorReply::Syntax)?;
        } else if is_option(args, at, "match") {
            filter.pattern = value;
        } else if is_option(args, at, "type") {
            filter.type_name = Some(value);
        } else {
            return Err(ErrorReply::Syntax);
        }
    }
    Ok((filter, count))
}

/// The `COUNT` of a `SCAN` request, or its default. Returns `None` if the options are invalid.
pub fn scan_count(args: Args<'_>) -> Option<usize> {
    scan_options(args).ok().map(|(_, count)| count)
}

/// Parses a cursor: a non-negative number, optionally preceded by spaces and a sign.
pub(super) fn parse_cursor(text: &[u8]) -> Option<u64> {
    let text = core::str::from_utf8(text.trim_ascii_start()).ok()?;
    u64::try_from(text.parse::<i128>().ok()?).ok()
}

fn randomkey(cx: &mut Context<'_>, _args: Args<'_>) -> Result<(), ErrorReply> {
    let mut expired = None;
    for _ in 0..RANDOM_KEY_TRIES {
        let Some(entry) = cx.keyspace.random_entry() else {
            break;
        };
        let (key, is_hidden) = (entry.key().to_vec(), entry.deadline() == Some(HIDDEN_AT));
        if cx.keyspace.is_alive(&key, cx.now, cx.effects) {
            cx.reply.bulk(&key);
            return Ok(());
        }
        expired = Some(key).filter(|_| !is_hidden);
    }
    // Nearly all keys have expired. As in Redis, a replica whose keys all have a deadline answers with an expired one, and does not search.
    let keyspace = &*cx.keyspace;
    let gives_up = keyspace.expiry_mode() == ExpiryMode::Hide && keyspace.is_all_volatile();
    let alive = || {
        keyspace
            .iter()
            .find(|entry| !keyspace.is_hidden(entry, cx.now))
    };
    match expired
        .as_deref()
        .filter(|_| gives_up)
        .or_else(|| Some(alive()?.key()))
    {
        Some(key) => cx.reply.bulk(key),
        None => cx.reply.null(),
    }
    Ok(())
}

fn dbsize(cx: &mut Context<'_>, _args: Args<'_>) -> Result<(), ErrorReply> {
    cx.reply.length(cx.keyspace.database_len());
    Ok(())
}

/// Whether a `FLUSHALL` or a `FLUSHDB` asks only for the keys that this server writes.
pub fn is_local_flush(args: Args<'_>) -> bool {
    is_option(args, args.len() - 1, "local")
}

/// Validates `[ASYNC|SYNC] [LOCAL]`. The first two behave alike, since the server or embedded store decides when memory is freed.
fn check_flush_option(args: Args<'_>) -> Result<(), ErrorReply> {
    let length = args.len() - usize::from(is_local_flush(args));
    let known = length == 2 && (is_option(args, 1, "async") || is_option(args, 1, "sync"));
    if length > 1 && !known {
        return Err(ErrorReply::Syntax);
    }
    Ok(())
}

fn flushall(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    check_flush_option(args)?;
    cx.keyspace.flush(cx.effects);
    cx.reply.ok();
    Ok(())
}

fn flushdb(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    check_flush_option(args)?;
    cx.keyspace.flush_database(cx.effects);
    cx.reply.ok();
    Ok(())
}

fn swapdb(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let errors = ["ERR invalid first DB index", "ERR invalid second DB index"];
    for (text, error) in args.skip(1).iter().zip(errors) {
        let index = integer(text)
            .ok()
            .and_then(|number| i32::try_from(number).ok());
        index.ok_or(ErrorReply::text(error))?;
    }
    let index = |at| database_below(args.at(at), cx.keyspace.database_count());
    let pair = [index(1)?, index(2)?];
    if pair[0] != pair[1] {
        cx.keyspace.swap_databases(pair, cx.effects);
    }
    cx.reply.ok();
    Ok(())
}

fn scoped(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let scoped = Scoped::parse(args).ok_or(ErrorReply::Syntax)?;
    let spared = &ForeignKeys::new(
        scoped
            .rules()
            .map(|(prefix, is_spared)| (prefix.into(), is_spared)),
    );
    let (request, selected) = (scoped.request(), cx.keyspace.database());
    let index = |at| database_below(request.at(at), MAX_DATABASES);
    match (request.at(0), request.len()) {
        (b"FLUSHALL", 1) => cx.keyspace.flush_except(spared, None, cx.effects),
        (b"FLUSHDB", 1) => cx.keyspace.flush_except(spared, Some(selected), cx.effects),
        (b"SWAPDB", 3) if index(1)? != index(2)? => {
            let pair = [index(1)?, index(2)?];
            cx.keyspace.swap_except(spared, pair, cx.effects);
        }
        _ => return Err(ErrorReply::Syntax),
    }
    cx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_cursors_are_parsed_as_in_redis() {
        assert_eq!(parse_cursor(b"0"), Some(0));
        assert_eq!(parse_cursor(b""), None);
        assert_eq!(parse_cursor(b"+12"), Some(12));
        assert_eq!(parse_cursor(b" 1"), Some(1));
        assert_eq!(parse_cursor(b"-1"), None);
        assert_eq!(parse_cursor(b"18446744073709551615"), Some(u64::MAX));
        for text in ["18446744073709551616", "1 ", "x", "-", "1x"] {
            assert_eq!(parse_cursor(text.as_bytes()), None, "{text}");
        }
    }
}
