//! The stores, each used as its documentation says and behind one trait.

use kevy_embedded::{AppendFsync, Config, EvictionPolicy};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use std::error::Error;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tempfile::TempDir;

type Opened<T> = Result<T, Box<dyn Error>>;

/// Something that holds values by keys.
pub(crate) trait Store: Sync {
    /// What one thread uses.
    fn session(&self) -> Box<dyn Session + '_>;

    /// Whether each write waits for the disk.
    fn is_slow_to_fill(&self) -> bool {
        false
    }
}

/// A thread's use of a store. A value is the thread's own, as a program that goes on with it needs it.
pub(crate) trait Session {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>>;
    fn set(&mut self, key: &[u8], value: &[u8]);
}

/// When a write is durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    WithinASecond,
    BeforeReturning,
}

/// A cache that holds about so many keys.
#[derive(Clone, Copy)]
pub(crate) struct Bounded {
    pub(crate) keys: usize,
}

/// Does something once a second until it is dropped.
struct EverySecond {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl EverySecond {
    fn start(mut work: impl FnMut() + Send + 'static) -> Self {
        let (stop, stopped): (Sender<()>, Receiver<()>) = channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                work();
            }
        });
        Self {
            stop: Some(stop),
            thread: Some(thread),
        }
    }
}

impl Drop for EverySecond {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            thread.join().expect("it ends");
        }
    }
}

// ---- kevy ------------------------------------------------------------------------------------------------------------

pub(crate) struct Kevy {
    store: kevy_embedded::Store,
    is_always: bool,
    _directory: Option<TempDir>,
}

impl Kevy {
    fn of(config: Config) -> Opened<Self> {
        Ok(Self {
            store: kevy_embedded::Store::open(config)?,
            is_always: false,
            _directory: None,
        })
    }

    pub(crate) fn in_memory() -> Opened<Self> {
        Self::of(Config::default())
    }

    /// Its limit is in bytes: as many as these keys take.
    pub(crate) fn cache(room: Bounded) -> Opened<Self> {
        let trial = Self::in_memory()?;
        let mut session = trial.session();
        for number in 0..room.keys {
            session.set(format!("key:{number:012}").as_bytes(), &[7; 64]);
        }
        drop(session);
        let bytes = trial.store.info().used_memory_bytes as u64;
        let config = Config::default().with_max_memory(bytes);
        Self::of(config.with_eviction(EvictionPolicy::AllKeysLru))
    }

    pub(crate) fn on_disk(durability: Durability) -> Opened<Self> {
        let directory = TempDir::new()?;
        let appendfsync = match durability {
            Durability::WithinASecond => AppendFsync::EverySecond,
            Durability::BeforeReturning => AppendFsync::Always,
        };
        let config = Config::default().with_persist(&directory);
        Ok(Self {
            is_always: durability == Durability::BeforeReturning,
            _directory: Some(directory),
            ..Self::of(config.with_appendfsync(appendfsync))?
        })
    }
}

impl Store for Kevy {
    fn session(&self) -> Box<dyn Session + '_> {
        Box::new(&self.store)
    }

    fn is_slow_to_fill(&self) -> bool {
        self.is_always
    }
}

impl Session for &kevy_embedded::Store {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        kevy_embedded::Store::get(self, key).expect("a string")
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        kevy_embedded::Store::set(self, key, value).expect("it has room");
    }
}

// ---- in memory -------------------------------------------------------------------------------------------------------

#[derive(Default)]
pub(crate) struct Map(dashmap::DashMap<Vec<u8>, Vec<u8>>);

impl Store for Map {
    fn session(&self) -> Box<dyn Session + '_> {
        Box::new(&self.0)
    }
}

impl Session for &dashmap::DashMap<Vec<u8>, Vec<u8>> {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        dashmap::DashMap::get(self, key).map(|value| value.clone())
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        self.insert(key.to_vec(), value.to_vec());
    }
}

pub(crate) struct Moka(moka::sync::Cache<Vec<u8>, Vec<u8>>);

impl Moka {
    pub(crate) fn new(room: Bounded) -> Self {
        Self(moka::sync::Cache::new(room.keys as u64))
    }
}

impl Store for Moka {
    fn session(&self) -> Box<dyn Session + '_> {
        Box::new(&self.0)
    }
}

impl Session for &moka::sync::Cache<Vec<u8>, Vec<u8>> {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        moka::sync::Cache::get(self, key)
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        self.insert(key.to_vec(), value.to_vec());
    }
}

// ---- on disk ---------------------------------------------------------------------------------------------------------

pub(crate) struct Fjall {
    _syncing: Option<EverySecond>,
    keyspace: fjall::Keyspace,
    database: fjall::Database,
    durability: Durability,
    _directory: TempDir,
}

