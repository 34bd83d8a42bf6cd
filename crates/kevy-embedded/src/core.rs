//! The state that all handles of a store share, and the path of a command: lock its shards, run it, and log its changes.

use crate::clock::Clock;
use crate::config::Config;
use crate::figures::Published;
use crate::held::Held;
use crate::log::{self, Access, Gate, Log};
use crate::member::{Member, Writes};
use crate::pubsub::PubSub;
use crate::reach::Reach;
use crate::replica::Replica;
use crate::scopes::Scopes;
use crate::shard::{Ran, Shard};
use crate::waiters::Waiters;
use crate::writer::Writer;
use crate::{KevyError, KevyResult};
use kevy_engine::commands::claims_idle_entries;
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::{Command, may_block};
use kevy_log::COMMANDS;
use kevy_log::fs::{DirectoryLock, LockFault};
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, Reply, ReplyDecoder};
use kevy_proto::slot::SlotMap;
use std::cell::RefCell;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};

/// How often a blocked `XREADGROUP .. CLAIM` looks for entries that have become idle.
const IDLE_CLAIM_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    /// The addresses of the stores in which this thread has an open transaction. It has no destructor, so other
    /// thread-local destructors can still use a store. It holds no memory outside of transactions.
    static IN_TRANSACTION: RefCell<ManuallyDrop<Vec<usize>>> =
        const { RefCell::new(ManuallyDrop::new(Vec::new())) };
}

/// The state that all handles of a store share.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) map: SlotMap,
    pub(crate) shards: Box<[Mutex<Shard>]>,
    /// A lock-free copy of each locked shard's statistics, for `Store::info` inside a transaction, where waiting for the lock
    /// could deadlock.
    pub(crate) published: Box<[Published]>,
    pub(crate) waiters: Waiters,
    pub(crate) pubsub: PubSub,
    pub(crate) log: Option<Arc<Log>>,
    pub(crate) replica: Option<Arc<Replica>>,
    pub(crate) writer: Option<Arc<Writer>>,
    pub(crate) member: Option<Arc<Member>>,
    /// The static table of which node may write each key prefix (scope). Set only if the store has scopes but takes no part in elections.
    scopes: Option<Scopes>,
    is_closed: AtomicBool,
}

/// Locks a mutex and ignores poisoning, since the changes of a panicking caller have been rolled back by then.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns 64 random bits.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

fn set_foreign_keys(shards: &mut [Shard], foreign: &kevy_engine::keyspace::ForeignKeys) {
    for shard in shards {
        shard.keyspace.set_foreign_keys(foreign.clone());
    }
}

impl Core {
    /// Opens a store as `config` says, without starting its threads.
    ///
    /// # Errors
    /// If the configuration is invalid, the data directory cannot be opened, or a port cannot be bound.
    pub(crate) fn open(config: Config) -> KevyResult<Self> {
        config.check()?;
        let mut scopes = Scopes::of(&config)?;
        let of_member = scopes.take_if(|scopes| scopes.needs_member(&config));
        if of_member.is_none() {
            config.check_without_member()?;
        }
        let replica = Replica::of(&config)?;
        let mode = match &replica {
            Some(_) => ExpiryMode::Hide,
            None => ExpiryMode::Remove,
        };
        let clock = Clock::start();
        // The path is made absolute now, since the process may change its working directory later.
        let directory = config
            .data_dir
            .as_ref()
            .map(std::path::absolute)
            .transpose()?;
        let lock = directory.as_deref().map(lock_directory).transpose()?;
        let count = config.shard_count()?;
        let wants_effects = lock.is_some() || config.embed_writer.is_some() || of_member.is_some();
        let mut shards = Shard::all(&config, count, mode, wants_effects);
        if let Some(scopes) = &of_member {
            // With the prefixes known, keys are loaded straight into the tables of their scopes.
            let router = kevy_member::Router::new(scopes.members.clone(), scopes.table.clone());
            set_foreign_keys(&mut shards, &router.foreign_keys(|_| true));
        }
        let open = |(path, lock)| log::open(&config, path, clock, lock, &mut shards);
        let log = directory.as_deref().zip(lock).map(open);
        let log = log.transpose()?.map(Arc::new);
        let has_libraries = log.as_ref().is_some_and(|log| !log.libraries().is_empty());
        let has_keys = shards
            .iter()
            .any(|shard| !shard.keyspace.is_empty() || shard.keyspace.has_indexes());
        let writer = Writer::of(&config, log.as_ref(), !has_libraries && !has_keys)?;
        let join = |scopes| Member::open(&config, scopes, log.as_deref(), clock.monotonic());
        let member = of_member.map(join).transpose()?;
        if let Some(member) = &member {
            member.definitions().mirror(&shards[0].keyspace, None);
            set_foreign_keys(&mut shards, &member.router.foreign_keys(|_| false));
        }
        Ok(Self {
            map: SlotMap::new(shards.len() as u16),
            published: shards.iter().map(|_| Published::default()).collect(),
            shards: shards.into_iter().map(Mutex::new).collect(),
            clock,
            waiters: Waiters::default(),
            pubsub: PubSub::default(),
            log,
            replica: replica.map(Arc::new),
            writer: writer.map(Arc::new),
            member: member.map(Arc::new),
            scopes,
            is_closed: AtomicBool::new(false),
            config,
        })
    }

