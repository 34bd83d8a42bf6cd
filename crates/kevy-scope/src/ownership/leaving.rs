//! After the last prefix was removed, the members gather all keys at one primary, and then go back to electing (decision 0024).
//!
//! A member leaves only while one with a better copy stays, so the last one has every write.

use super::{Heard, Ownership};
use alloc::vec::Vec;
use kevy_proto::election::NodeId;
use kevy_proto::scope::Term;

/// How a member goes back to electing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exit {
    /// Without data: it resyncs from the primary.
    Replica,
    /// With the group's data, as of this term.
    Primary(Term),
}

impl Ownership {
    /// Whether this member is to leave now. `has_left`: that member is heard as a new member of an electing group.
    pub fn exit(&self, has_left: impl Fn(&NodeId) -> bool) -> Option<Exit> {
        let table = &self.config.table;
        let scope = table
            .unscoped()
            .filter(|_| table.len() == 1 && !self.is_blank())?;
        let (state, copy) = (self.state(scope), self.copy(scope));
        let is_whole = !self.has_removed_prefixes(scope) && !copy.is_loading && !copy.is_unmerged;
        let mut staying = Vec::new();
        for at in self
            .others()
            .filter(|at| !has_left(&self.config.members[*at]))
        {
            let id = self.config.members[at];
            let heard = self.heard(scope, &id).filter(|_| !self.is_down(&id))?;
            staying.push((heard, self.peers[at].regions.iter().count() == 1, id));
        }
        if staying.is_empty() {
            return (is_whole && self.is_eligible(scope))
                .then(|| Exit::Primary(self.newest_term(scope)));
        }
        let own = (copy.complete, state.record.data.is_some(), self.config.own);
        let is_begun = staying.len() < self.others().count();
        let may_leave = staying.iter().any(
            |(
                Heard {
                    word, copy: theirs, ..
                },
                is_merged,
                id,
            )| {
                let is_better = *is_merged
                    && !theirs.is_loading
                    && self.is_current(scope, theirs.complete)
                    && (theirs.complete, word.data.is_some(), *id) > own;
                // Without a majority nobody serves again, and this member cannot sync any more.
                is_better
                    && if theirs.is_serving {
                        is_whole && copy.is_received
                    } else {
                        is_begun
                    }
            },
        );
        may_leave.then_some(Exit::Replica)
    }
}
