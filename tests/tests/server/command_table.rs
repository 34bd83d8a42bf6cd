//! kevy describes its commands as Redis describes them, and has those that Redis has but for a list.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};

/// Commands that redis-server 7.0 lacks, and since when Redis has them.
const LATER: &[(&[&str], &str)] = &[
    (
        &[
            "client|no-touch",
            "client|setinfo",
            "cluster|myshardid",
            "waitaof",
        ],
        "Redis 7.2",
    ),
    (
        &[
            "move-scope",
            "move-scope-ingest",
            "changes",
            "backup.head",
            "backup.read",
            "backup.sync",
            "repl.token",
            "repl.wait",
            "scope",
            "scope|client",
            "scope|help",
            "scope|library",
            "scope|list",
            "scope|positions",
            "scope|publish",
            "scope|noforward",
            "scope|takeover",
        ],
        "kevy's own",
    ),
    (
        &[
            "sentinel",
            "sentinel|ckquorum",
            "sentinel|failover",
            "sentinel|get-master-addr-by-name",
            "sentinel|help",
            "sentinel|master",
            "sentinel|masters",
            "sentinel|myid",
            "sentinel|replicas",
            "sentinel|sentinels",
            "sentinel|slaves",
        ],
        "Redis has them only as a Sentinel",
    ),
    (
        &[
            "hexpire",
            "hpexpire",
            "hexpireat",
            "hpexpireat",
            "hpersist",
            "httl",
            "hpttl",
            "hexpiretime",
            "hpexpiretime",
        ],
        "Redis 7.4",
    ),
    (&["hgetdel", "hgetex", "hsetex"], "Redis 8.0"),
    (&["xackdel", "xdelex"], "Redis 8.2"),
    (
        &[
            "hotkeys",
            "hotkeys|get",
            "hotkeys|help",
            "hotkeys|reset",
            "hotkeys|start",
            "hotkeys|stop",
        ],
        "Redis 8.6",
    ),
    (&["delex", "digest", "msetex"], "Redis 8.4"),
    (&["xcfgset", "xidmprecord"], "Redis 8.6"),
    (&["increx", "xnack"], "Redis 8.8"),
    (&["client|capa", "delifeq"], "Valkey"),
    (
        &[
            "debug|digest",
            "debug|digest-value",
            "debug|error",
            "debug|help",
            "debug|listpack",
            "debug|loadaof",
            "debug|log",
            "debug|object",
            "debug|populate",
            "debug|protocol",
            "debug|reload",
            "debug|sdslen",
            "debug|set-active-expire",
            "debug|sleep",
            "debug|stringmatch-len",
        ],
        "in Redis DEBUG takes them apart itself",
    ),
];

