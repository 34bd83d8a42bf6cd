//! Tests of which differences in data change `DEBUG DIGEST`.

use bytes::BytesMut;
use kevy_engine::keyspace::Keyspace;
use kevy_engine::{Context, Effects};
use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};
use kevy_proto::time::{Instant, Now, UnixMillis};

const START_MS: i64 = 1_700_000_000_000;

struct Engine {
    keyspace: Keyspace,
    effects: Effects,
    now: Now,
}

impl Engine {
    fn new(seed: u64) -> Self {
        Self {
            keyspace: Keyspace::new(seed),
            effects: Effects::off(),
            now: Now {
                monotonic: Instant::default(),
                unix: UnixMillis(START_MS),
            },
        }
    }

    /// Runs one space-separated request per line, and returns the last reply.
    fn run(&mut self, requests: &str) -> String {
        let mut out = BytesMut::new();
        for line in requests.lines() {
            let request = RequestBuffer::from_slices(line.split_whitespace().map(str::as_bytes));
            let args = request.args();
            let mut rows = kevy_engine::commands::families().flatten();
            let row = rows
                .find(|row| {
                    let suits = |name: &str, at| args.at(at).eq_ignore_ascii_case(name.as_bytes());
                    let inner = || row.subcommands.iter().any(|inner| suits(inner.name, 1));
                    suits(row.name, 0) && (row.subcommands.is_empty() || inner())
                })
                .unwrap_or_else(|| panic!("{line}"));
            let inner = row.subcommands.iter();
            let row = inner
                .clone()
                .find(|inner| args.at(1).eq_ignore_ascii_case(inner.name.as_bytes()))
                .unwrap_or(row);
            out.clear();
            let mut context = Context {
                keyspace: &mut self.keyspace,
                reply: Encoder::new(&mut out, RespVersion::V2),
                effects: &mut self.effects,
                now: self.now,
                wait: None,
            };
            context
                .run(row, args)
                .unwrap_or_else(|error| panic!("{line}: {error:?}"));
        }
        String::from_utf8_lossy(&out).trim().to_owned()
    }

    fn digest(&mut self) -> String {
        self.run("DEBUG DIGEST")
    }
}

fn digest_after(seed: u64, requests: &str) -> String {
    let mut engine = Engine::new(seed);
    engine.run(requests);
    engine.digest()
}

/// Pairs of command sequences that produce the same contents.
const SAME: &[(&str, &str)] = &[
    ("SET a 1\nSET b 2", "SET b 2\nSET a 1"),
    ("SET a abc", "APPEND a ab\nAPPEND a c"),
    ("SET a 12", "SET a 11\nINCR a"),
    ("SADD s 1 2 3", "SADD s x 3 2 1\nSREM s x"),
    ("HSET h a 1 b 2", "HSET h b 2\nHSET h c 3 a 1\nHDEL h c"),
    ("ZADD z 1 a 2 b", "ZADD z 2 b\nZADD z 1 a"),
    ("ZADD z 0 a", "ZADD z -0 a"),
    ("RPUSH l a b", "LPUSH l b a"),
    (
        "XADD s 1-1 a b\nXGROUP CREATE s g 0\nXREADGROUP GROUP g c COUNT 1 STREAMS s >",
        "XADD s 1-1 a b\nXGROUP CREATE s g 0\nXGROUP CREATECONSUMER s g c\n\
         XREADGROUP GROUP g c COUNT 1 STREAMS s >",
    ),
    ("SET a 1", "SET a 1\nSET b 2 PX 1\nDEL b"),
];

