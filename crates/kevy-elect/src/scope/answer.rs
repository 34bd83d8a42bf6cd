//! The routing state (*view*) of all scopes, from which each shard decides to run, redirect or refuse a command.

use crate::scope::{ScopeIndex, ScopeTable, Touched};
use alloc::vec::Vec;
use core::fmt;
use kevy_proto::election::NodeId;
use kevy_proto::time::Instant;

/// How a member responds to a command on a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The command runs on this member.
    Here,
    /// `-MISDIRECTED writer is <host:port>`: another member is the scope's writer.
    Misdirected(NodeId),
    /// `-QUIESCED migrating to <host:port>`: retry in a few hundred milliseconds. A member that is about to become the
    /// writer names itself.
    Quiesced(NodeId),
    /// `-NOREPLICAS primary lost quorum; writes fenced`: this member is the writer, and does not know whether it still is.
    Fenced,
}

/// This member's role for a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScopeRole {
    /// This member accepts writes.
    Open,
    /// This member has taken over as the fallback, and accepts writes once the takeover is durable: call `Ownership::handle_first_write`.
    FirstWrite,
    /// The named member is the writer.
    Elsewhere(NodeId),
    /// Nobody writes, because the scope is moving to the named member.
    Moving(NodeId),
    /// This member has no majority, and refuses writes.
    Fenced,
}

/// Who writes each scope, as far as this member knows. Shards hold copies, which include the times at which their leases end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub(crate) own: NodeId,
    /// The state of each scope, by scope index.
    pub(crate) scope_views: Vec<ScopeView>,
}

/// The routing state of one scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopeView {
    /// What this member does for the scope.
    pub scope_role: ScopeRole,
    /// The scope's current or designated writer. After a move, `scope_role` may still redirect to the configured writer.
    pub holder: NodeId,
    /// The end of this member's lease, until which it may acknowledge writes.
    pub until: Option<Instant>,
    /// This member has a complete copy that may be read.
    pub has_keys: bool,
    /// The scope has no writer, and this member cannot take over because it lacks keys.
    pub is_vacant: bool,
    /// A bit for each other member that can be reached and has a copy, by its index.
    pub copies: u32,
    /// The holder refuses connections, so it has probably crashed, although it does not count as down yet.
    pub is_holder_refusing: bool,
}

/// The `CROSSSCOPE` error: a command's keys are in scopes that different members serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    /// Each scope with its writer. `None` stands for this member.
    pub owners: Vec<(ScopeIndex, Option<NodeId>)>,
}

impl View {
    /// Creates the view of the member `own`, with one element for each scope of the table.
    pub fn new(own: NodeId, scope_views: Vec<ScopeView>) -> Self {
        Self { own, scope_views }
    }

    /// The response to a write to a scope at `now`.
    #[inline]
    pub fn answer(&self, scope: ScopeIndex, now: Instant) -> Answer {
        let leased = self.may_acknowledge(scope, now);
        match self.scope_role(scope) {
            ScopeRole::Open if leased => Answer::Here,
            ScopeRole::FirstWrite if leased => Answer::Quiesced(self.own),
            ScopeRole::Open | ScopeRole::FirstWrite | ScopeRole::Fenced => Answer::Fenced,
            ScopeRole::Elsewhere(node) => Answer::Misdirected(node),
            ScopeRole::Moving(node) => Answer::Quiesced(node),
        }
    }

    /// The response to a read of a scope. Any member with a complete copy can serve it, but see [`View::lacks_lease`].
    #[inline]
    pub fn answer_read(&self, scope: ScopeIndex) -> Answer {
        let scope_view = self.scope_views[scope.index()];
        match scope_view.scope_role {
            _ if scope_view.has_keys => Answer::Here,
            ScopeRole::Elsewhere(node) => Answer::Misdirected(node),
            ScopeRole::Moving(node) => Answer::Quiesced(node),
            ScopeRole::Open | ScopeRole::FirstWrite | ScopeRole::Fenced => Answer::Fenced,
        }
    }

    /// Whether this member takes itself for a scope's writer, but cannot vouch at `now` that its copy has every acknowledged write.
    pub fn lacks_lease(&self, scope: ScopeIndex, now: Instant) -> bool {
        self.is_writer(scope) && !self.is_current(scope, now)
    }

