//! A store that acts as a primary: `cargo run -p kevy-embedded --example primary_writer -- [address]`. The
//! default address is 127.0.0.1:6105.
//!
//! It writes for a few seconds, while another thread reads the replication stream. Other replicas can connect meanwhile: the `replica`
//! example with this address, or a server with `[replication] role = "replica"` and `upstream = "127.0.0.1:6105"`.

use kevy_embedded::{Config, KevyError, KevyResult, Store};
use kevy_proto::log::Entry;
use kevy_replicate::{ReplicaClient, ReplicaError, ReplicaEvent};
use std::thread;
use std::time::Duration;

const INVOICES: u32 = 100;

/// Prints the entries of the replication stream until the primary closes it.
fn pull(address: &str) -> Result<(), ReplicaError> {
    let mut client = ReplicaClient::connect(address, "example-reader", 0)?;
    while let Some(event) = client.next_event() {
        match event {
            Ok(ReplicaEvent::Frame(frame)) => {
                if let Ok(Entry::Effects(requests)) = frame.entry() {
                    println!("entry {}: {} requests", frame.offset, requests.len());
                }
            }
            Ok(
                ReplicaEvent::SnapshotBegin { .. }
                | ReplicaEvent::SnapshotChunk(_)
                | ReplicaEvent::SnapshotEnd { .. }
                | ReplicaEvent::Ping { .. },
            ) => {}
            Err(ReplicaError::Truncated) => break,
            Err(error) => return Err(error),
        }
    }
    println!("the writer has ended");
    Ok(())
}

fn write(writer: &Store) -> KevyResult<()> {
    for number in 0..INVOICES {
        let key = format!("app:billing:invoice:{number}");
        // A transaction is replicated as one entry, even if its keys are on several shards.
        writer.atomic(|tx| {
            tx.set(key.as_bytes(), b"...")?;
            tx.incr(b"app:billing:invoices")
        })?;
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn main() -> KevyResult<()> {
    let address = std::env::args().nth(1);
    let address = address.as_deref().unwrap_or("127.0.0.1:6105");
    let writer = Store::open(Config::default().with_embed_writer(address))?;
    let address = writer.embed_writer_addr().ok_or(KevyError::Closed)?;
    let reader = thread::spawn(move || pull(&address.to_string()));
    write(&writer)?;
    println!("{:#?}", writer.info().writer);
    drop(writer);
    if let Ok(Err(error)) = reader.join() {
        println!("the reader: {error}");
    }
    Ok(())
}
