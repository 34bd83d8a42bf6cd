//! Tests that one pass over a log finds what a survey and a second pass find.

use super::durable::{NOW, close, drain, for_each_damage, running};
use crate::memory_disk::MemoryDisk;
use crate::{DirectoryFault, Journal, JournalConfig, LoadReason, Loader, at_once, run_pass};
use kevy_engine::Keyspace;
use kevy_proto::log::{EntryFault, push_skipped};
use kevy_proto::time::Now;

/// Loads the log, and describes all that a start learns from it.
fn load(disk: &mut MemoryDisk, loader: &mut Loader) -> Result<String, DirectoryFault> {
    let mut keyspace = Keyspace::new(1);
    let target = Some((&mut keyspace, Now::default()));
    at_once(run_pass(disk, loader, u64::MAX, target, |_, _| {}))?;
    let rewrite = loader.take_rewrite();
    let end = (loader.end(), loader.torn_tail(), loader.is_closed());
    Ok(format!("{} keys, {end:?}, {rewrite:?}", keyspace.len()))
}

fn load_after_survey(
    disk: &mut MemoryDisk,
    config: &JournalConfig,
) -> Result<String, DirectoryFault> {
    let mut loader = Loader::surveying(config.files, config.manifest);
    at_once(run_pass(disk, &mut loader, u64::MAX, None, |_, _| {}))?;
    loader.recover(&[loader.survey().clone()]);
    let found = load(disk, &mut loader)?;
    assert_eq!(loader.is_closed(), loader.survey().is_closed());
    Ok(found)
}

fn loader_of(journal: &Journal) -> Loader {
    Loader::new(journal.config().files, journal.config().manifest)
}

#[test]
fn one_pass_agrees_with_two_on_any_damage() {
    for is_closed in [false, true] {
        let (mut journal, mut disk) = running();
        if is_closed {
            close(&mut journal, &mut disk);
        }
        for_each_damage(&disk, |mut disk, damage| {
            let expected = load_after_survey(&mut disk, journal.config());
            assert_eq!(
                load(&mut disk, &mut loader_of(&journal)),
                expected,
                "{damage}"
            );
        });
    }
}

#[test]
fn a_start_reads_each_byte_once() {
    let (journal, mut disk) = running();
    let mut loader = loader_of(&journal);
    assert!(load(&mut disk, &mut loader).unwrap().starts_with("3 keys"));
    let names = journal.config().files.named_by(&journal.config().manifest);
    let data = names.iter().filter_map(|name| disk.files.get(name));
    let data = data.filter(|bytes| bytes.starts_with(b"KEVY"));
    assert_eq!(
        loader.read_bytes(),
        data.map(|bytes| bytes.len() as u64).sum::<u64>()
    );
}

#[test]
fn a_rollback_in_the_only_log_is_refused() {
    let (mut journal, mut disk) = running();
    journal.append(NOW, 1, |out| push_skipped(out, 0));
    drain(&mut journal, &mut disk);
    let Err(DirectoryFault::Load(fault)) = load(&mut disk, &mut loader_of(&journal)) else {
        panic!("the cancelled entries were loaded");
    };
    assert_eq!(fault.reason, LoadReason::Entry(EntryFault::Malformed));
}
