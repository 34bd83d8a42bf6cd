//! The primary side of replication. The writes of all shards go into one stream, which replicas read.
//!
//! ```text
//! commands, under their shards' locks --> Stream (one lock): Source, its backlog
//!                                             ^ wakes it if it sleeps
//!                                             v
//!                   one thread (host): sockets of replicas, heartbeats, snapshots (full_sync)
//! ```
//!
//! Each command or transaction becomes one entry, even if it spans shards, so that replicas apply it atomically. The
//! stream's lock is taken after the shard locks, and held only to append an entry or to fetch a connection's next
//! bytes. A stalled replica therefore blocks no writer; it just falls behind the start of the backlog.
//!
//! In a persistent store, the stream has the same entries as the log. An entry is sent only after it is
//! written to the file, or, under `AppendFsync::Always`, after it is synced.

mod full_sync;
mod host;
mod undurable;

use crate::core::{Core, lock, random};
use crate::listener::Listener;
use crate::log::Log;
use crate::{Config, KevyError, KevyResult};
use bytes::Bytes;
use host::Host;
use kevy_proto::replication::{Epoch, History, HistoryId};
use kevy_proto::time::Instant;
use kevy_replicate::{ReplicaStatus, Source, SourceConfig};
use mio::{Poll, Waker};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{Builder, JoinHandle};
use undurable::Undurable;

/// The default size of the replication backlog in bytes.
pub(crate) const BACKLOG_BYTES: usize = 256 << 20;

/// The primary's side of replication in an embedded store.
#[derive(Debug)]
pub(crate) struct Writer {
    /// Where replicas connect.
    pub(crate) address: SocketAddr,
    stream: Mutex<Stream>,
    /// The store's log. An entry is sent to replicas only after the log has written it, or synced it under `AppendFsync::Always`.
    log: Option<Arc<Log>>,
    /// Whether some replica needs the results of commands such as `SUNIONSTORE` instead of the commands. It caches
    /// [`Source::needs_values`], so that it can be read without the stream's lock.
    needs_values: AtomicBool,
    waker: Waker,
    /// The event loop's state, kept here until its thread starts.
    host: Mutex<Option<Host>>,
}

#[derive(Debug)]
struct Stream {
    source: Source,
    undurable: Undurable,
    /// The offset of the last entry that may be sent to replicas.
    released: u64,
    /// Whether the replication thread is sleeping, and must be woken to send new entries.
    is_asleep: bool,
    is_stopping: bool,
}

/// The replication status of a store that acts as a primary.
///
/// ```
/// use kevy_embedded::{Config, Store, WriterInfo};
///
/// let writer = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
/// writer.mset(&[(b"a", b"1"), (b"b", b"2")])?;
/// let info: WriterInfo = writer.info().writer.expect("it is one");
/// assert_eq!((info.last_offset, info.replicas.len()), (1, 0));
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriterInfo {
    /// Where replicas connect.
    pub address: SocketAddr,
    /// How many entries were written since the store was opened.
    pub last_offset: u64,
    /// The offset of the oldest entry in the backlog.
    pub first_kept_offset: u64,
    /// The current size of the backlog in bytes.
    pub backlog_bytes: usize,
    /// The replicas that are connected, or were connected within the last minute.
    pub replicas: Vec<WriterReplica>,
}

/// A replica of this store.
///
/// ```
/// use kevy_embedded::{Config, Store, WriterReplica};
///
/// use std::time::Duration;
///
/// let writer = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
/// let upstream = writer.embed_writer_addr().expect("a writer").to_string();
/// let replica = Store::open(
///     Config::default()
///         .with_replica_upstream(&upstream)
///         .with_replica_id("reader"),
/// )?;
/// assert!(replica.wait_for_sync(Duration::from_secs(30)));
/// let replicas: Vec<WriterReplica> = writer.info().writer.expect("it is one").replicas;
/// assert_eq!(replicas[0].id, "reader");
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriterReplica {
    /// The replica's id.
    pub id: String,
    /// `online`, `wait_bgsave` (waiting for a snapshot), `send_bulk` (receiving a snapshot) or `offline` (disconnected).
    pub state: String,
    /// The offset of the last entry that the replica is known to have.
    pub offset: u64,
    /// The number of entries by which the replica lags.
    pub lag_frames: u64,
}

