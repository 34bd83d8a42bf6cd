//! Whether a follower may have writes that its writer lacks.
//!
//! The upper half of a generation's number counts the writers that may have begun without the last writes: after a crash, or by a
//! take-over. For each key the count only grows. When it changes, the follower's next full sync saves what it replaces.

use super::copies::Copy;
use super::{Ownership, State};
use crate::ScopeIndex;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{CopyState, Generation};

/// What one such writer adds to the number.
const LOSS: u64 = 1 << 32;

/// Takes note of a generation.
pub(super) fn raise(copy: &mut CopyState, newest: Generation) {
    if newest > copy.newest {
        copy.is_received &= newest.number / LOSS == copy.newest.number / LOSS;
        copy.newest = newest;
    }
}

impl Copy {
    /// The number of this member's next generation, given the last of its term.
    pub(super) fn number_after(&self, last: u64) -> u64 {
        let CopyState {
            newest, complete, ..
        } = self.state;
        let removed = self.removed.iter().map(|of| of.copy.newest.number);
        let counted = removed.fold(newest.number, u64::max) / LOSS * LOSS;
        // The copy of a move's target is newer than all generations of the source.
        let has_all =
            complete > Some(newest) || self.has_all_of == Some(newest) || newest.number == 0;
        let is_lossless = has_all && !self.may_lack_removed();
        last.max(counted)
            .saturating_add(if is_lossless { 1 } else { LOSS + 1 })
    }

    fn may_lack_removed(&self) -> bool {
        let mut copies = self.removed.iter().filter_map(|of| of.copy.complete);
        !self.has_all_removed && copies.any(|of| of.number > 0)
    }
}

impl State {
    /// Whether this member has written the scope last, or was chosen to.
    fn is_written(&self, own: &NodeId) -> bool {
        !self.blank && (self.record.data.is_some() || self.record.leftover || self.holds(own))
    }
}

impl Ownership {
    /// The last run was shut down cleanly, and did not [lack writes](Ownership::may_lack_writes). To be said at the start.
    pub fn note_intact_log(&mut self) {
        for state in &mut self.scopes {
            state.copy.has_all_removed = !state.blank;
            if state.is_written(&self.config.own) {
                state.copy.has_all_of = state.copy.state.complete;
            }
        }
    }

    /// Whether this member may lack writes of a scope that it is to write, and has not announced a generation that says so.
    pub fn may_lack_writes(&self) -> bool {
        (0..self.scopes.len()).any(|at| self.may_lack_writes_of(ScopeIndex(at as u16)))
    }

    pub(super) fn may_lack_writes_of(&self, scope: ScopeIndex) -> bool {
        let state = self.state(scope);
        let is_doubtful = |of: Generation| {
            ![0, u64::MAX].contains(&of.number) && state.copy.has_all_of != Some(of)
        };
        state.copy.may_lack_removed()
            || (state.is_written(&self.config.own)
                && state.copy.state.complete.is_some_and(is_doubtful))
    }
}
