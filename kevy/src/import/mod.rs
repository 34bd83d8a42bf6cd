//! `kevy import`: keys of a Redis RDB file, append-only file or append-only directory become a data directory.
//!
//! Plain files, read from the start to the end by one thread; no executor runs. What goes wrong ends the import: a data
//! directory counts when everything was read, or nothing of it is left. Keys of an RDB file are written as they are read, so that
//! it may be larger than the memory; those of append-only files, whose requests may concern any key, are in memory until the end.
//!
//! * [`source`]: which files are to be read;
//! * [`loader`]: what their bytes do to a keyspace;
//! * [`placing`]: keys on their way into the data directory;
//! * [`report`]: what was read, what was left out, in words.

mod loader;
mod placing;
mod report;
mod source;
#[cfg(test)]
mod tests;

use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::startup::StartError;
use crate::startup::data_directory;
use crate::transfer::{Progress, TransferError, say};
use kevy_node::host::{Clock, Entropy};
use kevy_node::log::{Files, Opener};
use kevy_node::settings::MAX_SHARDS;
use kevy_proto::time::Now;
use loader::{Loaded, Loader};
use placing::Placing;
use report::Report;
use source::Source;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// What to import, and where to.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Import {
    /// An RDB file, an append-only file, or a directory of append-only files (appendonlydir)
    source: PathBuf,
    /// The data directory to make; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Number of shards to lay the directory out for [default: one per usable core]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_SHARDS)))]
    threads: Option<u16>,
    /// The Redis database to take the keys of: kevy has one [default: 0, and no other may have keys]
    #[arg(long, value_name = "N")]
    database: Option<u64>,
}

impl Import {
    /// Runs the import; exit code 1 if it fails.
    pub(crate) fn run(&self) -> ExitCode {
        match self.import() {
            Ok(report) => say(&format!("{report}")),
            Err(error) => {
                eprintln!("kevy: {error}");
                ExitCode::FAILURE
            }
        }
    }

    fn import(&self) -> Result<Report, TransferError> {
        let source = Source::find(&self.source)?;
        refuse_used(&self.dir)?;
        let _lock = data_directory::lock(&self.dir)?;
        let mut progress = Progress::new("import: reading", source.size_bytes());
        let now = HostClock::start().now();
        let opener = self.opener(now);
        let made = self.place(&source, &opener, &mut progress);
        if made.is_err() {
            // The first error is the one to tell.
            let _ = remove_files(&self.dir);
        }
        made
    }

    fn place(
        &self,
        source: &Source,
        opener: &Opener,
        progress: &mut Progress,
    ) -> Result<Report, TransferError> {
        let placing = Placing::new(&self.dir, opener);
        let mut loader = Loader::new(opener.seed, opener.now, self.database).place_in(placing);
        for (path, is_last) in source.files() {
            loader.load(path, is_last, progress)?;
        }
        let Loaded {
            mut keyspace,
            placing,
            report,
        } = loader.finish()?;
        if let Some(mut placing) = placing {
            placing.place(&mut keyspace)?;
            placing.finish()?;
        }
        Ok(report)
    }

    fn opener(&self, now: Now) -> Opener {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        let shards = self
            .threads
            .unwrap_or_else(|| cores().clamp(1, usize::from(MAX_SHARDS)) as u16);
        Opener {
            shards,
            run: HostEntropy.next_u64(),
            seed: HostEntropy.next_u64(),
            now,
        }
    }
}

/// Refuses a data directory that holds anything but the lock that a server without a log leaves.
fn refuse_used(directory: &Path) -> Result<(), TransferError> {
    let fault = |error| StartError::Directory {
        path: directory.to_owned(),
        error,
    };
    if !directory.exists() {
        return Ok(());
    }
    for entry in directory.read_dir().map_err(fault)? {
        if entry.map_err(fault)?.file_name() != kevy_log::fs::LOCK_FILE {
            return Err(TransferError::DirectoryUsed(directory.to_owned()));
        }
    }
    Ok(())
}

/// Leaves nothing that looks like a data directory.
fn remove_files(directory: &Path) -> std::io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        if Files::generation_of(&entry.file_name().to_string_lossy()).is_some() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
