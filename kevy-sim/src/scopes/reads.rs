//! `linearizability` with scopes: each scope's group of keys is one register, over all take-overs and moves.
//!
//! The history has every write, and the reads from a member that takes itself for the scope's writer, even if it has been replaced. It is
//! kept if every member waits for its followers' syncs, as by default, and it ends when the operator destroys data.

use crate::checks::{Violation, register};
use crate::history::History;
use crate::reply::{Reply, Request};
use crate::world::simulated_time;
use kevy_elect::scope::{ScopeTable, View};
use kevy_proto::ids::ShardId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The history of the groups, and who takes itself for a writer.
#[derive(Default)]
pub(super) struct Reads {
    history: History,
    is_ended: Cell<bool>,
    beliefs: RefCell<BTreeMap<usize, Belief>>,
}

/// The scopes that a member takes itself to write.
#[derive(Default)]
struct Belief {
    /// By shard and scope.
    writes: BTreeMap<ShardId, Vec<bool>>,
    changes: u64,
}

impl Reads {
    pub(super) fn see_view(&self, member: usize, shard: ShardId, table: &ScopeTable, view: &View) {
        let writes: Vec<_> = table
            .iter()
            .map(|(scope, _)| view.is_writer(scope))
            .collect();
        let mut beliefs = self.beliefs.borrow_mut();
        let belief = beliefs.entry(member).or_default();
        belief.changes += u64::from(belief.writes.insert(shard, writes.clone()) != Some(writes));
    }

    /// If all shards of `member` take it for the writer of `scope`: a number that stays the same as long as they do.
    pub(super) fn tenure(&self, member: usize, scope: usize) -> Option<u64> {
        let beliefs = self.beliefs.borrow();
        let belief = beliefs.get(&member)?;
        (belief.writes.values().all(|writes| writes[scope])).then_some(belief.changes)
    }

    pub(super) fn crashed(&self, member: usize) {
        let mut beliefs = self.beliefs.borrow_mut();
        let belief = beliefs.entry(member).or_default();
        belief.writes.clear();
        belief.changes += 1;
    }

    pub(super) fn end(&self) {
        self.is_ended.set(true);
    }

    /// Records a request, whose key names the register.
    pub(super) fn invoke(&self, client: u32, request: Request) -> usize {
        let session = self.history.open_session();
        (self.history).invoke(client, session, request, simulated_time())
    }

    pub(super) fn complete(&self, operation: usize, reply: Reply) {
        if !self.is_ended.get() {
            self.history.complete(operation, reply, simulated_time());
        }
    }

    pub(super) fn check(&self) -> Result<(), Violation> {
        let mut operations = self.history.operations();
        let last_return = (operations.iter())
            .filter_map(|operation| Some(operation.outcome.as_ref()?.returned))
            .max();
        operations.retain(|operation| {
            Some(operation.invoked) < last_return
                && !matches!(operation.reply(), Some(Reply::Error(_)))
        });
        register::check(&operations)
    }
}
