//! Tests of logging a request, such as `SUNIONSTORE`, instead of its result.

use crate::runner::{NOW, empty, replay, run_at};
use kevy_engine::digest::Digest;
use kevy_engine::keyspace::{ExpiryMode, Partition, RenameByName};
use kevy_engine::{Effects, Keyspace};
use kevy_proto::log::{derived_request, split_effect};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::rng::Rng;
use kevy_proto::time::{Now, UnixMillis};
use std::collections::BTreeSet;

struct Primary {
    keyspace: Keyspace,
    effects: Effects,
    now: Now,
}

impl Primary {
    fn new(partition: Partition) -> Self {
        let mut keyspace = Keyspace::with_partition(1, partition);
        keyspace.allow_derived_effects(true);
        keyspace.set_rename_by_name(RenameByName::WithinSlot);
        let (effects, now) = (Effects::on(), NOW);
        Self {
            keyspace,
            effects,
            now,
        }
    }

    /// Runs a command, and returns the names of the commands that it logs.
    fn run(&mut self, line: &str) -> Vec<String> {
        let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
        let first = self.effects.len();
        run_at(
            &mut self.keyspace,
            &mut self.effects,
            request.args(),
            self.now,
        );
        let effects = self.effects.iter().skip(first);
        effects
            .map(|effect| String::from_utf8_lossy(split_effect(effect).1.at(0)).into())
            .collect()
    }

    /// `a` is a large set, `z` a large sorted set with different scores, and `s` a long string, each with `prefix`.
    fn filled(partition: Partition, prefix: &str) -> Self {
        let mut primary = Self::new(partition);
        for number in 0..1000 {
            primary.run(&format!("SADD {prefix}a {number}"));
            primary.run(&format!("ZADD {prefix}z {number} m{number}"));
        }
        primary.run(&format!("SETRANGE {prefix}s 5000 x"));
        primary
    }
}

/// A description of every key with its deadline. Digests use the start time, so they include data
/// that has expired since.
fn state(keyspace: &mut Keyspace) -> BTreeSet<String> {
    let mut state = BTreeSet::new();
    for database in 0..2 {
        keyspace.select(database);
        state.extend(keyspace.iter().map(|entry| {
            let (key, digest) = (entry.key().escape_ascii(), Digest::of_key(entry, NOW));
            format!("{database} {key} {digest:?} {:?}", entry.deadline())
        }));
    }
    state
}

/// Each `#` becomes one of three digits, `$` a small number, and `%` a list of members.
const REQUESTS: &[&str] = &[
    "SADD set# %",
    "SADD set# $ $ $",
    "SPOP set#",
    "ZADD zset# $.1 m$ -$.7 m$ $e-3 m$ inf m$",
    "ZADD lex# 0 m$ 0 m$ 0 m$",
    "RPUSH list# $ $ $",
    "SETRANGE bits# $ $",
    "PFADD hll# %",
    "PFDEBUG TODENSE hll#",
    "HSET hash# f# $ g# $",
    "HPEXPIRE hash# $ FIELDS 1 f#",
    "HPERSIST hash# FIELDS 1 f#",
    "HINCRBY hash# f# 1",
    "XADD stream# * f $",
    "XGROUP CREATE stream# g 0",
    "XREADGROUP GROUP g c# STREAMS stream# >",
    "PEXPIRE set# $",
    "PEXPIRE zset# $",
    "PEXPIRE bits# $",
    "PEXPIRE hll# $",
    "PERSIST set#",
    "SUNIONSTORE set# set# set#",
    "SINTERSTORE set# set# set#",
    "SDIFFSTORE set# set# set#",
    "ZUNIONSTORE zset# 3 zset# zset# set# WEIGHTS 0.1 -3 $",
    "ZINTERSTORE zset# 2 zset# zset# AGGREGATE MIN",
    "ZDIFFSTORE zset# 2 zset# set#",
    "ZRANGESTORE zset# zset# 1 -1 REV",
    "ZRANGESTORE lex# lex# [m2 + BYLEX",
    "ZRANGESTORE zset# zset# [m2 + BYLEX",
    "SORT list# DESC STORE list#",
    "SORT set# ALPHA LIMIT 1 9 STORE list#",
    "SORT set# BY nosort STORE list#",
    "BITOP XOR bits# bits# bits#",
    "BITOP NOT bits# bits#",
    "PFMERGE hll# hll# hll#",
    "COPY hash# hash# REPLACE",
    "COPY stream# stream# REPLACE",
    "COPY set# zset# REPLACE",
    "COPY set# set# DB 1",
    "COPY hash# hash# DB 0 REPLACE",
    "RENAME zset# zset#",
    "DEL zset#",
    "PEXPIRE list# $",
    "PEXPIRE hash# $",
    "PEXPIRE stream# $",
    "COPY set# set#",
    "RENAMENX set# set#",
    "MOVE set# 1",
    "MSETNX bits# $ bits# $",
    "SET bits# $ NX GET",
    "SMOVE set# set# m$",
    "LMOVE list# list# LEFT RIGHT",
    "XGROUP CREATE stream# h 0 MKSTREAM",
];

