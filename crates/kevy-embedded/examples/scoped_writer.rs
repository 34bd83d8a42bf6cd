//! Two programs that each write their own key prefix: `cargo run -p kevy-embedded --example scoped_writer`.
//!
//! Two stores in one process stand in for the programs. A write to the other store's prefix fails with that
//! store's address. To read the other store's keys, a program opens a replica of it.

use kevy_embedded::{Config, KevyError, KevyResult, Store};
use std::time::Duration;

/// Both programs use the same settings. Each address is where that program would accept write requests.
const PEERS: &str = "billing@127.0.0.1:7001, auth@127.0.0.1:7002";
const SCOPES: &str = "app:billing:=billing, app:auth:=auth";

fn open(node_id: &str) -> KevyResult<Store> {
    let config = Config::default()
        .with_node_id(node_id)
        .with_peers(PEERS)
        .with_scopes(SCOPES)
        .with_embed_writer("127.0.0.1:0");
    Store::open(config)
}

fn main() -> KevyResult<()> {
    let billing = open("billing")?;
    let auth = open("auth")?;
    billing.set(b"app:billing:invoice:42", b"17.50")?;
    auth.set(b"app:auth:session:7", b"alice")?;

    match billing.set(b"app:auth:session:7", b"mallory") {
        Err(KevyError::Misdirected { writer }) => println!("sessions are written at {writer}"),
        other => println!("a foreign key: {other:?}"),
    }
    let both = billing.atomic(|tx| {
        tx.incr(b"app:billing:invoices")?;
        tx.del(&[b"app:auth:session:7"])
    });
    if let Err(refused) = both {
        let invoices = billing.get(b"app:billing:invoices")?;
        println!("a transaction over both: {refused}; invoices counted: {invoices:?}");
    }

    let upstream = auth.embed_writer_addr().ok_or(KevyError::Closed)?;
    let sessions = Store::open_replica(&upstream.to_string())?;
    sessions.wait_for_sync(Duration::from_secs(10));
    let user = sessions.get(b"app:auth:session:7")?;
    let user = user.as_deref().map(String::from_utf8_lossy);
    println!("session 7 belongs to {user:?}");
    Ok(())
}
