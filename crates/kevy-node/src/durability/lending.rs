//! An idle shard lends its log to the others (decision 0008).
//!
//! A reply waits for the logs of the stores that it tells of. Waking their owners, and being woken by them, costs several times
//! as much as the writes. So a shard writes the log of an idle owner itself. Syncs, snapshots and failures stay the owner's.

use super::Durability;
use super::backlog::Backlog;
use super::log::Log;
use crate::base::Env;
use crate::store::Stores;
use bytes::Bytes;
use kevy_log::{DiskOperation, DiskTask};
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use parking_lot::Mutex;
use std::sync::Arc;

/// Where an idle shard leaves its log. Whoever holds this lock waits for no latch.
#[derive(Debug, Default)]
pub(crate) struct LentLog(Arc<Mutex<Loan>>);

#[derive(Debug, Default)]
struct Loan {
    /// `None` while the owner has it.
    log: Option<Box<Log>>,
    /// When the owner takes its next turn at the latest.
    due: Instant,
    /// A write that a borrower could not do.
    unwritten: Option<DiskOperation>,
}

impl Durability {
    /// Wakes the owners of due logs that are not lent.
    pub(crate) fn wake_log_owners(&self, env: &mut Env, stores: &mut Stores) {
        let may_borrow = self.log().is_none_or(|log| !log.is_streamed);
        stores.retain_due_logs(|owner| {
            let loan = &self.shared.lent[owner.index()].0;
            let is_lent = may_borrow && loan.try_lock().is_some_and(|loan| loan.log.is_some());
            if !is_lent {
                env.wake(*owner);
            }
            is_lent
        });
    }

    /// Before the shard waits until `due`. If this returns true, nothing but [`Durability::reclaim_log`] may be called next.
    pub(crate) fn lend_log(&mut self, env: &Env, due: Instant) -> bool {
        let needs_only_writes = |log: &mut Box<Log>| {
            log.is_serving && !log.is_streamed && !log.is_always() && log.fault().is_none()
        };
        let Some(log) = self
            .log
            .take_if(|log| env.shards() > 1 && self.closing.is_none() && needs_only_writes(log))
        else {
            return false;
        };
        *self.shared.lent[env.id().index()].0.lock() = Loan {
            log: Some(log),
            due,
            unwritten: None,
        };
        true
    }

    /// Takes the log back. Returns a write that has to be started.
    pub(crate) fn reclaim_log(&mut self, env: &Env) -> Option<DiskOperation> {
        let loan = std::mem::take(&mut *self.shared.lent[env.id().index()].0.lock());
        self.log = loan.log;
        self.journal_operations += usize::from(loan.unwritten.is_some());
        loan.unwritten
    }

    /// Writes the due logs of idle shards with `write`, which returns false if it has not succeeded. Whether any were due.
    pub(crate) fn write_lent_logs(
        &self,
        env: &mut Env,
        stores: &mut Stores,
        mut write: impl FnMut(ShardId, &DiskOperation) -> bool,
    ) -> bool {
        let (count, may_borrow) = (
            stores.due_logs().len(),
            self.log().is_none_or(|log| !log.is_streamed),
        );
        // A log is due once more when a later one completes its commit group.
        for _ in 0..2 * count {
            let Some(&owner) = stores.due_logs().last() else {
                break;
            };
            stores.retain_due_logs(|other| *other != owner);
            let loan = self.shared.lent[owner.index()]
                .0
                .try_lock()
                .filter(|_| may_borrow);
            if !loan.is_some_and(|mut loan| loan.write(env, stores, owner, &mut write)) {
                env.wake(owner);
            }
        }
        count > 0
    }
}

impl Loan {
    /// Does the writes of the lent log. False if its owner has to take a turn.
    fn write(
        &mut self,
        env: &mut Env,
        stores: &mut Stores,
        owner: ShardId,
        write: &mut impl FnMut(ShardId, &DiskOperation) -> bool,
    ) -> bool {
        let Some(log) = self.log.as_mut().filter(|_| stores.try_latch(owner)) else {
            return false;
        };
        if log.journal.has_snapshot() && Backlog::is_at_limit(env, stores.get(owner)) {
            stores.release();
            return false;
        }
        log.collect_latched(env, stores, owner);
        let (journal, now) = (&mut log.journal, env.now().monotonic);
        while let Some(operation) = journal.poll_write(now) {
            if !write(owner, &operation) {
                self.unwritten = Some(operation);
                return false;
            }
            journal.handle_done(DiskTask::LogWrite, Ok(Bytes::new()), now);
        }
        let is_done = journal.written() == journal.end()
            && journal.deadline().is_none_or(|at| at >= self.due);
        log.advance_written(env, stores);
        stores.retain_due_logs(|other| *other != owner);
        log.settle_commits(env, stores, owner);
        is_done && !log.is_congested() && !stores.admission_elsewhere().has_log_fault
    }
}
