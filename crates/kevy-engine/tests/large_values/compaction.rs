//! Checks that defragmentation moves every allocation in bounded steps, and that shrinking
//! collections release memory.

use super::{COLLECTIONS, TYPES, bytes_of, change, element, fill, run, run_into, state};
use crate::runner::{empty, replay};
use kevy_engine::keyspace::{Compaction, Entry};
use kevy_engine::{Effects, Keyspace};
use kevy_proto::rng::Rng;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Values of every type and size, in two databases, with deadlines and pending entries.
fn mixed_keyspace() -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    for (database, elements) in [(3, 1), (3, 40), (0, 5000)] {
        keyspace.select(database);
        for kind in TYPES {
            let key = format!("{kind}:{elements}:{}", "k".repeat(20));
            fill(&mut keyspace, kind, &key, elements);
            run(&mut keyspace, &format!("PEXPIREAT {key} 1800000000000"));
        }
    }
    fill(&mut keyspace, "stream", "read", 3000);
    run(&mut keyspace, "XGROUP CREATE read g 0");
    run(
        &mut keyspace,
        &format!("XREADGROUP GROUP g {} STREAMS read >", element(1)),
    );
    for number in 0..3000 {
        run(&mut keyspace, &format!("SET {number} v PXAT 1800000000000"));
        run(
            &mut keyspace,
            &format!("HSETEX fields PXAT 1800000000000 FIELDS 1 {number} v"),
        );
    }
    keyspace
}

/// Runs a defragmentation pass. Returns the addresses that it inspected, and the most that any one
/// step inspected.
fn pass(keyspace: &mut Keyspace, is_sparse: bool) -> (BTreeSet<usize>, usize) {
    let (mut pass, asked, mut most) = (Compaction::default(), RefCell::new(Vec::new()), 0);
    let ask = |bytes: &[u8]| {
        asked.borrow_mut().push(bytes.as_ptr().addr());
        is_sparse
    };
    loop {
        let before = asked.borrow().len();
        let has_more = keyspace.continue_compaction(&mut pass, &ask);
        most = most.max(asked.borrow().len() - before);
        if !has_more {
            assert_eq!(pass.moved_bytes() > 0, is_sparse);
            return (asked.take().into_iter().collect(), most);
        }
    }
}

#[test]
fn defragmentation_reaches_the_elements_of_large_collections_in_short_steps() {
    let mut keyspace = mixed_keyspace();
    let states =
        |keyspace: &mut Keyspace| [0, 3].map(|number| keyspace.in_database(number, |of| state(of)));
    let (before, used_bytes) = (states(&mut keyspace), keyspace.used_bytes());
    let (old, most) = pass(&mut keyspace, false);
    // The elements of the large hash, set and sorted set have an allocation each, and so have the strings and the expiring fields.
    assert!(old.len() > 3 * 5000 + 2 * 3000, "{}", old.len());
    assert!(most < 2500, "{most}");
    assert_eq!(pass(&mut keyspace, false).0, old);
    pass(&mut keyspace, true);
    assert_ne!(pass(&mut keyspace, false).0, old);
    assert_eq!(
        (states(&mut keyspace), keyspace.used_bytes()),
        (before, used_bytes)
    );
    let entries = [0, 3]
        .into_iter()
        .flat_map(|database| keyspace.entries_of(database));
    assert_eq!(entries.map(Entry::memory_bytes).sum::<usize>(), used_bytes);
}

#[test]
fn values_may_change_between_defragmentation_steps() {
    for kind in TYPES {
        let (mut keyspace, mut copy, mut rng) = (Keyspace::new(1), empty(), Rng::from_seed(1));
        for keyspace in [&mut keyspace, &mut copy] {
            fill(keyspace, kind, kind, 3000);
        }
        let (mut pass, mut effects) = (Compaction::default(), Effects::on());
        for _ in 0..300 {
            run_into(
                &mut keyspace,
                &mut effects,
                &change(kind, kind, 3000, &mut rng),
            );
            keyspace.continue_compaction(&mut pass, &|_| true);
        }
        assert!(bytes_of(&effects) > 0 && pass.moved_bytes() > 0, "{kind}");
        replay(&mut copy, &effects);
        assert_eq!(state(&keyspace), state(&copy), "{kind}");
    }
}

#[test]
fn a_shrunken_collection_is_about_as_small_as_a_new_one_and_keeps_its_encoding() {
    for kind in COLLECTIONS {
        let (mut keyspace, mut new) = (Keyspace::new(1), Keyspace::new(1));
        fill(&mut new, kind, "key", 3);
        fill(&mut keyspace, kind, "key", 5000);
        let encoding = |keyspace: &Keyspace| keyspace.held(b"key").unwrap().encoding();
        let before = encoding(&keyspace);
        for number in 3..5000 {
            let element = element(number);
            let removal = match *kind {
                "list" => "RPOP key".to_owned(),
                "hash" => format!("HDEL key {element}"),
                "set" => format!("SREM key {element}"),
                "zset" => format!("ZREM key {element}"),
                _ => format!("XDEL key {}-0", number + 1),
            };
            run(&mut keyspace, &removal);
        }
        assert_eq!(state(&keyspace).len(), 1);
        // A stream keeps its deleted entries until their whole block goes.
        let most_bytes = 2 * new.used_bytes() + if *kind == "stream" { 4096 } else { 0 };
        assert!(
            keyspace.used_bytes() <= most_bytes,
            "{kind}: {}",
            keyspace.used_bytes()
        );
        assert!(*kind == "list" || encoding(&keyspace) == before, "{kind}");
    }
}

#[test]
fn a_collection_with_a_few_long_elements_reports_the_large_encoding_but_uses_little_memory() {
    let long = "x".repeat(80);
    for (add, remove, encoding) in [
        (
            format!("HSET key a b f {long}"),
            "HDEL key f".to_owned(),
            "hashtable",
        ),
        (
            format!("SADD key 1 a {long}"),
            format!("SREM key {long}"),
            "hashtable",
        ),
        (
            format!("ZADD key 1 a 2 {long}"),
            format!("ZREM key {long}"),
            "skiplist",
        ),
    ] {
        let mut keyspace = Keyspace::new(1);
        for request in [add, remove] {
            run(&mut keyspace, &request);
            assert_eq!(
                keyspace.held(b"key").unwrap().encoding().name(),
                encoding,
                "{request}"
            );
            assert!(
                keyspace.used_bytes() < 200,
                "{request}: {}",
                keyspace.used_bytes()
            );
        }
    }
}
