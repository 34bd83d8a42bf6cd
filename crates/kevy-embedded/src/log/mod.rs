//! What a store with files keeps on disk: the server's log and snapshots, one set for each shard.
//!
//! The machines are the server's (`kevy_log`); here is who asks them. What a command did is appended under its shard's
//! lock, and written there unless the call waits for a sync anyway. A thread for each shard ([`worker`]) does the rest; [`opening`] reads it all
//! back. Locks are taken in this order: a shard's keys, `commit`, its log, the ledger. A worker never waits for keys: whoever holds
//! them may wait for the worker.

mod info;
mod ledger;
mod opening;
mod pending;
mod prerequisites;
#[cfg(test)]
mod tests;
mod worker;

pub use info::LogInfo;
pub use opening::OpenReport;
pub(crate) use opening::{open, shards_of};
pub(crate) use pending::{Access, Pending};
pub(crate) use worker::start as start_worker;

use crate::clock::Clock;
use crate::config::AppendFsync;
use crate::core::lock;
use crate::held::Held;
use crate::{KevyError, KevyResult};
use kevy_log::fs::{DirectoryLock, FileDisk};
use kevy_log::{Journal, SyncPolicy};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{TransactionPart, push_effects, push_part};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::{Instant, Now};
pub(crate) use ledger::Awaited;
use ledger::Ledger;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// How many bytes a shard's log may hold back before who writes waits.
const HELD_BYTES: u64 = 256 * 1024 * 1024;

/// The logs of all shards.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) directory: PathBuf,
    clock: Clock,
    shards: Box<[ShardLog]>,
    ledger: Mutex<Ledger>,
    /// How far each log is written. No other lock is taken under this one.
    written: Mutex<Vec<u64>>,
    /// Held while the parts of a transaction are logged, so a kill can tear only the newest one.
    commit: Mutex<()>,
    /// The epoch of the last transaction whose parts are all logged. Recovery drops a torn transaction's epoch and all later
    /// ones, so what other shards log meanwhile must have an earlier one.
    epoch: AtomicU64,
    /// Who reads or writes waits until it is durable.
    pub(crate) is_always: bool,
    pub(crate) follows_clean_shutdown: bool,
    is_stopping: AtomicBool,
    pub(crate) report: OpenReport,
    _lock: DirectoryLock,
}

/// The log of one shard.
#[derive(Debug)]
pub(crate) struct ShardLog {
    state: Mutex<State>,
    /// Something ended on the disk.
    progress: Condvar,
    /// There is something to do for the worker.
    work: Condvar,
    synced: AtomicU64,
    is_faulty: AtomicBool,
    /// Requests that load the function libraries that a server has logged. Snapshots carry them along.
    libraries: Vec<RequestBuffer>,
}

#[derive(Debug)]
struct State {
    journal: Journal,
    /// By shard: the last position that this log has named as a prerequisite.
    named: Vec<u64>,
    /// For writes on the callers' threads.
    disk: FileDisk,
    /// Until when the worker sleeps if nobody wakes it; `None`: it does not sleep.
    sleeps_until: Option<Instant>,
    /// The worker is to look again before it sleeps.
    is_poked: bool,
    snapshots: Snapshots,
}

/// How a shard is doing with its snapshots.
#[derive(Debug, Default)]
struct Snapshots {
    is_wanted: bool,
    /// The one under way waits for transactions below this number, and for its prerequisites.
    running: Option<(u64, Vec<Awaited>)>,
    /// A walk over the keys is to be given up.
    abandons_walk: bool,
    begun: u64,
    ended: u64,
    /// Why the last one failed, if it did.
    failure: Option<String>,
}

impl Snapshots {
    fn is_active(&self) -> bool {
        self.is_wanted || self.running.is_some() || self.abandons_walk
    }
}

