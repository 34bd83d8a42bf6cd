//! A server that starts in a directory without kevy data loads the files of Redis that are there. They are only read.

use super::Import;
use super::preload::{Preload, limit_for_loading};
use super::source::Source;
use super::target::{self, Contents};
use crate::glommio_host::entropy::HostEntropy;
use crate::startup::StartError;
use crate::startup::data_directory::file_names;
use crate::transfer::TransferError;
use kevy_config::Settings;
use kevy_elect::Memory;
use kevy_log::LAYOUT_FILE;
use kevy_log::at_once;
use kevy_log::fs::FileDisk;
use kevy_node::election::read_ballot;
use kevy_node::host::Entropy;
use kevy_proto::election::BALLOT_FILE;
use kevy_proto::group::GROUP_FILE;
use kevy_proto::replication::{Epoch, History, HistoryId, Position};
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Loads the first existing Redis file in `names`, unless the directory already has kevy data. With the log on, the keys are written to
/// the directory, which must be locked. With the log off, they are returned.
pub(super) fn load_redis_files(
    settings: &Settings,
    names: &[String],
) -> Result<Option<Preload>, StartError> {
    let (directory, has_log) = (Path::new(&settings.server.dir), settings.persistence.aof);
    let refusal = |error| StartError::Data {
        directory: directory.to_owned(),
        error,
    };
    let mut found = names
        .iter()
        .map(|name| directory.join(name))
        .filter(|path| is_there(path));
    let source = found.next();
    if !has_log && source.is_none() {
        return Ok(None);
    }
    let source = match (Contents::of(directory)?, source) {
        (Contents::Data, Some(source)) if has_log && is_new_to_group(settings, directory) => {
            return Err(refusal(format!(
                "{} was not loaded at this member's first start, and the directory has kevy's files now. Put the file into an empty directory to start the group from it, or move it away",
                source.display()
            )));
        }
        (Contents::Data, _) if has_log => {
            warn_of_newer_files(directory, names);
            target::remove_marker(directory);
            return Ok(None);
        }
        (Contents::Interrupted, None) if has_log => {
            return Err(refusal("an import into it was interrupted, or the switch to a log: run `kevy import` again, or use an empty directory".into()));
        }
        (Contents::Data, _) | (_, None) => return Ok(None),
        (Contents::Orphans, Some(source)) => {
            return Err(refusal(format!(
                "it holds log or snapshot files but no kevy.layout: restore that from a backup, or remove them to load {}",
                source.display()
            )));
        }
        (Contents::NoData | Contents::Interrupted, Some(source)) => source,
    };
    // A member with election state must not import, or the group would mistake the file's keys for data that the member has acknowledged.
    let mut state = [BALLOT_FILE, SCOPE_MEMORY_FILE].into_iter();
    if settings.cluster.peers.is_some()
        && let Some(state) = state.find(|name| directory.join(name).exists())
    {
        return Err(refusal(format!(
            "{} cannot be loaded, because {state} shows that this member has run before. Use an empty directory to start a new group from the file, or move the file away to resync from this group",
            source.display()
        )));
    }
    for other in found {
        tracing::warn!(
            "Not loading {}: {} takes precedence",
            other.display(),
            source.display()
        );
    }
    load(settings, source.clone()).map_err(|error| {
        refusal(format!(
            "{error}. Nothing was loaded: run `kevy import {} --dir {}` with the flags that it needs, or move the file away to start empty",
            source.display(),
            directory.display()
        ))
    })
}

/// Whether this is a group member that has neither joined its group nor imported anything, which would have left a snapshot.
fn is_new_to_group(settings: &Settings, directory: &Path) -> bool {
    let marks = [GROUP_FILE, SCOPE_MEMORY_FILE];
    let is_mark = |name: &String| name.ends_with(".snapshot") || marks.contains(&name.as_str());
    settings.cluster.peers.is_some()
        && file_names(directory).is_ok_and(|names| !names.iter().any(is_mark))
        && match at_once(read_ballot(&mut FileDisk::new(directory))) {
            Ok(Memory::Ballot(ballot)) => ballot.epoch == Epoch(0),
            Ok(Memory::Lost) => true,
            Err(_) => false,
        }
}

/// Warns about Redis files that are newer than kevy's data, as when Redis has run here again after a trial of kevy.
fn warn_of_newer_files(directory: &Path, names: &[String]) {
    let layout = last_change(&directory.join(LAYOUT_FILE));
    for path in names.iter().map(|name| directory.join(name)) {
        if layout.is_some() && last_change(&path) > layout {
            tracing::warn!(
                "Not loading {}, although it was written after kevy's data was created here. To start from it, use an empty directory",
                path.display()
            );
        }
    }
}

/// The modification time of a file, or of the newest file in a directory.
pub(super) fn last_change(path: &Path) -> Option<SystemTime> {
    match path.read_dir() {
        Ok(entries) => entries
            .filter_map(|entry| entry.ok()?.metadata().ok()?.modified().ok())
            .max(),
        Err(_) => path.metadata().ok()?.modified().ok(),
    }
}

/// Whether `path` exists and is not an empty directory.
fn is_there(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => path.exists(),
    }
}

/// Builds the replication position of imported data. The first history id is a hash of the files, so a new group can tell that its members
/// loaded the same data. The second is random and forces a full sync, because keys may expire between the members' starts.
fn first_position(source: &Source) -> Result<Position, TransferError> {
    let mut history = History::begin(HistoryId(source.fingerprint()?.into()), Epoch(0), 1);
    let own = u128::from(HostEntropy.next_u64()) << 64 | u128::from(HostEntropy.next_u64());
    history.fork(HistoryId(own), Epoch(0), 1);
    Ok(Position { history, offset: 1 })
}

pub(super) fn load(settings: &Settings, source: PathBuf) -> Result<Option<Preload>, TransferError> {
    tracing::info!("Loading {}", source.display());
    let import = Import {
        bloom: settings.bloom,
        limit_bytes: limit_for_loading(settings),
        refuses_truncated: !settings.persistence.aof_load_truncated,
        source,
        dir: PathBuf::from(&settings.server.dir),
        database: None,
        skip_unsupported: false,
        aof_load_corrupt_tail_max_size: settings.persistence.aof_load_corrupt_tail_max_size,
    };
    let source = Source::find(&import.source)?;
    let (report, preload) = if settings.persistence.aof {
        let is_copied = settings.replicates() && !settings.has_scopes();
        let position = is_copied.then(|| first_position(&source)).transpose()?;
        (import.write(&source, position.as_ref())?, None)
    } else {
        let opener = Import::opener();
        let loaded = import.read(&source, &opener, None)?;
        let preload = Preload::new(loaded.keyspace, loaded.libraries);
        (
            loaded.report,
            Some(preload.with_spill(loaded.spill, opener.now)),
        )
    };
    for line in report.to_string().lines() {
        tracing::info!("{}: {line}", import.source.display());
    }
    Ok(preload)
}
