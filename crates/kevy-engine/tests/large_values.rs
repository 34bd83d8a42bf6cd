//! Tests of large values: incremental snapshots, renames logged without the value, and lazy
//! freeing.

mod compaction;
mod dumps;
mod modules;
mod pieces;

use crate::runner::{NOW, empty, replay, run_args};
use kevy_engine::digest::Digest;
use kevy_engine::keyspace::{Entry, Partition};
use kevy_engine::keyspace::{Garbage, Policy, RenameByName, SnapshotProgress};
use kevy_engine::{Effects, Keyspace};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::rng::Rng;
use kevy_proto::time::{Now, UnixMillis};
use std::collections::BTreeMap;

const LATER: Now = Now {
    unix: UnixMillis(1_900_000_000_000),
    ..NOW
};
/// The type names. The tests also use each as the key of a value of that type.
const TYPES: [&str; 6] = ["list", "hash", "set", "zset", "stream", "string"];
const COLLECTIONS: &[&str] = TYPES.split_last().unwrap().1;

fn run_into(keyspace: &mut Keyspace, effects: &mut Effects, line: &str) -> bool {
    let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
    run_args(keyspace, effects, request.args())
}

fn run(keyspace: &mut Keyspace, line: &str) -> Effects {
    let mut effects = Effects::on();
    assert!(run_into(keyspace, &mut effects, line), "{line}");
    effects
}

fn state(keyspace: &Keyspace) -> BTreeMap<String, Digest> {
    let name = |key| String::from_utf8_lossy(key).into_owned();
    let entries = keyspace.iter();
    entries
        .map(|entry| (name(entry.key()), Digest::of_value(entry, NOW)))
        .collect()
}

fn bytes_of(effects: &Effects) -> usize {
    let lengths = effects.iter().flat_map(Args::iter).map(<[u8]>::len);
    lengths.sum()
}

fn element(number: u64) -> String {
    format!("{number:060}")
}

/// The request that adds element `number` to a collection.
fn addition(kind: &str, key: &str, number: u64) -> String {
    let element = element(number);
    match kind {
        "list" => format!("RPUSH {key} {element}"),
        "hash" => format!("HSET {key} {element} {number}"),
        "set" => format!("SADD {key} {element}"),
        "zset" => format!("ZADD {key} {} {element}", number / 3),
        "string" => format!("APPEND {key} {element}"),
        _ => format!("XADD {key} {}-0 f {element}", number + 1),
    }
}

fn fill(keyspace: &mut Keyspace, kind: &str, key: &str, elements: u64) {
    for number in 0..elements {
        run(keyspace, &addition(kind, key, number));
    }
}

/// A random write to a value that started with `elements` elements. The request may fail.
fn change(kind: &str, key: &str, elements: u64, rng: &mut Rng) -> String {
    let (number, few) = (rng.below(elements * 5 / 4), 1 + rng.below(40));
    let element = element(number);
    match (kind, rng.below(8)) {
        ("list", 0) => format!("LPOP {key} {few}"),
        ("list", 1) => format!("RPOP {key} {few}"),
        ("list", 2) => format!("LPUSH {key} {element} {element} {element}"),
        ("list", 3) => format!("LSET {key} {number} {}", "x".repeat(few as usize * 30)),
        ("list", 4) => format!("LINSERT {key} BEFORE {element} {}", "y".repeat(900)),
        ("list", 5) => format!("LREM {key} 0 {element}"),
        ("list", 6) => format!("LREM {key} -1 {}", "y".repeat(900)),
        ("list", 7) if few < 20 => format!("LMOVE {key} {key} LEFT RIGHT"),
        ("hash", 0 | 1) => format!("HDEL {key} {element}"),
        ("hash", 2) => format!(
            "HPEXPIREAT {key} 180000000000{} FIELDS 1 {element}",
            few % 9
        ),
        ("hash", 3) => format!("HINCRBY {key} {element} {few}"),
        ("set", 0 | 1) => format!("SREM {key} {element}"),
        ("set", 2) => format!("SPOP {key} {few}"),
        ("zset", 0) => format!("ZREM {key} {element}"),
        ("zset", 1 | 2) => format!("ZADD {key} {} {element}", rng.below(elements / 2)),
        ("zset", 3) => format!("ZREMRANGEBYRANK {key} {number} {}", number + few),
        ("zset", 4) => format!("ZPOPMAX {key} {few}"),
        ("zset", 5) => format!("ZPOPMIN {key} {few}"),
        ("string", 0 | 1) => format!("SETBIT {key} {} {}", number * 480 + few, few % 2),
        ("string", 2 | 3) => format!(
            "SETRANGE {key} {} {}",
            number * 60,
            "r".repeat(few as usize * 9)
        ),
        ("string", 4 | 5) => format!("BITFIELD {key} INCRBY i64 {} -{few}", number * 1024 + 1000),
        ("stream", 0) => format!("XDEL {key} {number}-0"),
        ("stream", 1) => format!("XDELEX {key} DELREF IDS 1 {number}-0"),
        ("stream", 2) => format!("XTRIM {key} MINID {}", number / 3),
        ("stream", 3) => format!("XREADGROUP GROUP g c COUNT {few} STREAMS {key} >"),
        ("stream", 4) if few < 15 => format!("XNACK {key} g FAIL IDS 1 {number}-0 FORCE"),
        ("stream", 4) => format!("XACK {key} g {number}-0"),
        ("stream", 5) => format!("XSETID {key} {number}-0"),
        ("stream", 6) => match rng.below(8) {
            0 => format!("XGROUP DESTROY {key} h"),
            1 | 2 => format!("XGROUP CREATE {key} h 0"),
            3 => format!("XGROUP DELCONSUMER {key} g d"),
            4 | 5 => format!("XREADGROUP GROUP h d COUNT {few} STREAMS {key} >"),
            _ => format!("XAUTOCLAIM {key} g d 0 {number}-0 COUNT {few}"),
        },
        _ => addition(kind, key, number),
    }
}

