//! The beginning and the end of a unit: latches are taken, effects committed, latches released.

use crate::shard::Shard;
use crate::store::{Dependencies, Latches, Store};
use kevy_engine::Command;
use kevy_proto::command::Flags;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply};
use std::sync::atomic::Ordering;

const UNREPLICATED: ErrorReply = ErrorReply::text(
    "NOREPLICAS The last write to these keys has not reached a majority; try again later.",
);

/// What is known of the unit at work.
#[derive(Debug, Default)]
pub(super) struct Unit {
    /// The stores that it is known to need, in any order and perhaps repeated.
    pub(super) wanted: Vec<ShardId>,
    /// What its output has to wait for.
    pub(super) dependencies: Dependencies,
    /// `maxmemory` was exceeded when it began, and nothing could be evicted.
    pub(super) is_out_of_memory: bool,
    /// `CLIENT NO-TOUCH`.
    pub(super) no_touch: bool,
    /// What `TIME` has told it. As in Redis, time stands still within a unit.
    pub(super) unix_micros: Option<i64>,
}

/// A slow script holds what a request needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Busy;

impl Shard {
    /// Latches the wanted stores unless another shard keeps one of them.
    #[inline]
    pub(super) fn try_acquire(&mut self) -> bool {
        let wanted = &self.exec.unit.wanted;
        if !self.exec.injection.is_contended(wanted)
            && wanted.iter().all(|id| self.latches.try_latch(*id))
        {
            return true;
        }
        self.stats.locks_refused += 1;
        self.latches.release();
        false
    }

    /// Waits for the wanted stores, after [`Shard::try_acquire`] has failed.
    pub(super) fn acquire(&mut self) -> Result<(), Busy> {
        if let [id] = self.exec.unit.wanted[..] {
            return self.wait_unless_busy(|latches| latches.wait_for(id));
        }
        self.stats.transactions_in_order += 1;
        self.acquire_with_permit()
    }

    /// Takes the permit and the wanted stores. Further stores are latched when they are met.
    pub(super) fn acquire_with_permit(&mut self) -> Result<(), Busy> {
        self.latches.release_stores();
        if !self.latches.try_permit() {
            self.wait_unless_busy(Latches::wait_for_permit)?;
        }
        for id in &self.exec.unit.wanted {
            self.latches.get(*id);
        }
        Ok(())
    }

    #[cold]
    fn wait_unless_busy(&mut self, wait: impl Fn(&mut Latches) -> bool) -> Result<(), Busy> {
        self.stats.lock_waits += 1;
        // Waiting is not part of a command's duration.
        self.settle_stopwatch();
        let mut has_it = wait(&mut self.latches);
        while !has_it && !self.config.process.scripts.is_busy() {
            has_it = wait(&mut self.latches);
        }
        self.start_stopwatch();
        self.refresh_time();
        if has_it { Ok(()) } else { Err(Busy) }
    }

    /// Waits for as long as it takes. Behind a slow script clients are answered meanwhile, so that one of them can end it.
    #[cold]
    fn wait_attending(&mut self, wait: impl Fn(&mut Latches) -> bool) {
        while !wait(&mut self.latches) {
            if self.config.process.scripts.is_busy() {
                self.attend();
            }
        }
        self.refresh_time();
    }

    /// Outside of units: latches one store in place of whatever is held.
    pub(crate) fn latch_alone(&mut self, id: ShardId) -> &mut Store {
        self.latches.release();
        if !self.latches.try_latch(id) {
            self.wait_attending(|latches| latches.wait_for(id));
        }
        self.latches.get(id)
    }

    /// Outside of units: takes the permit in place of whatever is held.
    pub(crate) fn take_permit(&mut self) {
        self.latches.release();
        if !self.latches.try_permit() {
            self.wait_attending(Latches::wait_for_permit);
        }
    }

    /// Outside of units: latches this shard's store until the handler ends, with all of its commits in the log.
    pub(crate) fn own_store(&mut self) -> &mut Store {
        if !self.latches.holds(self.id) {
            self.latch_alone(self.id);
            self.log_buffered();
        }
        let store = self.latches.get(self.id);
        self.effects
            .want(self.durability.is_some() || store.is_observed());
        store
    }

    /// Logs and announces what the owner itself has done to its store.
    pub(crate) fn commit_own_effects(&mut self) {
        self.record_effects(self.id);
        self.commit_staged();
        self.flush_mail();
        self.log_buffered();
    }

    /// The latches are held: fixes the unit's time and what is allowed. False if it has to wait for the permit first.
    #[inline]
    pub(super) fn begin_unit(&mut self) -> bool {
        let Some(now) = self.latches.time(|| self.shared.clock.now()) else {
            return false;
        };
        self.now.unix = now;
        self.refresh_admission();
        true
    }