fn draw(rng: &mut Rng) -> String {
    let template = REQUESTS[rng.below(REQUESTS.len() as u64) as usize];
    let fill = |character| match character {
        '#' => rng.below(3).to_string(),
        '$' => rng.below(60).to_string(),
        '%' => [(); 8].map(|()| format!("m{}", rng.below(60))).join(" "),
        other => other.to_string(),
    };
    template.chars().map(fill).collect()
}

#[test]
fn log_replay_with_another_hash_seed_and_other_encodings_gives_the_same_keys() {
    let mut derived = BTreeSet::new();
    for seed in 0..90 {
        let (mut rng, mut primary) = (Rng::from_seed(seed), Primary::new(Partition::default()));
        primary.keyspace.set_large_value_bytes(1);
        if seed >= 60 {
            // The first writes after a promotion, or to a member's data outside its group, run in this mode.
            primary.keyspace.set_expiry_mode(ExpiryMode::Hide);
        }
        let mut copy = empty();
        let mut limits = copy.encoding_limits();
        (
            limits.set_max_intset_entries,
            limits.set_max_listpack_entries,
        ) = (0, 0);
        limits.zset_max_listpack_entries = 0;
        copy.set_encoding_limits(limits);
        for _ in 0..400 {
            primary.now.unix = UnixMillis(primary.now.unix.0 + rng.below(2) as i64);
            primary.keyspace.select(u32::from(rng.below(5) == 0));
            let line = draw(&mut rng);
            primary.run(&line);
            let requests = primary
                .effects
                .iter()
                .filter_map(|effect| derived_request(split_effect(effect).1));
            derived.extend(requests.map(|request| request.at(0).to_vec()));
            replay(&mut copy, &primary.effects);
            primary.effects.clear();
            assert_eq!(
                state(&mut copy),
                state(&mut primary.keyspace),
                "seed {seed}: {line}"
            );
        }
    }
    assert_eq!(derived.len(), 11, "each command that derives has done so");
}

#[test]
fn commands_like_sinterstore_are_logged_verbatim_only_if_their_result_is_large_and_deterministic() {
    let mut primary = Primary::filled(Partition::default(), "");
    for line in [
        "COPY a to",
        "SINTERSTORE to a a",
        "ZUNIONSTORE to 2 z a",
        "ZRANGESTORE to z 0 -1",
        "SORT a STORE to",
        "BITOP NOT to s",
    ] {
        assert_eq!(primary.run(line), ["DERIVE"], "{line}");
    }
    assert_eq!(primary.run("RENAME to other"), ["DEL", "RENAME"]);
    for line in [
        "ZRANGESTORE to z 0 1",
        "ZRANGESTORE to z - + BYLEX",
        "SORT z BY nosort STORE to",
        "SORT a GET s STORE to",
        "GEOSEARCHSTORE to z FROMMEMBER m1 BYRADIUS 9000 km",
    ] {
        let effects = primary.run(line);
        assert!(
            !effects.is_empty() && !effects.contains(&"DERIVE".into()),
            "{line}: {effects:?}"
        );
    }
}

/// `DERIVE` logs the command itself, whereas `DEL` and `SADD` log its result.
#[test]
fn sunionstore_is_logged_verbatim_unless_the_keyspace_hides_expired_keys_as_a_replica_does() {
    // `{a}` and `{b}` belong to different shards.
    let mut primary = Primary::filled(Partition { index: 1, count: 2 }, "{a}");
    assert_eq!(primary.run("SUNIONSTORE {a}to {a}a {a}none"), ["DERIVE"]);
    assert_eq!(primary.run("SUNIONSTORE {a}to {a}a {b}none"), ["DERIVE"]);
    primary.keyspace.set_expiry_mode(ExpiryMode::Hide);
    assert_eq!(primary.run("SUNIONSTORE {a}to {a}a")[..2], ["DEL", "SADD"]);
}

#[test]
fn replay_cost_is_estimated_from_the_input_bytes_that_a_request_reads() {
    let mut primary = Primary::filled(Partition::default(), "");
    let mut read_by = |line| {
        primary.run(line);
        primary.keyspace.take_derived_bytes()
    };
    let part = read_by("ZRANGESTORE part z 0 99");
    let (all, common) = (
        read_by("ZUNIONSTORE to 2 z part"),
        read_by("ZINTERSTORE to 2 z part"),
    );
    assert!(
        part > 0 && part < common && 4 * common < all,
        "{part} {common} {all}"
    );
    assert_eq!(read_by("ZRANGESTORE to z 0 1"), 0);
}

#[test]
fn a_redis_replica_gets_the_result_of_a_request_whose_numbers_it_may_read_otherwise() {
    let mut primary = Primary::filled(Partition::default(), "");
    primary.keyspace.derive_for_redis(true);
    for (line, is_derived) in [
        ("ZUNIONSTORE to 2 z a WEIGHTS 2 -0.5 AGGREGATE MAX", true),
        ("ZUNIONSTORE to 2 z a WEIGHTS 0x10 1", false),
        ("ZINTERSTORE to 2 z z WEIGHTS 1 1e-320", false),
        ("ZRANGESTORE to z (1.5 +inf BYSCORE", true),
        ("ZRANGESTORE to z 0x1 infinity BYSCORE", false),
        ("SORT a ALPHA STORE to", true),
        ("SORT a STORE to", false),
    ] {
        let effects = primary.run(line);
        assert!(!effects.is_empty(), "{line}");
        assert_eq!(effects == ["DERIVE"], is_derived, "{line}");
    }
}
