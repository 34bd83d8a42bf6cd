//! A server that starts in a directory without kevy data loads the files of Redis that are there. They are only read.

use super::Import;
use super::loader::Loaded;
use super::placing::drain;
use super::source::Source;
use super::target::{self, Contents};
use crate::startup::StartError;
use crate::transfer::TransferError;
use kevy_engine::Keyspace;
use kevy_node::log::LAYOUT_FILE;
use kevy_node::settings::{ReplicationRole, Settings};
use kevy_node::shard::Shard;
use kevy_proto::resp::RequestBuffer;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// What a server without a log begins with.
pub(crate) struct Preload {
    keyspace: Keyspace,
    libraries: Vec<RequestBuffer>,
}

impl Preload {
    pub(super) fn new(keyspace: Keyspace, libraries: Vec<RequestBuffer>) -> Self {
        Self {
            keyspace,
            libraries,
        }
    }

    /// Hands all of it to shard 0, which has not had a turn yet.
    pub(crate) fn put_into(mut self, shard: &mut Shard) -> io::Result<()> {
        for request in &self.libraries {
            let loaded = shard.preload_library(request.args());
            loaded.map_err(|error| io::Error::other(error.to_string()))?;
        }
        drain(&mut self.keyspace, |entry| {
            shard.preload_key(entry);
            Ok(())
        })
    }
}

/// Loads the first of Redis's files `names`, if the data directory has any and no data. With a log they become the directory's data, and the
/// directory must be locked; without one they are returned.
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
    let follows =
        settings.cluster.peers.is_some() || settings.replication.role == ReplicationRole::Replica;
    let source = match (Contents::of(directory)?, source) {
        (Contents::Data, _) if has_log => {
            warn_of_newer_files(directory, names);
            target::remove_marker(directory);
            return Ok(None);
        }
        (Contents::Interrupted, source) if has_log && (follows || source.is_none()) => {
            return Err(refusal("an import into it was interrupted, or the switch to a log: run `kevy import` again, or use an empty directory".into()));
        }
        (Contents::Data, _) | (_, None) => return Ok(None),
        (_, Some(source)) if follows => {
            tracing::warn!(
                "Not loading {}: replicas and members of a cluster take their data from the group. docs/MIGRATING.md says how to start a cluster with it",
                source.display()
            );
            return Ok(None);
        }
        (Contents::Orphans, Some(source)) => {
            return Err(refusal(format!(
                "it holds files of shards but no kevy.layout: restore that from a backup, or remove them to load {}",
                source.display()
            )));
        }
        (Contents::NoData | Contents::Interrupted, Some(source)) => source,
    };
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

/// After a trial of kevy, Redis may have run in the directory again.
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

/// When a file was written, or the newest file of a directory.
pub(super) fn last_change(path: &Path) -> Option<SystemTime> {
    match path.read_dir() {
        Ok(entries) => entries
            .filter_map(|entry| entry.ok()?.metadata().ok()?.modified().ok())
            .max(),
        Err(_) => path.metadata().ok()?.modified().ok(),
    }
}

/// An empty directory holds no data; whatever else has one of the names is loaded or refused.
fn is_there(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => path.exists(),
    }
}

pub(super) fn load(settings: &Settings, source: PathBuf) -> Result<Option<Preload>, TransferError> {
    tracing::info!("Loading {}", source.display());
    let import = Import {
        source,
        dir: PathBuf::from(&settings.server.dir),
        threads: Some(settings.server.threads),
        database: None,
        skip_unsupported: false,
    };
    let source = Source::find(&import.source)?;
    let (report, preload) = if settings.persistence.aof {
        (import.write(&source)?, None)
    } else {
        let Loaded {
            keyspace,
            libraries,
            report,
            ..
        } = import.read(&source, &import.opener(), None)?;
        (
            report,
            Some(Preload {
                keyspace,
                libraries,
            }),
        )
    };
    for line in report.to_string().lines() {
        tracing::info!("{}: {line}", import.source.display());
    }
    Ok(preload)
}