impl Writer {
    /// Creates the primary's state after the files are loaded, if replicas are enabled. `is_empty` says that the store
    /// has no keys.
    ///
    /// # Errors
    /// If the listening address is invalid or cannot be bound.
    pub(crate) fn of(
        config: &Config,
        log: Option<&Arc<Log>>,
        is_empty: bool,
    ) -> KevyResult<Option<Self>> {
        let address = config.embed_writer.as_deref();
        let writer = address.map(|address| Self::open(config, address, log, is_empty));
        writer.transpose()
    }

    fn open(
        config: &Config,
        address: &str,
        log: Option<&Arc<Log>>,
        is_empty: bool,
    ) -> KevyResult<Self> {
        let listener = Listener::bind(address)?;
        let address = listener.address()?;
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), host::WAKER)?;
        let host = Host::new(poll, listener)?;
        let source_config = SourceConfig {
            backlog_bytes: config.embed_writer_backlog,
            ..SourceConfig::default()
        };
        // Offset 0 means an empty store, so a store with loaded keys starts at 1. Each open gets a new
        // replication id, since a crash may have lost entries that replicas already have.
        let offset = u64::from(!is_empty);
        let mut source = Source::new(source_config, History::unknown(), offset);
        source.set_sync_reserve(config.embed_writer_backlog);
        let branch = u128::from(random()) << 64 | u128::from(random());
        source.lead(HistoryId(branch), Epoch(0));
        Ok(Self {
            address,
            stream: Mutex::new(Stream {
                released: source.last_offset(),
                source,
                undurable: Undurable::default(),
                is_asleep: false,
                is_stopping: false,
            }),
            log: log.map(Arc::clone),
            needs_values: AtomicBool::new(false),
            waker,
            host: Mutex::new(Some(host)),
        })
    }

    /// Starts the thread that serves replicas.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub(crate) fn start(self: &Arc<Self>, core: Arc<Core>) -> KevyResult<JoinHandle<()>> {
        let writer = Arc::clone(self);
        let host = lock(&self.host).take().ok_or(KevyError::Closed)?;
        let thread = Builder::new().name("kevy-writer".to_owned());
        Ok(thread.spawn(move || host.run(&writer, &core))?)
    }

    /// Tells the thread to send the remaining entries, close its connections and exit. Writes must already have stopped.
    pub(crate) fn stop(&self) {
        lock(&self.stream).is_stopping = true;
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            tracing::error!("Waking the replication thread failed: {error}");
        }
    }

    /// Whether some replica needs the result of a command such as `SUNIONSTORE`, because it cannot recompute it from the source keys.
    #[inline]
    pub(crate) fn needs_values(&self) -> bool {
        self.needs_values.load(Ordering::SeqCst)
    }

    fn publish_needs_values(&self) {
        let needs_values = lock(&self.stream).source.needs_values();
        self.needs_values.store(needs_values, Ordering::SeqCst);
    }

    /// Appends an entry of an in-memory store to the stream. It may be sent immediately.
    pub(crate) fn append(&self, entry: Bytes) {
        let mut stream = lock(&self.stream);
        stream.source.append(entry);
        self.release(stream);
    }

    /// Appends an entry that was just logged and ends at the log position `end`. The caller must hold the log's lock, so that the stream
    /// and the log have the same order.
    pub(crate) fn append_logged(&self, entry: Bytes, end: u64) {
        let mut stream = lock(&self.stream);
        let offset = stream.source.append(entry);
        stream.undurable.note(offset, end);
        self.release(stream);
    }

    /// Lets replicas receive the entries that have now become durable enough. Called after the log has been written or synced.
    pub(crate) fn handle_log_progress(&self) {
        self.release(lock(&self.stream));
    }

    /// Marks the entries that now satisfy the fsync policy as sendable, and wakes the replication thread if there are new ones.
    fn release(&self, mut stream: MutexGuard<'_, Stream>) {
        let safe = self.log.as_deref().map_or(u64::MAX, Log::safe);
        let sendable = stream.undurable.sendable(safe);
        stream.source.set_sendable(sendable);
        let released = sendable.min(stream.source.last_offset());
        let has_more = released > stream.released;
        stream.released = released;
        let is_asleep = has_more && std::mem::take(&mut stream.is_asleep);
        drop(stream);
        if is_asleep {
            self.wake();
        }
    }

    pub(crate) fn info(&self, now: Instant) -> WriterInfo {
        let stream = lock(&self.stream);
        let source = &stream.source;
        WriterInfo {
            address: self.address,
            last_offset: source.last_offset(),
            first_kept_offset: source.backlog().first_offset(),
            backlog_bytes: source.backlog().held_bytes(),
            replicas: source.replicas(now).map(WriterReplica::from).collect(),
        }
    }
}

