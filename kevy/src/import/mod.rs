//! `kevy import`: keys of a Redis RDB file, append-only file or append-only directory become a data directory.
//!
//! One thread reads the files sequentially with blocking I/O. Any error aborts the import, and removes its output. Keys of an RDB file are
//! written as they are read, so the file may be larger than memory. Keys of an AOF are kept until the end, because a later command may use
//! any of them. At the start of a server, those that exceed `maxmemory` wait in a temporary file.
//!
//! * [`source`]: which files are to be read;
//! * [`loader`]: loads them into a keyspace;
//! * [`newer`]: requests of Redis 8 that kevy has no command for;
//! * [`target`]: prepares the data directory, and cleans up after an interrupted import;
//! * [`at_start`]: imports Redis's files when a server starts; [`choosing`]: decides which data it loads;
//! * [`placing`]: writes keys to the data directory; [`preload`]: passes them to a server without a log;
//! * [`report`]: summarizes the imported and the skipped data.

mod at_start;
mod choosing;
mod loader;
mod newer;
mod placing;
mod preload;
mod report;
mod source;
mod target;
#[cfg(test)]
mod tests;

pub(crate) use choosing::{adopt_working_directory, has_replicated_log, load_at_start};
pub(crate) use target::refuse_used;

use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::startup::data_directory;
use crate::transfer::{Progress, TransferError, say};
use kevy_engine::types::BloomDefaults;
use kevy_log::Opener;
use kevy_node::host::{Clock, Entropy};
use kevy_proto::replication::Position;
use loader::{Loaded, Loader};
use placing::Placing;
use report::Report;
use source::Source;
use std::path::PathBuf;
use std::process::ExitCode;

/// What to import, and where to.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Import {
    /// An RDB file, an append-only file, or a directory of append-only files (appendonlydir); a file may be
    /// compressed with gzip, and - is standard input
    source: PathBuf,
    /// The data directory to make; it must be empty, not exist, or be the one that holds the source
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Take the keys of this database only, as database 0 [default: all databases, under their numbers]
    #[arg(long, value_name = "N")]
    database: Option<u64>,
    /// Leave out keys of types that kevy does not have (time series, vector sets, arrays), and accept JSON commands that Redis may have applied differently, instead of failing
    #[arg(long)]
    skip_unsupported: bool,
    /// Leave out an unreadable end of an append-only file if it has at most this many bytes
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    aof_load_corrupt_tail_max_size: u64,
    /// The settings of the server that imports at its start. An append-only file omits the default parameters of new filters.
    #[arg(skip)]
    bloom: BloomDefaults,
    /// Whether that server has `aof-load-truncated no`.
    #[arg(skip)]
    refuses_truncated: bool,
    /// The memory that the keys may take in that server.
    #[arg(skip)]
    limit_bytes: Option<usize>,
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
        refuse_used(&self.dir, &self.source)?;
        let _lock = data_directory::lock(&self.dir)?;
        // Check again under the lock, since a server or another import may have written to the directory meanwhile.
        refuse_used(&self.dir, &self.source)?;
        self.write(&source, None)
    }

    /// Imports `source` into the data directory, which must be locked and hold no kevy data.
    fn write(&self, source: &Source, position: Option<&Position>) -> Result<Report, TransferError> {
        let opener = Self::opener();
        target::make(&self.dir, || {
            let placing = Placing::new(&self.dir, &opener, position);
            let mut loaded = self.read(source, &opener, Some(placing))?;
            if let Some(mut placing) = loaded.placing {
                match loaded.spill {
                    Some(spill) => spill.drain(
                        (&mut loaded.keyspace, opener.now),
                        |keyspace| placing.place(keyspace),
                        TransferError::Spilled,
                    )?,
                    None => placing.place(&mut loaded.keyspace)?,
                }
                loaded.report.keys = placing.keys() as u64;
                placing.finish(&loaded.libraries)?;
            }
            Ok(loaded.report)
        })
    }

    fn read(
        &self,
        source: &Source,
        opener: &Opener,
        placing: Option<Placing>,
    ) -> Result<Loaded, TransferError> {
        let mut progress = Progress::new("import: reading", source.size_bytes());
        let mut loader = Loader::new(opener.seed, opener.now, self.database)
            .skip_unsupported(self.skip_unsupported)
            .allow_corrupt_tail(self.aof_load_corrupt_tail_max_size)
            .with_bloom_defaults(self.bloom);
        if let Some(bytes) = self.limit_bytes {
            loader = loader.within(bytes, &self.dir);
        }
        if let Some(placing) = placing {
            loader = loader.place_in(placing);
        }
        for (path, is_last) in source.files() {
            loader.load(path, is_last, &mut progress)?;
        }
        let read = loader.finish();
        if self.refuses_truncated && read.report.torn_bytes > 0 {
            return Err(TransferError::TruncationRefused(self.source.clone()));
        }
        Ok(read)
    }

    pub(crate) fn opener() -> Opener {
        Opener {
            run: HostEntropy.next_u64(),
            seed: HostEntropy.next_u64(),
            now: HostClock::start().now(),
        }
    }
}

/// Creates a data directory from `keyspaces`, which are drained, and from the `FUNCTION LOAD` requests in `libraries`.
pub(crate) fn write_directory(
    directory: &std::path::Path,
    keyspaces: &mut [kevy_engine::Keyspace],
    libraries: &[kevy_proto::resp::RequestBuffer],
) -> Result<(), TransferError> {
    let _lock = data_directory::lock(directory)?;
    refuse_used(directory, directory)?;
    target::make(directory, || {
        let mut placing = Placing::new(directory, &Import::opener(), None);
        keyspaces
            .iter_mut()
            .try_for_each(|keyspace| placing.place(keyspace))?;
        placing.finish(libraries)
    })
}
