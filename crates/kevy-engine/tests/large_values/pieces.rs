//! Tests of large values that are serialized in chunks: for a transfer, for a rename, or for a snapshot while another shard uses them.

use super::*;
use kevy_engine::digest::TransferDigest;
use kevy_engine::keyspace::{TransferProgress, is_hidden_piece};

const ELEMENTS: u64 = 600;
/// The bound on one step's output: a little more than the 128 KiB in which large values are
/// serialized.
const STEP_BYTES: usize = 160 * 1024;

/// Runs the rest of a snapshot in short steps.
fn finish_snapshot(keyspace: &mut Keyspace, restored: &mut Keyspace) {
    let mut progress = SnapshotProgress::Running;
    while progress == SnapshotProgress::Running {
        let mut effects = Effects::on();
        progress = keyspace.advance_snapshot(64, &mut effects);
        assert!(bytes_of(&effects) < STEP_BYTES);
        replay(restored, &effects);
    }
}

#[test]
fn concurrent_serializations_of_a_changing_value_each_see_their_starting_state() {
    for (seed, kind) in (0..30).zip(TYPES.iter().cycle()) {
        let mut rng = Rng::from_seed(seed);
        let mut keyspace = keyspace_of_every_type(seed, ELEMENTS);
        keyspace.set_large_value_bytes(256);
        let (mut readers, mut begun) = (Vec::new(), 0);
        while begun < 3 || !readers.is_empty() {
            let line = change(kind, kind, ELEMENTS, &mut rng);
            run_into(&mut keyspace, &mut Effects::off(), &line);
            if begun < 3 && rng.below(4) == 0 {
                let mut effects = Effects::on();
                let transfer = keyspace.begin_transfer(kind.as_bytes(), &mut effects);
                readers.push((
                    transfer.expect("it is large"),
                    effects,
                    state(&keyspace)[*kind],
                ));
                begun += 1;
            }
            readers.retain_mut(|(transfer, effects, expected)| {
                if keyspace.advance_transfer(transfer, effects) == TransferProgress::Running {
                    return true;
                }
                let mut copy = empty();
                transfer.emit_deadline(effects);
                replay(&mut copy, effects);
                assert_eq!(state(&copy)[*kind], *expected, "{kind}, seed {seed}");
                false
            });
        }
    }
}

#[test]
fn serialized_values_have_the_same_digest_if_and_only_if_they_are_equal() {
    let digest = |keyspace: &mut Keyspace, key: &str| {
        let (mut effects, mut digest) = (Effects::on(), TransferDigest::default());
        let transfer = keyspace.begin_transfer(key.as_bytes(), &mut effects);
        let mut transfer = transfer.expect("it is large");
        while keyspace.advance_transfer(&mut transfer, &mut effects) == TransferProgress::Running {}
        transfer.emit_deadline(&mut effects);
        effects.iter().for_each(|effect| digest.add(effect));
        digest
    };
    let [mut one, mut other] = [1, 2].map(|seed| keyspace_of_every_type(seed, ELEMENTS));
    other.set_large_value_bytes(1000);
    for kind in TYPES {
        assert_eq!(digest(&mut one, kind), digest(&mut other, kind), "{kind}");
    }
    let first = element(0);
    for line in [
        "LMOVE list list LEFT RIGHT",
        &format!("HPEXPIREAT hash 1800000000000 FIELDS 1 {first}"),
        &format!("HSET hash {} changed", element(1)),
        &format!("SREM set {first}"),
        "PERSIST zset",
        &format!("ZINCRBY zset 1 {first}"),
        "XACK stream g 1-0",
        "SETBIT string 9000 1",
    ] {
        let key = line.split(' ').nth(1).expect("a key");
        let before = digest(&mut one, key);
        run(&mut one, line);
        assert_ne!(digest(&mut one, key), before, "{line}");
    }
}

