//! The simulator's deliberate mistakes with epochs. Without the feature `mutations` none of this runs.

use crate::base::Mutation;
use crate::shard::Shard;
use kevy_log::epochs::Records;

/// What a mutant keeps between turns.
#[derive(Debug, Default)]
pub(in crate::exec) struct Mutants {
    /// An epoch that stays pinned until the end of the next turn.
    pinned: Option<u64>,
    /// It was pinned in this turn.
    is_new: bool,
    /// One store's share of the primary's last entries.
    pub(in crate::exec) withheld: Records,
}

impl Shard {
    /// Commits the staged effects in the wrong epochs, if this is such a mutant. Returns whether it has.
    #[inline]
    pub(super) fn commit_as_mutant(&mut self) -> bool {
        if self.env.is_mutant(Mutation::EarlyEpoch) {
            // The shard keeps this epoch for the units of its next turn, which have not taken their latches yet.
            let epoch = self.pin_for_a_turn();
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
            let epoch = self.pin_for_a_turn();
            self.commit_held(epoch);
            return true;
        }
        false
    }

    fn pin_for_a_turn(&mut self) -> u64 {
        let mutants = &mut self.exec.mutants;
        mutants.is_new |= mutants.pinned.is_none();
        *mutants
            .pinned
            .get_or_insert_with(|| self.stores.lanes().pin(1))
    }

    /// Releases the epoch that a mutant has pinned in an earlier turn.
    pub(crate) fn end_turn_as_mutant(&mut self) {
        if !std::mem::take(&mut self.exec.mutants.is_new)
            && let Some(epoch) = self.exec.mutants.pinned.take()
        {
            self.stores.unpin(epoch);
        }
    }
}