/// A random request that affects all or most of a value, such as `DEL`, `RENAME` or `LTRIM`.
fn upheaval(key: &str, other: &str, rng: &mut Rng) -> String {
    match rng.below(11) {
        0 => format!("DEL {key}"),
        1 => format!("SET {key} {}", "s".repeat(20_000)),
        2 | 3 => format!("RENAME {key} {other}"),
        4 => format!("COPY {key} {other} REPLACE"),
        5 => format!("PEXPIREAT {key} 1800000000001"),
        6 => format!("LTRIM {key} {} 3", rng.below(6)),
        7 => format!("SPOP {key} 100000"),
        8 => format!("XTRIM {key} MAXLEN 0"),
        9 => format!("APPEND {key} more"),
        _ => format!("SUNIONSTORE {key} set"),
    }
}

fn keyspace_of_every_type(seed: u64, elements: u64) -> Keyspace {
    let mut keyspace = Keyspace::new(seed);
    let mut limits = keyspace.encoding_limits();
    (
        limits.list_max_listpack_size,
        limits.stream_node_max_entries,
    ) = (8, 5);
    keyspace.set_encoding_limits(limits);
    keyspace.set_rename_by_name(RenameByName::WithinPartition);
    for kind in TYPES {
        fill(&mut keyspace, kind, kind, elements);
    }
    for group in ["g", "h"] {
        run(&mut keyspace, &format!("XGROUP CREATE stream {group} 0"));
        let read = format!(
            "XREADGROUP GROUP {group} c COUNT {} STREAMS stream >",
            elements / 3
        );
        run(&mut keyspace, &read);
    }
    run(&mut keyspace, "PEXPIREAT zset 1800000000000");
    keyspace
}

#[test]
fn a_snapshot_holds_large_values_as_they_were_while_they_change() {
    const ELEMENTS: u64 = 600;
    for (seed, is_divided) in (0..80).map(|run| (run % 60, run >= 60)) {
        let mut rng = Rng::from_seed(seed);
        let mut keyspace = keyspace_of_every_type(seed, ELEMENTS);
        if is_divided {
            crate::runner::divide(&mut keyspace, &["s", "h"]);
        }
        let mut disturb = |keyspace: &mut Keyspace, effects: &mut Effects| {
            let kind = TYPES[rng.below(6) as usize];
            let other = TYPES[rng.below(6) as usize];
            if rng.below(300) == 0 {
                // Take the entry out and put it back, as an embedded store does between its shards.
                let entry = keyspace.take(kind.as_bytes());
                entry.into_iter().for_each(|entry| keyspace.put(entry));
            } else if rng.below(30 + seed * 3) == 0 {
                run_into(keyspace, effects, &upheaval(kind, other, &mut rng));
            } else if let Some(entry) = keyspace.held(kind.as_bytes()) {
                let line = change(entry.type_name(), kind, ELEMENTS, &mut rng);
                run_into(keyspace, effects, &line);
            }
        };
        // Start a snapshot that the next one cancels, to check that it leaves no stale state.
        keyspace.begin_snapshot();
        keyspace.advance_snapshot(5, &mut Effects::on());
        (0..20).for_each(|_| disturb(&mut keyspace, &mut Effects::off()));
        let before = state(&keyspace);
        keyspace.begin_snapshot();
        let (mut restored, mut since) = (empty(), Effects::on());
        let progress = loop {
            (0..4).for_each(|_| disturb(&mut keyspace, &mut since));
            let mut effects = Effects::on();
            let progress = keyspace.advance_snapshot(1, &mut effects);
            replay(&mut restored, &effects);
            if progress != SnapshotProgress::Running {
                break progress;
            }
        };
        assert_eq!(progress, SnapshotProgress::Complete(before.len() as u64));
        assert_eq!(state(&restored), before, "seed {seed}");
        replay(&mut restored, &since);
        assert_eq!(state(&restored), state(&keyspace), "seed {seed}");
    }
}

