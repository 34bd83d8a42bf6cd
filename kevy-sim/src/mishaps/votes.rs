//! Finds the epochs in which a member has voted twice because an old image had erased its first vote. No protocol can prevent a second
//! winner in such an epoch, and the members are right to report it.

use crate::members::number_of;
use kevy_elect::Event;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Votes {
    /// The candidate by voter and epoch, and whether the voter has got an old image since.
    cast: BTreeMap<(usize, u64), (Option<usize>, bool)>,
    repeated: BTreeSet<u64>,
}

impl Votes {
    pub(super) fn note_old_image(&mut self, member: usize) {
        for (_, (_, is_erased)) in self.cast.range_mut((member, 0)..=(member, u64::MAX)) {
            *is_erased = true;
        }
    }

    /// Observes what `member` reports. Returns whether it is a second primary that an erased vote explains.
    pub(super) fn explain(&mut self, member: usize, event: Event) -> bool {
        let (epoch, candidate) = if let Event::Stood(epoch) = event {
            (epoch, Some(member))
        } else if let Event::Voted(epoch, candidate) = event {
            (epoch, number_of(candidate.as_str()))
        } else {
            return matches!(event, Event::Conflict(epoch, _) if self.repeated.contains(&epoch));
        };
        let before = self.cast.insert((member, epoch), (candidate, false));
        if before.is_some_and(|(other, is_erased)| is_erased && other != candidate) {
            self.repeated.insert(epoch);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_vote_after_an_old_image_explains_a_second_primary() {
        let id = |name: &str| kevy_proto::election::NodeId::new(name).unwrap();
        let vote = |name, epoch| Event::Voted(epoch, id(name));
        let conflict = |epoch| Event::Conflict(epoch, id("n2"));
        let mut votes = Votes::default();
        for event in [vote("n2", 2), vote("n0", 2), vote("n2", 3), vote("n2", 4)] {
            votes.explain(1, event);
        }
        votes.note_old_image(1);
        for event in [vote("n0", 3), vote("n2", 4)] {
            votes.explain(1, event);
        }
        let explained = [2, 3, 4].map(|epoch| votes.explain(0, conflict(epoch)));
        assert_eq!(explained, [false, true, false]);
    }
}
