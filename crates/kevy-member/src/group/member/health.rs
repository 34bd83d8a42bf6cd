//! Reports this member's copies for its [health](crate::health), and what a stop would leave without another copy.

use super::Member;
use crate::group::placement::writer;
use crate::group::scope::Scope;
use crate::health::{CopyState, Replica, Unreplicated, Writer};
use kevy_elect::mark;
use kevy_proto::domain::Contents;

impl Member {
    /// The state of each scope that this member writes or follows. `None` until it has read its election state.
    pub fn replicas(&self) -> Option<impl Iterator<Item = Replica>> {
        let is_wanted = |scope: &&Scope| {
            self.cx.domain(scope.index).local().preferences.follows || scope.follower.is_loading()
        };
        let scopes = self.scopes.iter().filter(is_wanted);
        self.is_running()
            .then(|| scopes.map(|scope| self.replica(scope)))
    }

    /// Whether this member and those that it hears make a majority.
    pub fn hears_majority(&self) -> bool {
        self.cx.peers().hears_majority()
    }

    fn replica(&self, scope: &Scope) -> Replica {
        let (cx, domain) = (&self.cx, self.cx.domain(scope.index));
        let contents = cx.copy(scope.index).contents();
        // Every server has the keys under no scope. A named scope may be one that this member has only just been told to follow.
        let is_empty = cx.is_unscoped(scope.index) && contents.outer().history().is_none();
        let state = if scope.follower.is_loading() {
            CopyState::Syncing
        } else if is_empty || !domain.is_intact() || contents.values().any(Contents::is_partial) {
            CopyState::Missing
        } else {
            CopyState::Intact
        };
        let writer = match writer(cx, scope.index) {
            Some(index) if index == cx.peers().own() => Writer::Own,
            // Without a majority of its own setting, a writer has no lease and a winner cannot open, so the rollout must go on.
            known if domain.is_outvoted(cx.peers()) => {
                mark!(outvoted_winner_is_not_awaited if known.is_none() && self.expects_writer(scope));
                Writer::Absent
            }
            Some(_) => Writer::Other,
            None if self.expects_writer(scope) && !self.stays_ready() => Writer::Expected,
            None => Writer::Absent,
        };
        // A member that may take over has caught up only once a majority knows that, because it cannot be elected before.
        let has_caught_up = match self.copy_state(scope) {
            Some("standby") => true,
            Some("complete") => {
                domain.local().preferences.priority.is_none() && scope.follower.has_been_current()
            }
            Some(_) | None => false,
        };
        Replica {
            state,
            writer,
            has_caught_up: has_caught_up && !cx.identity.members().is_needed_as_voter(cx.now),
        }
    }

    /// Whether a scope is about to get a writer: its first election since this member's start is due, or a winner is catching up.
    fn expects_writer(&self, scope: &Scope) -> bool {
        let (cx, domain) = (&self.cx, self.cx.domain(scope.index));
        let leader = (domain.leader(cx.peers())).and_then(|index| cx.status(scope.index, index));
        (domain.leads() && !scope.is_standing_in(cx))
            || leader.is_some_and(|status| status.preferences.is_opening)
            || (!scope.has_had_winner && domain.expects_writer(cx.peers()))
    }

    /// Whether this is the first of the ready members. At the end of an edit it answers reads until there is a writer, while the others
    /// halt the rollout. It takes two others to do that, because one of them may become the writer, and so ready.
    fn stays_ready(&self) -> bool {
        let peers = self.cx.peers();
        let is_ready = |index: usize| {
            let heard = self.discovery.heard()[index].as_ref();
            !peers.is_down(index) && heard.is_some_and(|heard| !heard.is_unready)
        };
        self.is_ready && peers.quorum().members() >= 3 && !(0..peers.own()).any(is_ready)
    }

    /// For each scope of which no other member has everything, its prefix and what only this member has.
    pub fn unreplicated(&self) -> impl Iterator<Item = (&str, Unreplicated)> {
        let scopes = self.scopes.iter();
        scopes.filter_map(|scope| Some((self.cx.prefix(scope.index), self.unreplicated_of(scope)?)))
    }

    fn unreplicated_of(&self, scope: &Scope) -> Option<Unreplicated> {
        let (cx, domain) = (&self.cx, self.cx.domain(scope.index));
        let Some(source) = scope.source().filter(|_| cx.peers().others().count() > 0) else {
            return domain.has_only_copy().then_some(Unreplicated::Everything);
        };
        let reported = domain.best_other_copy().map(|position| position.offset);
        Unreplicated::after(
            source.best_acknowledged(cx).max(reported),
            cx.copy(scope.index).end(),
        )
    }

    /// A number that changes whenever another member receives more of what only this one has. `None` if none is doing that, or is
    /// about to.
    pub fn transferred(&self) -> Option<u64> {
        let to_followers = self.scopes.iter().filter_map(|scope| {
            self.unreplicated_of(scope)?;
            scope.source()?.transferred()
        });
        let to_others = self
            .scopes
            .iter()
            .filter_map(|scope| self.transferred_to_others(scope));
        to_followers.chain(to_others).reduce(u64::wrapping_add)
    }

    /// As [`Member::transferred`], for the members that do not follow the scope yet: an election winner, or one that is connecting.
    pub(super) fn transferred_to_others(&self, scope: &Scope) -> Option<u64> {
        if let Some(supply) = scope.supply() {
            return Some(supply.progress().0);
        }
        self.unreplicated_of(scope)?;
        scope.source()?.misses_follower(&self.cx).then_some(0)
    }
}
