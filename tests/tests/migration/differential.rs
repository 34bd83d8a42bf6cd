//! The oracle's random commands run on a primary, and its copies must be equal. `KEVY_ORACLE_SEED` and `KEVY_MOVE_SEQUENCES` choose a longer run.

use super::*;
use kevy_tests::oracle::{Generator, Grammar, perform};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;

const IMPORT_EVERY: u64 = 20;

pub(super) fn seeds() -> std::ops::Range<u64> {
    let first = setting("KEVY_ORACLE_SEED", 0);
    first..first + setting("KEVY_MOVE_SEQUENCES", 60)
}

/// A sequence, in the middle of which some keys expire.
fn write(port: u16, grammar: &Grammar, seed: u64) {
    let mut commands = Generator::new(grammar, seed).sequence(250);
    let expire = "for i, key in ipairs(redis.call('KEYS', '*')) do if i % 4 == 0 then redis.call('PEXPIRE', key, i % 3 + 1) end end";
    commands.insert(100, ["OTHER", "EVAL", expire, "0"].map(Vec::from).into());
    perform(|| connect(port), &commands);
}

/// A copy may differ only where kevy has said that it may. Redis does not propagate every change, and then its own replica is the measure.
fn assert_faithful(copy: u16, (source, stock): (&Redis, &Redis), is_reported: bool, seed: u64) {
    let (code, words) = compared(source.port(), copy, 100);
    let is_as_stock = || compared(stock.port(), copy, 100).0 == Some(0);
    assert!(
        code == Some(0) || code == Some(1) && (is_reported || is_as_stock()),
        "seed {seed}: {words}"
    );
}

#[test]
fn kevy_follows_and_imports_whatever_a_redis_propagates() {
    let (directory, mut kevy) = (TempDir::new().unwrap(), Node::primary(4, ""));
    let stock = redis(&[]);
    let redis = redis(&[
        "--appendonly",
        "yes",
        "--appendfsync",
        "no",
        "--dir",
        directory.path().to_str().unwrap(),
    ]);
    let grammar = Grammar::read(&mut redis.connect());
    follow(kevy.port(), redis.port());
    follow(stock.port(), redis.port());
    for seed in seeds() {
        let ambiguous = kevy.count("master_link_ambiguous_commands");
        write(redis.port(), &grammar, seed);
        let mut primary = redis.connect();
        primary.run("PUBLISH nobody listens");
        assert_eq!(
            primary.run("WAIT 2 9000"),
            Reply::Integer(2),
            "seed {seed}: {}",
            kevy.connect().run("INFO replication").text()
        );
        let is_reported = kevy.count("master_link_ambiguous_commands") > ambiguous;
        assert_faithful(kevy.port(), (&redis, &stock), is_reported, seed);
        if seed % IMPORT_EVERY == IMPORT_EVERY - 1 {
            let (data, mut import) = (TempDir::new().unwrap(), bare_kevy());
            let output = import
                .arg("import")
                .arg(directory.path().join("appendonlydir"))
                .arg("--dir")
                .arg(data.path())
                .output()
                .unwrap();
            assert!(
                output.status.success(),
                "seed {seed}: {}",
                output.stderr.escape_ascii()
            );
            let imported = Spec::threads(2).durable().start_in(data);
            assert_faithful(imported.port(), (&redis, &stock), is_reported, seed);
        }
    }
    assert_eq!(kevy.log().matches("Full sync: ").count(), 1);
}

#[test]
fn a_redis_follows_whatever_kevy_writes() {
    let (mut kevy, redis) = (Node::primary(4, ""), redis(&[]));
    let grammar = Grammar::read(&mut redis.connect());
    follow(redis.port(), kevy.port());
    for seed in seeds() {
        write(kevy.port(), &grammar, seed);
        await_redis(kevy.port());
        let (code, words) = compared(kevy.port(), redis.port(), 100);
        assert_eq!(code, Some(0), "seed {seed}: {words}");
        assert_eq!(
            field(redis.port(), "unexpected_error_replies"),
            "0",
            "seed {seed}: {}",
            redis.connect().run("INFO errorstats commandstats").text()
        );
    }
    assert_eq!(kevy.log().matches("gets a full sync").count(), 1);
}

#[test]
fn a_result_that_the_source_may_have_chosen_otherwise_is_counted() {
    let (redis, mut kevy) = (redis(&[]), Node::primary(2, ""));
    follow(kevy.port(), redis.port());
    run_all(
        redis.port(),
        "GEOADD g 13 38 a 13 38 b 14 38 c; RPUSH l x y; MSET w:x 1 w:y 1",
    );
    for (line, count) in [
        (
            "GEOSEARCHSTORE d g FROMLONLAT 13 38 BYRADIUS 500 km COUNT 2",
            0,
        ),
        ("SORT l BY w:* STORE d", 0),
        (
            "GEOSEARCHSTORE d g FROMLONLAT 13 38 BYRADIUS 500 km COUNT 1",
            1,
        ),
        ("GEORADIUS g 13 38 500 km COUNT 2 ANY STORE d", 2),
        ("SORT l BY w:* ALPHA STORE d", 3),
    ] {
        run_all(redis.port(), line);
        await_offset(kevy.port(), redis.port());
        assert_eq!(
            kevy.count("master_link_ambiguous_commands"),
            count,
            "{line}"
        );
    }
    kevy.await_log("GEOSEARCHSTORE \"d\" may have stored another result", 1);
}
