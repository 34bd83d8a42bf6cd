//! Flags stores that are busy with long-running work, so that no batch queues there while it holds a group commit open (decision 0021).
//!
//! That would keep all later writes out of the log. The batch's requests are returned to their sessions instead, and only those wait.

use super::part::Part;
use crate::clients::Session;
use crate::exec::parse::command_table::{Found, Handler};
use crate::shard::Shard;
use kevy_proto::command::Flags;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;

impl Shard {
    /// Whether the command with this table index could stall the log, by running long while another shard's
    /// batch holds a group commit open.
    #[inline]
    pub(in crate::exec) fn may_delay_pins(&self, index: usize) -> bool {
        self.metrics.grows_with_values(index)
            && self.shards() > 1
            && self.durability.has_log()
            && !self.stores.has_permit()
    }

    /// Flags the request's stores as busy if it may run long. Call it after latching them, and before running their queued batch work.
    #[inline(never)]
    pub(in crate::exec) fn announce_if_long(
        &mut self,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) {
        // A request from a rejected batch does not flag its stores as busy, or such pipelines would keep each
        // other out of batches forever.
        if session.handed_back.is_none() && self.may_take_long(found, args) {
            self.stores.hold_for_long();
        }
    }

    /// Flags a store as busy if its part of a batch may run long. The sending shard may have found the store
    /// latched, and so could not check the value sizes.
    #[inline(never)]
    pub(super) fn announce_part_if_long(&mut self, part: &Part) {
        let (mut steps, mut keys) = (part.steps.iter(), part.keys(&part.stamp.input));
        if !(part.needs_pin || part.may_take_long)
            && steps.any(|step| self.may_delay_pins(step.index.into()))
            && keys.any(|key| self.is_large(part.store, key))
        {
            self.stores.hold_for_long();
        }
    }

    fn may_take_long(&mut self, found: Found, args: Args<'_>) -> bool {
        // A transaction can hold any commands.
        let Handler::Engine(command) = found.handler else {
            return true;
        };
        let keys = self.exec.plan.keys().len();
        keys == 0
            || (command.flags.contains(Flags::RUNS_SCRIPT)
                && self.scripts.analysis(command, args).may_loop)
            || (0..keys).any(|at| {
                let (position, id) = self.exec.plan.keys()[at];
                self.is_large(id, args.at(position))
            })
    }

    /// Whether a key of a latched store has a large value.
    pub(in crate::exec) fn is_large(&mut self, id: ShardId, key: &[u8]) -> bool {
        let database = self.exec.unit.selection.database;
        self.stores.get(id).database(database).has_pieces(key)
    }
}
