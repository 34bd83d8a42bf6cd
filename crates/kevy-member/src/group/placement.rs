//! Derives election preferences from `scopes`: which members replicate a scope, which stand for election and in what
//! order, and when a scope returns to its configured writer.

use super::context::Context;
use kevy_elect::scope::{Handback, ScopeIndex};
use kevy_proto::domain::{
    Contents, Copy, InSync, Placement, Position, Preferences, Regions, RoleName,
};
use kevy_proto::election::NodeId;
use kevy_proto::mutant;

/// The order in which members stand for election. Within one priority, the member with the newest data stands first.
#[derive(Clone, Copy)]
enum Priority {
    /// An operator has run `SCOPE TAKEOVER` here.
    Forced,
    /// The last writer, if its data is intact.
    Incumbent,
    /// A fallback, or a configured writer that currently replicates from its fallback.
    Standby,
    /// The last writer or a standby, if it may have lost data. Writes would have to wait while it fetches that data.
    Uncertain,
}

/// A copy of a scope that came with another member's data directory. If volumes were mounted wrongly, the writer may run on a temporary
/// directory, which is discarded when the mounts are corrected. So this member follows the scope until it has another copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Misplaced {
    /// No election winner has needed the copy so far.
    Unused,
    /// A writer has started from the copy, or may have done so before this member restarted.
    Used,
}

/// What this member and its operator intend for one scope.
#[derive(Debug, Default)]
pub(super) struct Intent {
    /// The key prefixes whose local data `SCOPE TAKEOVER` has declared complete. Cleared once the scope has a writer.
    pub(super) forced: Option<Regions<bool>>,
    /// This member is the configured writer, and asks to get the scope back after losing its data or its election state.
    pub(super) wants_back: bool,
    /// Clients are currently told to retry, because this member is about to become the writer.
    pub(super) is_opening: bool,
    pub(super) misplaced: Option<Misplaced>,
}

impl Intent {
    pub(super) fn is_forced(&self) -> bool {
        self.forced.as_ref().is_some_and(|regions| *regions.outer())
    }

    /// Whether this member follows the scope only because of a [`Misplaced`] copy.
    pub(super) fn keeps_misplaced_copy(&self, cx: &Context, scope: ScopeIndex) -> bool {
        self.misplaced == Some(Misplaced::Used)
            && self.priority(cx, scope).is_none()
            && !cx.config.duties.reads.contains(&scope)
    }

    /// Records that an election winner fetches this member's copy.
    pub(super) fn note_fetched(&mut self) {
        self.misplaced = self.misplaced.and(Some(Misplaced::Used));
    }

    /// Reports this member's replication state and preferences to the election. `invited` is the target of an outgoing move.
    pub(super) fn report(&mut self, cx: &mut Context, scope: ScopeIndex, invited: Option<NodeId>) {
        self.forced.take_if(|_| writer(cx, scope).is_some());
        let forced = self
            .forced
            .clone()
            .unwrap_or_else(|| Regions::uniform(cx.stem(scope), false));
        let copies = cx
            .copy(scope)
            .contents()
            .zip(&forced, |contents, is_forced| Copy {
                is_forced: *is_forced,
                ..describe(contents)
            });
        cx.group.domain_mut(scope.index()).0.local_mut().copies = copies;
        self.revise_wants_back(cx, scope);
        let priority = self.priority(cx, scope).map(|priority| priority as u8);
        let is_server = cx.is_unscoped(scope) && cx.config.duties.may_be_primary;
        let is_needed =
            priority.is_some() || is_server || is_invited(cx, scope) || cx.domain(scope).leads();
        self.revise_misplaced(cx, scope);
        let follows = is_needed
            || cx.config.duties.reads.contains(&scope)
            || self.misplaced == Some(Misplaced::Used);
        mutant!(cx.config, TakeOverEmpty if cx.row(scope).fallback == Some(cx.own()),
            follows = false);
        // A member that does not replicate the scope has nothing to catch up on, so it reports the highest position as synced.
        let synced = if !follows && cx.copy(scope).is_empty() {
            Some(Position {
                term: u64::MAX,
                ..Position::default()
            })
        } else {
            cx.copy(scope).synced
        };
        let preferences = Preferences {
            priority,
            follows,
            configured: Some(cx.row(scope).writer),
            wants_back: self.wants_back,
            invited,
            is_opening: self.is_opening,
        };
        let local = cx.group.domain_mut(scope.index()).0.local_mut();
        (local.preferences, local.synced, local.is_withdrawn) =
            (preferences, synced, cx.is_leaving);
        local.min_replicas = cx.policy.min_replicas;
    }

