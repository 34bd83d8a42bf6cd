//! Flags stores that are busy with a slow command, so that pipelines that write to several stores do not queue there (decision 0021).
//!
//! Such a pipeline's writes form one log entry, so while it waited, no later write could be logged. Its requests are returned to their
//! sessions instead, and only those sessions wait.

use super::part::Part;
use crate::clients::Session;
use crate::exec::Unit;
use crate::exec::parse::command_table::{Found, Handler};
use crate::shard::Shard;
use kevy_proto::command::Flags;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;

impl Shard {
    /// Whether the command with this table index may run long enough to stall the log. That happens if a pipeline with writes to several
    /// stores queues behind it, since the log waits for all of those writes.
    #[inline]
    pub(in crate::exec) fn may_delay_pins(&self, index: usize) -> bool {
        self.metrics.grows_with_values(index)
            && self.shards() > 1
            && self.durability.has_log()
            && !self.stores.has_global_lock()
    }

    /// Flags the request's stores as busy if it may run long, so that writes that the log would wait for are not queued behind it. Call
    /// it after locking the stores, and before running their queued requests.
    #[inline(never)]
    pub(in crate::exec) fn announce_if_long(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) {
        // A busy store makes other pipelines fall back to running request by request. Such a fallback request must not flag its stores in
        // turn, or two pipelines could keep each other from being batched forever.
        if session.handed_back.is_none() && self.may_take_long(unit, found, args) {
            self.stores.hold_for_long();
        }
    }

    /// Flags a store as busy if the queued requests in `part` may run long. The shard that queued them could not check the sizes of their
    /// values if the store was locked then.
    #[inline(never)]
    pub(super) fn announce_part_if_long(&mut self, unit: &Unit, part: &Part) {
        let (mut steps, mut keys) = (part.steps.iter(), part.keys(&part.stamp.input));
        if !(part.needs_pin || part.may_take_long)
            && steps.any(|step| self.may_delay_pins(step.index.into()))
            && keys.any(|key| self.is_large(unit, part.store, key))
        {
            self.stores.hold_for_long();
        }
    }

    fn may_take_long(&mut self, unit: &mut Unit, found: Found, args: Args<'_>) -> bool {
        // Assume that a transaction is slow, since it can hold any commands.
        let Handler::Engine(command) = found.handler else {
            return true;
        };
        unit.plan.keys().is_empty()
            || (command.flags.contains(Flags::RUNS_SCRIPT)
                && self.scripts.analysis(command, args).may_loop)
            || self.has_large_value(unit, args)
    }

    /// Whether a key of a latched store has a large value.
    pub(in crate::exec) fn is_large(&mut self, unit: &Unit, id: ShardId, key: &[u8]) -> bool {
        let database = unit.selection.database;
        self.stores.get(id).database(database).has_pieces(key)
    }
}
