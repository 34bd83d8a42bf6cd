//! `SCOPE TAKEOVER`: an operator declares this member's copy of a scope complete, although it may lack acknowledged writes.

use super::Member;
use crate::group::placement::writer;
use crate::group::table::stem_of;
use kevy_elect::scope::{MoveRefusal, ScopeIndex, TakeoverRefusal};
use kevy_proto::domain::{Contents, History, Position, Regions, RoleName, Stem};
use kevy_proto::time::Instant;

/// How good a copy is, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Empty,
    /// The keys are of unknown origin. An election winner merges them into its own.
    Unknown,
    /// A full sync is unfinished. Nobody can fetch such a copy, so it survives only if its member wins.
    Partial,
    At(Position),
    /// The copy was in sync, and lost its position through a write outside the group. The writer's may have unreplicated writes too.
    ChangedOutside {
        is_writer: bool,
    },
}

impl Member {
    /// Finds the scope with this prefix, or the enclosing scope if the prefix was removed from `scopes`.
    fn find_region(&self, prefix: &[u8]) -> Result<(ScopeIndex, Stem), String> {
        let stem = std::str::from_utf8(prefix)
            .ok()
            .filter(|text| !text.is_empty())
            .map(stem_of);
        let found =
            stem.and_then(|stem| Some((self.cx.router.table().lookup(stem.as_bytes())?, stem)));
        found
            .filter(|(scope, stem)| self.cx.domain(*scope).regions().contains(stem))
            .ok_or_else(|| MoveRefusal::UnknownScope(prefix.to_vec()).to_string())
    }

    /// Whether the local keys that `SCOPE TAKEOVER <prefix>` would declare complete are partially synced or of unknown origin.
    pub fn has_mixed_copy(&self, prefix: &[u8]) -> bool {
        self.find_region(prefix).is_ok_and(|(scope, stem)| {
            matches!(
                self.cx.copy(scope).contents().get(&stem),
                Contents::Partial | Contents::Loading(_) | Contents::Unknown
            )
        })
    }

    /// `SCOPE TAKEOVER <prefix>`.
    ///
    /// # Errors
    /// The error reply, if the takeover is refused.
    pub fn force_takeover(&mut self, prefix: &[u8], now: Instant) -> Result<(), String> {
        self.set_now(now);
        let (scope, stem) = self.find_region(prefix)?;
        self.check_takeover(scope, &stem)?;
        if self.is_left_behind() {
            self.cx.group.domain_mut(scope.index()).0.resign();
        }
        let (position, cx) = (self.position_to_declare(scope, &stem), &mut self.cx);
        let region = Regions::select(cx.domain(scope).regions().into_iter(), &stem);
        if let Some(mut position) = position {
            position.branch = cx.rng.next_u64() | 1;
            cx.set_contents(
                scope,
                &region,
                &Contents::Whole(History::new(position, Vec::new())),
            );
        }
        self.scopes[scope.index()]
            .intent
            .forced
            .get_or_insert_with(|| region.clone())
            .set(&region, &true);
        cx.has_news = true;
        tracing::warn!(
            "An operator has declared this member's keys of '{}' complete. Writes that only the lost or absent members had are lost, even acknowledged ones",
            prefix.escape_ascii()
        );
        let up = (cx.peers().others()).filter(|index| !cx.peers().is_down(*index));
        if !cx.peers().quorum().is_met(up) && cx.router.table().len() > 1 {
            tracing::warn!(
                "The take-over waits until a majority of the members is up. Start the others, on empty directories if need be"
            );
        }
        Ok(())
    }

    /// The position that the local copy needs in order to be chosen by the next election winner, if it has none.
    fn position_to_declare(&self, scope: ScopeIndex, stem: &Stem) -> Option<Position> {
        let (cx, peers) = (&self.cx, self.cx.peers());
        match self.rank(scope, stem, peers.own())? {
            Rank::Empty | Rank::Unknown | Rank::At(_) => None,
            // No other copy has a position, so the lowest one is enough.
            Rank::Partial => Some(Position::default()),
            // This position follows all records of the last writer, also those on members that are down, and precedes those of the next.
            Rank::ChangedOutside { .. } => {
                let set = cx.domain(scope).ballot().in_sync.get(stem).as_ref()?;
                Some(Position {
                    term: set.start.term.saturating_add(1),
                    ..Position::default()
                })
            }
        }
    }

