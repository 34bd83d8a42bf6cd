//! Every kind of copy equals its primary, also while keys and fields expire, and in the metadata of streams. Deadlines of fields reach
//! a Redis only if it has them. `KEVY_ORACLE_SEED` and `KEVY_MOVE_SEQUENCES` choose a longer run.

use super::differential::seeds;
use super::*;
use kevy_tests::oracle::{Generator, Grammar, LONGEST_LAPSE_MS, perform};
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// Each property of each key, by database, key and name of the property.
pub(crate) type Properties = BTreeMap<(u32, String, String), String>;

const COMMANDS: usize = 150;
const DEBUGGABLE: [&str; 2] = ["--enable-debug-command", "local"];

fn has_field_deadlines(redis: &Redis) -> bool {
    !matches!(redis.connect().run("HTTL h FIELDS 1 f"), Reply::Error(_))
}

/// Runs a sequence, and returns once its short deadlines have passed. Every other one runs without active expiry.
fn write(port: u16, grammar: &Grammar, seed: u64, has_field_deadlines: bool) {
    run_all(port, &format!("DEBUG SET-ACTIVE-EXPIRE {}", seed % 2));
    let commands = Generator::with_lapses(grammar, seed, COMMANDS, has_field_deadlines);
    perform(|| connect(port), &commands);
    std::thread::sleep(Duration::from_millis(2 * u64::from(LONGEST_LAPSE_MS)));
}

pub(crate) fn properties(port: u16) -> Properties {
    let (mut client, mut all) = (connect(port), Properties::new());
    for database in 0..16 {
        run(&mut client, &format!("SELECT {database}"));
        for key in client.run("KEYS *").items() {
            let (name, found) = (bytes(key).escape_ascii(), of_key(&mut client, bytes(key)));
            all.extend(
                (found.into_iter()).map(|(what, it)| ((database, name.to_string(), what), it)),
            );
        }
    }
    all
}

fn bytes(reply: &Reply) -> &[u8] {
    let Reply::Bulk(bytes) = reply else {
        panic!("not a bulk string: {reply:?}");
    };
    bytes
}

/// Nothing for a hash whose fields have all expired: it may be removed at any moment.
fn of_key(client: &mut Connection, key: &[u8]) -> Vec<(String, String)> {
    let mut ask = |command: &str, rest: &[&[u8]]| {
        let words: Vec<_> = command.split(' ').map(str::as_bytes).chain([key]).collect();
        client.ask(&[&words, rest].concat())
    };
    let (kind, mut found) = (ask("TYPE", &[]).text(), Vec::new());
    let mut note = |what: &str, value: &dyn std::fmt::Debug| {
        found.push((what.to_owned(), format!("{value:?}")));
    };
    match kind.as_str() {
        "string" => {
            // The bytes of a HyperLogLog depend on whether it was counted. `kevy compare` looks at its registers.
            let value = ask("GET", &[]);
            note(
                "value",
                &Some(&value).filter(|it| !bytes(it).starts_with(b"HYLL")),
            );
        }
        "list" => note("value", &ask("LRANGE", &[b"0", b"-1"])),
        "set" => {
            let members = ask("SMEMBERS", &[]);
            note(
                "value",
                &members.items().iter().map(bytes).collect::<BTreeSet<_>>(),
            );
        }
        "zset" => note("order", &ask("ZRANGE", &[b"0", b"-1"])),
        "hash" => {
            for pair in ask("HGETALL", &[]).items().chunks(2) {
                let deadline = ask("HPEXPIRETIME", &[b"FIELDS", b"1", bytes(&pair[0])]);
                let deadline = deadline.as_items().map_or(-1, |all| all[0].integer());
                let name = format!("field {}", bytes(&pair[0]).escape_ascii());
                note(&name, &(&pair[1], deadline));
            }
        }
        "stream" => of_stream(&ask("XINFO STREAM", &[b"FULL", b"COUNT", b"0"]), &mut note),
        "ReJSON-RL" => note("value", &ask("JSON.GET", &[])),
        "MBbloom--" => note("value", &ask("DUMP", &[])),
        _ => {}
    }
    if !found.is_empty() {
        found.push((kind + " deadline", format!("{:?}", ask("PEXPIRETIME", &[]))));
    }
    found
}

/// Leaves out the sizes of blocks and when consumers were seen, which no primary propagates.
fn of_stream(info: &Reply, note: &mut impl FnMut(&str, &dyn std::fmt::Debug)) {
    for name in [
        "length",
        "last-generated-id",
        "max-deleted-entry-id",
        "entries-added",
        "recorded-first-entry-id",
        "entries",
    ] {
        note(name, info.at(name));
    }
    for group in info.at("groups").items() {
        let of = format!("group {:?}", group.at("name").text());
        for name in ["last-delivered-id", "entries-read", "pending"] {
            note(&format!("{of} {name}"), group.at(name));
        }
        for consumer in group.at("consumers").items() {
            let name = format!("{of} consumer {:?}", consumer.at("name").text());
            note(&name, consumer.at("pel-count"));
        }
    }
}