    /// Locks a shard, or returns `None` if another thread holds it.
    pub(crate) fn try_lock_shard(&self, index: usize) -> Option<MutexGuard<'_, Shard>> {
        match self.shards[index].try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    pub(crate) fn lock_shard(&self, index: usize) -> MutexGuard<'_, Shard> {
        lock(&self.shards[index])
    }

    /// Whether a command such as `SUNIONSTORE` must be logged as its result instead of as a computation to repeat. That
    /// is the case if a replica or another member may lack the source keys, or cannot repeat the computation.
    #[inline]
    pub(crate) fn needs_values(&self) -> bool {
        self.member.is_some() || self.scopes.is_some() || self.replica_needs_values()
    }

    /// Whether some replica cannot recompute a key from other keys, and so needs the result of a command such as `SUNIONSTORE`. Such a
    /// replica also needs a flush or swap of one key prefix to be sent key by key.
    #[inline]
    pub(crate) fn replica_needs_values(&self) -> bool {
        self.writer.as_deref().is_some_and(Writer::needs_values)
    }

    /// Returns the memory limit of each shard, or 0 if there is no limit.
    pub(crate) fn memory_limit_bytes(&self) -> u64 {
        let shards = self.shards.len() as u64;
        self.config.max_memory_bytes.div_ceil(shards)
    }

    // ---- commands ------------------------------------------------------------------------------------------------

    /// Runs a command. A blocking command, such as `BLPOP`, blocks the calling thread.
    ///
    /// # Errors
    /// If the command fails or is refused.
    pub(crate) fn execute(&self, args: Args<'_>) -> KevyResult<Reply> {
        let command = COMMANDS.find(args)?;
        if may_block(command, args) {
            return self.execute_waiting(command, args);
        }
        decoded(&self.run(command, args)?)
    }

    fn execute_waiting(&self, command: &'static Command, args: Args<'_>) -> KevyResult<Reply> {
        let mut waiter = self.waiters.enter();
        let began = Instant::now();
        let mut ran = self.run(command, args)?;
        let timeout = ran.wait.as_ref().and_then(|wait| wait.timeout);
        // A timeout too large for the clock means no timeout.
        let deadline = timeout.and_then(|timeout| began.checked_add(timeout));
        let (mut request, claims) = (None, claims_idle_entries(args));
        while let Some(wait) = ran.wait.take() {
            request = wait.request.or(request);
            let look_again = claims.then(|| Instant::now() + IDLE_CLAIM_INTERVAL);
            let look_again = look_again.filter(|at| deadline.is_none_or(|deadline| *at < deadline));
            if !waiter.wait(look_again.or(deadline)) && look_again.is_none() {
                break;
            }
            self.check_open()?;
            let args = request.as_ref().map_or(args, |request| request.args());
            ran = self.run(command, args)?;
        }
        decoded(&ran)
    }

    /// Runs a command once. A blocking command that finds no data does not block, but sets `Ran::wait`.
    ///
    /// # Errors
    /// If the command fails or is refused.
    pub(crate) fn run(&self, command: &'static Command, args: Args<'_>) -> KevyResult<Ran> {
        self.check_use(command.is_write())?;
        if let Some(member) = &self.member {
            member.await_lease(self, Some((command, args)));
        }
        if command.kind == Kind::Query {
            self.build_index_for(command, args);
        }
        let reach = Reach::of(command, args, self.map);
        let (mut held, mut writes) = (self.hold(&reach)?, Writes::default());
        self.check_scopes(command, args, &mut writes)?;
        let seen = if command.is_write() {
            Gate::default()
        } else {
            self.admit(&mut held, Access::Read(command, args))
        };
        let ran = held
            .make_room(command)
            .and_then(|()| held.run(command, args, &reach));
        let settled = self.settle(held);
        self.wait(&seen)?;
        let ran = ran?;
        // Report a log error (`settled`) only for a write, so that reads keep working while the disk fails.
        if command.is_write() {
            settled?;
            self.confirm(&writes)?;
        }
        Ok(ran)
    }

    /// Returns the log position that must be synced before this read may return. Reads wait only under `AppendFsync::Always`.
    #[inline]
    pub(crate) fn admit(&self, held: &mut Held<'_>, access: Access<'_>) -> Gate {
        let log = self.log.as_ref().filter(|log| log.is_always);
        log.map_or_else(Gate::default, |log| log.admit(held, access))
    }

    /// Locks the shards in `reach`.
    ///
    /// # Errors
    /// [`KevyError::Broken`] if a panic may have corrupted one of the shards.
    pub(crate) fn hold(&self, reach: &Reach) -> KevyResult<Held<'_>> {
        match reach {
            Reach::One(index) => Held::lock(self, *index, std::iter::empty()),
            Reach::Owners(owners) => {
                let (first, others) = owners.split_first().unwrap_or((&0, &[]));
                Held::lock(self, *first, others.iter().copied())
            }
            Reach::Each => Held::lock(self, 0, 1..self.shards.len()),
        }
    }

    /// Commits the changes made under the locks, and releases them.
    ///
    /// # Errors
    /// If the log cannot be written, or cannot be synced when the fsync policy requires it.
    pub(crate) fn settle(&self, mut held: Held<'_>) -> KevyResult<()> {
        let has_changed = held.has_changed();
        let gate = self.settle_within(&mut held);
        drop(held);
        if has_changed {
            self.waiters.wake();
        }
        self.wait(&gate)
    }

    /// Logs and replicates the changes made so far, and keeps the locks. Returns the log sync that the reply must wait for.
    pub(crate) fn settle_within(&self, held: &mut Held<'_>) -> Gate {
        let mut gate = Gate::default();
        let (writer, member) = (self.writer.as_deref(), self.member.as_deref());
        if let Some(log) = &self.log {
            gate = log.append(held, writer, member);
        } else if (writer.is_some() || member.is_some()) && held.effect_bytes() > 0 {
            let entry = held.entry();
            if let Some(member) = member {
                member.feed(member.changed(held), |_| entry.clone());
            }
            if let Some(writer) = writer {
                writer.append(entry);
            }
        }
        held.clear_effects();
        gate
    }

    pub(crate) fn wait(&self, gate: &Gate) -> KevyResult<()> {
        self.log.as_ref().map_or(Ok(()), |log| log.wait(gate))
    }

    /// Whether a command in a transaction would grow a shard that is out of memory. Nothing is evicted, since a
    /// rollback could not undo that.
    pub(crate) fn is_full(&self, held: &mut Held<'_>, command: &Command) -> bool {
        let limit_bytes = self.memory_limit_bytes();
        let grows = limit_bytes > 0 && command.flags.contains(Flags::DENYOOM);
        grows
            && held
                .shards()
                .any(|(_, shard)| shard.keyspace.own_usage().bytes as u64 > limit_bytes)
    }

    // ---- access checks -------------------------------------------------------------------------------------------

    /// Checks that this thread may use the store now. With `for_writing`, also checks that the store accepts writes.
    ///
    /// # Errors
    /// If the store is closed or not writable, or this thread is inside one of its transactions.
    pub(crate) fn check_use(&self, for_writing: bool) -> KevyResult<()> {
        self.check_open()?;
        if self.is_in_transaction() {
            return Err(KevyError::InvalidInput(
                "using the store inside its own transaction would deadlock; use the Transaction"
                    .to_owned(),
            ));
        }
        if for_writing {
            self.check_writable()?;
        }
        Ok(())
    }

    /// Checks that the store accepts writes.
    ///
    /// # Errors
    /// If the store is a replica, or its log is failing.
    pub(crate) fn check_writable(&self) -> KevyResult<()> {
        if self.replica.is_some() {
            return Err(KevyError::ReadOnly);
        }
        self.log.as_ref().map_or(Ok(()), |log| log.check())
    }

    /// Checks that the store has keys to read.
    ///
    /// # Errors
    /// If it is a replica before its first sync, which would report every key as missing.
    #[inline]
    pub(crate) fn check_copy(&self) -> KevyResult<()> {
        (self.replica.as_ref()).map_or(Ok(()), |replica| replica.check_copy())
    }

    /// Checks that this store may serve the prefixes (scopes) of the command's keys. The caller must hold the keys' locks. A full cluster
    /// member also adds the scopes that the command writes to `writes`.
    ///
    /// # Errors
    /// If another member writes the keys, or their scope is unavailable.
    pub(crate) fn check_scopes(
        &self,
        command: &Command,
        args: Args<'_>,
        writes: &mut Writes,
    ) -> KevyResult<()> {
        if let Some(member) = &self.member {
            return member.admit(command, args, self.clock.monotonic(), writes);
        }
        self.check_copy()?;
        let scopes = self.scopes.as_ref().filter(|_| command.is_write());
        scopes.map_or(Ok(()), |scopes| scopes.check(command, args))
    }

    /// In a cluster member, waits until enough replicating members have acknowledged `writes`. Then checks that this store still holds the
    /// write leases of their key prefixes.
    ///
    /// # Errors
    /// [`KevyError::Unconfirmed`].
    pub(crate) fn confirm(&self, writes: &Writes) -> KevyResult<()> {
        self.member
            .as_ref()
            .map_or(Ok(()), |member| member.confirm(self, writes))
    }

    pub(crate) fn check_open(&self) -> KevyResult<()> {
        if self.is_closed.load(Ordering::SeqCst) {
            return Err(KevyError::Closed);
        }
        Ok(())
    }

    /// Closes the store, and wakes all blocked callers.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.waiters.wake();
        self.pubsub.close();
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        IN_TRANSACTION.with_borrow(|stores| stores.contains(&self.address()))
    }

    /// Marks this thread as being in a transaction of this store, until the returned guard is dropped.
    pub(crate) fn mark_transaction(&self) -> TransactionMark {
        let address = self.address();
        IN_TRANSACTION.with_borrow_mut(|stores| stores.push(address));
        TransactionMark(address)
    }

    // ---- expiry --------------------------------------------------------------------------------------------------

    /// Removes up to `samples` expired keys from each shard. Returns whether more expired keys remain.
    pub(crate) fn expire(&self, samples: usize) -> bool {
        if self.check_writable().is_err() {
            return false;
        }
        let mut is_more_due = false;
        for index in 0..self.shards.len() {
            let Ok(mut held) = Held::lock(self, index, std::iter::empty()) else {
                continue;
            };
            let now = held.now;
            for (_, shard) in held.shards() {
                let (keyspace, effects) = (&mut shard.keyspace, &mut shard.effects);
                is_more_due |= keyspace.expire_due(now, samples, effects);
            }
            // A log failure is ignored, since expired keys are invisible whether or not their removal is durable.
            let _ = self.settle(held);
        }
        is_more_due
    }
}

/// A guard that marks the thread as being in a transaction until it is dropped.
#[derive(Debug)]
pub(crate) struct TransactionMark(usize);

impl Drop for TransactionMark {
    fn drop(&mut self) {
        IN_TRANSACTION.with_borrow_mut(|stores| {
            if let Some(place) = stores.iter().rposition(|store| *store == self.0) {
                stores.remove(place);
            }
            if stores.is_empty() {
                stores.shrink_to_fit();
            }
        });
    }
}

/// Decodes the RESP bytes of a command's reply.
pub(crate) fn decoded(ran: &Ran) -> KevyResult<Reply> {
    match ReplyDecoder::new().decode(&ran.reply) {
        Ok(Some((reply, _))) => Ok(reply),
        Ok(None) => Err(KevyError::Unexpected("no reply".to_owned())),
        Err(error) => Err(KevyError::Unexpected(error.to_string())),
    }
}

fn lock_directory(directory: &std::path::Path) -> KevyResult<DirectoryLock> {
    DirectoryLock::take(directory).map_err(|fault| match fault {
        LockFault::Taken(pid) => KevyError::Locked {
            path: directory.display().to_string(),
            pid,
        },
        LockFault::Io(error) => error.into(),
    })
}
