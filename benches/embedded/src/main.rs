//! kevy-embedded beside what a Rust program would otherwise keep its data in, all measured in one run on one machine:
//!
//! ```sh
//! cargo run --release --locked --manifest-path benches/embedded/Cargo.toml
//! ```
//!
//! Rounds are interleaved: each of them has a short slice for every store, so that whatever else the machine does meets all of them. What
//! is told is the median over all rounds, and how it compares with kevy's. Needs a `redis-server` on the path.
//!
//! With the argument `costs`, it measures the CPU time of every command instead. A further argument selects the rows that contain it.

#![forbid(unsafe_code)]

mod costs;
mod measure;
#[expect(
    dead_code,
    reason = "only perfgate checks that every command has a row"
)]
#[path = "../../src/costs/rows.rs"]
mod rows;
mod stores;

use measure::{KEYS, Workload, compare};
use std::error::Error;
use stores::{Bounded, Durability, Store};

type Stores = Vec<(&'static str, Box<dyn Store>)>;

/// Everything is kept, in memory.
fn in_memory() -> Result<Stores, Box<dyn Error>> {
    Ok(vec![
        ("kevy-embedded", Box::new(stores::Kevy::in_memory()?)),
        ("DashMap", Box::new(stores::Map::default())),
        ("redis-server", Box::new(stores::Redis::in_memory()?)),
    ])
}

/// Room for half of the keys: what was used long ago goes.
fn caches() -> Result<Stores, Box<dyn Error>> {
    let room = Bounded { keys: KEYS / 2 };
    Ok(vec![
        ("kevy-embedded", Box::new(stores::Kevy::cache(room)?)),
        ("moka", Box::new(stores::Moka::new(room))),
    ])
}

/// On the disk.
fn on_disk(durability: Durability) -> Result<Stores, Box<dyn Error>> {
    Ok(vec![
        (
            "kevy-embedded",
            Box::new(stores::Kevy::on_disk(durability)?),
        ),
        ("fjall", Box::new(stores::Fjall::open(durability)?)),
        ("redb", Box::new(stores::Redb::open(durability)?)),
        (
            "redis-server",
            Box::new(stores::Redis::on_disk(durability)?),
        ),
    ])
}

fn load_average() -> String {
    std::fs::read_to_string("/proc/loadavg").unwrap_or_default()
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    match arguments.next().as_deref() {
        Some("costs") => return costs::compare(&arguments.next().unwrap_or_default()),
        Some(other) => return Err(format!("unknown argument {other}; try costs").into()),
        None => {}
    }
    let cores = std::thread::available_parallelism()?;
    println!("{cores} cores, load average before: {}", load_average());
    compare("In memory", in_memory()?, Workload::Both);
    compare(
        "A cache with room for half of the keys",
        caches()?,
        Workload::Both,
    );
    let within = on_disk(Durability::WithinASecond)?;
    compare("On disk, durable within a second", within, Workload::Both);
    let at_once = on_disk(Durability::BeforeReturning)?;
    compare(
        "On disk, durable before the call returns",
        at_once,
        Workload::Sets,
    );
    println!("load average after: {}", load_average());
    Ok(())
}