    /// Once the scope has a writer, a misplaced copy stays only if that writer has used it, and has no other follower.
    fn revise_misplaced(&mut self, cx: &Context, scope: ScopeIndex) {
        if self.misplaced.is_none() || writer(cx, scope).is_none() {
            return;
        }
        let (domain, own) = (cx.domain(scope), cx.own());
        if domain.leads() {
            // After `SCOPE TAKEOVER` the scope moves on to its configured writer, which then depends on this copy too.
            self.misplaced = (cx.row(scope).writer != own).then_some(Misplaced::Used);
        } else {
            let mut followers = domain.in_sync().into_iter().flat_map(|set| &set.followers);
            self.misplaced.take_if(|misplaced| {
                *misplaced == Misplaced::Unused || followers.any(|(id, _)| *id != own)
            });
        }
    }

    fn revise_wants_back(&mut self, cx: &Context, scope: ScopeIndex) {
        let (domain, row, own) = (cx.domain(scope), cx.row(scope), cx.own());
        if row.writer != own || domain.role() == RoleName::Writer {
            self.wants_back = false;
        } else if let Some(set) = domain
            .in_sync()
            .filter(|_| domain.role() != RoleName::Recovering)
        {
            let has_lost_it = set.writer == own && set.start.term > 0 && !is_standby(cx, scope);
            let is_stand_in = Some(set.writer) == row.fallback || set.placement.is_takeover;
            // A scope that an operator has moved stays where it is, even if an outdated set has named this member meanwhile.
            self.wants_back &= set.writer == own || is_stand_in;
            self.wants_back |= has_lost_it
                || (is_stand_in && !domain.ballot().is_trusted)
                || cx.identity.members().is_leaving(&set.writer, cx.now);
        }
    }

    fn priority(&self, cx: &Context, scope: ScopeIndex) -> Option<Priority> {
        let (domain, row, own) = (cx.domain(scope), cx.row(scope), cx.own());
        let has_position = domain.local().copies.outer().position.is_some();
        let may_be_primary =
            cx.is_unscoped(scope) && cx.peers().quorum().is_voter(cx.peers().own());
        match domain.in_sync() {
            _ if cx.is_unscoped(scope) && !cx.config.duties.may_be_primary => None,
            _ if self.is_forced() => Some(Priority::Forced),
            _ if cx.is_unscoped(scope)
                && cx.has_priority_zero
                && cx.peers().quorum().members() > 1 =>
            {
                None
            }
            // There is replicated data but no last writer, so the group had no scopes before. The member with the newest data serves each
            // scope until the scope has moved to its configured writer.
            None if has_position => Some(Priority::Incumbent),
            None => (row.writer == own || may_be_primary).then_some(Priority::Standby),
            Some(set) if set.writer == own && (set.start.term == 0 || is_standby(cx, scope)) => {
                Some(Priority::Incumbent)
            }
            Some(set) if set.writer == own => Some(Priority::Uncertain),
            Some(set) => {
                // The configured writer does not stand for a scope that an operator has moved to a member other than the fallback.
                let is_near =
                    Some(set.writer) == row.fallback || cx.peers().index_of(&set.writer).is_none();
                let is_returning = row.writer == own
                    && (is_near || self.wants_back || inherited(cx, scope).configured != Some(own));
                let priority = if has_position && domain.ballot().is_trusted {
                    Priority::Standby
                } else {
                    Priority::Uncertain
                };
                (row.fallback == Some(own) || is_returning || may_be_primary).then_some(priority)
            }
        }
    }
}

