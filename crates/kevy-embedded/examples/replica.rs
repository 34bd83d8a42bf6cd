//! An in-process replica of a server: `cargo run -p kevy-embedded --example replica -- 127.0.0.1:16004 [key]`. The port
//! is the `listen_port_base` of a server with `[replication] role = "primary"`.

use kevy_embedded::{KevyResult, Store};
use std::time::Duration;

fn main() -> KevyResult<()> {
    let mut words = std::env::args().skip(1);
    let Some(upstream) = words.next() else {
        println!("Say where: replica <host:port> [key]");
        return Ok(());
    };
    let store = Store::open_replica(&upstream)?;
    if !store.wait_for_sync(Duration::from_secs(10)) {
        println!("It does not come: {:?}", store.info().replica);
        return Ok(());
    }
    println!("{} keys are here", store.dbsize()?);
    if let Some(key) = words.next() {
        let value = store.get(key.as_bytes())?;
        println!("{key}: {:?}", value.as_deref().map(String::from_utf8_lossy));
    }
    match store.set(b"k", b"v") {
        Ok(()) => println!("a replica has taken a write"),
        Err(error) => println!("a write here: {error}"),
    }
    Ok(())
}
