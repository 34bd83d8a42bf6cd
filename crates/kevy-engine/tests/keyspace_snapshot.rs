//! A snapshot holds what was there when it began, whatever happens while it is taken; with the effects of what happened
//! since it gives the state now.

mod runner;

use kevy_engine::keyspace::{RenameByName, SnapshotProgress};
use kevy_engine::rdb::Encoded;
use kevy_engine::{Effects, Keyspace};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::rng::Rng;
use kevy_proto::time::UnixMillis;
use runner::{NOW, empty, replay, run_args};
use std::collections::BTreeMap;

type State = BTreeMap<(u32, Vec<u8>), (Vec<u8>, Option<UnixMillis>)>;

/// Every key with what `DUMP` says, of sets and hashes the elements in order, and its deadline.
fn state(keyspace: &Keyspace) -> State {
    let databases = keyspace.databases().into_iter();
    let entries = databases.flat_map(|of| keyspace.entries_of(of).map(move |entry| (of, entry)));
    let entries = entries.map(|(database, entry)| {
        let encoded = Encoded::of(entry, NOW.unix.0).expect("no entry is vacant");
        let mut payload = encoded.into_payload();
        if ["set", "hash"].contains(&entry.type_name()) {
            payload.truncate(payload.len() - 10);
            payload.sort_unstable();
        }
        (
            (database, entry.key().to_vec()),
            (payload.clone(), entry.deadline()),
        )
    });
    entries.collect()
}

fn random_request(rng: &mut Rng) -> RequestBuffer {
    let kind = rng.below(14);
    let key = format!(
        "{}{}",
        ["s", "l", "h", "z", "t", "x"][rng.below(6) as usize],
        rng.below(60)
    );
    let text = format!("{}", rng.below(1000));
    let (key, text) = (key.as_str(), text.as_str());
    let long = "y".repeat(rng.below(100) as usize);
    let words: Vec<&str> = match (kind, &key[..1]) {
        (0, _) => vec!["DEL", key],
        (1, _) => vec!["PEXPIREAT", key, "1800000000000"],
        (2, _) => vec!["PERSIST", key],
        (3, "s") => vec!["APPEND", key, &long],
        (4, _) => vec!["RENAME", key, "s1"],
        (5, "l") => vec!["LPOP", key],
        (6, "h") => vec!["HPEXPIREAT", key, "1800000000000", "FIELDS", "1", text],
        (_, "s") => vec!["SET", key, text],
        (_, "l") => vec!["RPUSH", key, text, &long],
        (_, "h") => vec!["HSET", key, text, &long],
        (_, "z") => vec!["ZADD", key, text, &long],
        (_, "t") => vec!["SADD", key, text],
        (_, _) => vec!["XADD", key, "*", text, &long],
    };
    RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()))
}

/// Runs a request in one of `databases`; now and then one that concerns two, or all keys of one.
fn change(keyspace: &mut Keyspace, effects: &mut Effects, databases: u64, rng: &mut Rng) {
    keyspace.select(rng.below(databases) as u32);
    let [one, other] = [0; 2].map(|_| rng.below(databases).to_string());
    let key = format!("l{}", rng.below(60));
    let words = match rng.below(100) {
        // A flush of the last database with keys gives the snapshot up.
        0 if keyspace.databases().len() > 1 => vec!["FLUSHDB"],
        1 | 2 => vec!["SWAPDB", &one, &other],
        3..10 => vec!["MOVE", &key, &one],
        10..15 => vec!["COPY", &key, "l1", "DB", &one, "REPLACE"],
        _ => {
            run_args(keyspace, effects, random_request(rng).args());
            return;
        }
    };
    let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
    run_args(keyspace, effects, request.args());
}

#[test]
fn a_snapshot_is_of_one_moment_and_the_effects_since_lead_to_the_next() {
    for seed in 0..300 {
        let (mut rng, databases) = (Rng::from_seed(seed), [1, 3][seed as usize % 2]);
        let mut keyspace = Keyspace::new(seed);
        keyspace.set_database_count(databases as u32);
        if seed % 3 == 0 {
            keyspace.set_rename_by_name(RenameByName::WithinPartition);
        }
        if seed % 5 == 0 {
            keyspace.set_large_value_bytes(16);
        }
        for _ in 0..rng.below(400) {
            change(&mut keyspace, &mut Effects::off(), databases, &mut rng);
        }
        let before = state(&keyspace);
        keyspace.begin_snapshot();
        let mut restored = empty();
        let mut since = Effects::on();
        loop {
            for _ in 0..rng.below(20) {
                change(&mut keyspace, &mut since, databases, &mut rng);
            }
            let mut effects = Effects::on();
            let progress = keyspace.advance_snapshot(1 + rng.below(20) as usize, &mut effects);
            replay(&mut restored, &effects);
            match progress {
                SnapshotProgress::Running => {}
                SnapshotProgress::Complete(entries) => {
                    assert_eq!(entries, before.len() as u64, "seed {seed}");
                    break;
                }
                SnapshotProgress::Gone => panic!("nobody gave it up"),
            }
        }
        assert!(!keyspace.has_snapshot());
        assert_eq!(state(&restored), before, "seed {seed}");
        replay(&mut restored, &since);
        assert_eq!(state(&restored), state(&keyspace), "seed {seed}");
        assert_eq!(keyspace.len(), state(&keyspace).len(), "seed {seed}");
    }
}

#[test]
fn a_snapshot_ends_with_the_keys_it_was_of() {
    let mut keyspace = Keyspace::new(1);
    for _ in 0..100 {
        run_args(
            &mut keyspace,
            &mut Effects::off(),
            random_request(&mut Rng::from_seed(1)).args(),
        );
    }
    keyspace.begin_snapshot();
    keyspace.clear();
    let progress = keyspace.advance_snapshot(10, &mut Effects::on());
    assert_eq!(progress, SnapshotProgress::Gone);
}
