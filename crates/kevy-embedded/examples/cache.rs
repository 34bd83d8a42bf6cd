//! A cache of bounded size, shared by threads: `cargo run --release -p kevy-embedded --example cache`.

use kevy_embedded::{Config, EvictionPolicy, KevyResult, Store};
use std::thread;
use std::time::Duration;

const THREADS: u64 = 4;
const LOOKUPS: u64 = 50_000;

/// The expensive computation that the cache avoids.
fn compute(number: u64) -> Vec<u8> {
    number.to_string().repeat(100).into_bytes()
}

fn look_up(cache: &Store, number: u64) -> KevyResult<Vec<u8>> {
    let key = number.to_be_bytes();
    if let Some(value) = cache.get(&key)? {
        return Ok(value);
    }
    let value = compute(number);
    cache.set_with_ttl(&key, &value, Duration::from_mins(1))?;
    Ok(value)
}

fn main() -> KevyResult<()> {
    let config = Config::default()
        .with_max_memory(4 << 20)
        .with_eviction(EvictionPolicy::AllKeysLru);
    let cache = Store::open(config)?;
    let threads = (0..THREADS).map(|seed| {
        let cache = cache.clone();
        thread::spawn(move || -> KevyResult<()> {
            let mut rng = fastrand::Rng::with_seed(seed);
            for _ in 0..LOOKUPS {
                // Small numbers are asked for more often.
                let number = rng.u64(..20_000).min(rng.u64(..20_000));
                look_up(&cache, number)?;
            }
            Ok(())
        })
    });
    for thread in threads.collect::<Vec<_>>() {
        if let Ok(result) = thread.join() {
            result?;
        }
    }
    let info = cache.info();
    println!(
        "{} hits, {} misses, {} keys of {} KiB, {} evicted",
        info.hits,
        info.misses,
        info.keys,
        info.used_memory_bytes >> 10,
        info.evicted_keys
    );
    Ok(())
}