impl From<ReplicaStatus> for WriterReplica {
    fn from(status: ReplicaStatus) -> Self {
        Self {
            id: status.id,
            state: status.state.to_owned(),
            offset: status.offset,
            lag_frames: status.lag_entries,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::Shared;
    use crate::{AppendFsync, Call, Store};
    use kevy_replicate::{ReplicaClient, ReplicaEvent};
    use std::path::Path;

    fn config(directory: &Path) -> Config {
        Config::default()
            .with_persist(directory)
            .with_shards(3)
            .with_appendfsync(AppendFsync::Always)
            .with_embed_writer("127.0.0.1:0")
    }

    /// Opens a store without starting its log thread, and spawns a write that blocks because it cannot be synced.
    fn write_without_disk(directory: &Path) -> (Shared, JoinHandle<bool>) {
        let shared = Shared::new(Arc::new(Core::open(config(directory)).unwrap()));
        shared.start_writer().unwrap();
        let core = Arc::clone(&shared.core);
        let writing = std::thread::spawn(move || {
            let call = Call::new("SET").arg("k").arg("new");
            core.execute(call.words()).is_ok()
        });
        (shared, writing)
    }

    fn connect(shared: &Shared) -> ReplicaClient {
        let writer = shared.core.writer.as_ref().unwrap();
        ReplicaClient::connect(writer.address, "c", 0).unwrap()
    }

    /// Waits for two heartbeats that announce entry `offset`. Anything that the primary was about to send would have
    /// arrived between them.
    fn await_silence(client: &mut ReplicaClient, offset: u64) {
        let mut heartbeats = 0;
        while heartbeats < 2 {
            let event = client.next_event().unwrap().unwrap();
            let ReplicaEvent::Ping { next_offset, .. } = event else {
                panic!("{event:?}");
            };
            heartbeats += usize::from(next_offset == Some(offset + 1));
        }
    }

    fn next(client: &mut ReplicaClient) -> ReplicaEvent {
        loop {
            let event = client.next_event().unwrap().unwrap();
            if !matches!(event, ReplicaEvent::Ping { .. }) {
                return event;
            }
        }
    }

    #[test]
    fn a_write_is_sent_to_a_replica_only_once_it_is_durable() {
        let directory = tempfile::tempdir().unwrap();
        let (shared, writing) = write_without_disk(directory.path());
        let mut client = connect(&shared);
        await_silence(&mut client, 1);
        assert!(!writing.is_finished());
        shared.start_worker().unwrap();
        let ReplicaEvent::Frame(frame) = next(&mut client) else {
            panic!("no entry");
        };
        assert_eq!(frame.offset, 1);
        assert!(writing.join().unwrap());
    }

    #[test]
    fn a_snapshot_is_sent_only_after_its_writes_are_durable() {
        let directory = tempfile::tempdir().unwrap();
        let before = Store::open(config(directory.path())).unwrap();
        before.set(b"k", b"old").unwrap();
        drop(before);
        let (shared, writing) = write_without_disk(directory.path());
        // The snapshot must begin after the write has entered the stream.
        let writer = shared.core.writer.as_ref().unwrap();
        while lock(&writer.stream).source.last_offset() < 2 {
            std::thread::yield_now();
        }
        let mut client = connect(&shared);
        assert_eq!(next(&mut client), ReplicaEvent::SnapshotBegin { offset: 2 });
        await_silence(&mut client, 2);
        shared.start_worker().unwrap();
        let ReplicaEvent::SnapshotChunk(chunk) = next(&mut client) else {
            panic!("no snapshot");
        };
        assert!(chunk.windows(3).any(|bytes| bytes == b"new"));
        assert!(writing.join().unwrap());
    }
}