impl Fjall {
    pub(crate) fn open(durability: Durability) -> Opened<Self> {
        let directory = TempDir::new()?;
        let database = fjall::Database::builder(&directory).open()?;
        let syncing = (durability == Durability::WithinASecond).then(|| {
            let database = database.clone();
            EverySecond::start(move || {
                let synced = database.persist(fjall::PersistMode::SyncData);
                synced.expect("the disk works");
            })
        });
        Ok(Self {
            _syncing: syncing,
            keyspace: database.keyspace("k", fjall::KeyspaceCreateOptions::default)?,
            database,
            durability,
            _directory: directory,
        })
    }
}

impl Store for Fjall {
    fn session(&self) -> Box<dyn Session + '_> {
        Box::new(self)
    }

    fn is_slow_to_fill(&self) -> bool {
        self.durability == Durability::BeforeReturning
    }
}

impl Session for &Fjall {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        let value = self.keyspace.get(key).expect("the disk works");
        value.map(|value| value.to_vec())
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        self.keyspace.insert(key, value).expect("the disk works");
        if self.durability == Durability::BeforeReturning {
            let synced = self.database.persist(fjall::PersistMode::SyncData);
            synced.expect("the disk works");
        }
    }
}

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("k");

pub(crate) struct Redb {
    _syncing: Option<EverySecond>,
    database: Arc<redb::Database>,
    durability: Durability,
    _directory: TempDir,
}

impl Redb {
    pub(crate) fn open(durability: Durability) -> Opened<Self> {
        let directory = TempDir::new()?;
        let database = Arc::new(redb::Database::create(directory.path().join("k.redb"))?);
        let syncing = (durability == Durability::WithinASecond).then(|| {
            let database = Arc::clone(&database);
            // A durable transaction makes those before it durable.
            EverySecond::start(move || {
                let transaction = database.begin_write().expect("the disk works");
                transaction.commit().expect("the disk works");
            })
        });
        Ok(Self {
            _syncing: syncing,
            database,
            durability,
            _directory: directory,
        })
    }

    fn write(&self, key: &[u8], value: &[u8]) -> Opened<()> {
        let mut transaction = self.database.begin_write()?;
        if self.durability == Durability::WithinASecond {
            transaction.set_durability(redb::Durability::None)?;
        }
        transaction.open_table(TABLE)?.insert(key, value)?;
        Ok(transaction.commit()?)
    }

    fn read(&self, key: &[u8]) -> Opened<Option<Vec<u8>>> {
        let table = self.database.begin_read()?.open_table(TABLE)?;
        Ok(table.get(key)?.map(|value| value.value().to_vec()))
    }
}

impl Store for Redb {
    fn session(&self) -> Box<dyn Session + '_> {
        Box::new(self)
    }

    fn is_slow_to_fill(&self) -> bool {
        self.durability == Durability::BeforeReturning
    }
}

impl Session for &Redb {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        self.read(key).expect("the disk works")
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        self.write(key, value).expect("the disk works");
    }
}

// ---- another process -------------------------------------------------------------------------------------------------

/// A redis-server behind a Unix socket, which is as near as another process can be.
pub(crate) struct Redis {
    process: Child,
    client: redis::Client,
    is_always: bool,
    _directory: TempDir,
}

impl Redis {
    pub(crate) fn in_memory() -> Opened<Self> {
        Self::start(&["--appendonly", "no"])
    }

    pub(crate) fn on_disk(durability: Durability) -> Opened<Self> {
        let appendfsync = match durability {
            Durability::WithinASecond => "everysec",
            Durability::BeforeReturning => "always",
        };
        let mut server = Self::start(&["--appendonly", "yes", "--appendfsync", appendfsync])?;
        server.is_always = durability == Durability::BeforeReturning;
        Ok(server)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The address of its Unix socket.
    pub(crate) fn url(&self) -> String {
        format!("unix://{}", self.client.get_connection_info().addr())
    }

    fn start(options: &[&str]) -> Opened<Self> {
        let directory = TempDir::new()?;
        let socket: PathBuf = directory.path().join("redis.sock");
        let process = Command::new("redis-server")
            .args(["--port", "0", "--save", "", "--unixsocket"])
            .arg(&socket)
            .arg("--dir")
            .arg(directory.path())
            .args(options)
            .stdout(Stdio::null())
            .spawn()?;
        let client = redis::Client::open(format!("unix://{}", socket.display()))?;
        while client.get_connection().is_err() {
            thread::sleep(Duration::from_millis(10));
        }
        Ok(Self {
            process,
            client,
            is_always: false,
            _directory: directory,
        })
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.process.kill().expect("it is ours");
        self.process.wait().expect("it is ours");
    }
}

impl Store for Redis {
    fn session(&self) -> Box<dyn Session + '_> {
        Box::new(self.client.get_connection().expect("it listens"))
    }

    fn is_slow_to_fill(&self) -> bool {
        self.is_always
    }
}

impl Session for redis::Connection {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        let value = redis::cmd("GET").arg(key).query(self);
        value.expect("it answers")
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        let done = redis::cmd("SET").arg(key).arg(value).exec(self);
        done.expect("it answers");
    }
}
