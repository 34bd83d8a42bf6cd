//! `kevy export`: the keys of a data directory become a Redis RDB file.

use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::startup::data_directory;
use crate::transfer::{Progress, ProgressDisk, STANDARD_STREAM, TransferError, check_scopes, say};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_lite::future::block_on;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::Entry;
use kevy_engine::rdb::file::{FileVersion, FileWriter};
use kevy_log::fs::create_private;
use kevy_log::{LAYOUT_FILE, Opener, load_with_scopes};
use kevy_node::host::{Clock, Entropy};
use kevy_node::scripting::LibrarySet;
use kevy_proto::time::UnixMillis;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The number of bytes buffered before each write.
const PIECE_BYTES: usize = 1 << 20;

/// What to export, and where to.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Export {
    /// The RDB file to make; it must not exist. A name that ends in .gz is compressed, and - is standard output
    #[arg(long, value_name = "FILE")]
    rdb: PathBuf,
    /// The data directory to read; no server may be using it
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Who is to load the file. It matters only if fields of hashes expire, which each writes in its own way
    #[arg(long, value_enum, default_value_t)]
    target: Target,
    /// Take the directory of a member that lacks some scopes, and leave their keys out
    #[arg(long)]
    allow_partial: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Target {
    #[default]
    Redis,
    Valkey,
}

/// The data to write to an RDB file.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) keyspaces: Vec<Keyspace>,
    pub(crate) libraries: LibrarySet,
    pub(crate) target: Target,
}

impl Export {
    /// Runs the export; exit code 1 if it fails.
    pub(crate) fn run(&self) -> ExitCode {
        match self.export() {
            Ok(Written {
                keys,
                libraries,
                version,
            }) => {
                let libraries = match libraries {
                    0 => String::new(),
                    count => format!(" and {count} function libraries"),
                };
                let (path, version) = (self.rdb.display(), version as u16);
                let words =
                    format!("exported {keys} keys{libraries} to {path} (RDB version {version})");
                if self.is_to_stdout() {
                    eprintln!("{words}");
                    return ExitCode::SUCCESS;
                }
                say(&words)
            }
            Err(error) => {
                eprintln!("kevy: {error}");
                ExitCode::FAILURE
            }
        }
    }

    fn is_to_stdout(&self) -> bool {
        self.rdb == Path::new(STANDARD_STREAM)
    }

    fn export(&self) -> Result<Written, TransferError> {
        if !self.is_to_stdout() && self.rdb.symlink_metadata().is_ok() {
            return Err(TransferError::Exists(self.rdb.clone()));
        }
        // Check for data first, because taking the lock would create the directory.
        if !self.dir.join(LAYOUT_FILE).is_file() {
            return Err(TransferError::NoData(self.dir.clone()));
        }
        let _lock = data_directory::lock(&self.dir)?;
        let opener = Opener {
            run: HostEntropy.next_u64(),
            seed: HostEntropy.next_u64(),
            now: HostClock::start().now(),
        };
        let mut progress = Progress::new("export: reading", self.size_bytes()?);
        let mut disk = ProgressDisk::new(&self.dir, &mut progress, 0);
        let (keyspaces, changes, copies) = block_on(load_with_scopes(&mut disk, &opener, None))
            .map_err(|fault| TransferError::data(&self.dir, &fault))?;
        check_scopes(copies.as_ref(), self.allow_partial)?;
        let mut contents = Contents {
            keyspaces,
            target: self.target,
            ..Contents::default()
        };
        for change in changes {
            let applied = contents.libraries.apply(change.args());
            applied.map_err(|error| TransferError::Library {
                path: self.dir.clone(),
                error,
            })?;
        }
        if self.is_to_stdout() {
            return write_keys(
                &contents,
                &mut io::stdout().lock(),
                &self.rdb,
                opener.now.unix,
            );
        }
        write_rdb(&contents, &self.rdb, opener.now.unix)
    }

    /// Estimates the bytes to read, for reporting progress. Log files count double, because loading reads them twice.
    fn size_bytes(&self) -> Result<u64, TransferError> {
        let fault = TransferError::reading(&self.dir);
        let mut bytes = 0;
        for entry in self.dir.read_dir().map_err(&fault)? {
            let entry = entry.map_err(&fault)?;
            let is_log = entry.path().extension().is_some_and(|end| end == "log");
            if entry
                .file_name()
                .to_str()
                .is_some_and(kevy_log::history::is_kept)
            {
                continue;
            }
            let length = entry.metadata().map_err(&fault)?.len();
            let expanded =
                || kevy_log::fs::original_length(&File::open(entry.path()).ok()?).ok()?;
            bytes += if is_log {
                2 * expanded().unwrap_or(length)
            } else {
                length
            };
        }
        Ok(bytes)
    }
}

/// The statistics of a finished export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    keys: u64,
    libraries: usize,
    version: FileVersion,
}

/// Writes the keys that have not expired at `now` to a new RDB file at `path`.
fn write_rdb(contents: &Contents, path: &Path, now: UnixMillis) -> Result<Written, TransferError> {
    write_new_file(path, |mut file| write_keys(contents, &mut file, path, now))
}

