//! Transactions: several commands that take effect atomically, or are rolled back.

use crate::FromReply;
use crate::call::Call;
use crate::core::{Core, TransactionMark, decoded};
use crate::held::Held;
use crate::log::Gate;
use crate::member::Writes;
use crate::reach::Reach;
use crate::{KevyError, KevyResult};
use foldhash::fast::RandomState;
use hashbrown::HashMap;
use kevy_engine::keyspace::{Detached, Policy};
use kevy_log::COMMANDS;
use kevy_proto::resp::{Args, Reply};

/// The batch size for removing expired keys at the start of a transaction.
const EXPIRED_AT_ONCE: usize = 1000;

/// The handle that [`Store::atomic`](crate::Store::atomic) passes to its closure. It has the store's command
/// methods, and runs all commands at the same timestamp.
///
/// Keys do not expire during a transaction. Blocking commands return immediately, and `FLUSHALL` is refused.
///
/// ```
/// use kevy_embedded::{Config, KevyError, Store};
///
/// let store = Store::open(Config::default())?;
/// store.set(b"from", b"100")?;
/// let moved = store.atomic(|tx| {
///     if tx.incr_by(b"from", -30)? < 0 {
///         return Err(KevyError::Aborted("not enough".to_owned()));
///     }
///     tx.incr_by(b"to", 30)
/// })?;
/// assert_eq!(moved, 30);
/// assert_eq!(store.get(b"from")?, Some(b"70".to_vec()));
/// # Ok::<(), KevyError>(())
/// ```
#[derive(Debug)]
pub struct Transaction<'s> {
    core: &'s Core,
    held: Option<Held<'s>>,
    /// The previous values of the changed keys, for a rollback.
    before: HashMap<Vec<u8>, Option<Detached>, RandomState>,
    writes: Writes,
    /// Whether the transaction's commands skip the out-of-memory check. As in Redis, they do if eviction is enabled and memory
    /// was within its limit when the transaction began.
    has_room: bool,
    /// Under `AppendFsync::Always`, the log position that covers the earlier writes that this transaction can read.
    seen: Option<Gate>,
    _mark: TransactionMark,
}

impl<'s> Transaction<'s> {
    /// Begins a transaction that locks the shards in `reach`.
    pub(crate) fn begin(core: &'s Core, reach: &Reach) -> KevyResult<Self> {
        core.check_use(false)?;
        if let Some(member) = &core.member {
            member.await_lease(core, None);
        }
        let mut held = core.hold(reach)?;
        let now = held.now;
        for (_, shard) in held.shards() {
            let (keyspace, effects) = (&mut shard.keyspace, &mut shard.effects);
            while keyspace.expire_due(now, EXPIRED_AT_ONCE, effects) {}
        }
        let (limit_bytes, policy) = (core.memory_limit_bytes(), core.config.eviction);
        let has_room = limit_bytes > 0
            && policy != Policy::NoEviction
            && core.check_writable().is_ok()
            && held
                .shards()
                .all(|(_, shard)| shard.make_room(limit_bytes, policy, now));
        let gate = core.settle_within(&mut held);
        held.publish_figures(&Reach::Each);
        let is_always = core.log.as_ref().is_some_and(|log| log.is_always);
        Ok(Self {
            core,
            held: Some(held),
            before: HashMap::default(),
            writes: Writes::default(),
            has_room,
            seen: is_always.then_some(gate),
            _mark: core.mark_transaction(),
        })
    }

    /// Runs a command given as its name and arguments.
    ///
    /// ```
    /// use kevy_embedded::{Config, Reply, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let reply = store.atomic(|tx| tx.command(&["INCRBY", "n", "5"]))?;
    /// assert_eq!(reply, Reply::Integer(5));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// If the command fails or is refused.
    pub fn command<A: AsRef<[u8]>>(&mut self, args: &[A]) -> KevyResult<Reply> {
        self.call(&Call::from_args(args)?)
    }

    /// Runs a command and converts its reply to `T`.
    ///
    /// ```
    /// use kevy_embedded::{Call, Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let length: usize = store.atomic(|tx| tx.call(&Call::new("APPEND").arg(b"k").arg(b"abc")))?;
    /// assert_eq!(length, 3);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// If the command fails or is refused.
    pub fn call<T: FromReply>(&mut self, call: &Call) -> KevyResult<T> {
        call.check()?;
        Ok(T::from_reply(self.run(call.words())?)?)
    }

    /// The string at `key`.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let seen = store.atomic(|tx| {
    ///     tx.set(b"k", b"v")?;
    ///     tx.get(b"k")
    /// })?;
    /// assert_eq!(seen, Some(b"v".to_vec()));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// [`KevyError::WrongType`] if the key holds another type.
    pub fn get(&mut self, key: &[u8]) -> KevyResult<Option<Vec<u8>>> {
        self.call(&Call::new("GET").arg(key))
    }

    fn run(&mut self, args: Args<'_>) -> KevyResult<Reply> {
        let command = COMMANDS.find(args)?;
        let reach = Reach::of(command, args, self.core.map);
        if command.is_write() {
            self.core.check_writable()?;
        }
        self.core.check_scopes(command, args, &mut self.writes)?;
        if command.is_write() && command.keys == kevy_proto::command::Keys::None {
            return Err(KevyError::Unsupported(format!(
                "{} inside a transaction; call it on the store",
                command.name
            )));
        }
        let held = self.held.as_mut().ok_or(KevyError::Closed)?;
        if command.is_write() {
            let mut positions = Vec::new();
            command.keys.positions(args, &mut positions);
            for key in positions.iter().map(|position| args.at(*position)) {
                if !self.before.contains_key(key) {
                    let owner = self.core.map.owner_of_key(key).index();
                    let was = held.shard(owner)?.keyspace.copy_as(key, key);
                    self.before.insert(key.to_vec(), was);
                }
            }
        }
        if !self.has_room && self.core.is_full(held, command) {
            return Err(KevyError::OutOfMemory);
        }
        let ran = held.run(command, args, &reach);
        held.publish_figures(&reach);
        decoded(&ran?)
    }

    /// Rolls back, and waits until the data that was read is durable, since the caller's error may reveal it.
    pub(crate) fn abort(mut self) -> KevyResult<()> {
        let (core, seen) = (self.core, self.seen.take());
        drop(self);
        seen.map_or(Ok(()), |seen| core.wait(&seen))
    }

    /// Commits all changes of the transaction.
    pub(crate) fn commit(mut self) -> KevyResult<()> {
        match self.held.take() {
            Some(held) => self
                .core
                .settle(held)
                .and_then(|()| self.core.confirm(&self.writes)),
            None => Ok(()),
        }
    }
}

/// A transaction that is dropped without a commit is rolled back.
impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        let Some(mut held) = self.held.take() else {
            return;
        };
        for (key, was) in self.before.drain() {
            let owner = self.core.map.owner_of_key(&key).index();
            if let Ok(shard) = held.shard(owner) {
                shard.keyspace.take(&key);
                was.into_iter().for_each(|entry| shard.keyspace.put(entry));
            }
        }
        held.clear_effects();
    }
}
