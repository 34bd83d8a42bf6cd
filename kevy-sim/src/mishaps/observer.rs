//! `best_copy_wins`: nobody starts to write while a healthy member that it has heard holds a longer history of that domain.
//!
//! The observer reads the heartbeats on the wire. A winner that has fetched the best copy numbers its first record behind it.

use super::Play;
use crate::members::{Scene, number_of};
use crate::world::simulated_time;
use kevy_proto::domain::{Heartbeat, Position, RoleName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// So many rounds after a heartbeat was sent, its receiver has it.
const ROUNDS_TO_ARRIVE: u32 = 2;

/// A domain's index, among those of one `scopes` setting. That setting is known by its number of domains, which is 0 without scopes.
type Domain = (usize, usize);

#[derive(Default)]
pub(super) struct Observer {
    /// By domain, receiver and sender. A member also knows its own.
    claims: BTreeMap<(Domain, usize, usize), Claim>,
    /// The domains and terms that have a first record.
    opened: BTreeSet<(Domain, u64)>,
    /// By member, the newest term of a scope whose writes its disk has.
    scope_terms: BTreeMap<usize, u64>,
}

#[derive(Clone, Copy, Default)]
struct Claim {
    position: Option<Position>,
    /// Since when its sender has offered that copy, unless it cannot supply it.
    since: Option<Duration>,
}

impl Observer {
    /// A run of a member is over.
    pub(super) fn note_end(&mut self, member: usize) {
        self.claims.retain(|(_, to, from), claim| {
            claim.since.take_if(|_| *from == member);
            *to != member
        });
    }

    pub(super) fn note_old_image(&mut self, member: usize) {
        self.scope_terms.remove(&member);
    }

    pub(super) fn see(&mut self, play: &Play, heartbeat: &Heartbeat) {
        let [Some(from), Some(to)] =
            [heartbeat.from, heartbeat.to].map(|id| number_of(id.as_str()))
        else {
            return;
        };
        let setting = heartbeat.stream_port.map_or(heartbeat.domains.len(), |_| 0);
        for (index, status) in heartbeat.domains.iter().enumerate() {
            let domain = (index, setting);
            let (copy, term) = (status.copies.outer(), status.ballot.term);
            let scope_term = self.scope_terms.entry(from).or_default();
            if let Some(position) = copy.position.filter(|_| setting > 0) {
                *scope_term = position.term.max(*scope_term);
            }
            // Offsets stand still while there are scopes. A copy from before them is older than their keys, however long it is.
            let oldest_term = if setting == 0 { *scope_term } else { 0 };
            if let Some(first) = copy.position.filter(|position| position.term == term)
                && matches!(status.role, RoleName::Elected | RoleName::Writer)
                && self.opened.insert((domain, term))
                && let Some((holder, best)) = self.best_known_to(play, domain, from)
                && (oldest_term..term).contains(&best.term)
                && best.offset >= first.offset
            {
                let what = format!(
                    "n{from} writes '{}' from {first:?} on, and has heard that n{holder} is at {best:?}",
                    status.copies.stem()
                );
                play.findings.accuse("best_copy_wins", &what);
            }
            // Without scopes, an untrusted copy is not known to be of this history.
            let position = copy
                .position
                .filter(|_| status.ballot.is_trusted || heartbeat.stream_port.is_none());
            let is_offered = !(heartbeat.is_unhealthy
                || copy.is_installing
                || status.role == RoleName::Recovering);
            for receiver in [from, to] {
                let claim = self.claims.entry((domain, receiver, from)).or_default();
                let since = claim
                    .since
                    .filter(|_| claim.position == position)
                    .unwrap_or_else(simulated_time);
                *claim = Claim {
                    position,
                    since: is_offered.then_some(since),
                };
            }
        }
    }

    /// The best copy that `member` may know of, if it surely does and can fetch it.
    fn best_known_to(
        &self,
        play: &Play,
        domain: Domain,
        member: usize,
    ) -> Option<(usize, Position)> {
        let has_arrived = |claim: &Claim| {
            claim.since.is_some_and(|since| {
                since + play.options().heartbeat * ROUNDS_TO_ARRIVE <= simulated_time()
            })
        };
        let claims = self
            .claims
            .range((domain, member, 0)..(domain, member + 1, 0));
        let ((_, _, holder), claim) =
            claims.max_by_key(|(_, claim)| (claim.position, has_arrived(claim)))?;
        has_arrived(claim).then_some((*holder, claim.position?))
    }
}