/// What who has written, or read, waits for.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    pub(crate) awaited: Vec<Awaited>,
    /// The locks stay until then: nobody is to see what a crash could still undo.
    pub(crate) is_isolated: bool,
    /// Why the entry would not survive a kill of the process.
    fault: Option<String>,
}

impl Log {
    // ---- what is written -----------------------------------------------------------------------------------------

    /// Appends what was done under the locks, as one. Gives what has to be waited for.
    pub(crate) fn append(&self, held: &mut Held<'_>) -> Gate {
        let now = held.now;
        let mut writers = Vec::new();
        for (index, shard) in held.shards() {
            if !shard.effects.is_empty() {
                writers.push(index);
            }
        }
        let mut gate = Gate::default();
        if writers.len() > 1 {
            self.append_parts(held, &writers, now, &mut gate);
        } else if !writers.is_empty() {
            let (epoch, is_read) = (self.epoch(), held.is_read);
            for (index, shard) in held.shards() {
                if !shard.effects.is_empty() {
                    let mut state = self.shards[index].lock();
                    self.log_prerequisites(index, &mut state, now.monotonic, epoch);
                    let effects = shard.effects.iter();
                    let push = |out: &mut _| push_effects(out, effects);
                    state.journal.append(now.monotonic, epoch, push);
                    let end = state.journal.end();
                    self.hand_to_kernel(index, state, &mut gate);
                    // A key that a read found expired is gone, durable or not.
                    if !is_read {
                        self.note_pending(shard, &[(index, end)]);
                    }
                }
            }
        }
        for (index, shard) in held.shards() {
            // Readers wait as well if nobody is to see what a crash could undo.
            if self.is_always || !shard.effects.is_empty() {
                self.wait_if_due(index, &mut gate);
            }
        }
        gate
    }

    /// Each writer's log gets its part. It counts if every part is there.
    fn append_parts(&self, held: &mut Held<'_>, writers: &[usize], now: Now, gate: &mut Gate) {
        let _commit = lock(&self.commit);
        let epoch = self.epoch() + 1;
        let ticket = lock(&self.ledger).begin(|index| self.synced(index));
        let mut part = TransactionPart {
            id: TransactionId {
                coordinator: ShardId(0),
                sequence: ticket.sequence,
            },
            settled_below: ticket.settled_below,
            participants: writers.iter().map(|index| ShardId(*index as u16)).collect(),
            epoch,
            is_isolated: self.is_always,
        };
        part.participants.sort_unstable();
        let mut ends = Vec::with_capacity(writers.len());
        for (index, shard) in held.shards() {
            if shard.effects.is_empty() {
                continue;
            }
            let mut state = self.shards[index].lock();
            self.log_prerequisites(index, &mut state, now.monotonic, epoch);
            // Those of the last part include all earlier ones.
            if writers.last() == Some(&index) {
                ends.extend(state.prerequisites());
            }
            state.journal.note_part(&part);
            let effects = shard.effects.iter();
            let push = |out: &mut _| push_part(out, &part, effects);
            state.journal.append(now.monotonic, epoch, push);
            ends.push((index, state.journal.end()));
            self.hand_to_kernel(index, state, gate);
        }
        for (_, shard) in held.shards() {
            self.note_pending(shard, &ends);
        }
        lock(&self.ledger).appended(ticket.sequence, ends);
        self.epoch.store(epoch, Ordering::Release);
        gate.is_isolated = self.is_always;
    }

