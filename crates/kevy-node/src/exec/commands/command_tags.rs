//! The key flags and ACL categories that `COMMAND` derives from a command's metadata. Observed on Redis 7.0, Redis 8 and Valkey 9.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "most kinds have the default"
)]

use super::is;
use kevy_engine::types::modules;
use kevy_proto::command::{Flags, Keys, Kind};
use kevy_proto::resp::Args;

/// Flags of one key, by their names.
pub(super) type Uses = &'static [&'static str];

const READ: Uses = &["RO", "access"];
const CHANGE: Uses = &["RW", "access", "update"];
const CREATE: Uses = &["OW", "insert"];
const OVERWRITE: Uses = &["OW", "update"];
const INSERT: Uses = &["RW", "insert"];
const UPDATE: Uses = &["RW", "update"];
const POP: Uses = &["RW", "access", "delete"];
const DELETE: Uses = &["RM", "delete"];

/// The ACL categories, in the order in which Redis lists them.
const CATEGORIES: &str = "keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast \
    slow blocking dangerous connection transaction scripting";

/// The key flags of a command's first key, and those of its other keys.
pub(super) fn uses(kind: Kind, flags: Flags) -> [Uses; 2] {
    match kind {
        Kind::Inspect | Kind::Watch => [&["RO"]; 2],
        Kind::CachedRead => [&["RW", "access"]; 2],
        _ if flags.contains(Flags::READONLY) => [READ; 2],
        Kind::GroupRead => [READ; 2],
        Kind::Create => [CREATE; 2],
        Kind::Overwrite => [OVERWRITE; 2],
        Kind::Insert => [INSERT; 2],
        Kind::Update => [UPDATE; 2],
        Kind::Trim | Kind::DeleteIf => [&["RW", "delete"]; 2],
        Kind::UpdateAndTrim => [&["RW", "update", "delete"]; 2],
        Kind::Pop => [POP; 2],
        Kind::Delete => [DELETE; 2],
        Kind::Transfer => [POP, INSERT],
        Kind::Store => [OVERWRITE, READ],
        Kind::StoreAsUpdate => [UPDATE, READ],
        Kind::Merge => [&["RW", "access", "insert"], READ],
        Kind::Search | Kind::Sort | Kind::Copy => [READ, OVERWRITE],
        Kind::Rename => [POP, OVERWRITE],
        Kind::RenameIfAbsent => [POP, CREATE],
        kind if kind.is_script() || flags.contains(Flags::WRITE) => [CHANGE; 2],
        _ => [READ; 2],
    }
}

/// As `uses`, for one request, whose options may narrow the flags.
pub(super) fn uses_of(kind: Kind, flags: Flags, args: Args<'_>) -> [Uses; 2] {
    let has = |option| args.skip(2).iter().any(|arg| is(arg, option));
    match kind {
        Kind::Set if has("get") => [CHANGE; 2],
        Kind::Set if ["ifeq", "ifne", "ifdeq", "ifdne"].into_iter().any(has) => [UPDATE; 2],
        Kind::Set => [OVERWRITE; 2],
        Kind::DeleteIf if args.len() == 2 => [DELETE; 2],
        Kind::Bitfield if !has("set") && !has("incrby") => [READ; 2],
        _ => uses(kind, flags),
    }
}

/// The name of the Redis module that has the commands of `group`, if any.
pub(super) fn module_of(group: &str) -> Option<&'static str> {
    modules()
        .find(|known| known.group == group)
        .map(|known| known.name)
}

/// The flags that `COMMAND INFO` shows, in Redis's order.
pub(super) fn flag_names(group: &str, flags: Flags, keys: Keys) -> Vec<&'static str> {
    let mut names: Vec<&str> = flags.names().collect();
    if module_of(group).is_some() {
        let at = names.partition_point(|name| ["write", "readonly", "denyoom"].contains(name));
        names.insert(at, "module");
    }
    if !flags.contains(Flags::MOVABLEKEYS) && !matches!(keys, Keys::None | Keys::Range { .. }) {
        names.push("movablekeys");
    }
    names
}

/// The ACL categories of a command, each with its `@`. `top` is the kind of the container for a subcommand, and otherwise the command's own.
pub(super) fn categories(group: &str, flags: Flags, top: Kind, is_container: bool) -> Vec<String> {
    let has = |flag| !is_container && flags.contains(flag);
    let of_group: &[&str] = match (top, group) {
        (Kind::Connection | Kind::Wait, _) => &["connection"],
        (Kind::Sort, _) => &["list", "set", "sortedset"],
        (Kind::Status, _) => &["admin", "dangerous"],
        _ if is_container => &[],
        (_, "server") if has(Flags::WRITE) => &["keyspace"],
        (Kind::Enumerate, _) | (_, "generic") => &["keyspace"],
        (_, "pubsub") if !has(Flags::PUBSUB) => &[],
        (_, "server" | "cluster" | "sentinel") => &[],
        (_, "sorted-set") => &["sortedset"],
        (_, "transactions") => &["transaction"],
        _ => &[group],
    };
    let of_flags = [
        (has(Flags::DANGEROUS), "dangerous"),
        (has(Flags::WRITE), "write"),
        // Read-only scripts are not in `@read`, because it is unknown what they read.
        (has(Flags::READONLY) && !top.is_script(), "read"),
        (has(Flags::ADMIN), "admin"),
        (has(Flags::ADMIN), "dangerous"),
        (has(Flags::BLOCKING), "blocking"),
        (has(Flags::FAST), "fast"),
        (!has(Flags::FAST), "slow"),
    ];
    let applies = |name: &&str| of_group.contains(name) || of_flags.contains(&(true, name));
    let names = CATEGORIES
        .split(' ')
        .chain(modules().map(|known| known.group))
        .filter(applies);
    names.map(|name| format!("@{name}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::resp::RequestBuffer;

    fn parse(text: &str) -> (&'static kevy_engine::Command, RequestBuffer) {
        let request = RequestBuffer::from_slices(text.split(' ').map(str::as_bytes));
        (kevy_log::COMMANDS.find(request.args()).unwrap(), request)
    }

    #[test]
    fn the_key_flags_of_getkeysandflags_depend_on_the_options_of_the_request() {
        for (text, expected) in [
            ("set k v", [OVERWRITE; 2]),
            ("set k v GET", [CHANGE; 2]),
            ("bitfield k GET u8 0", [READ; 2]),
            ("bitfield k INCRBY u8 0 1", [CHANGE; 2]),
            ("lmove a b LEFT LEFT", [POP, INSERT]),
            ("sort a STORE b", [READ, OVERWRITE]),
        ] {
            let (row, request) = parse(text);
            assert_eq!(
                uses_of(row.kind, row.flags, request.args()),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn acl_categories_match_redis() {
        for (text, expected) in [
            ("zcard k", "@read @sortedset @fast"),
            ("dbsize", "@keyspace @read @fast"),
            ("flushall", "@keyspace @write @slow @dangerous"),
            ("sort k", "@write @set @sortedset @list @slow @dangerous"),
        ] {
            let (row, _) = parse(text);
            assert_eq!(
                categories(row.group, row.flags, row.kind, false).join(" "),
                expected
            );
        }
        assert_eq!(
            categories("connection", Flags::NONE, Kind::Other, true),
            ["@slow"]
        );
        assert_eq!(
            categories("server", Flags::ADMIN, Kind::Other, false),
            ["@admin", "@slow", "@dangerous"]
        );
    }
}