fn describe(contents: &Contents) -> Copy {
    match contents {
        Contents::Empty => Copy::default(),
        Contents::Partial | Contents::Loading(_) => Copy {
            is_installing: true,
            ..Copy::default()
        },
        Contents::Unknown => Copy {
            has_unknown_keys: true,
            ..Copy::default()
        },
        Contents::Whole(history) => Copy {
            position: Some(history.position()),
            ..Copy::default()
        },
        Contents::Installing(spool) => Copy {
            position: Some(spool.history.position()),
            is_installing: true,
            ..Copy::default()
        },
    }
}

/// The index of the scope's current writer, which may be this member.
pub(super) fn writer(cx: &Context, scope: ScopeIndex) -> Option<usize> {
    let domain = cx.domain(scope);
    let is_writer = |index: &usize| {
        cx.status(scope, *index)
            .is_some_and(|status| status.role == RoleName::Writer)
    };
    if domain.role() == RoleName::Writer {
        Some(cx.peers().own())
    } else {
        domain.leader(cx.peers()).filter(is_writer)
    }
}

/// Whether another member is handing the scope over to this member.
pub(super) fn is_invited(cx: &Context, scope: ScopeIndex) -> bool {
    let mut statuses = cx
        .peers()
        .others()
        .filter_map(|index| cx.status(scope, index));
    statuses.any(|status| status.preferences.invited == Some(cx.own()))
}

/// Whether this member is known to have every acknowledged write of the scope, and so could take over without fetching.
pub(super) fn is_standby(cx: &Context, scope: ScopeIndex) -> bool {
    let domain = cx.domain(scope);
    domain.ballot().is_trusted
        && domain
            .in_sync()
            .is_some_and(|set| domain.is_in_sync(set, cx.own(), *domain.local().copies.outer()))
}

/// Whether the last writer has moved the scope to this member.
pub(super) fn is_moved_here(cx: &Context, scope: ScopeIndex) -> bool {
    cx.domain(scope)
        .successor()
        .is_some_and(|successor| successor.id == cx.own() && successor.is_permanent)
}

/// Why the last writer held the scope, for example because of `MOVE-SCOPE` or a failover. Empty if a change of `scopes` altered the
/// scope's keys, which sends the scope back to its configured writer.
fn inherited(cx: &Context, scope: ScopeIndex) -> Placement {
    let set = cx
        .domain(scope)
        .in_sync()
        .filter(|set| set.shape == cx.domain(scope).shape());
    set.map(|set| set.placement).unwrap_or_default()
}

/// Records why this member is becoming the writer. That later decides whether the scope returns to its configured writer.
pub(super) fn placement(cx: &Context, scope: ScopeIndex) -> Placement {
    let configured = cx.row(scope).writer;
    if configured == cx.own() || cx.is_unscoped(scope) || is_moved_here(cx, scope) {
        return Placement {
            configured: Some(configured),
            is_takeover: false,
        };
    }
    let (old, is_incumbent) = (
        inherited(cx, scope),
        cx.domain(scope)
            .in_sync()
            .is_none_or(|set| set.writer == cx.own()),
    );
    Placement {
        is_takeover: old.is_takeover || !is_incumbent,
        ..old
    }
}

/// The member whose `maxmemory` budget a scope is charged to when this member starts writing it. That is the configured writer if this
/// member only stands in, so that a takeover causes no evictions. `None` for the keys outside any scope, which every server keeps.
pub(super) fn share_of(cx: &Context, scope: ScopeIndex) -> Option<NodeId> {
    let (placement, configured) = (placement(cx, scope), cx.row(scope).writer);
    let is_temporary = placement.is_takeover || placement.configured != Some(configured);
    (!cx.is_unscoped(scope)).then(|| if is_temporary { configured } else { cx.own() })
}