/// An incremental `RENAME` logs a large value in chunks under a temporary key while other commands run.
#[test]
fn an_incremental_rename_logs_concurrent_changes_and_never_exposes_a_partial_value() {
    let mut completed = 0;
    for (seed, kind) in (0..40).zip(TYPES.iter().cycle()) {
        let mut rng = Rng::from_seed(seed);
        let mut keyspace = keyspace_of_every_type(seed, ELEMENTS);
        keyspace.set_large_value_bytes(256);
        keyspace.set_rename_by_name(RenameByName::Never);
        let mut log = empty();
        keyspace.begin_snapshot();
        finish_snapshot(&mut keyspace, &mut log);
        let mut write = |keyspace: &mut Keyspace, log: &mut Keyspace, line: Option<&str>| {
            let line = match (line, rng.below(100)) {
                (Some(line), _) => line.to_owned(),
                (None, 0) => upheaval(kind, "other", &mut rng),
                (None, _) => change(kind, kind, ELEMENTS, &mut rng),
            };
            let mut effects = Effects::on();
            run_into(keyspace, &mut effects, &line);
            effects
                .iter()
                .for_each(|effect| keyspace.note_for_stagings(effect));
            replay(log, &effects);
            effects
        };
        let staging = keyspace.reserve_staging(b"new", seed.into()).expect("room");
        let (mut effects, mut progress) = (Effects::on(), TransferProgress::Running);
        keyspace.begin_staging(&staging, (kind.as_bytes(), b"new"), &mut effects);
        while progress == TransferProgress::Running {
            progress = keyspace.advance_staging(&staging, &mut effects);
            replay(&mut log, &std::mem::replace(&mut effects, Effects::on()));
            let mut others = log
                .iter()
                .filter(|entry| keyspace.held(entry.key()).is_none());
            assert!(others.all(|entry| entry.deadline() == Some(UnixMillis(1))));
            drop(others);
            assert_eq!(log.database_len(), keyspace.len());
            assert_eq!(log.database_sizes(NOW), keyspace.database_sizes(NOW));
            write(&mut keyspace, &mut log, None);
        }
        let renaming = write(&mut keyspace, &mut log, Some(&format!("RENAME {kind} new")));
        if renaming.iter().any(|effect| effect.at(0) == b"RENAME") {
            assert!(bytes_of(&renaming) < 8 * 1024, "{kind}, seed {seed}");
            completed += 1;
        }
        drop(staging);
        keyspace.remove_cancelled_stagings(&mut effects);
        replay(&mut log, &effects);
        assert_eq!(state(&log), state(&keyspace), "{kind}, seed {seed}");
        assert!(!keyspace.has_stagings());
    }
    assert!((20..40).contains(&completed), "{completed}");
}