#[test]
fn snapshot_steps_stay_small_whichever_command_changes_a_large_value() {
    for kind in TYPES {
        let mut keyspace = Keyspace::new(1);
        keyspace.set_rename_by_name(RenameByName::WithinPartition);
        fill(&mut keyspace, kind, "a", 20_000);
        let before = state(&keyspace);
        keyspace.begin_snapshot();
        let changes = [&addition(kind, "a", 20_000), "RENAME a b", "DEL b"];
        let (mut changes, mut restored) = (changes.into_iter(), empty());
        let mut progress = SnapshotProgress::Running;
        while progress == SnapshotProgress::Running {
            changes.next().map(|line| run(&mut keyspace, line));
            let mut effects = Effects::on();
            progress = keyspace.advance_snapshot(64, &mut effects);
            assert!(bytes_of(&effects) < 160 * 1024, "{kind}");
            replay(&mut restored, &effects);
        }
        assert_eq!(changes.next(), None);
        assert_eq!(state(&restored), before, "{kind}");
    }
}

#[test]
fn long_strings_are_split_across_snapshot_steps() {
    let mut keyspace = Keyspace::new(1);
    for key in 0..20 {
        run(&mut keyspace, &format!("SET {key} {}", "s".repeat(200_000)));
    }
    keyspace.begin_snapshot();
    for step in 1..=40 {
        let mut effects = Effects::on();
        let progress = keyspace.advance_snapshot(64, &mut effects);
        assert!(bytes_of(&effects) < 160 * 1024);
        assert_eq!(progress == SnapshotProgress::Complete(20), step == 40);
    }
}

#[test]
fn replay_ignores_a_lowered_maximum_string_length() {
    for line in [
        "SETBIT k 16000 1",
        "SETRANGE k 2000 x",
        "BITFIELD k SET u8 16000 1",
        "APPEND k long",
    ] {
        let (mut keyspace, mut limited) = (Keyspace::new(1), empty());
        limited.set_longest_string(3);
        let mut effects = run(&mut keyspace, "SET k v");
        assert!(run_into(&mut keyspace, &mut effects, line));
        replay(&mut limited, &effects);
        assert_eq!(state(&limited), state(&keyspace), "{line}");
        keyspace.set_longest_string(3);
        assert!(!run_into(&mut keyspace, &mut effects, line));
    }
}

fn garbage_values(keyspace: &mut Keyspace) -> usize {
    keyspace.take_garbage().iter().map(Garbage::values).sum()
}

#[test]
fn removed_large_collections_are_queued_for_lazy_freeing() {
    let removals: [fn(&mut Keyspace); 9] = [
        |keyspace| _ = run(keyspace, "DEL big"),
        |keyspace| _ = run(keyspace, "UNLINK big"),
        |keyspace| _ = run(keyspace, "SET big v"),
        |keyspace| _ = run(keyspace, "RENAME small big"),
        |keyspace| _ = run(keyspace, "COPY small big REPLACE"),
        |keyspace| _ = run(keyspace, "SUNIONSTORE big small"),
        |keyspace| _ = run(keyspace, "PEXPIREAT big 1"),
        |keyspace| _ = keyspace.expire_due(LATER, 10, &mut Effects::off()),
        |keyspace| {
            let victims = keyspace.sample_victims(Policy::VolatileTtl, NOW).unwrap();
            keyspace.evict_victims(&victims, 1, &mut Effects::off());
        },
    ];
    for (kind, (number, remove)) in COLLECTIONS.iter().cycle().zip(removals.iter().enumerate()) {
        let mut keyspace = Keyspace::new(1);
        keyspace.want_garbage(true);
        fill(
            &mut keyspace,
            kind,
            "big",
            if *kind == "list" { 5000 } else { 1000 },
        );
        fill(&mut keyspace, "set", "small", 10);
        run(&mut keyspace, "PEXPIREAT big 1800000000000");
        remove(&mut keyspace);
        assert_eq!(garbage_values(&mut keyspace), 1, "removal {number}");
        run(&mut keyspace, "DEL big small");
        assert_eq!((keyspace.has_garbage(), keyspace.used_bytes()), (false, 0));
    }
}

