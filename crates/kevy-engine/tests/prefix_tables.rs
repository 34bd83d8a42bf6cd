//! Checks that a database with a table for each key prefix acts as one.

use crate::runner::{NOW, divide};
use bytes::BytesMut;
use kevy_engine::commands::CommandIndex;
use kevy_engine::keyspace::{Compaction, Cursor, Expiry, ExpiryMode, ForeignKeys, Garbage};
use kevy_engine::{Context, Effects, Keyspace};
use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};
use kevy_proto::rng::Rng;
use kevy_proto::time::{Now, UnixMillis};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::LazyLock;

const PREFIXES: [&str; 4] = ["a", "ab", "b", "c"];

fn reply(keyspace: &mut Keyspace, line: &str, now: Now) -> BytesMut {
    static COMMANDS: LazyLock<CommandIndex> = LazyLock::new(CommandIndex::default);
    let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
    let (mut out, args) = (BytesMut::new(), request.args());
    let encoder = Encoder::new(&mut out, RespVersion::V2);
    _ = Context::new(keyspace, encoder, &mut Effects::off(), now)
        .run(COMMANDS.find(args).expect("a command"), args);
    out
}

/// Has `counts[i]` keys under `PREFIXES[i]`, of which the last has no table of its own.
fn filled(counts: [usize; 4]) -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    keyspace.set_database_count(2);
    divide(&mut keyspace, &PREFIXES[..3]);
    for (prefix, count) in PREFIXES.into_iter().zip(counts) {
        for key in (0..count).map(|number| format!("{prefix}{number}")) {
            keyspace.set_string(
                key.as_bytes(),
                b"v",
                Expiry::Never,
                NOW,
                &mut Effects::off(),
            );
        }
    }
    keyspace
}

fn own_only_a(keyspace: &mut Keyspace) {
    let rules = ["a", "ab", "b", ""].map(|prefix| (prefix.into(), prefix != "a"));
    keyspace.set_foreign_keys(ForeignKeys::new(rules));
}

#[test]
fn commands_across_prefixes_reply_as_with_one_table() {
    let requests: Vec<_> = "SET ? 1,SET ? 2 PX 30,MSET ? 3 ? 4,MGET ? ? ?,DEL ? ?,EXISTS ? ?,PEXPIRE ? 50,PTTL ?,RENAME ? ?,\
        COPY ? ? REPLACE,MOVE ? 1,RPUSH ? 1 2,LMOVE ? ? LEFT RIGHT,SADD ? 1 2,SMOVE ? ? 1,SUNIONSTORE ? ? ?,ZADD ? 1 m,\
        ZUNIONSTORE ? 2 ? ?,BITOP OR ? ? ?,PFADD ? x,PFMERGE ? ? ?,PFCOUNT ? ?,SORT ? GET a* GET b* STORE ?,LCS ? ?,\
        HSETEX ? PX 20 FIELDS 1 f v,HGETALL ?,DBSIZE,SWAPDB 0 1"
        .split(',').collect();
    let (mut divided, mut plain, mut rng) = (filled([0; 4]), filled([0; 4]), Rng::from_seed(1));
    divide(&mut plain, &[]);
    for step in 0..20_000 {
        let mut pick = |bound: usize| rng.below(bound as u64) as usize;
        if step % 300 == 299 {
            divide(&mut divided, &PREFIXES[pick(5)..]);
        }
        let mut line = requests[pick(requests.len())].to_owned();
        while line.contains('?') {
            line = line.replacen('?', &format!("{}{}", PREFIXES[pick(4)], pick(3)), 1);
        }
        let (database, now) = (
            pick(2) as u32,
            Now {
                unix: UnixMillis(NOW.unix.0 + step),
                ..NOW
            },
        );
        let [one, other] = [&mut divided, &mut plain].map(|keyspace| {
            keyspace.select(database);
            let reply = reply(
                keyspace,
                if step % 97 == 0 { "FLUSHDB" } else { &line },
                now,
            );
            while step % 7 == 0 && keyspace.expire_due(now, 1, &mut Effects::off()) {}
            (
                reply,
                keyspace.database_sizes(now),
                keyspace.own_usage(),
                keyspace.next_deadline(),
            )
        });
        assert_eq!(one, other, "step {step}: {line}");
    }
}

#[test]
fn a_scan_returns_each_key_of_each_prefix_once() {
    for (counts, count) in [
        ([0; 4], 10),
        ([3, 0, 2, 1], 10),
        ([5, 5, 0, 5], 1),
        ([3000, 1, 50, 2000], 50),
    ] {
        let (keyspace, mut seen, mut cursor) =
            (filled(counts), BTreeSet::new(), Cursor::from_external(0));
        for _ in 0..=keyspace.len() / count {
            let step = keyspace.scan(cursor, count);
            for entry in step.entries {
                assert!(keyspace.scan_position(entry.key()) >= cursor.position);
                assert!(seen.insert(entry.key()));
            }
            cursor = step.next;
            if cursor.external() == 0 {
                break;
            }
        }
        assert_eq!((seen.len(), cursor.external()), (keyspace.len(), 0));
    }
}

