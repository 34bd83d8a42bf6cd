//! Bugs (mutants) that the simulator injects into command execution. Without the feature `mutations` none of this runs.

use super::keys::Call;
use crate::exec::Unit;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_log::commit_groups::Records;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder};
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long an injected bug keeps a commit group out of the log. It models a descheduled thread.
const PIN_TIME: Duration = Duration::from_millis(10);

/// The state that injected bugs keep across event-loop iterations.
#[derive(Debug, Default)]
pub(in crate::exec) struct Mutants {
    /// The commit group that an injected bug keeps out of the log, and until when.
    pinned: Option<(u64, Instant)>,
    /// The primary's latest effects for one store, which the `ShardAhead` bug applies late.
    withheld: Records,
}

impl Shard {
    /// `EarlyEpoch`: commits to a commit group that later commands join, although it was chosen before they took their latches.
    pub(super) fn commit_to_pinned_commit_group(&mut self, unit: &mut Unit) {
        let commit_group = self.pin_for_a_while();
        self.commit_held(unit, commit_group, crate::store::ScopeSet::ALL, true);
    }

    /// `SplitUnit`: logs the first store's writes in an earlier commit group than the others. Returns whether it could.
    pub(super) fn split_commit(&mut self, unit: &mut Unit) -> bool {
        let (None, &[first, _, ..]) = (self.exec.mutants.pinned, self.stores.held()) else {
            return false;
        };
        self.stores.number_barriers();
        self.stores.commit(first, true, |open| open);
        if let Some(mut log) = self.durability.log() {
            log.collect(&self.env, &self.stores);
        }
        self.commit_to_pinned_commit_group(unit);
        true
    }

    /// `PartialWrite`: acknowledges a write without running it, unless store `id` owns its first key. Returns whether it did.
    pub(super) fn skip_write(&self, id: ShardId, call: Call<'_>, out: &mut BytesMut) -> bool {
        let skips = call.command.is_write() && id != self.env.map().owner_of_key(call.args.at(1));
        if skips {
            Encoder::new(out, call.version).ok();
        }
        skips
    }

    /// `LostEntries`: drops the entries that the first key's store has borrowed from other stores.
    pub(super) fn lose_loans(&mut self, names: Args<'_>, keys: &[(usize, ShardId)]) {
        let host = keys[0].1;
        for (position, _) in keys.iter().filter(|(_, id)| *id != host) {
            self.stores.get(host).keyspace.take(names.at(*position));
        }
    }

    /// `ShardAhead`: replaces the first store's share of a batch with its share of the previous batch.
    pub(in crate::exec) fn delay_first_share(&mut self, shares: &mut [Records]) {
        if let Some(share) = shares.first_mut() {
            std::mem::swap(share, &mut self.exec.mutants.withheld);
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

    /// Releases the commit group that an injected bug holds open, once `PIN_TIME` has passed.
    pub(crate) fn release_pinned_commit_group(&mut self) {
        let now = self.env.now().monotonic;
        if let Some((commit_group, _)) =
            self.exec.mutants.pinned.take_if(|(_, until)| *until <= now)
        {
            self.stores.unpin(commit_group);
        }
    }
}