/// The commands that Redis has in modules.
const OF_MODULES: [(&str, &str); 3] = [
("ft", "_list aggregate aliasadd aliasdel aliasupdate alter config create cursor del dictadd dictdel dictdump drop dropindex
        explain get hybrid info mget search spellcheck syndump synupdate tagvals"),
("bf", "add card debug exists info insert loadchunk madd mexists reserve scandump"),
("json", "arrappend arrindex arrinsert arrlen arrpop arrtrim clear debug del forget get merge mget mset
        numincrby nummultby numpowby objkeys objlen resp set strappend strlen toggle type"),
];

/// Commands that take more than in redis-server 7.0: WITHSCORE came with 7.2, and Redis 8 looks for keys in a command without arguments.
/// `REPLICAOF NO ONE FORCE` is kevy's own.
const LATER_ARITY: &[(&str, i64)] = &[
    ("replicaof", -3),
    ("zrank", -3),
    ("zrevrank", -3),
    ("command|getkeys", -3),
    ("command|getkeysandflags", -3),
];

/// Commands that cannot be had without their target, which Redis finds by itself.
const OTHERS: &[&str] = &["failover"];

/// What Redis has and kevy has not, and why. docs/COMPATIBILITY.md says the same to users: it names each of them
/// (of a container, the container). An entry goes when its commands come.
const LACKING: &[(&[&str], &str)] = &[
    (
        &[
            "acl|cat",
            "acl|deluser",
            "acl|dryrun",
            "acl|genpass",
            "acl|getuser",
            "acl|load",
            "acl|log",
            "acl|save",
            "acl|setuser",
            "acl|users",
        ],
        "no users",
    ),
    (&["migrate"], "slots do not move between processes"),
    (
        &["module|load", "module|loadex", "module|unload"],
        "no modules",
    ),
];

fn lists(table: &[(&'static [&'static str], &'static str)]) -> BTreeSet<String> {
    let names = table.iter().flat_map(|(names, _)| *names);
    names.map(|name| (*name).to_owned()).collect()
}

fn listed(connection: &mut Connection) -> BTreeSet<String> {
    let names = connection.run("COMMAND LIST");
    names.items().iter().map(Reply::text).collect()
}

#[test]
fn every_command_of_redis_is_there_but_for_the_lists() {
    let (redis, server) = (Redis::start(), Spec::threads(1).start());
    let (redis, kevy) = (listed(&mut redis.connect()), listed(&mut server.connect()));
    assert!(kevy.len() > 200, "{} commands", kevy.len());
    let missing: BTreeSet<_> = redis.difference(&kevy).cloned().collect();
    assert_eq!(missing, lists(LACKING), "Redis has, kevy lacks");
    let mut added: BTreeSet<_> = kevy.difference(&redis).cloned().collect();
    for (prefix, names) in OF_MODULES {
        for name in names.split_whitespace() {
            assert!(added.remove(&format!("{prefix}.{name}")), "{prefix}.{name}");
        }
    }
    assert_eq!(added, lists(LATER), "kevy has, Redis 7.0 lacks");
}

#[test]
fn users_are_told_what_is_lacking() {
    let path = Path::join(repository(), "docs/COMPATIBILITY.md");
    let text = std::fs::read_to_string(path).expect("docs/COMPATIBILITY.md is there");
    let untold = lists(LACKING).into_iter().filter(|name| {
        let name = name.replace('|', " ").to_uppercase();
        let container = name.split(' ').next().unwrap_or_default();
        let told = |name: &str| text.contains(&format!("`{name}`"));
        !told(&name) && !told(container)
    });
    let untold: Vec<_> = untold.collect();
    assert!(
        untold.is_empty(),
        "COMPATIBILITY.md does not name {untold:?}"
    );
}

/// Every row of `COMMAND` by its name, subcommands too.
fn rows(connection: &mut Connection) -> BTreeMap<String, Vec<Reply>> {
    let mut rows = BTreeMap::new();
    for row in connection.run("COMMAND").items() {
        for row in std::iter::once(row).chain(row.items()[9].items()) {
            rows.insert(row.items()[0].text(), row.items().to_vec());
        }
    }
    rows
}

/// Name, arity, flags, key positions and categories: the columns by which clients route and users are told apart.
fn columns(row: &[Reply]) -> Vec<Reply> {
    let mut columns = row[..7].to_vec();
    for unordered in [2, 6] {
        let mut words: Vec<_> = columns[unordered].items().iter().map(Reply::text).collect();
        words.sort();
        columns[unordered] = Reply::Array(words.into_iter().map(Reply::Simple).collect());
    }
    columns
}

#[test]
fn getkeys_reads_an_odd_count_of_keys_as_redis_does() {
    let (redis, server) = (Redis::start(), Spec::threads(1).start());
    for request in [
        "ZUNIONSTORE a 0 b",
        "ZUNIONSTORE a -1 b",
        "ZUNIONSTORE a 2 b",
        "SINTERCARD 1.5 a",
        "SINTERCARD +1 a",
        "SINTERCARD 01 a",
        "BLMPOP 0 1x a LEFT",
        "EVAL s 1.5 a",
        "EVAL s 0 a",
        "EVAL s x a",
    ] {
        let line = format!("COMMAND GETKEYS {request}");
        assert_eq!(
            server.connect().run(&line),
            redis.connect().run(&line),
            "{request}"
        );
    }
}

#[test]
fn command_rows_are_those_of_redis() {
    let (redis, server) = (Redis::start(), Spec::threads(1).start());
    let (redis, kevy) = (rows(&mut redis.connect()), rows(&mut server.connect()));
    let both: Vec<_> = kevy
        .keys()
        .filter(|name| redis.contains_key(*name) && !OTHERS.contains(&name.as_str()))
        .collect();
    assert!(both.len() > 200, "{} commands in both", both.len());
    let different = both.into_iter().filter_map(|name| {
        let (ours, mut theirs) = (columns(&kevy[name]), columns(&redis[name]));
        if let Some((_, arity)) = LATER_ARITY.iter().find(|(later, _)| later == name) {
            theirs[1] = Reply::Integer(*arity);
        }
        if name == "wait" {
            // Later than the oracle, Redis lets scripts call it.
            theirs[2] = Reply::Array(Vec::new());
        }
        (ours != theirs).then(|| format!("{name}:\n  redis: {theirs:?}\n  kevy:  {ours:?}"))
    });
    let different: Vec<_> = different.collect();
    assert!(different.is_empty(), "{}", different.join("\n"));
}
