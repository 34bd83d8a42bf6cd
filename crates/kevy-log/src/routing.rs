//! Routes each logged command (*effect*) to the per-shard keyspaces (*stores*) that it changes. The log itself does not depend on the
//! shard count.
//!
//! These items are internal to kevy, and may change.

use crate::block::Block;
use crate::replay::{Effect, changes_libraries};
use kevy_engine::Keyspace;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{DERIVE, Requests, key_of_effect, split_effect};
use kevy_proto::resp::Args;
use kevy_proto::slot::SlotMap;
use kevy_proto::time::Now;

/// The shards' stores in which a logged command is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// In this store alone.
    One(ShardId),
    /// The command runs in this store, but also uses keys of other stores, which are [moved here](with_loans) for its duration. Earlier
    /// writes to those stores must be applied first.
    Borrowing(ShardId),
    /// In every store, independently.
    Every,
    /// The effect changes the function libraries, which no store holds.
    Libraries,
}

/// Access to the keyspaces into which effects are replayed.
pub trait Keyspaces {
    /// The keyspace of one store.
    fn keyspace(&mut self, id: ShardId) -> &mut Keyspace;
}

impl Keyspaces for [Keyspace] {
    fn keyspace(&mut self, id: ShardId) -> &mut Keyspace {
        &mut self[id.index()]
    }
}

/// Finds the shards of `map` on which the logged command `effect` must be applied.
#[inline]
pub fn route(map: SlotMap, effect: Args<'_>) -> Route {
    if let Some(store) = Block::parse(effect).and_then(|block| block.store_among(map.shards())) {
        return Route::One(store);
    }
    let Some(key) = key_of_effect(effect) else {
        return if changes_libraries(effect) {
            Route::Libraries
        } else {
            Route::Every
        };
    };
    let host = map.owner_of_key(key);
    if names_other_keys(effect) && !foreign_keys(map, effect, host).is_empty() {
        Route::Borrowing(host)
    } else {
        Route::One(host)
    }
}

/// Whether the logged command uses other keys besides the one by which it is routed.
#[inline]
fn names_other_keys(effect: Args<'_>) -> bool {
    matches!(split_effect(effect).1.at(0), b"RENAME" | DERIVE)
}

