//! Checks that a flush or swap restricted by key prefixes has the same result whether it is logged
//! as one `SCOPED` effect or key by key.

use crate::runner::{NOW, empty, replay, run_args};
use bytes::BytesMut;
use kevy_engine::commands::{CommandIndex, SCOPED_EFFECT};
use kevy_engine::digest::Digest;
use kevy_engine::keyspace::{ForeignKeys, SnapshotProgress, TransferProgress};
use kevy_engine::{Context, Effects, Keyspace};
use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};
use kevy_proto::rng::Rng;
use kevy_proto::time::UnixMillis;
use std::collections::BTreeMap;

const PREFIXES: [&str; 4] = ["a", "ab", "b", ""];
const REQUESTS: [&str; 4] = ["SWAPDB 0 1", "SWAPDB 2 0", "FLUSHDB", "FLUSHALL"];

fn request(line: &str) -> RequestBuffer {
    RequestBuffer::from_slices(line.split(' ').map(str::as_bytes))
}

fn run(keyspace: &mut Keyspace, line: &str) -> Effects {
    let mut effects = Effects::on();
    assert!(
        run_args(keyspace, &mut effects, request(line).args()),
        "{line}"
    );
    effects
}

/// A keyspace in which another node owns `PREFIXES[i]` if bit `i` of `foreign` is set.
fn member(foreign: u64) -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    keyspace.set_database_count(3);
    keyspace.allow_scoped_effects(true);
    let prefixes = (0..)
        .zip(PREFIXES)
        .map(|(bit, of)| (of.into(), foreign >> bit & 1 == 1));
    keyspace.set_foreign_keys(ForeignKeys::new(prefixes));
    keyspace
}

fn contents(keyspace: &Keyspace) -> BTreeMap<(u32, Vec<u8>), (Digest, Option<UnixMillis>)> {
    let mut all = BTreeMap::new();
    for database in keyspace.databases() {
        for entry in keyspace.entries_of(database) {
            let value = (Digest::of_value(entry, NOW), entry.deadline());
            assert!(
                all.insert((database, entry.key().to_vec()), value)
                    .is_none()
            );
        }
    }
    all
}

/// Takes a step of the snapshot. Returns whether there is more.
fn save(keyspace: &mut Keyspace, saved: &mut Keyspace) -> bool {
    let mut effects = Effects::on();
    let progress = keyspace.advance_snapshot(20, &mut effects);
    replay(saved, &effects);
    progress == SnapshotProgress::Running
}

/// A member that owns only some key prefixes logs a flush or `SWAPDB` as one command that is restricted to those prefixes.
#[test]
fn a_flush_or_swap_by_prefix_matches_the_same_change_logged_key_by_key() {
    for seed in 0..300 {
        let mut rng = Rng::from_seed(seed);
        let foreign = rng.below(16);
        let (mut scoped, mut plain, mut log) = (member(foreign), member(foreign), empty());
        plain.suspend_scoped_effects(true);
        for round in 0..6 {
            let (database, prefix) = (rng.below(3) as u32, PREFIXES[rng.below(4) as usize]);
            scoped.select(database);
            plain.select(database);
            for key in 0..rng.below(if seed % 60 == 0 { 5_000 } else { 40 }) {
                let line = match key % 3 {
                    0 => format!("SET {prefix}{key} {round} EX 100"),
                    1 => format!("HSETEX {prefix}{key} EX 100 FIELDS 1 {round} v"),
                    _ => format!("RPUSH {prefix}{key} {round}"),
                };
                run(&mut plain, &line);
                replay(&mut log, &run(&mut scoped, &line));
            }
            let (before, mut saved) = (contents(&scoped), empty());
            scoped.begin_snapshot();
            save(&mut scoped, &mut saved);
            let line = REQUESTS[rng.below(4) as usize];
            let effects = run(&mut scoped, line);
            assert_eq!(effects.len(), usize::from(foreign != 15));
            assert_eq!(scoped.database(), database);
            replay(&mut log, &effects);
            assert!(
                run(&mut plain, line)
                    .iter()
                    .all(|of| kevy_proto::log::key_of_effect(of).is_some())
            );
            while save(&mut scoped, &mut saved) {}
            let expected = contents(&plain);
            assert_eq!(contents(&saved), before, "seed {seed}: {line}");
            assert_eq!(contents(&scoped), expected, "seed {seed}: {line}");
            assert_eq!(contents(&log), expected, "seed {seed}: {line}");
            assert_eq!(scoped.own_usage(), plain.own_usage(), "seed {seed}: {line}");
            assert_eq!(scoped.database_sizes(NOW), plain.database_sizes(NOW));
        }
    }
}

/// A large `RENAME` is logged in chunks under a temporary key, and a flush or `SWAPDB` affects only the keys that this member owns.
#[test]
fn a_flush_or_swap_cancels_only_unfinished_renames_of_local_keys_and_leaves_no_temporary_key() {
    for (line, foreign) in REQUESTS.into_iter().flat_map(|line| [(line, 0), (line, 1)]) {
        let (mut keyspace, mut log, mut effects) = (member(foreign), empty(), Effects::on());
        keyspace.set_large_value_bytes(16);
        for field in 0..1_000 {
            replay(&mut log, &run(&mut keyspace, &format!("HSET a1 {field} v")));
        }
        let staging = keyspace.reserve_staging(b"a2", 7).unwrap();
        keyspace.begin_staging(&staging, (b"a1", b"a2"), &mut effects);
        keyspace.advance_staging(&staging, &mut effects);
        assert!(run_args(&mut keyspace, &mut effects, request(line).args()));
        let progress = keyspace.advance_staging(&staging, &mut effects);
        assert_eq!(progress == TransferProgress::Lost, foreign == 0, "{line}");
        drop(staging);
        keyspace.remove_cancelled_stagings(&mut effects);
        replay(&mut log, &effects);
        assert_eq!(contents(&log), contents(&keyspace), "{line}");
    }
}

#[test]
fn the_log_only_command_named_scoped_is_unknown_to_clients_and_rejects_malformed_arguments() {
    assert!(
        CommandIndex::default()
            .find(request("SCOPED + FLUSHALL").args())
            .is_err()
    );
    for rest in [
        "+",
        "+ DEL a",
        "+ SWAPDB 0",
        "+ SWAPDB 1 1",
        "+ SWAPDB 0 -1",
        "FLUSHALL +",
    ] {
        let (mut out, effect) = (BytesMut::new(), request(&format!("SCOPED {rest}")));
        let reply = Encoder::new(&mut out, RespVersion::V2);
        let applied = Context::new(&mut empty(), reply, &mut Effects::off(), NOW)
            .run(SCOPED_EFFECT, effect.args());
        assert!(applied.is_err(), "{rest}");
    }
}
