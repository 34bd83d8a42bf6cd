//! The decisions that depend on how copies of a scope are kept up to date.

use super::{Heard, Ownership};
use crate::ScopeIndex;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::panic::RefUnwindSafe;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{CopyState, MoveId, Prefix};
use kevy_proto::time::Instant;

/// Whether a file has to be written again, and the copies that it lists.
pub(super) type StoredCopies = (bool, Vec<(Prefix, CopyState)>);

/// Terms, leases and moves are the same under all rules.
pub(super) trait Rules: Debug + Sync + RefUnwindSafe {
    /// The records have been read from a file that `from` wrote.
    fn restore(&self, machine: &mut Ownership, from: NodeId, stored: StoredCopies, now: Instant);

    /// The record of a scope has been learned from the other members.
    fn learn(&self, machine: &mut Ownership, scope: ScopeIndex);

    /// Whether this member may vote for a claim to a newer term.
    fn may_vote(&self, machine: &Ownership, scope: ScopeIndex, claim: &Heard, now: Instant)
    -> bool;

    /// Claims a scope, or gives its term away, if that is due.
    fn tend(&self, machine: &mut Ownership, scope: ScopeIndex, now: Instant);

    /// A scope is due to move back to its configured writer.
    fn hand_back(&self, machine: &mut Ownership, scope: ScopeIndex, id: MoveId, now: Instant);

    fn readiness(&self, machine: &Ownership, scope: ScopeIndex) -> Readiness;
}

/// What this member's keys of a scope allow it to do.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub(super) struct Readiness {
    /// With a lease it may accept writes.
    pub(super) is_writable: bool,
    pub(super) is_readable: bool,
    /// Writes would be this member's to answer, but it lacks the keys; or nobody was elected yet.
    pub(super) is_vacant: bool,
    /// It is next in line after the present holder.
    pub(super) is_next: bool,
}

/// The caller replicates the scopes, and generations tell whose copy may take over.
#[derive(Debug)]
pub(super) struct Replicated;

impl Rules for Replicated {
    fn restore(&self, machine: &mut Ownership, from: NodeId, stored: StoredCopies, now: Instant) {
        machine.restore_copies(from, stored, now);
    }

    fn learn(&self, machine: &mut Ownership, scope: ScopeIndex) {
        machine.learn_copy(scope);
    }

    fn may_vote(
        &self,
        machine: &Ownership,
        scope: ScopeIndex,
        Heard { word, copy, .. }: &Heard,
        now: Instant,
    ) -> bool {
        let is_fit = word.given.is_none() && machine.is_current(scope, copy.complete);
        is_fit && (machine.is_released(scope) || machine.is_free(scope, &word.holder, now))
    }

    fn tend(&self, machine: &mut Ownership, scope: ScopeIndex, now: Instant) {
        machine.tend_configured_writer(scope, now);
        machine.tend_succession(scope, now);
        machine.tend_generation(scope, now);
        machine.tend_gathering(scope, now);
    }

    /// The caller polls [`Ownership::handback_target`], because the writer must catch up first.
    fn hand_back(&self, _: &mut Ownership, _: ScopeIndex, _: MoveId, _: Instant) {}

    fn readiness(&self, machine: &Ownership, scope: ScopeIndex) -> Readiness {
        Readiness {
            is_writable: machine.is_serving(scope) && !machine.is_gathering(scope),
            is_readable: machine.is_readable(scope),
            is_vacant: machine.is_vacant(scope),
            is_next: machine.is_candidate(scope),
        }
    }
}
