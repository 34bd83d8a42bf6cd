//! This test has its own process, because it changes the working directory.

use kevy_embedded::{Config, KevyResult, Store};

#[test]
fn a_relative_path_is_resolved_at_open() -> KevyResult<()> {
    let (first, second) = (tempfile::tempdir()?, tempfile::tempdir()?);
    std::env::set_current_dir(&first)?;
    let store = Store::open(Config::default().with_persist("new/data"))?;
    std::env::set_current_dir(&second)?;
    store.set(b"k", b"v")?;
    store.save_snapshot()?;
    drop(store);
    assert_eq!(std::fs::read_dir(&second)?.count(), 0);
    let store = Store::open(Config::default().with_persist(first.path().join("new/data")))?;
    assert_eq!(store.get(b"k")?.as_deref(), Some(&b"v"[..]));
    Ok(())
}
