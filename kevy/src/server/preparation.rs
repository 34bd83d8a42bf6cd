//! Imports, converts or reads the files of a start on a thread of its own, so that the shards can answer clients meanwhile.

use super::unusable;
use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::import::load_at_start;
use crate::startup::StartError;
use crate::startup::server_directory::ServerDirectory;
use crate::transfer::{LOADING, Progress, ProgressDisk, log_bytes};
use futures_lite::future::block_on;
use kevy_config::Settings;
use kevy_log::fs::FileDisk;
use kevy_log::{JournalConfig, Opener, open_directory};
use kevy_node::host::{Clock, Entropy};
use kevy_node::{Prepared, SCRIPT_STACK_BYTES};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long the shards wait for the thread. The first clients of a small server then wait too, instead of getting `-LOADING`.
const PATIENCE: Duration = Duration::from_millis(100);
/// How many parts the thread may be ahead of shard 0, also while that has not started.
const MOST_WAITING_PARTS: usize = 8;

/// The data that the shards start with.
#[derive(Default)]
pub(super) struct StartData {
    pub(super) journal: Option<JournalConfig>,
    /// The parts that were ready in time.
    pub(super) parts: Vec<Prepared>,
    /// Where the others come from, if any are left.
    pub(super) rest: Option<Receiver<Prepared>>,
}

/// The thread that prepares the data.
pub(super) struct Preparation(JoinHandle<Result<(), StartError>>);

impl Preparation {
    /// Starts the thread, and waits a moment for it.
    pub(super) fn start(
        settings: &Settings,
        directory: &Arc<ServerDirectory>,
    ) -> Result<(Self, StartData), StartError> {
        let (settings, directory) = (settings.clone(), Arc::clone(directory));
        let (sender, receiver) = sync_channel(MOST_WAITING_PARTS);
        let thread = std::thread::Builder::new().name("loading".into());
        // An append-only file may have scripts.
        let thread = thread
            .stack_size(SCRIPT_STACK_BYTES)
            .spawn(move || prepare(&settings, &directory, &sender));
        let preparation = Self(thread.map_err(StartError::while_doing("start a thread"))?);
        let (until, mut data) = (Instant::now() + PATIENCE, StartData::default());
        while data.parts.len() < MOST_WAITING_PARTS {
            match receiver.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(Prepared::Log(journal)) => {
                    data.journal = Some(journal);
                    return Ok((preparation, data));
                }
                Ok(Prepared::End) => return Ok((preparation, data)),
                Ok(part) => data.parts.push(part),
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(preparation
                        .error()
                        .expect("only an error ends the parts early"));
                }
            }
        }
        data.rest = Some(receiver);
        Ok((preparation, data))
    }

    /// Waits until the thread has left the directory alone, and returns why it has failed, if it has.
    pub(super) fn error(self) -> Option<StartError> {
        self.0.join().ok()?.err()
    }
}

fn prepare(
    settings: &Settings,
    directory: &ServerDirectory,
    shard: &SyncSender<Prepared>,
) -> Result<(), StartError> {
    // Shard 0 is gone only if the server stops.
    let mut send = |part| shard.send(part).is_ok();
    for preload in load_at_start(settings, directory)? {
        (preload.send(&mut send)).map_err(|fault| unusable(settings, &fault))?;
    }
    send(if settings.persistence.aof {
        Prepared::Log(open_log(settings)?)
    } else {
        Prepared::End
    });
    Ok(())
}

/// Opens the data directory, which converts one of an earlier release.
fn open_log(settings: &Settings) -> Result<JournalConfig, StartError> {
    let directory = Path::new(&settings.server.dir);
    let opener = Opener {
        run: HostEntropy.next_u64(),
        seed: HostEntropy.next_u64(),
        now: HostClock::start().now(),
    };
    if settings.persistence.history_seconds > 0 {
        // Errors are ignored here, because opening the directory meets and reports the same ones.
        _ = block_on(kevy_log::history::adopt_superseded(&mut FileDisk::new(
            directory,
        )));
    }
    // A conversion reads all data, and writes it again.
    let mut progress = Progress::new("opening the data directory", 2 * log_bytes(directory));
    let journal = block_on(open_directory(
        &mut ProgressDisk::new(directory, &mut progress, 0),
        &opener,
    ));
    let journal = journal.map_err(|fault| unusable(settings, &fault))?;
    let names = journal.files.named_by(&journal.manifest).into_iter();
    let sizes = names.filter_map(|name| Some(directory.join(name).metadata().ok()?.len()));
    LOADING.begin(sizes.sum());
    Ok(journal)
}