    /// Writes what was appended to a shard's log. Under `always` the worker does, for all callers that share a sync.
    fn hand_to_kernel(&self, index: usize, mut state: MutexGuard<'_, State>, gate: &mut Gate) {
        let shard = &self.shards[index];
        if self.is_always {
            return shard.wake_if_due(&mut state);
        }
        let end = state.journal.end();
        while state.journal.written() < end {
            let now = self.clock.monotonic();
            if let Some(fault) = state.journal.fault() {
                shard.is_faulty.store(true, Ordering::Relaxed);
                gate.fault = Some(fault.to_string());
                break;
            } else if let Some(write) = state.journal.poll_write(now) {
                let result = state.disk.act(&write.file, write.action);
                state.journal.handle_done(write.task, result, now);
            } else if state.journal.is_closed() {
                gate.fault = Some("the store was shut down".into());
                break;
            } else {
                // The worker is writing, or begins a new segment.
                shard.poke(&mut state);
                state = shard.await_progress(state);
            }
        }
        self.publish_written(index, &state);
        shard.wake_if_due(&mut state);
        drop(state);
        // The entry falls with an earlier transaction that another shard could not write.
        if let Err(KevyError::NotDurable(fault)) = self.check() {
            gate.fault = Some(fault);
        }
    }

    fn wait_if_due(&self, index: usize, gate: &mut Gate) {
        let shard = &self.shards[index];
        let mut state = shard.lock();
        let end = state.journal.end();
        let is_behind = state.journal.synced() < end;
        if is_behind && self.is_always {
            gate.awaited.push((index, end));
        } else if state.journal.held_bytes() > HELD_BYTES {
            // Whatever the policy says: what is held is in memory.
            state.journal.request_sync();
            shard.poke(&mut state);
            gate.awaited.push((index, end));
        }
    }

    /// Waits until what `gate` says is durable.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk fails meanwhile.
    pub(crate) fn wait(&self, gate: &Gate) -> KevyResult<()> {
        if let Some(fault) = &gate.fault {
            return Err(KevyError::NotDurable(fault.clone()));
        }
        for (index, end) in &gate.awaited {
            let shard = &self.shards[*index];
            let mut state = shard.lock();
            while state.journal.synced() < *end {
                if let Some(fault) = state.journal.fault() {
                    return Err(KevyError::NotDurable(fault.to_string()));
                }
                state = shard.await_progress(state);
            }
        }
        Ok(())
    }

    /// Whether all of this is durable.
    pub(crate) fn is_durable(&self, awaited: &[Awaited]) -> bool {
        awaited
            .iter()
            .all(|&(index, end)| self.synced(index) >= end)
    }

    fn synced(&self, index: usize) -> u64 {
        self.shards[index].synced.load(Ordering::Acquire)
    }

    /// Whether the log can be written.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if not.
    pub(crate) fn check(&self) -> KevyResult<()> {
        let is_faulty = |shard: &&ShardLog| shard.is_faulty.load(Ordering::Relaxed);
        let Some(shard) = self.shards.iter().find(is_faulty) else {
            return Ok(());
        };
        match shard.lock().journal.fault() {
            Some(fault) => Err(KevyError::NotDurable(fault.to_string())),
            None => Ok(()),
        }
    }

    fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    // ---- what is asked for ---------------------------------------------------------------------------------------

    /// Makes everything durable that was written before.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk fails.
    pub(crate) fn sync(&self) -> KevyResult<()> {
        self.wait(&self.request_sync())
    }

    /// Where each log ends now.
    pub(crate) fn ends(&self) -> Vec<Awaited> {
        let ends = self.shards.iter().map(|shard| shard.lock().journal.end());
        ends.enumerate().collect()
    }

    /// Whether the kernel has everything that was appended.
    pub(crate) fn is_written(&self) -> bool {
        let mut states = self.shards.iter().map(ShardLog::lock);
        states.all(|state| state.journal.written() >= state.journal.end())
    }

    /// Whether every log can be written, and none holds too much back.
    pub(crate) fn takes_more(&self) -> bool {
        let mut states = self.shards.iter().map(ShardLog::lock);
        states.all(|state| {
            state.journal.fault().is_none() && state.journal.held_bytes() <= HELD_BYTES
        })
    }

    pub(crate) fn request_sync(&self) -> Gate {
        let mut gate = Gate::default();
        for (index, shard) in self.shards.iter().enumerate() {
            let mut state = shard.lock();
            gate.awaited.push((index, state.journal.end()));
            state.journal.request_sync();
            shard.poke(&mut state);
        }
        gate
    }

