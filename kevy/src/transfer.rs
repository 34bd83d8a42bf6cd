//! Shared by import and export: chunked file reading, progress reports and the error type.

use crate::startup::StartError;
use flate2::read::MultiGzDecoder;
use kevy_engine::rdb::file::{self, NeedsNewer};
use kevy_engine::redis_aof::{AofFault, ManifestFault};
use kevy_log::fs::FileDisk;
use kevy_log::{DirectoryFault, DiskAction, DiskFault, DiskResult};
use kevy_node::LoadingProgress;
use kevy_node::host::Disk;
use kevy_proto::domain::{Contents, Copies};
use kevy_proto::resp::ErrorReply;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// The progress of the last [`Progress`], which `INFO` shows while a server starts.
pub(crate) static LOADING: LazyLock<Arc<LoadingProgress>> = LazyLock::new(Arc::default);

/// The size of the snapshots and the log segments in a data directory.
pub(crate) fn log_bytes(directory: &Path) -> u64 {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let files =
        entries.filter(|entry| kevy_log::is_shard_file(&entry.file_name().to_string_lossy()));
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

/// How much is read at once.
const PIECE_BYTES: usize = 1 << 20;
/// The name that stands for standard input or output.
pub(crate) const STANDARD_STREAM: &str = "-";
/// The first bytes of a gzip file.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The interval between progress messages.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// Why an import, an export or a backup failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    /// A file cannot be read.
    #[error("cannot read {}: {error}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// A command that had to wait in a temporary file has failed.
    #[error("cannot replay the command {0}")]
    Spilled(String),
    /// A file cannot be written.
    #[error("cannot write {}: {error}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// Fetching a backup from a server failed.
    #[error("no backup from {address}: {error}")]
    Server {
        /// The server's address.
        address: String,
        /// The I/O error, or the server's error reply.
        error: io::Error,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] StartError),
    /// There is no data directory to read.
    #[error("{} holds no kevy data. A server without the log keeps its data in an RDB file (dump.rdb), which needs no export", .0.display())]
    NoData(PathBuf),
    /// A member's data directory lacks the keys of the scope with this prefix.
    #[error(
        "this member had no complete copy of scope '{0}'. Use `kevy backup` for all scopes, or give --allow-partial for those that it had"
    )]
    LacksScope(String),
    /// The output file already exists.
    #[error("{} exists already: choose another file name", .0.display())]
    Exists(PathBuf),
    /// The data directory has files.
    #[error("data directory {} is not empty: choose an empty or new directory", .0.display())]
    DirectoryUsed(PathBuf),
    /// A directory does not contain exactly one AOF manifest.
    #[error("{} holds {count} manifests of append-only files: name a directory with one (Redis calls it appendonlydir), or a file", directory.display())]
    Manifests {
        /// The directory.
        directory: PathBuf,
        /// How many it holds.
        count: usize,
    },
    /// A manifest cannot be understood.
    #[error("{}: {fault}", path.display())]
    Manifest {
        /// The manifest.
        path: PathBuf,
        /// What is wrong.
        fault: ManifestFault,
    },
    /// An RDB file cannot be read any further.
    #[error("{}: {fault}", path.display())]
    Rdb {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        fault: file::Fault,
    },
    /// An append-only file cannot be read any further.
    #[error("{}: {fault}", path.display())]
    Aof {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        fault: AofFault,
    },
    /// The end of the last append-only file cannot be read.
    #[error("{}: {fault}. To leave out the last {bytes} bytes, which begin there, set aof-load-corrupt-tail-max-size to that", path.display())]
    AofTail {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        fault: AofFault,
        /// How much would be lost.
        bytes: u64,
    },
    /// An append-only file other than the last is truncated.
    #[error("{}: at byte {offset}: the file ends in the middle of a request or transaction, and others follow it", path.display())]
    AofTruncated {
        /// The file.
        path: PathBuf,
        /// Where the incomplete part begins.
        offset: u64,
    },
    /// The last append-only file is truncated, and the settings forbid that.
    #[error("{}: the file ends in the middle of a request or transaction, and aof-load-truncated is no", .0.display())]
    TruncationRefused(PathBuf),
    /// A request of an append-only file cannot be carried out.
    #[error("{}: at byte {offset}: {name} cannot be replayed: {reason}", path.display())]
    Request {
        /// The file.
        path: PathBuf,
        /// Where the request begins.
        offset: u64,
        /// The command's name.
        name: String,
        /// Why the request failed.
        reason: String,
    },
    /// A file selects a database number that is out of range.
    #[error("{}: it names database {}, and kevy has at most {}", .0.display(), .1, kevy_proto::log::MAX_DATABASES)]
    Database(PathBuf, u64),
    /// A key has a type that kevy does not have.
    #[error("{}: at byte {offset}: the key \"{}\" has the type {kind}, which kevy does not have: delete it at the source, or leave such keys out with `kevy import --skip-unsupported`", path.display(), key.escape_ascii())]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// Where the key or the request begins.
        offset: u64,
        /// The key.
        key: Vec<u8>,
        /// Its type.
        kind: String,
    },
    /// A library of functions cannot be loaded.
    #[error("{}: a library of functions cannot be loaded: {error}; remove it at the source with FUNCTION DELETE", path.display())]
    Library {
        /// The file or directory that holds it.
        path: PathBuf,
        /// What `FUNCTION LOAD` replies.
        error: ErrorReply,
    },
    /// The input should be an RDB file, but is empty.
    #[error("{} is empty: check the command that wrote it", .0.display())]
    Empty(PathBuf),
    /// A file holds a key more than once.
    #[error("the file holds a duplicate key: it is damaged, and Redis would not load it either")]
    KeyTwice,
    /// Commands follow an RDB file that is not marked as the preamble of an append-only file.
    #[error("{}: commands follow the RDB data. Name the file *.aof to replay them, or *.rdb to ignore them", .0.display())]
    UnmarkedCommands(PathBuf),
    /// A key cannot be represented in the requested RDB version.
    #[error(transparent)]
    NeedsNewer(#[from] NeedsNewer),
}