    /// Serves the clients that the unit has unblocked, commits, and releases. `output` gets what replies have to wait for.
    #[inline]
    pub(super) fn end_unit(&mut self, output: &mut Dependencies) {
        self.serve_waiters();
        self.stats.transactions += u64::from(self.latches.held().len() > 1);
        if self.durability.is_some() {
            self.commit_staged();
            output.merge(&self.exec.unit.dependencies);
        }
        self.post_mail(output);
        if !self.exec.unit.dependencies.is_empty() {
            self.exec.unit.dependencies = Dependencies::default();
        }
        // A pipeline keeps the permit for its time slice: handing it to a sleeping shard costs more than a script.
        self.latches.release_stores();
    }

    /// Commits the staged effects. Stores that were only read get an empty part, so that no log or replica keeps a write
    /// without what it was computed from.
    fn commit_staged(&mut self) {
        let count = self.latches.held().len();
        if !(0..count).any(|at| self.held_store(at).log.has_staged()) {
            return;
        }
        // While writes are refused only expiry has effects, and a store that is no primary's must not get a part.
        let is_group = count > 1 && !self.refuses_writes();
        let group = is_group.then(|| self.join_group());
        for at in 0..count {
            let id = self.latches.held()[at];
            let log = &mut self.latches.get(id).log;
            if !is_group && !log.has_staged() {
                continue;
            }
            let (was_empty, before) = (log.is_empty(), log.len_bytes());
            log.commit(group);
            self.shared.backpressure.note(before, log.len_bytes());
            if was_empty {
                self.shared
                    .status(id)
                    .has_unlogged
                    .store(true, Ordering::Release);
                self.ask_to_log(id);
            }
            self.depend_on(id);
        }
    }

    /// The commit group for a write to all latched stores.
    fn join_group(&mut self) -> u64 {
        let count = self.latches.held().len();
        if let Some(open) = self.held_store(0).log.open_part()
            && (1..count).all(|at| self.held_store(at).log.open_part() == Some(open))
        {
            return open;
        }
        let earliest = (0..count)
            .map(|at| self.held_store(at).log.earliest_group())
            .max();
        self.shared
            .ledger
            .join(self.latches.held(), earliest.unwrap_or_default())
    }

    #[inline]
    pub(super) fn held_store(&mut self, at: usize) -> &mut Store {
        let id = self.latches.held()[at];
        self.latches.get(id)
    }

    /// The process is stopping in the middle of a script: what it wrote is not logged, and nobody may see it.
    pub(crate) fn abandon_unit(&mut self) {
        for at in 0..self.latches.held().len() {
            self.held_store(at).log.discard_staged();
        }
        self.exec.blocking.forget_ready();
        self.exec.post.discard();
        self.stop_admitting();
    }

    /// `command` has looked at a store: its reply waits until what it may have seen is in the log.
    #[inline]
    pub(super) fn depend_on_read(&mut self, id: ShardId, command: &Command, args: Args<'_>) {
        if self.durability.is_some() && !self.reads_stable_keys(id, command, args) {
            self.depend_on(id);
        }
    }

    /// Refuses the planned read if it would show an abandoned write that a failover or a restart may still undo.
    pub(super) fn refusal_of_abandoned(
        &mut self,
        command: &Command,
        args: Args<'_>,
    ) -> Option<ErrorReply> {
        if !(self.elects() || self.full_disk().is_some()) || command.flags.contains(Flags::LOADING)
        {
            return None;
        }
        let reaches_all = self.latches.held().is_empty() && command.flags.contains(Flags::READONLY);
        let count = if reaches_all {
            usize::from(self.shards())
        } else {
            self.latches.held().len()
        };
        (0..count)
            .any(|at| {
                let id = if reaches_all {
                    ShardId(at as u16)
                } else {
                    self.latches.held()[at]
                };
                self.shared.status(id).watermark.hides_abandoned()
                    && !self.reads_stable_keys(id, command, args)
            })
            .then(|| self.full_disk().cloned().unwrap_or(UNREPLICATED))
    }

    fn reads_stable_keys(&mut self, id: ShardId, command: &Command, args: Args<'_>) -> bool {
        let Some(unstable) = self.latches.get(id).log.unstable_keys() else {
            return false;
        };
        let mut positions = Vec::new();
        command.keys.positions(args, &mut positions);
        !positions.is_empty()
            && !super::keys::follows_patterns(command, args)
            && positions.iter().all(|at| !unstable.contains(args.at(*at)))
    }

    fn depend_on(&mut self, id: ShardId) {
        let sequence = self.latches.get(id).log.sequence();
        if !self.shared.status(id).watermark.is_settled(sequence) {
            let view = self.leased_view();
            self.exec.unit.dependencies.add(id, sequence, view);
        }
    }

    /// Whether `maxmemory` was exceeded when the unit began, with nothing to evict.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.exec.unit.is_out_of_memory
    }

    /// The time for `TIME`, in microseconds since 1970.
    pub(crate) fn unix_micros(&mut self) -> i64 {
        let micros = self
            .exec
            .unit
            .unix_micros
            .unwrap_or_else(|| self.read_unix_micros());
        *self.exec.unit.unix_micros.insert(micros)
    }
}