    /// Takes a snapshot of every shard as it is now or a moment later, and waits until they have taken the place of the log.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk fails.
    pub(crate) fn save(&self) -> KevyResult<()> {
        let wanted = self.shards.iter().map(|shard| {
            let mut state = shard.lock();
            state.snapshots.is_wanted = true;
            shard.poke(&mut state);
            state.snapshots.begun + 1
        });
        let wanted: Vec<u64> = wanted.collect();
        for (shard, wanted) in self.shards.iter().zip(wanted) {
            let mut state = shard.lock();
            while state.snapshots.ended < wanted {
                if self.is_stopping.load(Ordering::Relaxed) {
                    return Err(KevyError::Closed);
                }
                state = shard.await_progress(state);
            }
            if let Some(failure) = &state.snapshots.failure {
                return Err(KevyError::NotDurable(failure.clone()));
            }
        }
        Ok(())
    }

    /// Libraries of functions that a server has left in the directory, as requests. Each shard has them all, and they never change here.
    pub(crate) fn libraries(&self) -> &[RequestBuffer] {
        self.shards.first().map_or(&[], |shard| &shard.libraries)
    }

    /// Lets the workers make everything durable and end.
    pub(crate) fn stop(&self, may_lack_writes: bool) {
        self.shards[0]
            .lock()
            .journal
            .set_may_lack_writes(may_lack_writes);
        self.is_stopping.store(true, Ordering::SeqCst);
        for shard in &self.shards {
            // Under the lock, so that a worker about to sleep has seen it or is woken.
            shard.poke(&mut shard.lock());
            shard.progress.notify_all();
        }
    }

    /// Whether the disk is full, failing or hung. A shard whose log is in use does not hold the caller up.
    pub(crate) fn poll_sickness(&self) -> bool {
        let now = self.clock.monotonic();
        let states = self
            .shards
            .iter()
            .filter_map(|shard| shard.state.try_lock().ok());
        states.fold(false, |is_sick, mut state| {
            is_sick | state.journal.poll_sickness(now)
        })
    }

    /// What did not become durable before the end, if anything.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] then.
    pub(crate) fn check_end(&self) -> KevyResult<()> {
        for shard in &self.shards {
            let state = shard.lock();
            if state.journal.synced() < state.journal.end() {
                let fault = state.journal.fault().map(ToString::to_string);
                return Err(KevyError::NotDurable(fault.unwrap_or_default()));
            }
        }
        Ok(())
    }
}

impl ShardLog {
    fn new(journal: Journal, disk: FileDisk, libraries: Vec<RequestBuffer>) -> Self {
        Self {
            synced: AtomicU64::new(journal.synced()),
            state: Mutex::new(State {
                journal,
                named: Vec::new(),
                disk,
                sleeps_until: None,
                is_poked: false,
                snapshots: Snapshots::default(),
            }),
            progress: Condvar::new(),
            work: Condvar::new(),
            is_faulty: AtomicBool::new(false),
            libraries,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn await_progress<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let waited = self.progress.wait(state);
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the worker look for what is to be done.
    fn poke(&self, state: &mut State) {
        state.is_poked = true;
        self.work.notify_one();
    }

    /// Wakes the worker if it would sleep past what is due.
    fn wake_if_due(&self, state: &mut State) {
        if let (Some(until), Some(due)) = (state.sleeps_until, state.journal.deadline())
            && due < until
        {
            state.sleeps_until = Some(due);
            self.work.notify_one();
        }
    }
}

fn policy(appendfsync: AppendFsync) -> SyncPolicy {
    match appendfsync {
        AppendFsync::Always => SyncPolicy::Always,
        AppendFsync::EverySecond => SyncPolicy::EverySecond,
        AppendFsync::Never => SyncPolicy::Never,
    }
}