impl TransferError {
    /// A data directory cannot be read or written.
    pub(crate) fn data(directory: &Path, fault: &DirectoryFault) -> Self {
        Self::Directory(StartError::Data {
            directory: directory.to_owned(),
            error: fault.to_string(),
        })
    }

    /// Returns a `map_err` closure for errors while reading `path`.
    pub(crate) fn reading(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Read {
            path: path.to_owned(),
            error,
        }
    }

    /// Returns a `map_err` closure for errors while writing `path`.
    pub(crate) fn writing(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Write {
            path: path.to_owned(),
            error,
        }
    }
}

/// Reads a file or standard input in chunks, and decompresses it if it is gzipped.
pub(crate) struct Pieces {
    path: PathBuf,
    file: Box<dyn Read>,
    is_compressed: bool,
    piece: Vec<u8>,
}

impl Pieces {
    /// Opens the file at `path`, or standard input for `-`. Gzip input is decompressed as it is read.
    pub(crate) fn open(path: &Path) -> Result<Self, TransferError> {
        let fault = TransferError::reading(path);
        let mut file: Box<dyn Read> = if path == Path::new(STANDARD_STREAM) {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path).map_err(&fault)?)
        };
        let mut head = Vec::new();
        let mut magic = file.by_ref().take(GZIP_MAGIC.len() as u64);
        magic.read_to_end(&mut head).map_err(&fault)?;
        let is_compressed = head == GZIP_MAGIC;
        let file = io::Cursor::new(head).chain(file);
        Ok(Self {
            path: path.to_owned(),
            file: if is_compressed {
                Box::new(MultiGzDecoder::new(file))
            } else {
                Box::new(file)
            },
            is_compressed,
            piece: vec![0; PIECE_BYTES],
        })
    }

    /// The file's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Discards the rest of the input, which also verifies a gzip checksum. Returns the number of bytes discarded.
    pub(crate) fn skip_rest(&mut self) -> Result<u64, TransferError> {
        io::copy(&mut self.file, &mut io::sink()).map_err(TransferError::reading(&self.path))
    }

    /// Reads the next chunk, or returns `None` at the end. Updates `progress`, with `keys` as the number of keys loaded so far.
    pub(crate) fn next(
        &mut self,
        progress: &mut Progress,
        keys: usize,
    ) -> Result<Option<&[u8]>, TransferError> {
        if self.is_compressed {
            progress.total = 0;
        }
        loop {
            match self.file.read(&mut self.piece) {
                Ok(0) => return Ok(None),
                Ok(count) => {
                    progress.advance(count as u64, keys);
                    return Ok(Some(&self.piece[..count]));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(TransferError::reading(&self.path)(error)),
            }
        }
    }
}