/// Command sequences that all produce different contents.
const DIFFERENT: &[&str] = &[
    "SET a 1",
    "SET b 1",
    "SET a 2",
    "SET a 1 PX 1000",
    "SET a 1 PX 1001",
    "SADD a 1",
    "RPUSH a 1",
    "HSET a 1 1",
    "ZADD a 1 1",
    "RPUSH a 1 2",
    "RPUSH a 2 1",
    "RPUSH a 12",
    "SADD a 1 2",
    "SADD a 12",
    "HSET a 1 2",
    "HSET a 1 1\nHPEXPIRE a 1000 FIELDS 1 1",
    "HSET a 1 1\nHPEXPIRE a 1001 FIELDS 1 1",
    "ZADD a 2 1",
    "XADD a 1-1 f v",
    "XADD a 1-2 f v",
    "XADD a 1-1 f v\nXADD a 1-2 f v",
    "XADD a 1-1 f v\nXADD a 1-2 f v\nXDEL a 1-2",
    "XADD a 1-1 f v\nXGROUP CREATE a g 0",
    "XADD a 1-1 f v\nXGROUP CREATE a g 1-1",
    "XADD a 1-1 f v\nXGROUP CREATE a h 0",
    "XADD a 1-1 f v\nXGROUP CREATE a g 0\nXGROUP CREATECONSUMER a g c",
    "XADD a 1-1 f v\nXGROUP CREATE a g 0\nXREADGROUP GROUP g c STREAMS a >",
    "XADD a 1-1 f v\nXGROUP CREATE a g 0\nXREADGROUP GROUP g d STREAMS a >",
    "XADD a 1-1 f v\nXGROUP CREATE a g 0\nXREADGROUP GROUP g c STREAMS a >\nXCLAIM a g c 0 1-1",
    "XADD a 1-1 f v\nXGROUP CREATE a g 0\nXREADGROUP GROUP g c STREAMS a >\nXACK a g 1-1",
];

#[test]
fn equal_contents_have_equal_digests_however_they_were_built() {
    for (one, other) in SAME {
        let digest = digest_after(1, one);
        assert_ne!(digest, format!("+{}", "0".repeat(40)));
        assert_eq!(digest, digest_after(2, other), "{one:?} and {other:?}");
    }
}

#[test]
fn different_contents_have_different_digests() {
    let digests: Vec<String> = DIFFERENT.iter().map(|way| digest_after(1, way)).collect();
    for (at, digest) in digests.iter().enumerate() {
        for (other, earlier) in digests[..at].iter().enumerate() {
            assert_ne!(
                digest, earlier,
                "{:?} and {:?}",
                DIFFERENT[at], DIFFERENT[other]
            );
        }
    }
}

/// Compact and large forms of the same contents, and large ones filled in another order under another hash seed.
#[test]
fn neither_encoding_nor_the_hash_function_matters() {
    for command in ["SADD k", "HSET k", "ZADD k"] {
        let element = |number: usize| match command {
            "SADD k" => format!("{command} member{number}\n"),
            _ => format!("{command} {number} member{number}\n"),
        };
        let forward: String = (0..2000).map(element).collect();
        let back: String = (0..2000).rev().map(element).collect();
        assert_eq!(
            digest_after(1, &forward),
            digest_after(2, &back),
            "{command}"
        );
        let small: String = (0..5).map(element).collect();
        let mut shrunk = forward;
        let remove = match command {
            "SADD k" => "SREM k member",
            "HSET k" => "HDEL k ",
            _ => "ZREM k member",
        };
        shrunk.extend((5..2000).map(|number| format!("{remove}{number}\n")));
        assert_eq!(
            digest_after(1, &small),
            digest_after(2, &shrunk),
            "{command}"
        );
    }
}

#[test]
fn expired_data_does_not_affect_the_digest_even_before_removal() {
    let mut engine = Engine::new(1);
    engine.run("SET stays 1\nHSET h stays 1");
    let before = engine.digest();
    engine.run(
        "SET goes 1 PX 5\nHSET h goes 1\nHPEXPIRE h 5 FIELDS 1 goes\n\
         HSET whole a 1\nHPEXPIRE whole 5 FIELDS 1 a",
    );
    assert_ne!(engine.digest(), before);
    engine.now.unix.0 += 6;
    assert_eq!(engine.digest(), before);
    let zero = format!("+{}", "0".repeat(40));
    let values = engine.run("DEBUG DIGEST-VALUE goes whole nothing");
    assert_eq!(values, format!("*3\r\n{zero}\r\n{zero}\r\n{zero}"));
    while engine
        .keyspace
        .expire_due(engine.now, 10, &mut engine.effects)
    {}
    assert_eq!(engine.digest(), before);
}

#[test]
fn the_digest_of_a_value_leaves_its_name_out() {
    let mut engine = Engine::new(1);
    engine.run("HSET h a 1 b 2\nPEXPIRE h 1000\nCOPY h copy\nHSET other a 1 b 3");
    let values = engine.run("DEBUG DIGEST-VALUE h copy other");
    let values: Vec<&str> = values.lines().collect();
    assert_eq!(values[1], values[2]);
    assert_ne!(values[1], values[3]);
}