/// A large value is logged in chunks, each followed by `PEXPIREAT key 1`, which hides the key until it is complete.
#[test]
fn a_write_counts_as_a_chunk_of_a_partial_value_only_if_it_extends_one_key_and_leaves_it_expired() {
    let is_hidden = |lines: &[&str]| {
        let mut effects = Effects::on();
        for line in lines {
            effects.emit(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        is_hidden_piece(effects.encoded())
    };
    assert!(is_hidden(&["SADD k a", "SADD k b", "PEXPIREAT k 1"]));
    assert!(!is_hidden(&["DEL k", "SADD k a", "PEXPIREAT k 1"]));
    assert!(!is_hidden(&["SET other v", "SADD k a", "PEXPIREAT k 1"]));
    assert!(!is_hidden(&["@1 SADD k a", "PEXPIREAT k 1"]));
    assert!(!is_hidden(&["SADD k a", "PEXPIREAT k 11"]));
    assert!(!is_hidden(&["PEXPIREAT k 1", "SET k 1"]) && !is_hidden(&[]));
}

/// An incremental `RENAME` logs a large value in chunks under a temporary key while other commands run.
#[test]
fn a_snapshot_cancels_an_incremental_rename_and_includes_its_temporary_key() {
    let mut keyspace = Keyspace::new(1);
    fill(&mut keyspace, "set", "old", 3000);
    let staging = keyspace.reserve_staging(b"new", 1).expect("room");
    keyspace.begin_staging(&staging, (b"old", b"new"), &mut Effects::on());
    assert!(keyspace.stagings_delay_snapshot());
    let (mut restored, mut effects) = (empty(), Effects::on());
    keyspace.begin_snapshot();
    finish_snapshot(&mut keyspace, &mut restored);
    assert_eq!(restored.len(), 2);
    let progress = keyspace.advance_staging(&staging, &mut effects);
    assert_eq!(progress, TransferProgress::Lost);
    keyspace.remove_cancelled_stagings(&mut effects);
    replay(&mut restored, &effects);
    assert_eq!(state(&restored), state(&keyspace));
}

/// An incremental `RENAME` logs a large value in chunks under a temporary key while other commands run.
#[test]
fn a_snapshot_waits_only_for_incremental_renames_that_began_before_it_was_due() {
    let mut keyspace = Keyspace::new(1);
    let earlier = keyspace.reserve_staging(b"a", 1);
    assert!(keyspace.stagings_delay_snapshot());
    let _later = keyspace.reserve_staging(b"b", 2);
    assert!(keyspace.stagings_delay_snapshot());
    drop(earlier);
    assert!(!keyspace.stagings_delay_snapshot());
}

#[test]
fn a_snapshot_step_stays_short_when_a_large_value_moves_to_another_shard_and_back() {
    let lines = ["LPOP a", "LTRIM a 1 0", "DEL a", "SET a v", "RENAME b a"];
    for (line, prefixes) in lines
        .into_iter()
        .flat_map(|line| [(line, &[][..]), (line, &["a"])])
    {
        let (mut owner, mut borrower) = (Keyspace::new(1), Keyspace::new(2));
        crate::runner::divide(&mut owner, prefixes);
        crate::runner::divide(&mut borrower, prefixes);
        fill(&mut owner, "list", "a", 8000);
        fill(&mut borrower, "set", "b", 3);
        let (before, mut restored) = (state(&owner), empty());
        owner.begin_snapshot();
        borrower.accept_loan(owner.lend(b"a").expect("it is there"));
        assert!(owner.lend(b"missing").is_none());
        let effects = run(&mut borrower, line);
        owner.take_back(borrower.give_back(b"a"));
        finish_snapshot(&mut owner, &mut restored);
        assert_eq!(state(&restored), before, "{line}");
        replay(&mut restored, &effects);
        assert_eq!(state(&restored), state(&owner), "{line}");
    }
}

#[test]
fn a_snapshot_step_is_short_however_many_pending_entries_a_stream_has() {
    let mut keyspace = Keyspace::new(1);
    fill(&mut keyspace, "stream", "a", 12_000);
    run(&mut keyspace, "XGROUP CREATE a g 0");
    run(&mut keyspace, "XREADGROUP GROUP g c STREAMS a >");
    run(&mut keyspace, "XTRIM a MAXLEN 6000");
    let (before, mut restored) = (state(&keyspace), empty());
    keyspace.begin_snapshot();
    run(&mut keyspace, "XGROUP DESTROY a g");
    finish_snapshot(&mut keyspace, &mut restored);
    assert_eq!(state(&restored), before);
}

#[test]
fn a_string_logged_in_chunks_is_replayed_into_one_allocation_under_any_length_limit() {
    let mut keyspace = Keyspace::new(1);
    run(&mut keyspace, "SETRANGE a 1000000 end");
    let (mut effects, mut copy, mut limited) = (Effects::on(), empty(), empty());
    limited.set_longest_string(1000);
    let mut transfer = keyspace
        .begin_transfer(b"a", &mut effects)
        .expect("it is large");
    let (mut progress, mut addresses) = (TransferProgress::Running, Vec::new());
    while progress == TransferProgress::Running {
        progress = keyspace.advance_transfer(&mut transfer, &mut effects);
        replay(&mut copy, &effects);
        replay(&mut limited, &effects);
        effects.clear();
        addresses.push(copy.held(b"a").unwrap().string().unwrap().as_ptr());
    }
    assert!(addresses.len() == 8 && addresses.iter().all(|of| *of == addresses[0]));
    assert!(state(&copy) == state(&keyspace) && state(&limited) == state(&keyspace));
    // A replay uses an empty `SETRANGE` to preallocate a string. From a client it must remain a
    // no-op, as in Redis.
    run(&mut keyspace, "SET empty ");
    let before = keyspace.used_bytes();
    run(&mut keyspace, "SETRANGE empty 1000000 ");
    assert_eq!(keyspace.used_bytes(), before);
}

#[test]
fn changes_made_while_move_logs_a_large_value_in_chunks_are_replayed_into_the_target_database() {
    for (seed, kind) in (0..).zip(TYPES) {
        let (mut keyspace, mut rng) =
            (keyspace_of_every_type(seed, ELEMENTS), Rng::from_seed(seed));
        keyspace.set_large_value_bytes(256);
        keyspace.set_database_count(2);
        let (key, mut log) = (kind.as_bytes(), empty());
        assert!(!keyspace.move_needs_staging(key));
        keyspace.begin_snapshot();
        assert!(keyspace.move_needs_staging(key));
        finish_snapshot(&mut keyspace, &mut log);
        keyspace.set_rename_by_name(RenameByName::Never);
        assert!(keyspace.move_needs_staging(key));
        let staging = keyspace.in_database(1, |of| of.reserve_staging(key, 1).expect("room"));
        let (mut effects, mut progress) = (Effects::on(), TransferProgress::Running);
        keyspace.begin_staging(&staging, (key, key), &mut effects);
        while progress == TransferProgress::Running {
            progress = keyspace.advance_staging(&staging, &mut effects);
            let mut changes = Effects::on();
            run_into(
                &mut keyspace,
                &mut changes,
                &change(kind, kind, ELEMENTS, &mut rng),
            );
            changes.iter().for_each(|of| keyspace.note_for_stagings(of));
            replay(&mut log, &std::mem::replace(&mut effects, Effects::on()));
            replay(&mut log, &changes);
        }
        let moving = run(&mut keyspace, &format!("MOVE {kind} 1"));
        assert!(bytes_of(&moving) < 8 * 1024, "{kind}");
        replay(&mut log, &moving);
        for database in [0, 1] {
            log.select(database);
            keyspace.select(database);
            assert_eq!(state(&log), state(&keyspace), "{kind}");
        }
        assert_eq!(keyspace.database_len(), 1);
    }
}

#[test]
fn a_snapshot_holds_many_small_values_as_they_were_while_they_change() {
    const KEYS: u64 = 9000;
    let add = |keyspace: &mut Keyspace, key: u64, number| {
        let kind = TYPES[key as usize % TYPES.len()];
        run_into(
            keyspace,
            &mut Effects::off(),
            &addition(kind, &format!("key:{key}"), number),
        );
    };
    // During the snapshot, insertions split the table's segments in one run, and removals merge
    // them in the other.
    for removes in [false, true] {
        let (mut keyspace, mut restored, mut rng) = (empty(), empty(), Rng::from_seed(1));
        (0..KEYS).for_each(|key| add(&mut keyspace, key, 0));
        let (expected, mut progress) = (state(&keyspace), SnapshotProgress::Running);
        keyspace.begin_snapshot();
        while progress == SnapshotProgress::Running {
            for number in 1..500 {
                if removes {
                    keyspace.delete(format!("key:{}", rng.below(KEYS)).as_bytes());
                } else {
                    add(&mut keyspace, rng.below(3 * KEYS), number);
                }
            }
            let mut effects = Effects::on();
            progress = keyspace.advance_snapshot(64, &mut effects);
            replay(&mut restored, &effects);
        }
        assert_eq!(progress, SnapshotProgress::Complete(KEYS));
        assert!(state(&restored) == expected);
    }
}