/// Creates a file that `write` fills, gzipped if `path` ends in `.gz`. It appears at `path` only once it is complete and synced.
pub(crate) fn write_new_file<T>(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> Result<T, TransferError>,
) -> Result<T, TransferError> {
    let fault = TransferError::writing(path);
    let partial = partial_name(path);
    // This overwrites any partial file that an interrupted export has left.
    let mut file = create_private(&partial).map_err(&fault)?;
    let written = if path.extension().is_some_and(|end| end == "gz") {
        let mut compressed = GzEncoder::new(&mut file, Compression::default());
        write(&mut compressed)
            .and_then(|written| compressed.try_finish().map(|()| written).map_err(&fault))
    } else {
        write(&mut file)
    };
    let written = written.and_then(|written| file.sync_all().map(|()| written).map_err(&fault));
    match written.and_then(|written| publish(&partial, path).map(|()| written)) {
        Ok(written) => Ok(written),
        Err(error) => {
            // A failed cleanup is ignored, so that the original error is reported.
            let _ = fs::remove_file(&partial);
            Err(error)
        }
    }
}

/// The temporary name under which the file is written, in the same directory.
fn partial_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".partial");
    PathBuf::from(name)
}

/// Durably renames `partial` to `path`, and fails if `path` exists.
fn publish(partial: &Path, path: &Path) -> Result<(), TransferError> {
    let fault = TransferError::writing(path);
    // A hard link fails if the name exists, whereas a rename would replace a file that was created meanwhile.
    match fs::hard_link(partial, path) {
        Ok(()) => fs::remove_file(partial),
        // FAT, many network shares and mounted buckets have no hard links, so fall back to a rename if `path` is still free.
        Err(_) if path.symlink_metadata().is_err() => fs::rename(partial, path),
        Err(error) => Err(error),
    }
    .map_err(&fault)?;
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    kevy_log::fs::sync_directory(parent).map_err(fault)
}

pub(crate) fn write_keys(
    contents: &Contents,
    file: &mut impl Write,
    path: &Path,
    now: UnixMillis,
) -> Result<Written, TransferError> {
    let keyspaces = &contents.keyspaces;
    let databases: BTreeSet<u32> = keyspaces.iter().flat_map(Keyspace::databases).collect();
    let entries = |&database: &u32| {
        let all = keyspaces.iter().flat_map(move |keyspace| {
            let access = keyspace.access_reader(now);
            keyspace
                .entries_of(database)
                .map(move |entry| (entry, access))
        });
        all.filter(move |(entry, _)| entry.deadline().is_none_or(|at| at > now))
    };
    let version = databases
        .iter()
        .flat_map(entries)
        .map(|(entry, _)| FileVersion::needed_by(entry))
        .max();
    let version = match (version, contents.target) {
        (Some(FileVersion::Redis7_4), Target::Valkey) => FileVersion::Valkey9,
        _ => version.unwrap_or(FileVersion::Redis7_0),
    };
    let mut writer = FileWriter::new(version);
    writer.origin(now);
    let mut indexes = Vec::new();
    kevy_engine::search::merge(
        &mut indexes,
        keyspaces.iter().flat_map(Keyspace::index_definitions),
    );
    writer.indexes(&indexes);
    contents
        .libraries
        .codes()
        .for_each(|code| writer.function(code));
    let bytes = keyspaces.iter().map(Keyspace::used_bytes).sum::<usize>();
    let mut progress = Progress::new("export: writing", bytes as u64);
    let mut keys = 0;
    for database in &databases {
        let expiring = entries(database).filter(|(entry, _)| entry.deadline().is_some());
        let sizes = [entries(database).count(), expiring.count()];
        writer.numbered_database(*database, sizes[0] as u64, sizes[1] as u64);
        for (entry, access) in entries(database) {
            keys += u64::from(writer.key_with_access(entry, access, now.0)?);
            progress.advance(Entry::memory_bytes(entry) as u64, keys as usize);
            if writer.waiting_bytes() >= PIECE_BYTES {
                file.write_all(&writer.take())
                    .map_err(TransferError::writing(path))?;
            }
        }
    }
    file.write_all(&writer.finish())
        .and_then(|()| file.flush())
        .map_err(TransferError::writing(path))?;
    let libraries = contents.libraries.codes().count();
    Ok(Written {
        keys,
        libraries,
        version,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_engine::Effects;
    use kevy_engine::keyspace::Expiry;
    use kevy_proto::time::Now;

    fn keyspace(keys: &[(&[u8], Option<i64>)]) -> Keyspace {
        let mut keyspace = Keyspace::new(1);
        for (key, deadline) in keys {
            let expiry = deadline.map_or(Expiry::Never, |at| Expiry::At(UnixMillis(at)));
            keyspace.set_string(key, b"v", expiry, Now::default(), &mut Effects::off());
        }
        keyspace
    }

    #[test]
    fn export_writes_the_unexpired_keys_of_all_shards() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new.rdb");
        let keyspaces = vec![
            keyspace(&[(b"a", None), (b"gone", Some(5))]),
            keyspace(&[(b"b", Some(2000))]),
        ];
        let contents = Contents {
            keyspaces,
            ..Contents::default()
        };
        let written = write_rdb(&contents, &path, UnixMillis(1000)).unwrap();
        let expected = Written {
            keys: 2,
            libraries: 0,
            version: FileVersion::Redis7_0,
        };
        assert_eq!(written, expected);
        let bytes = fs::read(&path).unwrap();
        assert!(bytes.starts_with(b"REDIS0010"));
        let sizes = b"\xfe\x00\xfb\x02\x01";
        assert!(bytes.windows(sizes.len()).any(|part| part == sizes));
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn export_does_not_overwrite_an_existing_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("old.rdb");
        fs::write(&path, "old").unwrap();
        assert!(write_rdb(&Contents::default(), &path, UnixMillis(1)).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }
}
