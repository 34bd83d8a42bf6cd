//! A persistent store: `cargo run -p kevy-embedded --example embedded -- [directory]`. A server can open the same directory.

use kevy_embedded::{Config, KevyError, KevyResult, Store};

fn main() -> KevyResult<()> {
    let directory = std::env::args().nth(1);
    let config = match &directory {
        Some(directory) => Config::default().with_persist(directory),
        None => Config::default(),
    };
    let store = Store::open(config)?;
    println!("{} keys were there", store.open_report().keys);

    let runs = store.incr(b"runs")?;
    store.rpush(b"log", &[format!("run {runs}").as_bytes()])?;
    let earned = store.atomic(|tx| {
        tx.incr_by(b"account:bank", -10)?;
        if tx.incr_by(b"account:you", 10)? > 1000 {
            return Err(KevyError::Aborted("that is enough".to_owned()));
        }
        tx.xadd(b"history", &[(b"amount", b"10")])
    });
    match earned {
        Ok(entry) => println!("run {runs} is entry {entry} of the history"),
        Err(error) => println!("run {runs}: {error}"),
    }
    for entry in store.xrevrange(b"history", "+", "-", Some(3))? {
        println!("{}: {} fields", entry.id, entry.fields.len());
    }
    println!("{:#?}", store.info());
    Ok(())
}
