//! The clients that fill the cache, keep copies of its keys, and call functions.

use super::{MAXMEMORY_BYTES, User};
use crate::reply::{Reply, Request, elements, number, request};
use kevy_proto::rng::Rng;
use std::collections::BTreeMap;

/// Their values take several times `maxmemory`.
const KEYS: u64 = 400;
const LONGEST_VALUE_BYTES: u64 = 1000;
/// The first so many keys are those that a client keeps copies of.
const TRACKED_KEYS: u64 = 24;
const LASTING_KEYS: usize = 12;
/// So many keys always have the same value.
const TWINS: u64 = 6;

fn key(rng: &mut Rng, count: u64) -> String {
    format!("cached:{}", rng.below(count))
}

fn library(version: i64) -> Request {
    let function = format!("function_name = 'version', callback = function() return {version} end");
    let code =
        format!("#!lua name=app\nredis.register_function{{{function}, flags = {{'no-writes'}}}}");
    request(["FUNCTION", "LOAD", "REPLACE", &code])
}

/// Returns the keys without a deadline.
pub(super) async fn prepare(user: &mut User) -> Vec<String> {
    let lasting: Vec<_> = (0..LASTING_KEYS)
        .map(|at| format!("lasting:{at}"))
        .collect();
    let writes = lasting.iter().map(|key| request(["SET", key, "1"]));
    user.insist(writes.chain([library(0)]).collect()).await;
    if user.play.policy.name() == "allkeys-lfu" && user.rng.below(2) == 0 {
        let tiny = request(["CONFIG", "SET", "maxmemory-policy", "allkeys-tinylfu"]);
        user.insist(vec![tiny]).await;
    }
    lasting
}

pub(super) async fn fill(mut user: User) {
    while user.goes_on(20).await {
        let (rng, is_volatile) = (&mut user.rng, user.play.is_volatile());
        let count = 1 + rng.below(16);
        let requests = (0..count).map(|_| {
            let padding = "-".repeat(rng.below(LONGEST_VALUE_BYTES) as usize);
            let (key, value) = (key(rng, KEYS), format!("{}{padding}", rng.next_u64()));
            match rng.below(4) {
                0 => request(["GET", &key]),
                1 if !is_volatile => request(["MSET", &key, &value, &self::key(rng, KEYS), &value]),
                _ => request([
                    "SET",
                    &key,
                    &value,
                    "EX",
                    &(3600 + rng.below(3600)).to_string(),
                ]),
            }
        });
        let requests = requests.collect();
        user.ask(requests).await;
    }
}

/// Reads keys again although it has copies. Batches take tickets only while a client tracks, so it comes and goes.
pub(super) async fn track(mut user: User) {
    while user.goes_on(500).await {
        user.client = None;
        let opening = vec![
            request(["HELLO", "3"]),
            request(["CLIENT", "TRACKING", "ON"]),
        ];
        let (mut copies, mut is_connected) = (BTreeMap::new(), user.ask(opening).await.is_some());
        for _ in 0..30 {
            if !(is_connected && user.goes_on(10).await) {
                break;
            }
            is_connected = read_tracked(&mut user, &mut copies).await.is_some();
        }
        user.client = None;
    }
}

async fn read_tracked(user: &mut User, copies: &mut BTreeMap<Vec<u8>, Reply>) -> Option<()> {
    let keys: Vec<_> = (0..8).map(|_| key(&mut user.rng, TRACKED_KEYS)).collect();
    let reads = keys.iter().map(|key| request(["GET", key])).collect();
    let values = user.ask(reads).await?;
    for (at, (key, value)) in keys.into_iter().zip(values).enumerate() {
        invalidate(user, at, copies);
        if (copies.insert(key.clone().into(), value.clone())).is_some_and(|copy| copy != value) {
            user.play.accuse(
                "cache_is_invalidated",
                format!("{key} has changed unannounced"),
            );
        }
    }
    Some(())
}

