//! Which data a start loads, if the directory has several kinds: kevy's log, the RDB file that it saves, Redis's files.

use super::at_start::{Preload, last_change, load, load_redis_files};
use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::startup::StartError;
use crate::startup::server_directory::ServerDirectory;
use futures_lite::future::block_on;
use kevy_log::fs::FileDisk;
use kevy_log::{CHECKPOINT_FILE, LAYOUT_FILE, Opener, is_shard_file, load_with_libraries};
use kevy_node::durability::SWITCHED_FILE;
use kevy_node::host::{Clock, Entropy};
use kevy_node::settings::{Settings, Startup};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::SystemTime;

/// What follows the 9 bytes of an RDB file's header if kevy has written it.
const OWN_ORIGIN: &[u8] = b"\xfa\x08kevy-ver";

/// With a log, makes the directory's data of the files that count, if it has none. Without one, returns what the server begins with.
pub(crate) fn load_at_start(
    settings: &Settings,
    startup: &Startup,
    directory: &ServerDirectory,
) -> Result<Vec<Preload>, StartError> {
    let path = Path::new(&settings.server.dir);
    if settings.persistence.aof || !path.join(LAYOUT_FILE).exists() {
        let preload = load_redis_files(settings, &by_precedence(path, startup))?;
        return Ok(Vec::from_iter(preload));
    }
    let refusal = |error: String| StartError::Data {
        directory: path.to_owned(),
        error,
    };
    let dump = path.join(&startup.dbfilename);
    if last_change(&dump) > last_change_of_log(path) {
        tracing::warn!("Not loading the log: {} is newer", dump.display());
        let preload = load(settings, dump).map_err(|error| refusal(error.to_string()))?;
        return Ok(Vec::from_iter(preload));
    }
    if settings.persistence.save.is_empty() && !path.join(SWITCHED_FILE).exists() {
        return Ok(Vec::new());
    }
    directory.lock()?;
    tracing::info!("Loading the log, which has the newest data; the first save takes its place");
    let opener = Opener {
        shards: settings.server.threads,
        run: HostEntropy.next_u64(),
        seed: HostEntropy.next_u64(),
        now: HostClock::start().now(),
    };
    let (keyspaces, mut libraries) =
        block_on(load_with_libraries(&mut FileDisk::new(path), &opener))
            .map_err(|fault| refusal(fault.to_string()))?;
    // A checkpoint names files of this log, so it has to be moved away together with them.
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

/// Redis prefers its append-only files. But kevy does not keep those up, so a file that it has saved since comes first.
fn by_precedence(directory: &Path, startup: &Startup) -> Vec<String> {
    let mut names = startup.redis_files.clone();
    let saved = last_change(&directory.join(&startup.dbfilename));
    let is_newest = names
        .iter()
        .all(|name| last_change(&directory.join(name)) <= saved);
    if is_newest && is_own(&directory.join(&startup.dbfilename)) {
        names.retain(|name| *name != startup.dbfilename);
        names.insert(0, startup.dbfilename.clone());
    }
    names
}

fn is_own(dump: &Path) -> bool {
    let mut start = [0; 9 + OWN_ORIGIN.len()];
    let read = File::open(dump).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start.ends_with(OWN_ORIGIN)
}

fn last_change_of_log(directory: &Path) -> Option<SystemTime> {
    let entries = directory.read_dir().ok()?.flatten();
    let of_log = entries.filter(|entry| {
        let name = entry.file_name();
        name == LAYOUT_FILE || is_shard_file(&name.to_string_lossy())
    });
    of_log.filter_map(|entry| last_change(&entry.path())).max()
}
