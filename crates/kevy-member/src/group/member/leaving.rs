//! After the last scope is removed from `scopes`, the members gather all keys at one primary, and return to ordinary replication.
//!
//! A member leaves scope mode only while another that has all its writes remains, so the last member to leave has every write.

use super::Member;
use kevy_elect::mark;
use kevy_elect::scope::Exit;
use kevy_proto::domain::RoleName;
use kevy_proto::scope::Term;
use kevy_proto::time::Instant;

impl Member {
    /// Whether this member is a writer that cannot regain its lease, because others have left scope mode.
    pub(super) fn is_left_behind(&self) -> bool {
        let ([state], peers) = (&self.scopes[..], self.cx.peers()) else {
            return false;
        };
        let domain = self.cx.domain(state.index);
        let has_left = |index| peers.stream_port(index).is_some() && !peers.is_down(index);
        domain.leads() && !domain.may_acknowledge(self.cx.now) && peers.others().any(has_left)
    }

    /// The role in which the host should now restart this member to return it to ordinary replication, or `None` if it must
    /// stay in scope mode. It can leave only when the `scopes` setting is empty, so that just the catch-all scope remains.
    pub fn exit(&self, _now: Instant) -> Option<Exit> {
        let ([state], cx, peers) = (&self.scopes[..], &self.cx, self.cx.peers()) else {
            return None;
        };
        let (scope, domain) = (state.index, cx.domain(state.index));
        let has_left =
            |index: &usize| peers.stream_port(*index).is_some() && !peers.is_down(*index);
        let has_begun = peers.others().any(|index| has_left(&index));
        // No in-sync set is stored, so no scope has ever had a writer. Leave as soon as another member has left: the first election needs
        // all members, so it can no longer succeed.
        if domain.durable()?.in_sync.values().all(Option::is_none) {
            let may_leave = has_begun && domain.unsaved().is_none() && !domain.leads();
            mark!(first_scope_is_taken_back_unopened if may_leave);
            return may_leave.then_some(Exit::Unchanged);
        }
        // The group has a newer primary without scopes. This member may have been restored from a backup that still had them.
        if peers.primary_term() > Some(domain.term()) {
            return Some(Exit::Replica);
        }
        let set = domain.ballot().in_sync.only()?.as_ref()?;
        let own = cx.copy(scope).position();
        // A member that is down may have later writes. Only an operator can give those up.
        let is_awaited = |index| peers.quorum().is_voter(index) && !state.intent.is_forced();
        let counts = |index: &usize| is_awaited(*index) || !peers.is_down(*index);
        let staying = peers
            .others()
            .filter(counts)
            .filter(|index| !has_left(index));
        let statuses: Vec<_> = staying
            .map(|index| Some((index, cx.status(scope, index)?)))
            .collect::<Option<_>>()?;
        if statuses.is_empty() {
            return (own >= Some(set.start) || state.intent.is_forced())
                .then(|| Exit::Primary(Term(domain.term())));
        }
        let rank = |index, position| (position, peers.id(index) == set.writer, index);
        let may_leave = statuses.into_iter().any(|(index, status)| {
            let position = status.copies.only().and_then(|copy| copy.position);
            // Normally, leave only while replicating from a writer. But once some members have restarted without scopes, the rest may lack
            // the majority to elect one, so do not wait for it.
            let is_due = if status.role == RoleName::Writer {
                state.follower.is_streaming()
            } else {
                has_begun
            };
            is_due && position >= Some(set.start) && rank(index, position) > rank(peers.own(), own)
        });
        may_leave.then_some(Exit::Follower(Term(domain.term())))
    }
}