/// Drops the copies that were invalidated right before the reply at this place of the last pipeline.
fn invalidate(user: &User, at: usize, copies: &mut BTreeMap<Vec<u8>, Reply>) {
    for (_, push) in user.pushes.iter().filter(|(before, _)| *before == at) {
        let Reply::Push(parts) = push else { continue };
        match parts.get(1).and_then(elements) {
            Some(keys) => copies.retain(|of, _| {
                keys.iter()
                    .all(|key| key.as_bytes().is_none_or(|key| key[..] != of[..]))
            }),
            None => copies.clear(),
        }
    }
}

/// Gives all twins a new value in one command.
pub(super) async fn write_twins(mut user: User) {
    while user.goes_on(10).await {
        let value = user.rng.next_u64().to_string();
        let pairs = (0..TWINS).flat_map(|at| [format!("twin:{at}"), value.clone()]);
        user.ask(vec![request(["MSET".to_owned()].into_iter().chain(pairs))])
            .await;
    }
}

/// Whoever reads the new value of one twin must have been told that its copies of the others are old.
pub(super) async fn track_twins(mut user: User) {
    // The first part of the work has times without tracking.
    crate::world::sleep(super::WORK / 3).await;
    let mut copies = BTreeMap::new();
    while user.goes_on(2).await {
        if user.client.is_none() {
            copies.clear();
            user.ask(vec![
                request(["HELLO", "3"]),
                request(["CLIENT", "TRACKING", "ON"]),
            ])
            .await;
            continue;
        }
        let keys: Vec<_> = (0..=user.rng.below(2))
            .map(|_| format!("twin:{}", user.rng.below(TWINS)))
            .collect();
        let values = user
            .ask(keys.iter().map(|key| request(["GET", key])).collect())
            .await;
        for (at, (key, value)) in keys.into_iter().zip(values.unwrap_or_default()).enumerate() {
            invalidate(&user, at, &mut copies);
            // A twin may have been evicted.
            if value.as_bytes().is_none() {
                continue;
            }
            if copies.values().any(|copy| *copy != value) {
                user.play.accuse(
                    "invalidations_precede_replies",
                    format!("{key} is {value:?} beside the copies {copies:?}"),
                );
            }
            copies.insert(key.into(), value);
        }
    }
}

pub(super) async fn load_libraries(mut user: User) {
    for version in 1.. {
        if !user.goes_on(400).await {
            return;
        }
        if user.ask(vec![library(version)]).await.is_some() {
            user.play.library.set(version);
        }
    }
}

pub(super) async fn call_functions(mut user: User) {
    while user.goes_on(50).await {
        let loaded = user.play.library.get();
        let call = request(["FCALL", "version", "1", &key(&mut user.rng, KEYS)]);
        if let Some(replies) = user.ask(vec![call]).await
            && number(&replies[0]) < Some(loaded)
        {
            let what = format!("{:?} ran after version {loaded} was loaded", replies[0]);
            user.play.accuse("newest_function_runs", what);
        }
    }
}

pub(super) async fn audit(user: &mut User, lasting: Vec<String>) {
    let count = request(std::iter::once("EXISTS".to_owned()).chain(lasting));
    let replies = user.insist(vec![count, request(["INFO", "memory"])]).await;
    if user.play.is_volatile() && number(&replies[0]) != Some(LASTING_KEYS as i64) {
        let what = format!("{:?} of {LASTING_KEYS} are left", replies[0]);
        user.play.accuse("lasting_keys_stay", what);
    }
    let info = replies[1]
        .as_bytes()
        .map(|bytes| String::from_utf8_lossy(bytes));
    let info = info.unwrap_or_default();
    let bytes = (info.lines()).find_map(|line| {
        line.strip_prefix("used_memory_dataset:")?
            .parse::<u64>()
            .ok()
    });
    if bytes.is_none_or(|bytes| bytes > MAXMEMORY_BYTES) {
        user.play.accuse(
            "memory_is_bounded",
            format!("the keys take {bytes:?} bytes"),
        );
    }
}