/// The members that can be in the in-sync set from the start of a term, because they have every acknowledged write.
pub(super) fn first_followers(cx: &Context, scope: ScopeIndex) -> Vec<(NodeId, Position)> {
    let (domain, history) = (cx.domain(scope), cx.copy(scope).history());
    let last = domain.ballot().in_sync.only().and_then(Option::as_ref);
    let followers = cx.peers().others().filter_map(|index| {
        let (id, status) = (cx.peers().id(index), cx.status(scope, index)?);
        let (copy, history) = (*status.copies.only()?, history?);
        let position = copy
            .position
            .filter(|position| history.includes(*position))?;
        let is_listed = |set| domain.is_in_sync(set, id, copy) || domain.was_awaited(set, id, copy);
        let was_in_sync = status.ballot.is_trusted && last.is_some_and(is_listed);
        let has_all = was_in_sync || position.offset.saturating_add(1) == history.position().offset;
        // If the last writer no longer stands for election, it is shutting down or about to delete its keys.
        let is_leaving =
            status.preferences.priority.is_none() && last.is_some_and(|set| set.writer == id);
        (has_all && !is_leaving && cx.peers().is_connected(index))
            .then_some((status.preferences.follows, (id, position)))
    });
    // Members that only keep a former copy count while they are the only ones that have the writes.
    let counts_former =
        cx.policy.awaits_followers() && !followers.clone().any(|(follows, _)| follows);
    followers
        .filter_map(|(follows, follower)| (follows || counts_former).then_some(follower))
        .collect()
}

/// Whether this member must keep replicating a scope that it no longer follows, because the scope's followers lack acknowledged writes.
/// Deleting the copy would leave those on the writer alone, or on fewer members than `min_replicas_to_write` has promised.
pub(super) fn is_former_copy_needed(cx: &Context, scope: ScopeIndex) -> bool {
    mutant!(cx.config, DeleteFormerCopy => return false);
    let (domain, peers) = (cx.domain(scope), cx.peers());
    let has_copy = (cx.copy(scope).contents().values()).any(|part| part.history().is_some());
    let Some(set) = domain.in_sync().filter(|_| has_copy) else {
        return has_copy;
    };
    let followers = peers.others().filter_map(|index| {
        let (id, status) = (peers.id(index), cx.status(scope, index)?);
        (status.preferences.follows && id != set.writer).then_some((id, status))
    });
    let has_fallback = (cx.row(scope).fallback)
        .is_some_and(|id| id != set.writer && peers.index_of(&id).is_some());
    let is_followed = has_fallback || followers.clone().next().is_some();
    let needed = cx.policy.least_followers().max(is_followed.into());
    let mut copies = followers
        .filter(|(_, status)| status.ballot.is_trusted)
        .map(|(id, status)| (id, *status.copies.outer()));
    // Readers stay outside the in-sync set while it has a standby, so their positions count too.
    let current = copies
        .clone()
        .filter(|(id, copy)| domain.is_in_sync(set, *id, *copy) || copy.position >= Some(set.end));
    current.count() < needed
        || (needed > 0 && !copies.any(|(id, copy)| domain.is_in_sync(set, id, copy)))
}

/// If the scope should return to its configured writer and that member is up, returns its id and whether to move automatically.
pub(super) fn returned_writer(
    cx: &Context,
    scope: ScopeIndex,
    set: &InSync,
) -> Option<(NodeId, bool)> {
    let row = cx.row(scope);
    let preferences = cx.status_by_id(scope, &row.writer)?.preferences;
    let is_edited = set.placement.configured != Some(row.writer);
    let is_stand_in = set.placement.is_takeover && row.fallback == Some(cx.own());
    let is_due = preferences.wants_back
        || is_edited
        || (is_stand_in && cx.config.handback == Handback::Auto);
    (preferences.priority.is_some()
        && preferences.configured == Some(row.writer)
        && (is_due || is_stand_in))
        .then_some((row.writer, is_due))
}
