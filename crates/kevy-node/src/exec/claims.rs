//! Claims on whole stores, for changes that take several turns: a replica applying a commit group, a scope that arrives,
//! `DEBUG RELOAD`.
//!
//! Such a claim closes the store, and sessions *park*. Their shard then queues a shared claim on every store, in the order of
//! their numbers as all claimants do, and runs them once it has all. So neither side starves.

use crate::host::Slot;
use crate::lock_table::{LockTable, Ticket};
use crate::message::{Access, Claim, Lent, Lock, Message};
use crate::session::{Session, State};
use crate::shard::Shard;
use crate::tracking::Asker;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::resp::RequestBuffer;
use std::collections::BTreeMap;

/// What is done once a claim is held.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Waiting {
    /// A shard is told, and holds it until it says otherwise.
    Holder(TransactionId, Access),
    /// The files are read back; the claim is held under this name meanwhile.
    Reload(TransactionId),
    /// A snapshot begins.
    Snapshot,
    /// A snapshot for replicas begins.
    FullSync,
    /// Entries of the primary's stream are applied.
    Apply,
    /// A snapshot of the primary takes the place of all keys.
    Install,
    /// The node hears that no write is under way.
    Quiesce,
    /// The next step for scopes is taken.
    Scope,
}

/// The claims on one store, and the sessions of its shard that wait for any store to open.
#[derive(Debug, Default)]
pub(super) struct Claims {
    table: LockTable,
    waiting: BTreeMap<Ticket, Waiting>,
    held: BTreeMap<TransactionId, (Ticket, Access)>,
    parked: Vec<Slot>,
    /// The name of the shared claims that are being collected for them.
    opening: Option<TransactionId>,
}

impl Claims {
    pub(super) fn closes_store(&self) -> bool {
        self.held
            .values()
            .any(|(_, access)| *access == Access::Exclusive)
    }

    pub(super) fn awaits_opening(&self) -> bool {
        self.opening.is_some()
    }
}

impl Shard {
    /// Claims on this shard's store, held and waiting.
    pub(crate) fn claims(&self) -> usize {
        self.exec.claims.table.len()
    }

    /// Whether this shard's store is in the middle of a change that takes several turns.
    pub(crate) fn is_store_claimed(&self) -> bool {
        self.exec.claims.closes_store()
    }

    /// Queues a claim on this shard's store.
    pub(crate) fn claim(&mut self, waiting: Waiting) {
        let access = match waiting {
            Waiting::Holder(_, access) => access,
            Waiting::Reload(_) => Access::Exclusive,
            // These are done under the latch in one go: they only have to keep out of longer changes.
            Waiting::Snapshot
            | Waiting::FullSync
            | Waiting::Apply
            | Waiting::Install
            | Waiting::Quiesce
            | Waiting::Scope => Access::Shared,
        };
        let (ticket, is_held) = self.exec.claims.table.enqueue(Claim::Whole(access));
        self.exec.claims.waiting.insert(ticket, waiting);
        if is_held {
            self.run_granted(vec![ticket]);
        }
    }

    fn run_granted(&mut self, mut granted: Vec<Ticket>) {
        while !granted.is_empty() {
            for ticket in std::mem::take(&mut granted) {
                if let Some(waiting) = self.exec.claims.waiting.remove(&ticket)
                    && !self.grant(ticket, waiting)
                {
                    self.exec.claims.table.release(ticket, &mut granted);
                }
            }
        }
    }

    /// Returns whether the claim stays held.
    fn grant(&mut self, ticket: Ticket, waiting: Waiting) -> bool {
        self.own_store();
        match waiting {
            Waiting::Holder(id, access) => {
                self.hold(id, ticket, access);
                self.send(id.coordinator, Message::Granted(id, Lent::default()));
            }
            Waiting::Reload(id) => {
                self.hold(id, ticket, Access::Exclusive);
                self.begin_reload();
            }
            Waiting::Snapshot => self.begin_snapshot_now(),
            Waiting::FullSync => self.begin_full_sync(),
            Waiting::Apply => self.apply_granted(),
            Waiting::Install => self.install_granted(),
            Waiting::Quiesce => self.quiesced(),
            Waiting::Scope => self.scope_step_granted(),
        }
        matches!(waiting, Waiting::Holder(..) | Waiting::Reload(_))
    }

    fn hold(&mut self, id: TransactionId, ticket: Ticket, access: Access) {
        self.exec.claims.held.insert(id, (ticket, access));
        self.publish_admission();
    }

    /// Ends a claim that was held across turns.
    pub(crate) fn release_claim(&mut self, id: TransactionId) {
        if let Some((ticket, _)) = self.exec.claims.held.remove(&id) {
            let mut granted = Vec::new();
            self.exec.claims.table.release(ticket, &mut granted);
            self.publish_admission();
            self.run_granted(granted);
        }
    }

    /// Asks a shard for a claim on its store; `Granted` answers.
    pub(crate) fn ask_for_claim(
        &mut self,
        shard: ShardId,
        transaction: TransactionId,
        access: Access,
    ) {
        let lock = Lock {
            transaction,
            claim: Claim::Whole(access),
            wait: true,
            grows: false,
            writes: false,
            watcher: None,
            asker: Asker::default(),
            take: RequestBuffer::new(),
        };
        self.send(shard, Message::Lock(Box::new(lock)));
    }

    /// A shard asks for a claim.
    pub(crate) fn take_lock(&mut self, lock: &Lock) {
        let access = match lock.claim {
            Claim::Whole(access) => access,
            Claim::Keys(_) => Access::Exclusive,
        };
        self.claim(Waiting::Holder(lock.transaction, access));
    }

    /// A shard holds a claim for this one.
    pub(crate) fn take_grant(&mut self, from: ShardId, id: TransactionId) {
        if self.exec.claims.opening != Some(id) {
            if !self.release_granted(id) {
                self.scope_lock_granted(id);
            }
        } else if from.0 + 1 < self.shards() {
            self.ask_for_claim(ShardId(from.0 + 1), id, Access::Shared);
        } else {
            self.exec.claims.opening = None;
            self.serve_postponed();
            self.resume_parked();
            (0..self.shards()).for_each(|index| self.send(ShardId(index), Message::Release(id)));
        }
    }

    /// Lets a session wait until all stores are open. A proxy goes home instead.
    pub(super) fn park(&mut self, session: &mut Session) {
        if session.is_proxy {
            return;
        }
        session.state = State::Parked;
        session.may_dispatch = false;
        self.exec.claims.parked.push(session.slot);
        if self.has_joined() {
            self.stats.lock_waits += 1;
            self.await_opening();
        }
    }

    pub(super) fn await_opening(&mut self) {
        if self.exec.claims.opening.is_none() {
            let id = self.new_transaction_id();
            self.exec.claims.opening = Some(id);
            self.ask_for_claim(ShardId(0), id, Access::Shared);
        }
    }

    pub(crate) fn resume_parked(&mut self) {
        for slot in std::mem::take(&mut self.exec.claims.parked) {
            self.unpark(slot);
        }
    }
}
