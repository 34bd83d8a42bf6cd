//! Merges the per-shard logs of a data directory into one.
//!
//! A new generation of files is written beside the current one, and replacing `kevy.layout` commits it. After a crash before the commit,
//! startup removes the new files. After a later crash, it renames the old files to `*.premigration.*`.

mod position;
#[cfg(test)]
mod tests;

use crate::directory::{DirectoryFault, Loaded, Opener, clean, load, replace, set_aside};
use crate::manifest::{Files, LAYOUT_FILE, Layout, Manifest};
use crate::texts::read_layout;
use crate::{DirectoryWriter, Disk, Loader, run_pass};
use kevy_engine::Keyspace;

/// After this many keys, read or written, the progress is logged.
const KEYS_PER_REPORT: usize = 250_000;

/// Rewrites the data in the files of `old` as a new set of files, with one log.
pub(crate) async fn convert(
    disk: &mut impl Disk,
    old: Layout,
    opener: &Opener,
) -> Result<Layout, DirectoryFault> {
    let layout = Layout {
        generation: old.generation + 1,
        shards: 1,
    };
    tracing::warn!(
        "Converting the data directory from {} logs to one log; the old files are kept as *.premigration.*",
        old.shards
    );
    let mut reported = None;
    let report = |shard: usize, keys: usize| {
        let step = Some((shard, keys / KEYS_PER_REPORT));
        if std::mem::replace(&mut reported, step) != step {
            let (shard, count) = (shard + 1, old.shards);
            tracing::info!("Converting: reading log {shard} of {count}, {keys} of its keys so far");
        }
    };
    let loaded = load(disk, old, (opener, None), report).await?;
    let keys = match write(disk, layout, loaded, opener).await {
        Ok(keys) => keys,
        Err(fault) => return Err(give_up(disk, old, fault).await),
    };
    // Keep a copy of the old `kevy.layout`, which an earlier release needs to open the old files. The converted data does not depend on
    // it.
    let name = format!("{LAYOUT_FILE}.premigration.{}", opener.now.unix.0);
    if let Err(fault) = replace(disk, &name, old.to_string()).await {
        tracing::warn!("Cannot keep a copy of the old layout: {fault}");
    }
    set_aside(disk, layout, opener.now).await?;
    tracing::info!("Converted {keys} keys to one log");
    Ok(layout)
}

/// Compares the logs of a directory that has several, and returns loaders that leave out the transactions which any of them lacks.
/// `end_of` gives the length up to which each log's last file is read.
pub(crate) async fn survey_logs(
    disk: &mut impl Disk,
    files: Files,
    manifests: &[Manifest],
    end_of: impl Fn(usize) -> u64,
) -> Result<Vec<Loader>, DirectoryFault> {
    let mut loaders = Vec::new();
    for (index, manifest) in manifests.iter().enumerate() {
        let mut loader = Loader::surveying(files, *manifest);
        run_pass(disk, &mut loader, end_of(index), None, |_, _| {}).await?;
        loaders.push(loader);
    }
    let surveys: Vec<_> = loaders
        .iter()
        .map(|loader| loader.survey().clone())
        .collect();
    for loader in &mut loaders {
        loader.recover(&surveys);
    }
    Ok(loaders)
}

/// Writes the files of `layout` and commits them by replacing `kevy.layout`. Returns the number of keys.
async fn write(
    disk: &mut impl Disk,
    layout: Layout,
    loaded: Loaded,
    opener: &Opener,
) -> Result<usize, DirectoryFault> {
    let position = position::merge(&loaded.positions);
    // The new files get their own run id (the id of one server start). With this process's id, a later crash could be mistaken for the
    // clean shutdown that the converted files record.
    let run = !opener.run;
    let mut writer =
        DirectoryWriter::with_layout(layout, &loaded.libraries, run, position.as_ref());
    writer.is_closed = loaded.is_closed;
    if let Some(first) = loaded.keyspaces.first().filter(|first| first.has_indexes()) {
        writer.put_libraries(&first.index_definitions());
    }
    let total: usize = loaded.keyspaces.iter().map(Keyspace::len).sum();
    let mut written = 0;
    for mut keyspace in loaded.keyspaces {
        for (database, key) in keyspace.keys_where(|_, _| true) {
            keyspace.select(database);
            if let Some(entry) = keyspace.take_with_access(&key, opener.now.unix) {
                writer.put(disk, &entry).await?;
                written += 1;
                if written % KEYS_PER_REPORT == 0 {
                    let percent = written * 100 / total;
                    tracing::info!("Converting: wrote {written} of {total} keys ({percent}%)");
                }
            }
        }
    }
    writer.finish(disk).await?;
    Ok(written)
}

/// Removes the new files after `fault`, so that they do not keep the disk full. Returns the error to show the operator.
async fn give_up(disk: &mut impl Disk, old: Layout, mut fault: DirectoryFault) -> DirectoryFault {
    // Replacing `kevy.layout` may have succeeded despite the error. The new files are then the live ones, and must stay.
    if read_layout(disk).await != Ok(Some(old)) {
        return fault;
    }
    // Ignore errors, because the next startup also removes the files of an unfinished conversion.
    let _ = clean(disk, old).await;
    if let DirectoryFault::Disk(_, cause) = &mut fault
        && cause.is_lack_of_room()
    {
        cause.message += if cause.kind == std::io::ErrorKind::FileTooLarge {
            ". Converting the data directory puts all keys into one file. \
             The old files are unchanged: raise the limit on the size of files (ulimit -f) and start again"
        } else {
            ". Converting the data directory needs room for a second copy of the data. \
             The old files are unchanged: make room and start again"
        };
    }
    fault
}
