//! An idle shard lends its log to the others (decision 0008).
//!
//! A reply waits for the logs of the stores that it tells of. Waking their owners, and being woken by them, costs several times
//! as much as the writes. So a shard writes the log of an idle owner itself. Syncs, snapshots and failures stay the owner's.

use super::Durability;
use crate::log::{DiskOperation, DiskTask};
use crate::shard::Shard;
use bytes::Bytes;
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
    durability: Option<Box<Durability>>,
    epoch: u64,
    /// When the owner takes its next turn at the latest.
    due: Instant,
    /// A write that a borrower could not do.
    unwritten: Option<DiskOperation>,
}

impl Shard {
    /// The log of `owner` has something to write or to acknowledge.
    pub(crate) fn ask_to_log(&mut self, owner: ShardId) {
        if owner != self.id && !self.due_logs.contains(&owner) {
            self.due_logs.push(owner);
        }
    }

    /// Wakes the owners of due logs that are not lent.
    pub(crate) fn wake_log_owners(&mut self) {
        let may_borrow = self.replication.is_none();
        self.due_logs.retain(|owner| {
            let log = &self.shared.status(*owner).lent_log.0;
            let is_lent =
                may_borrow && log.try_lock().is_some_and(|loan| loan.durability.is_some());
            if !is_lent {
                self.outbox.wake(*owner);
            }
            is_lent
        });
    }

    /// Before the shard waits until `due`. If this returns true, nothing but [`Shard::reclaim_log`] may be called next.
    pub(crate) fn lend_log(&mut self, due: Instant) -> bool {
        let needs_only_writes =
            |log: &Durability| !log.is_always() && log.journal.fault().is_none();
        let may_lend = self.shards() > 1
            && self.replication.is_none()
            && self.loading.is_none()
            && self.durability.as_deref().is_some_and(needs_only_writes);
        if may_lend {
            *self.shared.status(self.id).lent_log.0.lock() = Loan {
                durability: self.durability.take(),
                epoch: self.epoch,
                due,
                unwritten: None,
            };
        }
        may_lend
    }

    /// Takes the log back. Returns a write that has to be started.
    pub(crate) fn reclaim_log(&mut self) -> Option<DiskOperation> {
        let loan = std::mem::take(&mut *self.shared.status(self.id).lent_log.0.lock());
        (self.durability, self.epoch) = (loan.durability, loan.epoch);
        loan.unwritten
    }

    /// Writes the due logs of idle shards with `write`, which returns false if it has not succeeded. Whether any were due.
    pub(crate) fn write_lent_logs(
        &mut self,
        mut write: impl FnMut(ShardId, &DiskOperation) -> bool,
    ) -> bool {
        let count = self.due_logs.len();
        // A log is due once more when a later one completes its commit group.
        for _ in 0..2 * count {
            let Some(owner) = self.due_logs.pop() else {
                break;
            };
            let loan = self.shared.status(owner).lent_log.0.try_lock_arc();
            let is_done = loan
                .filter(|loan| loan.durability.is_some() && self.replication.is_none())
                .is_some_and(|mut loan| {
                    self.swap_log(&mut loan);
                    let is_done = self.write_borrowed(owner, &mut loan, &mut write);
                    self.swap_log(&mut loan);
                    is_done
                });
            if !is_done {
                self.wake(owner);
            }
        }
        count > 0
    }

    fn swap_log(&mut self, loan: &mut Loan) {
        std::mem::swap(&mut self.durability, &mut loan.durability);
        std::mem::swap(&mut self.epoch, &mut loan.epoch);
    }

    /// With the owner's log in place of this shard's. False if the owner has to take a turn.
    fn write_borrowed(
        &mut self,
        owner: ShardId,
        loan: &mut Loan,
        write: &mut impl FnMut(ShardId, &DiskOperation) -> bool,
    ) -> bool {
        if !self.latches.try_latch(owner) {
            return false;
        }
        self.collect_latched(owner);
        let (now, Some(durability)) = (self.now.monotonic, &mut self.durability) else {
            return false;
        };
        let journal = &mut durability.journal;
        while let Some(operation) = journal.poll_write(now) {
            if !write(owner, &operation) {
                loan.unwritten = Some(operation);
                return false;
            }
            journal.handle_done(DiskTask::LogWrite, Ok(Bytes::new()), now);
        }
        let is_done = journal.written() == journal.end()
            && journal.deadline().is_none_or(|at| at >= loan.due);
        self.advance_written();
        self.due_logs.retain(|other| *other != owner);
        self.settle_commits(owner);
        is_done && !self.is_log_congested() && !self.admission_elsewhere().has_log_fault
    }
}