/// A data directory that reports its reads and writes as progress.
#[derive(Debug)]
pub(crate) struct ProgressDisk<'p> {
    disk: FileDisk,
    progress: &'p mut Progress,
    keys: usize,
}

impl<'p> ProgressDisk<'p> {
    /// The files of `directory`, which exists. `progress` reports `keys` keys.
    pub(crate) fn new(directory: &Path, progress: &'p mut Progress, keys: usize) -> Self {
        Self {
            disk: FileDisk::new(directory),
            progress,
            keys,
        }
    }
}

impl Disk for ProgressDisk<'_> {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        let written = match &action {
            DiskAction::Write { bytes, .. } | DiskAction::Replace(bytes) => bytes.len(),
            DiskAction::Read { .. }
            | DiskAction::Sync
            | DiskAction::Cut { .. }
            | DiskAction::Remove
            | DiskAction::Rename { .. } => 0,
        };
        let read = self.disk.perform(file, action).await?;
        self.progress
            .advance((written + read.len()) as u64, self.keys);
        Ok(read)
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        self.disk.list().await
    }
}

/// Prints the progress of a transfer to standard error, once a second.
#[derive(Debug)]
pub(crate) struct Progress {
    what: &'static str,
    /// The total number of bytes, or 0 if it is unknown.
    total: u64,
    done: u64,
    reported_at: Instant,
}

impl Progress {
    /// Starts to track a transfer of `total_bytes`.
    pub(crate) fn new(what: &'static str, total_bytes: u64) -> Self {
        LOADING.begin(total_bytes);
        Self {
            what,
            total: total_bytes,
            done: 0,
            reported_at: Instant::now(),
        }
    }

    /// Adds `bytes` to the progress. `keys` is the number of keys so far.
    pub(crate) fn advance(&mut self, bytes: u64, keys: usize) {
        self.done += bytes;
        LOADING.reach(self.done);
        if self.reported_at.elapsed() >= TELL_EVERY {
            self.reported_at = Instant::now();
            if tracing::dispatcher::has_been_set() {
                tracing::info!("{}", self.line(keys));
            } else {
                eprintln!("{}", self.line(keys));
            }
        }
    }

    fn line(&self, keys: usize) -> String {
        const MB: f64 = 1e6;
        let (what, done, total) = (self.what, self.done as f64, self.total as f64);
        // The total may be an estimate, so the percentage is capped.
        let percent = (100.0 * done / total.max(1.0)).min(100.0);
        let (done, total) = (done / MB, total / MB);
        let keys = if keys > 0 {
            format!("{keys} keys, ")
        } else {
            String::new()
        };
        if self.total == 0 {
            return format!("{what}: {keys}{done:.1} MB");
        }
        format!("{what}: {keys}{done:.1} of {total:.1} MB ({percent:.0} %)")
    }
}

/// Prints the final message to standard output. A closed pipe is not a failure.
pub(crate) fn say(words: &str) -> ExitCode {
    match writeln!(io::stdout(), "{words}") {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Fails if a member's directory lacks the keys of a scope, wholly or in part. With `allows_partial`, it only warns of each such scope.
pub(crate) fn check_scopes(
    copies: Option<&Copies>,
    allows_partial: bool,
) -> Result<(), TransferError> {
    for (_, regions) in copies.iter().flat_map(|copies| &copies.0) {
        if regions.only().and_then(Contents::history).is_none() {
            let prefix = regions.stem().to_string();
            let prefix = if prefix.is_empty() { "*" } else { &prefix };
            if !allows_partial {
                return Err(TransferError::LacksScope(prefix.into()));
            }
            eprintln!(
                "kevy: warning: this member had no complete copy of scope '{prefix}'. Take that scope from its writer's directory"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_progress_has_keys_bytes_and_percent() {
        let mut progress = Progress::new("import", 40_000_000);
        progress.advance(10_000_000, 5);
        assert_eq!(progress.line(5), "import: 5 keys, 10.0 of 40.0 MB (25 %)");
    }

    #[test]
    fn a_file_is_read_in_chunks() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, vec![b'x'; PIECE_BYTES + 5]).unwrap();
        let mut pieces = Pieces::open(&path).unwrap();
        let mut progress = Progress::new("import", 0);
        let mut read = 0;
        while let Some(piece) = pieces.next(&mut progress, 0).unwrap() {
            read += piece.len();
        }
        assert_eq!(read, PIECE_BYTES + 5);
        assert!(Pieces::open(&directory.path().join("other")).is_err());
    }
}
