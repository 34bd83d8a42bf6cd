//! Bugs (mutants) that the simulator injects into command execution. Without the feature `mutations` none of this runs.

use super::keys::Call;
use crate::base::Mutation;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_log::epochs::Records;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder};
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long an injected bug keeps a group commit out of the log. It models a descheduled thread.
const PIN_TIME: Duration = Duration::from_millis(10);

/// The state that injected bugs keep across event-loop iterations.
#[derive(Debug, Default)]
pub(in crate::exec) struct Mutants {
    /// The group commit (epoch) that an injected bug keeps out of the log, and until when.
    pinned: Option<(u64, Instant)>,
    /// The primary's latest effects for one store, which the `ShardAhead` bug applies late.
    pub(in crate::exec) withheld: Records,
}

impl Shard {
    /// Puts the command's writes into the wrong group commits, if that bug is injected. Returns whether it did.
    #[inline]
    pub(super) fn commit_as_mutant(&mut self) -> bool {
        if self.env.is_mutant(Mutation::EarlyEpoch) {
            // The bug: later commands join this group commit, although it was chosen before they took their latches.
            let epoch = self.pin_for_a_while();
            self.commit_held(epoch);
            return true;
        }
        if self.env.is_mutant(Mutation::SplitUnit)
            && self.exec.mutants.pinned.is_none()
            && let &[first, _, ..] = self.stores.held()
        {
            self.stores.number_barriers();
            self.stores.commit(first, |open| open);
            if let Some(mut log) = self.durability.log() {
                log.collect(&self.env, &self.stores);
            }
            let epoch = self.pin_for_a_while();
            self.commit_held(epoch);
            return true;
        }
        false
    }

    /// Acknowledges a write without running it on store `id`, if that bug is injected. Returns whether it did.
    #[inline]
    pub(super) fn skip_part_as_mutant(
        &self,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> bool {
        let skips = self.env.is_mutant(Mutation::PartialWrite)
            && call.command.is_write()
            && id != self.env.map().owner_of_key(call.args.at(1));
        if skips {
            Encoder::new(out, call.version).ok();
        }
        skips
    }

    /// Drops the entries that the first key's store has borrowed from other stores, if that bug is injected.
    #[inline]
    pub(super) fn lose_loans_as_mutant(&mut self, names: Args<'_>, keys: &[(usize, ShardId)]) {
        if self.env.is_mutant(Mutation::LostEntries) {
            let host = keys[0].1;
            for (position, _) in keys.iter().filter(|(_, id)| *id != host) {
                self.stores.get(host).keyspace.take(names.at(*position));
            }
        }
    }

    fn pin_for_a_while(&mut self) -> u64 {
        let pin = || {
            (
                self.stores.lanes().pin(1),
                self.env.now().monotonic + PIN_TIME,
            )
        };
        self.exec.mutants.pinned.get_or_insert_with(pin).0
    }

    /// Releases the group commit that an injected bug holds open, once `PIN_TIME` has passed.
    pub(crate) fn end_turn_as_mutant(&mut self) {
        let now = self.env.now().monotonic;
        if let Some((epoch, _)) = self.exec.mutants.pinned.take_if(|(_, until)| *until <= now) {
            self.stores.unpin(epoch);
        }
    }
}