/// The distinct keys of `effect` that belong to stores other than `host`, with their owners.
fn foreign_keys(map: SlotMap, effect: Args<'_>, host: ShardId) -> Vec<(ShardId, &[u8])> {
    // An invalid effect is ignored here, and fails when it is applied.
    let Ok(Effect { command, args, .. }) = Effect::parse(effect) else {
        return Vec::new();
    };
    let mut positions = Vec::new();
    command.keys.positions(args, &mut positions);
    let mut keys: Vec<_> = positions
        .into_iter()
        .filter_map(|at| args.get(at))
        .map(|key| (map.owner_of_key(key), key))
        .filter(|(owner, _)| *owner != host)
        .collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// The shards that own keys of the logged command `effect`, excluding the shard on which it runs.
#[inline]
pub fn lenders(map: SlotMap, effect: Args<'_>) -> Vec<ShardId> {
    let Some(key) = key_of_effect(effect).filter(|_| names_other_keys(effect)) else {
        return Vec::new();
    };
    let keys = foreign_keys(map, effect, map.owner_of_key(key));
    let mut lenders: Vec<_> = keys.into_iter().map(|(owner, _)| owner).collect();
    lenders.dedup();
    lenders
}

/// Moves the keys that `effect` needs from other stores into `host`, calls `apply`, and moves them back. Only pointers are moved.
pub fn with_loans<K: Keyspaces + ?Sized, R>(
    stores: &mut K,
    (map, host): (SlotMap, ShardId),
    effect: Args<'_>,
    apply: impl FnOnce(&mut K) -> R,
) -> R {
    let (keys, (database, _)) = (foreign_keys(map, effect, host), split_effect(effect));
    stores.keyspace(host).select(database);
    for &(owner, key) in &keys {
        stores.keyspace(owner).select(database);
        if let Some(loan) = stores.keyspace(owner).lend(key) {
            stores.keyspace(host).accept_loan(loan);
        }
    }
    let applied = apply(stores);
    stores.keyspace(host).select(database);
    for &(owner, key) in &keys {
        let returned = stores.keyspace(host).give_back(key);
        stores.keyspace(owner).take_back(returned);
    }
    applied
}

/// Calls `apply` for each store that `effect` applies to, borrowing keys from other stores as needed. Skips `FUNCTION` commands.
///
/// # Errors
/// The first error that `apply` returns.
pub fn apply_routed<K: Keyspaces + ?Sized, E>(
    stores: &mut K,
    map: SlotMap,
    effect: Args<'_>,
    mut apply: impl FnMut(&mut K, ShardId) -> Result<(), E>,
) -> Result<(), E> {
    match route(map, effect) {
        Route::One(id) => apply(stores, id),
        Route::Borrowing(host) => {
            with_loans(stores, (map, host), effect, |stores| apply(stores, host))
        }
        Route::Every => (0..map.shards()).try_for_each(|id| apply(stores, ShardId(id))),
        Route::Libraries => Ok(()),
    }
}

/// As [`replay`](crate::replay()), for the keyspaces of all stores, on the calling thread.
///
/// # Errors
/// The first request that cannot be applied. Those after it are skipped.
pub fn replay_routed(
    stores: &mut [Keyspace],
    now: Now,
    requests: &Requests<'_>,
) -> Result<(), String> {
    let (map, mut applied) = (SlotMap::new(stores.len() as u16), Ok(()));
    requests.walk(|effect, encoded| {
        if applied.is_ok() {
            applied = apply_routed(stores, map, effect, |stores, id| {
                crate::replay(stores.keyspace(id), now, &Requests::encoded(1, encoded))
            });
        }
    });
    applied
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit_groups::Records;
    use kevy_engine::Effects;
    use kevy_engine::keyspace::ExpiryMode;
    use kevy_proto::resp::RequestBuffer;

    fn request(line: &str) -> RequestBuffer {
        RequestBuffer::from_slices(line.split(' ').map(str::as_bytes))
    }

    /// Replays `lines` into `shards` stores. Returns the resulting keys as `database:key=value`, and the replay's result.
    fn replayed(shards: u16, lines: &[&str]) -> (String, Result<(), String>) {
        let mut stores: Vec<_> = (0..shards).map(|_| Keyspace::new(1)).collect();
        for store in &mut stores {
            store.set_expiry_mode(ExpiryMode::Ignore);
        }
        let (mut records, mut found) = (Records::default(), Vec::new());
        for line in lines {
            records.push(request(line).args());
        }
        let result = replay_routed(&mut stores, Now::default(), &records.requests());
        for (id, store) in (0..).map(ShardId).zip(&mut stores) {
            for (database, key) in store.keys_where(|_, _| true) {
                assert_eq!(SlotMap::new(shards).owner_of_key(&key), id);
                store.select(database);
                let value = store
                    .string(&key, Now::default(), &mut Effects::off())
                    .unwrap()
                    .unwrap();
                found.push(format!(
                    "{database}:{}={}",
                    key.escape_ascii(),
                    value.escape_ascii()
                ));
            }
        }
        found.sort();
        (found.join(" "), result)
    }

    #[test]
    fn logged_commands_are_routed_to_the_shards_that_own_their_keys() {
        let (map, [b, c, a]) = (SlotMap::new(4), [0, 1, 3].map(ShardId));
        let cases: [(&str, Route, &[ShardId]); 10] = [
            ("SET a b", Route::One(a), &[]),
            ("@2 XGROUP CREATE c a 0", Route::One(c), &[]),
            ("RENAME a {a}2", Route::One(a), &[]),
            ("@2 RENAME a b", Route::Borrowing(a), &[b]),
            (
                "DERIVE a SUNIONSTORE a c b {c}2 b",
                Route::Borrowing(a),
                &[b, c],
            ),
            ("DERIVE a NEWER b", Route::One(a), &[]),
            ("RENAME a", Route::One(a), &[]),
            ("@2 FLUSHDB", Route::Every, &[]),
            ("SWAPDB 0 1", Route::Every, &[]),
            ("FUNCTION FLUSH", Route::Libraries, &[]),
        ];
        for (line, expected, expected_lenders) in cases {
            assert_eq!(route(map, request(line).args()), expected, "{line}");
            assert_eq!(
                lenders(map, request(line).args()),
                expected_lenders,
                "{line}"
            );
        }
    }

    #[test]
    fn a_log_gives_the_same_keys_with_any_shard_count() {
        let lines = [
            "SET d 9",
            "FLUSHALL",
            "SET a 1",
            "SET b 2",
            "DERIVE c BITOP OR c a b",
            "RENAME a b",
            "@1 SET a 5",
            "@1 RENAME a b",
            "DERIVE d COPY c d DB 1",
            "SWAPDB 1 2",
        ];
        for shards in 1..=5 {
            assert_eq!(
                replayed(shards, &lines),
                ("0:b=1 0:c=3 2:b=5 2:d=3".into(), Ok(()))
            );
        }
    }

    #[test]
    fn a_failed_multi_key_command_ends_the_replay_and_leaves_each_key_on_its_own_shard() {
        let lines = ["SET b 1", "RENAME a b", "SET c 1"];
        assert_eq!(
            replayed(4, &lines),
            ("0:b=1".into(), Err("RENAME a b".into()))
        );
    }
}