    /// Whether [`View::lacks_lease`] holds for any scope.
    pub fn lacks_any_lease(&self, now: Instant) -> bool {
        self.scopes().any(|scope| self.lacks_lease(scope, now))
    }

    /// Whether this member lacks a lease, and has none for any other scope either.
    pub fn lacks_all_leases(&self, now: Instant) -> bool {
        self.lacks_any_lease(now) && !self.scopes().any(|scope| self.is_current(scope, now))
    }

    /// Whether this member has a copy of the scope and takes itself for its writer.
    pub fn is_writer(&self, scope: ScopeIndex) -> bool {
        let scope_view = &self.scope_views[scope.index()];
        scope_view.has_keys && scope_view.holder == self.own
    }

    fn is_current(&self, scope: ScopeIndex, now: Instant) -> bool {
        // The winner of an election has its lease before it has fetched the writes of the last writer.
        let has_all_writes = match self.scope_role(scope) {
            ScopeRole::Open | ScopeRole::FirstWrite => true,
            ScopeRole::Moving(to) => to != self.own,
            ScopeRole::Elsewhere(_) | ScopeRole::Fenced => false,
        };
        has_all_writes && self.may_acknowledge(scope, now)
    }

    fn scopes(&self) -> impl Iterator<Item = ScopeIndex> {
        (0..self.scope_views.len() as u16).map(ScopeIndex)
    }

    /// The other member that writes all of these scopes, if there is one. This is the actual writer, whereas `-MISDIRECTED` may name the
    /// configured writer, which redirects again.
    pub fn foreign_writer(&self, touched: &Touched) -> Option<NodeId> {
        let mut writers = touched.scopes.iter().map(|scope| {
            let scope_view = self.scope_views[scope.index()];
            matches!(scope_view.scope_role, ScopeRole::Elsewhere(_)).then_some(scope_view.holder)
        });
        let first = writers.next()??;
        writers.all(|writer| writer == Some(first)).then_some(first)
    }

    /// The state of each of the `touched` scopes.
    pub fn scope_views<'a>(&'a self, touched: &'a Touched) -> impl Iterator<Item = &'a ScopeView> {
        (touched.scopes.iter()).map(|scope| &self.scope_views[scope.index()])
    }

    /// Whether a scope is [`ScopeRole::Fenced`] because no member has its keys, rather than because there is no majority.
    pub fn is_vacant(&self, scope: ScopeIndex) -> bool {
        self.scope_views[scope.index()].is_vacant
    }

    /// The response to a read of several scopes.
    ///
    /// # Errors
    /// If the scopes would have to be read on different members.
    pub fn answer_all_reads(&self, touched: &Touched) -> Result<Answer, Split> {
        combine(touched, |scope| self.answer_read(scope)).map_err(|mut split| {
            // The error lists each scope's writer, even for scopes that this member could read as a follower.
            for (scope, owner) in &mut split.owners {
                if let ScopeRole::Elsewhere(node) = self.scope_role(*scope) {
                    *owner = Some(node);
                }
            }
            split
        })
    }

    /// The response to a write to several scopes, if they have one writer. Keys under no scope are not considered.
    ///
    /// # Errors
    /// If the scopes have different writers.
    pub fn answer_all(&self, touched: &Touched, now: Instant) -> Result<Answer, Split> {
        combine(touched, |scope| self.answer(scope, now))
    }

    /// Whether the lease allows acknowledging a write at `now`. Call it right before sending the reply.
    pub fn may_acknowledge(&self, scope: ScopeIndex, now: Instant) -> bool {
        let until = self.scope_views[scope.index()].until;
        until.is_some_and(|until| now < until)
    }

    /// When this member's lease on a scope ends, if it has one.
    pub fn lease_end(&self, scope: ScopeIndex) -> Option<Instant> {
        self.scope_views[scope.index()].until
    }

    /// Replaces the end of each lease with the result of `extend`.
    #[inline]
    pub fn extend_leases(&mut self, mut extend: impl FnMut(Instant) -> Instant) {
        for scope_view in &mut self.scope_views {
            scope_view.until = scope_view.until.map(&mut extend);
        }
    }

