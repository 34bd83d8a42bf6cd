//! Loads the snapshot and the log into the shards. The opening thread distributes the logged changes
//! (effects) by key, and all cores apply them in parallel.

use crate::core::lock;
use crate::shard::Shard;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::commit_groups::Records;
use kevy_log::fs::FileDisk;
use kevy_log::routing::{Route, replay_routed, route};
use kevy_log::{DirectoryFault, DiskAction, Loader, replay};
use kevy_proto::log::Requests;
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::slot::SlotMap;
use kevy_proto::time::Now;
use std::num::NonZero;
use std::sync::{Mutex, OnceLock};
use std::thread::{self, Builder};
use std::time::{Duration, Instant};

/// How often progress is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How many bytes of logged commands justify starting another replay thread.
const BYTES_PER_THREAD: usize = 32 * 1024;
/// A logged command of at least this size is applied directly from the read buffer, instead of being copied to its shard's queue.
const LONG_EFFECT_BYTES: usize = 256 * 1024;

struct Loading {
    map: SlotMap,
    now: Now,
    threads: usize,
    keyspaces: Vec<Keyspace>,
    /// For each shard, the logged commands from the current chunk of the file that have not been applied yet.
    shares: Vec<Records>,
    libraries: Vec<RequestBuffer>,
    /// The first request that could not be applied.
    failure: OnceLock<String>,
}

/// Replays the snapshot and the log into `shards`. Returns the requests that load function libraries.
pub(super) fn load(
    disk: &mut FileDisk,
    loader: &mut Loader,
    shards: &mut [Shard],
    now: Now,
) -> Result<Vec<RequestBuffer>, DirectoryFault> {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let mut loading = Loading {
        map: SlotMap::new(shards.len() as u16),
        now,
        threads: cores.min(shards.len()),
        keyspaces: shards.iter().map(Shard::replacement).collect(),
        shares: shards.iter().map(|_| Records::default()).collect(),
        libraries: Vec::new(),
        failure: OnceLock::new(),
    };
    let mut reported = Instant::now();
    while let Some(piece) = loader.next_piece() {
        let (file, offset, length) = (piece.file, piece.offset, piece.length);
        let bytes = disk.act(&file, DiskAction::Read { offset, length });
        let bytes = bytes.map_err(|fault| DirectoryFault::of_read(&file, fault))?;
        let read = loader.handle_piece(&bytes, |requests| {
            requests.walk(|effect, encoded| loading.sort(effect, encoded));
        });
        loading.apply_shares();
        if let Some(request) = loading.failure.take() {
            return Err(DirectoryFault::Request(file.to_string(), request));
        }
        let keys: usize = loading.keyspaces.iter().map(Keyspace::len).sum();
        read.and_then(|_| loader.check_snapshot(keys))
            .map_err(DirectoryFault::Load)?;
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            tracing::info!(keys, "Loading: {} MB read", loader.read_bytes() >> 20);
        }
    }
    for (shard, keyspace) in shards.iter_mut().zip(loading.keyspaces) {
        shard.keyspace = keyspace;
        shard.keyspace.set_expiry_mode(ExpiryMode::Remove);
    }
    Ok(loading.libraries)
}

impl Loading {
    fn sort(&mut self, effect: Args<'_>, encoded: &[u8]) {
        let request = Requests::encoded(1, encoded);
        match route(self.map, effect) {
            Route::Libraries => self.libraries.push(RequestBuffer::from_args(effect)),
            Route::One(id) if encoded.len() < LONG_EFFECT_BYTES => {
                self.shares[id.index()].extend(request);
            }
            Route::One(_) | Route::Borrowing(_) | Route::Every => {
                self.apply_shares();
                if let Err(request) = replay_routed(&mut self.keyspaces, self.now, &request) {
                    _ = self.failure.set(request);
                }
            }
        }
    }

    fn apply_shares(&mut self) {
        let bytes: usize = self.shares.iter().map(Records::len_bytes).sum();
        let shares = self.keyspaces.iter_mut().zip(&mut self.shares);
        let shares = Mutex::new(shares.filter(|(_, share)| !share.is_empty()));
        let work = || {
            for (keyspace, share) in std::iter::from_fn(|| lock(&shares).next()) {
                if let Err(request) = replay(keyspace, self.now, &share.requests()) {
                    _ = self.failure.set(request);
                }
                share.clear();
            }
        };
        thread::scope(|scope| {
            for _ in 1..self.threads.min(bytes / BYTES_PER_THREAD) {
                // If a thread cannot be spawned, the other threads do its work.
                _ = Builder::new().spawn_scoped(scope, work);
            }
            work();
        });
    }
}
