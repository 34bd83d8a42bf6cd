//! Large values of the module types.

use super::dumps::Dumping;
use super::*;
use kevy_engine::keyspace::{Compaction, TransferProgress};
use kevy_engine::rdb::file::FileVersion;
use kevy_engine::types::{ModuleType, StaleKeys, TYPES};

/// A keyspace whose key `a` has a deadline and about 70 bytes for each of `elements`.
fn holding(kind: &ModuleType, elements: u64) -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    keyspace.set_rename_by_name(RenameByName::WithinPartition);
    let creation = match kind.module_name() {
        "bf" => format!("BF.INSERT a CAPACITY {} ITEMS x y", 50 * elements),
        "ReJSON" => {
            let members: Vec<_> = (0..elements)
                .map(|at| format!(r#""m{at}":["{}"]"#, element(at)))
                .collect();
            format!(
                r#"JSON.SET a $ {{"in":{{{}}},"list":[]}}"#,
                members.join(",")
            )
        }
        other => panic!("the type {other} needs a sample here"),
    };
    run(&mut keyspace, &creation);
    run(&mut keyspace, "PEXPIREAT a 1800000000000");
    keyspace
}

fn small_change(kind: &ModuleType, key: &str, rng: &mut Rng) -> String {
    let number = rng.below(400);
    match (kind.module_name(), rng.below(4)) {
        ("bf", _) => format!("BF.ADD {key} {number}"),
        (_, 0) => format!("JSON.DEL {key} $.in.m{number}"),
        (_, 1) => format!("JSON.ARRAPPEND {key} $.list {number}"),
        _ => format!("JSON.SET {key} $.in.m{number} {number}.5"),
    }
}

#[test]
fn snapshots_and_dumps_hold_module_values_as_they_were_while_they_change() {
    for (seed, kind) in (0..40).zip(TYPES.iter().cycle()) {
        let (mut keyspace, mut rng) = (holding(kind, 300), Rng::from_seed(seed));
        keyspace.set_large_value_bytes(64);
        let (before, mut restored, mut since) = (state(&keyspace), empty(), Effects::on());
        let mut dump = Dumping::begin(&mut keyspace, FileVersion::Redis7_0, NOW);
        keyspace.begin_snapshot();
        let mut is_dumping = true;
        while is_dumping || keyspace.has_snapshot() {
            let [key, other] = [["a", "b"], ["b", "a"]][rng.below(2) as usize];
            let line = match rng.below(10 + seed) {
                0 => upheaval(key, other, &mut rng),
                1 => format!("JSON.SET {key} $ {{}} XX"),
                _ => small_change(kind, key, &mut rng),
            };
            run_into(&mut keyspace, &mut since, &line);
            keyspace.continue_compaction(&mut Compaction::default(), &|_| true);
            let mut effects = Effects::on();
            keyspace.advance_snapshot(64, &mut effects);
            replay(&mut restored, &effects);
            is_dumping = is_dumping && dump.advance(&mut keyspace).is_some();
            assert_eq!(
                keyspace.used_bytes(),
                keyspace.iter().map(Entry::memory_bytes).sum()
            );
        }
        assert_eq!(
            (&state(&restored), &state(&dump.load())),
            (&before, &before),
            "seed {seed}"
        );
        replay(&mut restored, &since);
        assert_eq!(state(&restored), state(&keyspace), "seed {seed}");
    }
}

#[test]
fn a_large_module_value_is_changed_and_saved_in_short_steps_and_freed_lazily() {
    for kind in TYPES {
        let (mut keyspace, mut restored) = (holding(kind, 20_000), empty());
        keyspace.want_garbage(true);
        let before = state(&keyspace);
        let mut dump = Dumping::begin(&mut keyspace, FileVersion::Redis7_0, NOW);
        keyspace.begin_snapshot();
        let changed = run(
            &mut keyspace,
            &small_change(kind, "a", &mut Rng::from_seed(1)),
        );
        assert!((1..64).contains(&bytes_of(&changed)), "{changed:?}");
        while let Some(bytes) = dump.advance(&mut keyspace) {
            assert!(bytes < 160 * 1024, "{}", kind.name());
        }
        run(&mut keyspace, "DEL a");
        while keyspace.has_snapshot() {
            let mut effects = Effects::on();
            keyspace.advance_snapshot(64, &mut effects);
            assert!(bytes_of(&effects) < 160 * 1024, "{}", kind.name());
            replay(&mut restored, &effects);
        }
        assert_eq!(
            (&state(&restored), &state(&dump.load())),
            (&before, &before)
        );
        assert_eq!(
            (garbage_values(&mut keyspace), keyspace.used_bytes()),
            (1, 0)
        );
    }
}

#[test]
fn a_rename_logs_a_large_module_value_in_chunks_despite_concurrent_writes() {
    for kind in TYPES {
        let (mut keyspace, mut log, mut rng) =
            (holding(kind, 300), holding(kind, 300), Rng::from_seed(1));
        log.set_expiry_mode(kevy_engine::keyspace::ExpiryMode::Ignore);
        keyspace.set_large_value_bytes(64);
        keyspace.set_rename_by_name(RenameByName::Never);
        let staging = keyspace.reserve_staging(b"b", 1).expect("room");
        let mut effects = Effects::on();
        keyspace.begin_staging(&staging, (b"a", b"b"), &mut effects);
        while keyspace.advance_staging(&staging, &mut effects) == TransferProgress::Running {
            let changes = run(&mut keyspace, &small_change(kind, "a", &mut rng));
            changes
                .iter()
                .for_each(|change| keyspace.note_for_stagings(change));
        }
        let renaming = run(&mut keyspace, "RENAME a b");
        assert!(bytes_of(&renaming) < 1024, "{}", kind.name());
        replay(&mut log, &effects);
        replay(&mut log, &renaming);
        assert_eq!(state(&log), state(&keyspace));
    }
}

#[test]
fn a_keyspace_knows_which_module_types_it_holds() {
    for kind in TYPES {
        for (line, remains) in [
            ("MOVE a 1", true),
            ("SWAPDB 0 1", true),
            ("RENAME a b", true),
            ("SET a v", false),
            ("DEL a", false),
            ("FLUSHDB", false),
        ] {
            let mut keyspace = holding(kind, 1);
            keyspace.set_database_count(2);
            run(&mut keyspace, line);
            assert_eq!(
                keyspace.module_types(),
                kind.bit() * u32::from(remains),
                "{line}"
            );
        }
    }
}

#[test]
fn a_redis_replica_gets_the_whole_value_instead_of_a_command_that_it_would_apply_differently() {
    const LINES: [&str; 14] = [
        "JSON.SET K $ {\"n\":0}",
        r#"JSON.SET K $["a\\b"] [1]"#,
        r#"JSON.ARRAPPEND K $["a\\b"] N"#,
        "JSON.NUMINCRBY K $..* 1",
        "BF.INSERT K CAPACITY 1 ERROR 0.001 ITEMS N",
        "BF.RESERVE K 0.0001 2",
        "BF.ADD K N",
        "RENAME K c",
        "MOVE K 1",
        "SWAPDB 0 1",
        "DEL K",
        "SET K N",
        "FLUSHDB",
        "PEXPIREAT K 1800000000000",
    ];
    let (mut primary, mut replica, mut stale) = (Keyspace::new(1), empty(), StaleKeys::default());
    primary.set_database_count(2);
    primary.set_rename_by_name(RenameByName::WithinPartition);
    primary.allow_derived_effects(false);
    let (mut rng, mut restores) = (Rng::from_seed(1), 0);
    for commit in 0..3000 {
        let (mut effects, mut whole) = (Effects::on(), Effects::on());
        for _ in 0..rng.below(8) {
            let line = LINES[rng.below(14) as usize]
                .replace(" K", [" a", " b", " c"][rng.below(3) as usize]);
            run_into(
                &mut primary,
                &mut effects,
                &line.replace(" N", &format!(" {commit}")),
            );
        }
        for (database, command) in effects.iter().map(kevy_proto::log::split_effect) {
            if stale.admit(database, command) {
                assert!(
                    !command.iter().any(|word| word == b"PADDED")
                        && !command.at(2).contains(&b'\\')
                );
                // A Redis replica goes on after an error, such as the rename of a key that it has not received yet.
                replica.in_database(database, |replica| {
                    run_args(replica, &mut Effects::off(), command)
                });
            }
        }
        stale.resend(&mut primary, &mut whole);
        restores += whole.len();
        for (database, command) in whole.iter().map(kevy_proto::log::split_effect) {
            assert!(replica.in_database(database, |replica| run_args(
                replica,
                &mut Effects::off(),
                command
            )));
        }
        assert!(stale.is_empty());
        for database in 0..2 {
            let contents = |keyspace: &mut Keyspace| {
                (
                    state(keyspace),
                    keyspace.iter().filter_map(Entry::deadline).count(),
                )
            };
            assert_eq!(
                replica.in_database(database, contents),
                primary.in_database(database, contents),
                "commit {commit}"
            );
        }
    }
    assert!(restores > 100);
}

#[test]
fn json_del_is_forwarded_to_a_redis_replica_only_if_its_path_has_at_most_one_match() {
    for (path, is_sent) in [
        ("$.a[1]", true),
        ("$['a:b']", true),
        ("$[*]", false),
        ("$[1:]", false),
        ("$[1,10]", false),
        ("$['a','ab']", false),
        ("$..a", false),
        ("$.*.a", false),
    ] {
        let effect = RequestBuffer::from_slices(["JSON.DEL", "k", path].map(str::as_bytes));
        assert_eq!(
            StaleKeys::default().admit(0, effect.args()),
            is_sent,
            "{path}"
        );
    }
}