    /// Whether this member holds a lease on the scope, even an expired one, and has not given it up.
    pub fn is_leased(&self, scope: ScopeIndex) -> bool {
        self.scope_views[scope.index()].until.is_some()
    }

    /// This member's role for a scope, assuming that its lease has not ended.
    pub fn scope_role(&self, scope: ScopeIndex) -> ScopeRole {
        self.scope_views[scope.index()].scope_role
    }
}

impl ScopeTable {
    /// The configured writer of the touched scopes, regardless of failovers, for nodes that track no leases. `None` without scopes.
    ///
    /// # Errors
    /// If the scopes have different writers.
    pub fn writer_of(&self, touched: &Touched) -> Result<Option<NodeId>, Split> {
        let scopes = touched.scopes.iter().copied();
        let owners: Vec<_> = scopes
            .map(|scope| (scope, Some(self.scope(scope).writer)))
            .collect();
        let first = owners.first().and_then(|(_, writer)| *writer);
        if owners.iter().any(|(_, writer)| *writer != first) {
            return Err(Split { owners });
        }
        Ok(first)
    }
}

/// The one answer for several scopes, if they have one writer.
fn combine(touched: &Touched, answer: impl Fn(ScopeIndex) -> Answer) -> Result<Answer, Split> {
    let scopes = || touched.scopes.iter().copied();
    let Some(first) = scopes().next().map(&answer) else {
        return Ok(Answer::Here);
    };
    if scopes().any(|scope| writer(answer(scope)) != writer(first)) {
        let owners = scopes().map(|scope| (scope, writer(answer(scope))));
        return Err(Split {
            owners: owners.collect(),
        });
    }
    Ok(scopes().map(answer).fold(first, sterner))
}

/// The member to which `answer` redirects, or `None` if it does not redirect.
fn writer(answer: Answer) -> Option<NodeId> {
    match answer {
        Answer::Here | Answer::Fenced => None,
        Answer::Misdirected(node) | Answer::Quiesced(node) => Some(node),
    }
}

/// The more restrictive of two answers for the same writer.
fn sterner(one: Answer, other: Answer) -> Answer {
    match (one, other) {
        (Answer::Here, other) | (Answer::Misdirected(_), other @ Answer::Quiesced(_)) => other,
        (one, _) => one,
    }
}