#[test]
fn a_walk_has_passed_exactly_the_keys_that_it_has_visited() {
    let (keyspace, mut seen) = (filled([40, 0, 1, 30]), BTreeSet::new());
    let mut walk = keyspace.begin_walk();
    for _ in 0..keyspace.len() {
        keyspace.advance_walk(&mut walk, 7, |entry| {
            assert!(seen.insert(entry.key().to_vec()));
            if seen.len() % 5 == 0 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        for entry in keyspace.iter() {
            assert_eq!(
                keyspace.has_passed(&walk, entry.key()),
                seen.contains(entry.key())
            );
        }
    }
    assert!(walk.is_at_end() && keyspace.has_passed(&walk, b"ab1"));
    assert_eq!(seen.len(), keyspace.len());
}

#[test]
fn a_random_key_is_drawn_evenly_from_prefixes_of_different_sizes() {
    let mut keyspace = filled([90, 0, 10, 0]);
    let of_b = (0..5_000)
        .filter(|_| keyspace.random_entry().unwrap().key()[0] == b'b')
        .count();
    assert!((400..600).contains(&of_b), "{of_b}");
}

#[test]
fn a_random_key_is_found_among_many_expired_ones() {
    for (prefix, mode) in [
        ("a", ExpiryMode::Remove),
        ("b", ExpiryMode::Remove),
        ("a", ExpiryMode::Hide),
    ] {
        let mut keyspace = filled([0, 0, 0, 1]);
        for number in 0..5_000 {
            reply(
                &mut keyspace,
                &format!("SET {prefix}{number} v PX 1"),
                Now::default(),
            );
        }
        own_only_a(&mut keyspace);
        keyspace.set_expiry_mode(mode);
        assert_eq!(
            reply(&mut keyspace, "RANDOMKEY", NOW),
            "$2\r\nc0\r\n",
            "{prefix} {mode:?}"
        );
    }
}

#[test]
fn a_compaction_visits_every_table() {
    let mut keyspace = filled([900, 1, 900, 900]);
    let addresses = |keyspace: &Keyspace| -> Vec<_> {
        keyspace.iter().map(|entry| entry.key().as_ptr()).collect()
    };
    let (before, mut pass) = (addresses(&keyspace), Compaction::default());
    let steps =
        (0..keyspace.len()).position(|_| !keyspace.continue_compaction(&mut pass, &|_| true));
    assert!(steps.is_some(), "the pass ends");
    let pairs = before.iter().zip(addresses(&keyspace));
    assert_eq!(pairs.filter(|(old, new)| **old != *new).count(), 2701);
}

#[test]
fn a_swap_and_a_flush_beside_foreign_keys_move_whole_tables() {
    let mut keyspace = filled([2_000; 4]);
    own_only_a(&mut keyspace);
    keyspace.want_garbage(true);
    let before = keyspace.held(b"a7").map(std::ptr::from_ref);
    reply(&mut keyspace, "SWAPDB 0 1", NOW);
    assert_eq!(keyspace.database_len(), 6_000);
    keyspace.select(1);
    assert_eq!(keyspace.held(b"a7").map(std::ptr::from_ref), before);
    reply(&mut keyspace, "FLUSHALL", NOW);
    let freed: Vec<_> = keyspace
        .take_garbage()
        .iter()
        .map(Garbage::values)
        .collect();
    assert_eq!((freed, keyspace.len()), (vec![2_000], 6_000));
}

#[cfg(feature = "search")]
#[test]
fn an_index_follows_a_swap_and_a_flush_of_one_prefix() {
    for foreign in [0, 1] {
        let mut keyspace = filled([0; 4]);
        own_only_a(&mut keyspace);
        for key in &["a1", "a2", "b1"][..2 + foreign] {
            reply(&mut keyspace, &format!("HSET {key} t x"), NOW);
        }
        for (line, own) in [
            ("FT.CREATE i SCHEMA t TAG", 2),
            ("SWAPDB 0 1", 0),
            ("SWAPDB 1 0", 2),
            ("FLUSHALL", 0),
        ] {
            reply(&mut keyspace, line, NOW);
            while keyspace.continue_indexing() {}
            let found = reply(&mut keyspace, "FT.SEARCH i @t:{x} LIMIT 0 0", NOW);
            assert_eq!(found, format!("*1\r\n:{}\r\n", own + foreign), "{line}");
        }
    }
}

#[test]
fn where_expired_fields_stay_a_hash_is_hidden_with_its_last_field() {
    let at = |millis: i64| Now {
        unix: UnixMillis(NOW.unix.0 + millis),
        ..NOW
    };
    for (fields, is_foreign) in [(1, false), (1, true), (2_000, false), (2_000, true)] {
        let keyspace = &mut filled([0; 4]);
        for (key, last) in [("b1", "PX 20"), ("b2", "KEEPTTL")] {
            for field in 0..fields {
                reply(
                    keyspace,
                    &format!("HSETEX {key} PX 10 FIELDS 1 {field} v"),
                    NOW,
                );
            }
            reply(
                keyspace,
                &format!("HSETEX {key} {last} FIELDS 1 last v"),
                NOW,
            );
        }
        if is_foreign {
            own_only_a(keyspace);
        } else {
            keyspace.set_expiry_mode(ExpiryMode::Hide);
        }
        assert_eq!(reply(keyspace, "EXISTS b1 b2", at(20)), ":2\r\n");
        assert_eq!(reply(keyspace, "TYPE b1", at(21)), "+none\r\n");
        assert_eq!(reply(keyspace, "KEYS *", at(21)), "*1\r\n$2\r\nb2\r\n");
        assert_eq!(keyspace.len(), 2);
        if !is_foreign {
            assert_eq!(reply(keyspace, "RPUSH b1 v", at(21)), ":1\r\n");
        }
    }
}
