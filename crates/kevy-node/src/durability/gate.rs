//! Output waits at the gate until what it tells of is in the log, and on enough replicas, as far as that is asked for.

use crate::host::Slot;
use crate::session::Session;
use crate::shard::Shard;
use crate::store::Dependencies;
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, VecDeque};

/// The output of one shard that waits. `client_output_buffer_limit` bounds it.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    held: BTreeMap<Slot, VecDeque<Hold>>,
    next_number: u64,
    /// A watermark or the lease may have moved.
    is_due: bool,
}

/// A stretch of a session's output.
#[derive(Debug)]
struct Hold {
    number: u64,
    dependencies: Dependencies,
    since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Send,
    Wait,
    /// Nobody knows what will become of what it tells.
    Disconnect,
}

impl Gate {
    pub(crate) fn look_again(&mut self) {
        self.is_due = true;
    }

    pub(crate) fn forget(&mut self, slot: Slot) {
        self.held.remove(&slot);
    }
}

impl Shard {
    /// Whether output waits for nothing slower than another shard's write to its log.
    pub(crate) fn awaits_log_writes(&self) -> bool {
        !self.gate.held.is_empty()
            && self.replication.is_none()
            && self
                .durability
                .as_ref()
                .is_some_and(|durability| !durability.is_always())
    }

    /// If replies wait for replicas or a lease: the number of the present view of scopes.
    pub(crate) fn leased_view(&self) -> Option<u64> {
        self.durability
            .as_ref()?
            .replicated
            .as_ref()
            .map(|_| *self.valid_views().end())
    }

    /// Lets the new output of a session go, or wait. To be called once its turn is over.
    pub(crate) fn gate_output(&mut self, slot: Slot) {
        let Some(Some(session)) = self.sessions.get_mut(slot.index()) else {
            return;
        };
        if session.dependencies.is_empty() && !self.gate.held.contains_key(&slot) {
            return session.replies.let_go();
        }
        let number = self.gate.next_number;
        self.gate.next_number += 1;
        // A reply that is not in the output yet queues behind this hold, so it waits for the same.
        let dependencies = std::mem::take(&mut session.dependencies);
        let hold = Hold {
            number,
            dependencies,
            since: self.now.monotonic,
        };
        let may_go = !self.gate.held.contains_key(&slot) && self.judge(&hold) == Verdict::Send;
        let Some(session) = self.session_mut(slot) else {
            return;
        };
        if may_go {
            return session.replies.let_go();
        }
        session.replies.hold_until(number);
        self.gate.held.entry(slot).or_default().push_back(hold);
        self.release_output(slot);
    }

    /// Lets go of the output that need not wait any longer. Once a turn.
    pub(crate) fn open_gate(&mut self) {
        if std::mem::take(&mut self.gate.is_due) && !self.gate.held.is_empty() {
            let slots: Vec<Slot> = self.gate.held.keys().copied().collect();
            slots.into_iter().for_each(|slot| self.release_output(slot));
        }
    }

    fn release_output(&mut self, slot: Slot) {
        while let Some(hold) = self.gate.held.get(&slot).and_then(VecDeque::front) {
            let number = hold.number;
            match self.judge(hold) {
                Verdict::Wait => return,
                Verdict::Disconnect => return self.close(slot),
                Verdict::Send => {}
            }
            self.gate.held.entry(slot).or_default().pop_front();
            if let Some(session) = self.session_mut(slot) {
                session.replies.release(number);
            }
            self.announce_output(slot);
        }
        self.gate.forget(slot);
    }

    fn judge(&self, hold: &Hold) -> Verdict {
        let mut is_settled = true;
        for (id, first, last) in hold.dependencies.iter() {
            let watermark = &self.shared.status(id).watermark;
            is_settled &= watermark.poll(last, self.id);
            if watermark.is_given_up(first) {
                return Verdict::Disconnect;
            }
        }
        match hold.dependencies.view() {
            Some(view) if view < *self.valid_views().start() => Verdict::Disconnect,
            _ if !is_settled => Verdict::Wait,
            // The owners had their leases when they settled it, but this shard may have stood still since.
            Some(_) if !self.may_acknowledge() => {
                if hold.since + self.max_lag() <= self.now.monotonic || self.is_replica() {
                    Verdict::Disconnect
                } else {
                    Verdict::Wait
                }
            }
            Some(_) | None => Verdict::Send,
        }
    }

    /// This member is deposed: closes the sessions whose output waits for replicas or the lease.
    pub(crate) fn disconnect_unacknowledged(&mut self) {
        let waits = |session: &Session| {
            let holds = self.gate.held.get(&session.slot).into_iter().flatten();
            let mut all = holds
                .map(|hold| &hold.dependencies)
                .chain([&session.dependencies]);
            all.any(|dependencies| dependencies.view().is_some())
        };
        let mut slots = self.slots();
        slots.retain(|slot| self.session(*slot).is_some_and(waits));
        slots.into_iter().for_each(|slot| self.close(slot));
    }
}