    /// Ranks the copy of the member at `index`, if that member is up.
    fn rank(&self, scope: ScopeIndex, stem: &Stem, index: usize) -> Option<Rank> {
        let (domain, peers) = (self.cx.domain(scope), self.cx.peers());
        let (ballot, copy) = if index == peers.own() {
            (domain.ballot(), domain.local().copies.get(stem))
        } else {
            let status = self.cx.status(scope, index)?;
            (&status.ballot, status.copies.get(stem))
        };
        let id = peers.id(index);
        let set = domain.ballot().in_sync.get(stem).as_ref();
        let set = set.filter(|set| ballot.is_trusted && set.start.term > 0);
        let is_writer = set.is_some_and(|set| set.writer == id);
        let was_in_sync = is_writer
            || set.is_some_and(|set| set.followers.iter().any(|(follower, _)| *follower == id));
        Some(match copy.position {
            Some(position) => Rank::At(position),
            None if copy.is_partial() => Rank::Partial,
            None if !copy.has_unknown_keys => Rank::Empty,
            // Without an obstacle, another copy has every acknowledged write and no foreign ones.
            None if was_in_sync && domain.obstacle_of(peers, stem).is_some() => {
                Rank::ChangedOutside { is_writer }
            }
            None => Rank::Unknown,
        })
    }

    fn check_takeover(&self, scope: ScopeIndex, stem: &Stem) -> Result<(), String> {
        let (cx, domain, peers) = (&self.cx, self.cx.domain(scope), self.cx.peers());
        // Refuse the takeover while a member with a different `scopes` setting is up. The exception is one that runs without scopes in
        // term 0: it has left scope mode or lost its disk, unless it has later data and has lost only `elect.meta`.
        let differs = |index: &usize| {
            domain
                .differing_status_of(peers, *index)
                .is_some_and(|status| {
                    let position = status.copies.outer().position.unwrap_or_default();
                    peers.stream_port(*index).is_none()
                        || status.ballot.term > 0
                        || position.term > domain.term()
                })
        };
        if let Some(id) = peers.others().find(differs).map(|index| peers.id(index)) {
            return Err(format!(
                "ERR '{id}' is up with another [cluster] scopes setting, and may have newer keys; restart it with this one"
            ));
        }
        // Only an election winner merges the keys of removed prefixes, and members without scopes do not vote for it.
        let may_vote = |index: &usize| peers.stream_port(*index).is_none() || peers.is_down(*index);
        if domain.ballot().in_sync.only().is_none()
            && !peers.quorum().is_met(peers.others().filter(may_vote))
        {
            return Err("ERR too many members are empty and run without scopes; start all with the former [cluster] scopes setting, and retry".into());
        }
        let ranks = peers
            .others()
            .filter_map(|index| Some((self.rank(scope, stem, index)?, index)));
        let is_current = domain.obstacle_of(peers, stem).is_none();
        let next = ranks
            .clone()
            .filter(|(_, index)| {
                is_current && (cx.is_candidate(scope, *index) || stem != cx.stem(scope))
            })
            .max();
        let better = ranks
            .max()
            .filter(|(theirs, _)| Some(*theirs) > self.rank(scope, stem, peers.own()));
        let writer = writer(cx, scope).filter(|_| !self.is_left_behind());
        let refusal = match (writer.or(next.map(|(_, index)| index)), better) {
            _ if !self.is_running() || domain.role() == RoleName::Recovering => {
                TakeoverRefusal::Blank
            }
            (Some(index), _) if index == peers.own() => TakeoverRefusal::AlreadyWriter,
            (Some(index), _) => TakeoverRefusal::NotNeeded(peers.id(index)),
            (None, Some((_, index))) => TakeoverRefusal::BetterCopy(peers.id(index)),
            (None, None) if self.scopes[scope.index()].follower.is_loading() => {
                return Err("ERR a full sync of the scope is under way here; retry later".into());
            }
            (None, None) => return Ok(()),
        };
        Err(refusal.to_string())
    }
}