#[test]
fn a_large_trimmed_part_is_queued_for_lazy_freeing() {
    for (kind, line, queued) in [
        ("list", "LTRIM big 10 19", 1),
        ("list", "LTRIM big 500 -1", 0),
        ("stream", "XTRIM big MAXLEN 10", 1),
        ("stream", "XADD big MAXLEN 10 * f v", 1),
        ("stream", "XTRIM big MAXLEN 5500", 0),
        ("zset", "ZREMRANGEBYRANK big 10 -1", 1),
        ("zset", "ZREMRANGEBYRANK big 2000 2999", 1),
        ("zset", "ZREMRANGEBYRANK big 0 9", 0),
    ] {
        let mut keyspace = Keyspace::new(1);
        keyspace.want_garbage(true);
        fill(&mut keyspace, kind, "big", 6000);
        let before = keyspace.used_bytes();
        run(&mut keyspace, line);
        assert_eq!(garbage_values(&mut keyspace), queued, "{line}");
        assert!(keyspace.used_bytes() < before, "{line}");
        run(&mut keyspace, "DEL big");
        assert_eq!(keyspace.used_bytes(), 0, "{line}");
    }
}

#[test]
fn a_flush_queues_all_keys_for_lazy_freeing_only_if_that_is_enabled() {
    for (is_wanted, values) in [(true, TYPES.len()), (false, 0)] {
        let mut keyspace = keyspace_of_every_type(1, 100);
        keyspace.want_garbage(is_wanted);
        run(&mut keyspace, "FLUSHALL ASYNC");
        assert_eq!(garbage_values(&mut keyspace), values);
        assert_eq!((keyspace.len(), keyspace.used_bytes()), (0, 0));
    }
}

#[test]
fn the_lazy_free_queue_is_bounded_when_it_is_not_drained() {
    let mut keyspace = Keyspace::new(1);
    keyspace.want_garbage(true);
    let push = format!("RPUSH big {}", "x".repeat(7 << 20));
    let mut value_bytes = 0;
    for _ in 0..12 {
        run_into(&mut keyspace, &mut Effects::off(), &push);
        value_bytes = keyspace.used_bytes();
        run(&mut keyspace, "DEL big");
    }
    assert_eq!(garbage_values(&mut keyspace), 1 + (64 << 20) / value_bytes);
}

/// `RenameByName` sets when the log may hold a plain `RENAME` instead of the value: never, within a hash slot, or within a shard.
#[test]
fn a_rename_is_logged_without_its_value_only_within_the_configured_slot_or_partition() {
    use RenameByName::{Never, WithinPartition, WithinSlot};
    // With two shards, the first owns the hash slots of `b` and `c`, and the second owns that of `a`.
    for (when, elements, to, is_by_name) in [
        (Never, 1000, "{b}2", false),
        (WithinSlot, 1000, "{b}2", true),
        (WithinSlot, 10, "{b}2", false),
        (WithinSlot, 1000, "c", false),
        (WithinPartition, 10, "c", true),
        (WithinPartition, 1000, "a", false),
    ] {
        let mut keyspace = Keyspace::with_partition(1, Partition { index: 0, count: 2 });
        keyspace.set_rename_by_name(when);
        let mut copy = empty();
        for keyspace in [&mut keyspace, &mut copy] {
            fill(keyspace, "zset", "b", elements);
            fill(keyspace, "list", to, 3);
        }
        let effects = run(&mut keyspace, &format!("RENAME b {to}"));
        let words: Vec<Vec<&[u8]>> = effects.iter().map(|args| args.iter().collect()).collect();
        let by_name: [&[&[u8]]; 2] = [&[b"DEL", to.as_bytes()], &[b"RENAME", b"b", to.as_bytes()]];
        assert_eq!(words == by_name, is_by_name, "{when:?} {elements} {to}");
        replay(&mut copy, &effects);
        assert_eq!(state(&copy), state(&keyspace));
    }
}
