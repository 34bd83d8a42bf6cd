//! Finds the stores of a command's keys.

use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::exec::Unit;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_engine::executor::Reach;
use kevy_engine::keyspace::Entry;
use kevy_proto::resp::{Args, ErrorReply};

impl Unit {
    /// Whether the current command has one key, and came to the port of a shard that does not own it.
    #[inline]
    fn is_at_other_port(&self, session: &Session) -> bool {
        matches!((session.peer.door, self.plan.keys()), (ConnectionKind::Shard(door), [(_, owner)]) if door != *owner)
    }

    /// Whether the current command gets `-MOVED`, as [`Shard::decide_redirection`] has decided.
    #[inline]
    pub(in crate::exec) fn is_redirected(&self, session: &Session) -> bool {
        self.is_at_other_port(session) && !self.serves_all_slots
    }
}

impl Shard {
    /// Finds the stores of a command's keys.
    #[inline]
    pub(in crate::exec) fn plan(
        &self,
        unit: &mut Unit,
        command: &Command,
        args: Args<'_>,
    ) -> Reach {
        unit.largest_value_bytes = None;
        unit.plan
            .locate(command, args, self.env.map(), self.env.id())
    }

    /// The size of the largest value among the planned keys, whose stores must be latched. Several predictions of a command's time begin
    /// with this, and most values are so small that they end there too. `None` if the plan lists no keys.
    #[inline]
    pub(in crate::exec) fn largest_value_bytes(
        &mut self,
        unit: &mut Unit,
        args: Args<'_>,
    ) -> Option<usize> {
        if unit.largest_value_bytes.is_none() {
            let sizes = unit.plan.keys().iter().map(|&(position, id)| {
                let keyspace = self.stores.get(id).database(unit.selection.database);
                keyspace
                    .held(args.at(position))
                    .map_or(0, Entry::plain_bytes)
            });
            unit.largest_value_bytes = sizes.max();
        }
        unit.largest_value_bytes
    }

    /// Whether one of the planned keys has a large value. Their stores must be latched.
    pub(in crate::exec) fn has_large_value(&mut self, unit: &mut Unit, args: Args<'_>) -> bool {
        let Some(&(_, first)) = unit.plan.keys().first() else {
            return false;
        };
        let piece_bytes = self.stores.get(first).keyspace.piece_bytes();
        self.largest_value_bytes(unit, args) > Some(piece_bytes)
            && (unit.plan.keys().iter())
                .any(|&(position, id)| self.is_large(unit, id, args.at(position)))
    }

    /// Decides whether the current command gets `-MOVED`. The answer is kept, because the master may change before the command runs.
    #[inline]
    pub(in crate::exec) fn decide_redirection(&self, unit: &mut Unit, session: &Session) -> bool {
        if !unit.is_at_other_port(session) {
            return false;
        }
        unit.serves_all_slots = self.has_other_slots_than_master();
        !unit.serves_all_slots
    }

    /// The `MOVED` error for a command for which [`Unit::is_redirected`] is true.
    pub(in crate::exec) fn redirection(
        &self,
        unit: &Unit,
        session: &Session,
        args: Args<'_>,
    ) -> ErrorReply {
        self.moved(session, args.at(unit.plan.keys()[0].0))
    }
}