/// One line for each property in which the copy agrees with none of the `measures`.
fn differences(copy: u16, measures: &[u16]) -> Vec<String> {
    let found = properties(copy);
    let measures: Vec<_> = measures.iter().copied().map(properties).collect();
    let names: BTreeSet<_> = found.keys().chain(measures[0].keys()).collect();
    names
        .into_iter()
        .filter(|name| measures.iter().all(|of| of.get(name) != found.get(name)))
        .map(|name| {
            format!(
                "{name:?}: {:?}, not {:?}",
                found.get(name),
                measures[0].get(name)
            )
        })
        .collect()
}

#[track_caller]
fn assert_none(differences: &[String], copy: &str, seed: u64) {
    assert!(
        differences.is_empty(),
        "seed {seed}, {copy}:\n{}",
        differences.join("\n")
    );
}

#[test]
fn a_restart_and_a_replica_equal_their_primary() {
    let grammar = Grammar::read(&mut redis(&[]).connect());
    let mut primary = Node::primary(3, "");
    let replica = Node::replica_of(&primary, "");
    for seed in seeds() {
        write(primary.port(), &grammar, seed, true);
        await_same(&primary, &replica);
        assert_none(
            &differences(replica.port(), &[primary.port()]),
            "replica",
            seed,
        );

        // A server on a copy of the files stands for the restart, so that the replica goes on streaming.
        run_all(primary.port(), "DEBUG SET-ACTIVE-EXPIRE 0");
        let files = TempDir::new().unwrap();
        for file in fs::read_dir(primary.server().directory()).unwrap() {
            copy_into(&file.unwrap().path(), files.path());
        }
        let restarted = Spec::threads(3).durable().start_in(files);
        assert_none(
            &differences(restarted.port(), &[primary.port()]),
            "restart",
            seed,
        );
        let [one, other] =
            [primary.port(), restarted.port()].map(|of| connect(of).run("DEBUG DIGEST"));
        assert_eq!(one, other, "seed {seed}");
    }
}

#[test]
fn a_hyperloglog_becomes_dense_on_a_replica_when_it_does_on_its_primary() {
    let primary = Node::primary(3, "");
    let replica = Node::replica_of(&primary, "");
    run_all(
        primary.port(),
        "CONFIG SET hll-sparse-max-bytes 1; PFADD p a b",
    );
    await_same(&primary, &replica);
    assert!(connect(replica.port()).run("STRLEN p").integer() > 12_000);
}

/// Leaves the configuration file behind, whose ports are taken.
fn copy_into(from: &std::path::Path, directory: &std::path::Path) {
    if from.is_file() && !from.ends_with("kevy.toml") {
        let name = from.file_name().expect("a file has a name");
        fs::copy(from, directory.join(name)).expect("the file is readable");
    }
}

#[test]
fn a_redis_replica_equals_its_kevy_primary() {
    let (kevy, redis) = (Node::primary(3, ""), redis(&[]));
    let grammar = Grammar::read(&mut redis.connect());
    let has_field_deadlines = has_field_deadlines(&redis);
    follow(redis.port(), kevy.port());
    for seed in seeds() {
        write(kevy.port(), &grammar, seed, has_field_deadlines);
        await_redis(kevy.port());
        assert_none(&differences(redis.port(), &[kevy.port()]), "Redis", seed);
        assert_eq!(field(redis.port(), "unexpected_error_replies"), "0");
    }
}

/// Redis does not propagate every change, and then its own replica is the measure.
#[test]
fn a_kevy_replica_equals_its_redis_primary() {
    let (source, stock, kevy) = (redis(&DEBUGGABLE), redis(&[]), Node::primary(3, ""));
    let grammar = Grammar::read(&mut source.connect());
    follow(kevy.port(), source.port());
    follow(stock.port(), source.port());
    for seed in seeds() {
        let ambiguous = kevy.count("master_link_ambiguous_commands");
        write(source.port(), &grammar, seed, has_field_deadlines(&source));
        await_offset(kevy.port(), source.port());
        await_offset(stock.port(), source.port());
        if kevy.count("master_link_ambiguous_commands") == ambiguous {
            let measures = [source.port(), stock.port()];
            // A field that had expired on kevy when its new deadline arrived returns only after kevy has asked the Redis about it.
            poll(|| differences(kevy.port(), &measures).is_empty().then_some(()));
            assert_none(&differences(kevy.port(), &measures), "kevy", seed);
        }
    }
}
