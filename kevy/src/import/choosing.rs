//! Chooses the data to load at startup, if the directory has several of: kevy's log, an RDB file saved by kevy, and Redis's files.

use super::at_start::{Preload, last_change, load, load_redis_files};
use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::startup::StartError;
use crate::startup::server_directory::ServerDirectory;
use futures_lite::future::block_on;
use kevy_config::Settings;
use kevy_engine::number::parse_i64;
use kevy_engine::rdb::file::{FileReader, Item, Step};
use kevy_engine::value::EncodingLimits;
use kevy_log::fs::FileDisk;
use kevy_log::{CHECKPOINT_FILE, LAYOUT_FILE, Opener, is_shard_file, load_with_libraries};
use kevy_node::durability::SWITCHED_FILE;
use kevy_node::host::{Clock, Entropy};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How much of an RDB file is read to find its `kevy-ver` and `ctime` fields, which show whether and when kevy wrote it.
const HEAD_BYTES: u64 = 256;

/// With the log on, imports RDB or AOF files if the directory has no kevy data. With the log off, returns the data to start with.
pub(crate) fn load_at_start(
    settings: &Settings,
    directory: &ServerDirectory,
) -> Result<Vec<Preload>, StartError> {
    let path = Path::new(&settings.server.dir);
    let refusal = |error: String| StartError::Data {
        directory: path.to_owned(),
        error,
    };
    if settings.persistence.aof || !path.join(LAYOUT_FILE).exists() {
        let preload = load_redis_files(settings, &by_precedence(path, settings).map_err(refusal)?)?;
        return Ok(Vec::from_iter(preload));
    }
    let dump = path.join(&settings.persistence.dbfilename);
    if last_change(&dump) > last_change_of_log(path) {
        tracing::warn!("Not loading the log: {} is newer", dump.display());
        let preload = load(settings, dump).map_err(|error| refusal(error.to_string()))?;
        return Ok(Vec::from_iter(preload));
    }
    if settings.persistence.save.is_empty() && !path.join(SWITCHED_FILE).exists() {
        tracing::warn!(
            "Starting empty: {} holds a log, but this server has neither the log nor save points. To load it, start with --appendonly yes",
            path.display()
        );
        return Ok(Vec::new());
    }
    directory.lock()?;
    tracing::info!("Loading the log, which has the newest data; the first save takes its place");
    let opener = Opener {
        run: HostEntropy.next_u64(),
        seed: HostEntropy.next_u64(),
        now: HostClock::start().now(),
    };
    let (keyspaces, mut libraries) =
        block_on(load_with_libraries(&mut FileDisk::new(path), &opener))
            .map_err(|fault| refusal(fault.to_string()))?;
    // The log's keys are now in memory, so allow the next RDB save to delete the log. The exception is a log that the
    // `kevy.checkpoint` of an interrupted resync refers to: the save then moves both to a subdirectory.
    if !path
        .join(CHECKPOINT_FILE)
        .metadata()
        .is_ok_and(|file| file.len() > 0)
    {
        directory.note_log_loaded();
    }
    let preload = |keyspace| Preload::new(keyspace, std::mem::take(&mut libraries));
    Ok(keyspaces.into_iter().map(preload).collect())
}

/// Orders the candidate files by precedence. Redis prefers the AOF, but kevy does not update it, so a newer RDB saved by kevy wins.
fn by_precedence(directory: &Path, settings: &Settings) -> Result<Vec<String>, String> {
    let (mut names, dump) = (
        settings.persistence.redis_files.clone(),
        directory.join(&settings.persistence.dbfilename),
    );
    let others = names
        .iter()
        .filter(|name| **name != settings.persistence.dbfilename);
    let newest = others
        .map(|name| (last_change(&directory.join(name)), name))
        .max();
    let (changed, other) = newest.map_or((None, ""), |(changed, name)| (changed, name.as_str()));
    let Some(saved) = saved_by_kevy(&dump).filter(|_| changed <= last_change(&dump)) else {
        return Ok(names);
    };
    // The Redis file was modified after the save time stored inside kevy's RDB file, although the RDB file has the later
    // modification time. Copying the directory can cause that, so refuse to guess which data is newer.
    if changed > Some(saved) && !directory.join(LAYOUT_FILE).exists() {
        return Err(format!(
            "it is not clear whether {} or {other} has the newer data: move the older one away",
            settings.persistence.dbfilename
        ));
    }
    names.retain(|name| *name != settings.persistence.dbfilename);
    names.insert(0, settings.persistence.dbfilename.clone());
    Ok(names)
}

/// The `ctime` of an RDB file, rounded up to the next second, or `None` if kevy did not write the file.
fn saved_by_kevy(dump: &Path) -> Option<SystemTime> {
    let mut start = Vec::new();
    File::open(dump)
        .ok()?
        .take(HEAD_BYTES)
        .read_to_end(&mut start)
        .ok()?;
    let (mut reader, mut is_own) = (FileReader::new(EncodingLimits::default()), false);
    reader.push(&start);
    while let Ok(Step::Item(item)) = reader.next() {
        if let Item::Aux { name, value } = item {
            is_own |= *name == *b"kevy-ver";
            if is_own && *name == *b"ctime" {
                let seconds = u64::try_from(parse_i64(&value)?).ok()?;
                return UNIX_EPOCH.checked_add(Duration::from_secs(seconds + 1));
            }
        }
    }
    None
}

fn last_change_of_log(directory: &Path) -> Option<SystemTime> {
    let entries = directory.read_dir().ok()?.flatten();
    let of_log = entries.filter(|entry| {
        let name = entry.file_name();
        name == LAYOUT_FILE || is_shard_file(&name.to_string_lossy())
    });
    of_log.filter_map(|entry| last_change(&entry.path())).max()
}