impl Split {
    /// Formats the `CROSSSCOPE` error reply. `own` is this member's id.
    pub fn text(&self, table: &ScopeTable, own: NodeId) -> alloc::string::String {
        struct Owners<'a>(&'a Split, &'a ScopeTable, NodeId);
        impl fmt::Display for Owners<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("CROSSSCOPE Keys in request are written by different members:")?;
                for (at, (scope, owner)) in self.0.owners.iter().enumerate() {
                    let comma = if at == 0 { "" } else { "," };
                    let prefix = &self.1.scope(*scope).prefix;
                    write!(f, "{comma} '{prefix}' by {}", owner.unwrap_or(self.2))?;
                }
                Ok(())
            }
        }
        alloc::format!("{}", Owners(self, table, own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn at(nanos: u64) -> Instant {
        Instant::from_nanos(nanos)
    }

    fn view() -> View {
        let scope_view = |scope_role, until: Option<u64>| ScopeView {
            scope_role,
            holder: id("a"),
            until: until.map(at),
            has_keys: until.is_some(),
            is_vacant: false,
            copies: 0,
            is_holder_refusing: false,
        };
        View {
            own: id("a"),
            scope_views: vec![
                scope_view(ScopeRole::Open, Some(10)),
                scope_view(ScopeRole::FirstWrite, Some(10)),
                scope_view(ScopeRole::Elsewhere(id("b")), None),
                scope_view(ScopeRole::Moving(id("b")), Some(10)),
                scope_view(ScopeRole::Fenced, None),
                scope_view(ScopeRole::Elsewhere(id("c")), None),
            ],
        }
    }

    fn all(scopes: &[u16]) -> Result<Answer, Split> {
        let touched = Touched {
            scopes: scopes.iter().map(|at| ScopeIndex(*at)).collect(),
            unscoped: false,
        };
        view().answer_all(&touched, at(5))
    }

    #[test]
    fn writes_are_refused_once_the_lease_ends_even_if_the_routing_state_is_not_updated() {
        let view = view();
        let answer = |scope, now| view.answer(ScopeIndex(scope), at(now));
        assert_eq!(answer(0, 9), Answer::Here);
        assert_eq!(answer(0, 10), Answer::Fenced);
        assert_eq!(answer(1, 9), Answer::Quiesced(id("a")));
        assert_eq!(answer(1, 10), Answer::Fenced);
        assert_eq!(answer(3, 99), Answer::Quiesced(id("b")));
        assert!(view.may_acknowledge(ScopeIndex(3), at(9)));
        assert!(!view.may_acknowledge(ScopeIndex(2), at(9)));
    }

    #[test]
    fn reads_are_served_only_by_members_that_have_the_keys() {
        let mut view = view();
        let answers: Vec<_> = (0..5).map(|at| view.answer_read(ScopeIndex(at))).collect();
        let (here, elsewhere) = (Answer::Here, Answer::Misdirected(id("b")));
        assert_eq!(answers, [here, here, elsewhere, here, Answer::Fenced]);
        view.scope_views[2].has_keys = true;
        assert_eq!(view.answer_read(ScopeIndex(2)), here);
        view.scope_views[3].has_keys = false;
        assert_eq!(view.answer_read(ScopeIndex(3)), Answer::Quiesced(id("b")));
    }

    #[test]
    fn a_writer_vouches_for_its_copy_only_under_a_lease_and_once_it_has_caught_up() {
        let mut view = view();
        let lacking = |view: &View, now| -> Vec<_> {
            (0..6)
                .filter(|scope| view.lacks_lease(ScopeIndex(*scope), at(now)))
                .collect()
        };
        assert_eq!(
            (lacking(&view, 9), lacking(&view, 10)),
            (vec![], vec![0, 1, 3])
        );
        view.scope_views[0].scope_role = ScopeRole::Moving(id("a"));
        assert_eq!(lacking(&view, 9), [0]);
        assert!(!view.lacks_all_leases(at(9)) && view.lacks_all_leases(at(10)));
        view.scope_views[0].holder = id("b");
        assert_eq!(lacking(&view, 10), [1, 3]);
    }

    /// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
    #[test]
    fn a_request_over_scopes_with_different_writers_gets_crossscope() {
        assert_eq!(all(&[]), Ok(Answer::Here));
        assert_eq!(all(&[0, 4]), Ok(Answer::Fenced));
        assert_eq!(all(&[2, 3]), Ok(Answer::Quiesced(id("b"))));
        assert_eq!(all(&[2]), Ok(Answer::Misdirected(id("b"))));
        let split = all(&[0, 2, 5]).unwrap_err();
        let members = [id("a"), id("b"), id("c")];
        let setting = "p=a,q=a,r=b,s=b,t=a,u=c";
        let table = ScopeTable::parse(setting, &members).unwrap().unwrap();
        assert_eq!(
            split.text(&table, id("a")),
            "CROSSSCOPE Keys in request are written by different members: 'p' by a, 'r' by b, 'u' by c"
        );
    }

    #[test]
    fn keys_of_several_prefixes_resolve_to_their_common_writer_or_to_a_crossscope_error() {
        let members = [id("a"), id("b")];
        let table = ScopeTable::parse("p=a|b,q=b,r=b", &members)
            .unwrap()
            .unwrap();
        let writer = |keys: &[&str]| {
            let touched = table.touched(keys.iter().map(|key| key.as_bytes()));
            table.writer_of(&touched)
        };
        assert_eq!(writer(&[]), Ok(None));
        assert_eq!(writer(&["p1", "p2"]), Ok(Some(id("a"))));
        assert_eq!(writer(&["q1", "r1"]), Ok(Some(id("b"))));
        assert_eq!(
            writer(&["p1", "q1"]).unwrap_err().text(&table, id("a")),
            "CROSSSCOPE Keys in request are written by different members: 'p' by a, 'q' by b"
        );
    }
}
