//! Wraps the election state machine of a group without scopes, and answers the node's queries about it.

use super::Elector;
use super::report::publish;
use super::unverified::Unverified;
use crate::base::{Env, MemberConfig};
use crate::replication::Replication;
use kevy_elect::group::{Config, Domain, Duty, Group, Peers};
use kevy_elect::{Event, Membership, Memory};
use kevy_proto::domain::{self, Copy, Position, Regions, RoleName, Status};
use kevy_proto::election::{Ballot, LogPosition, NodeId, Vote};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// Converts a log position to the election's type. The history branch is omitted, because the replication handshake checks it.
pub(super) fn position_of(log: LogPosition) -> Position {
    Position {
        term: log.epoch.0,
        offset: log.offset,
        branch: 0,
    }
}

pub(super) fn to_file(ballot: &domain::Ballot) -> Ballot {
    Ballot::new(Epoch(ballot.term), ballot.vote, !ballot.is_trusted)
}

pub(super) fn from_file(ballot: &Ballot) -> domain::Ballot {
    domain::Ballot {
        term: ballot.epoch.0,
        vote: ballot.vote,
        is_trusted: !ballot.needs_resync(),
        in_sync: Regions::uniform(&"".into(), None),
        is_adopted: false,
    }
}

/// Returns the election epoch and vote (the ballot) with which this member starts. `is_lost` means that the log has lost its replication
/// position.
pub(super) fn recall(
    env: &mut Env,
    memory: Memory,
    is_lost: bool,
    membership: &Membership,
) -> (Option<domain::Ballot>, Option<Unverified>) {
    let Memory::Ballot(mut ballot) = memory else {
        publish(env, Event::BallotLost);
        // Without `group.meta`, the log may be another group's.
        let has_valid_log = !is_lost && env.directory_owner().is_some();
        return (None, has_valid_log.then(Unverified::default));
    };
    // The only member of a group never waits for a resync, since it has no other member to sync from.
    let needs_resync = (ballot.needs_resync() || is_lost) && membership.members().len() > 1;
    ballot = Ballot::new(ballot.epoch, ballot.vote, needs_resync);
    if needs_resync {
        tracing::warn!(
            "This member has lost data or its replication position, and does not vote until it has resynced from a primary"
        );
    }
    let mut ballot = from_file(&ballot);
    let owner = env
        .directory_owner()
        .filter(|owner| *owner != membership.own().id);
    let unverified = owner.and_then(|owner| Unverified::new(owner, &mut ballot));
    (Some(ballot), unverified)
}

/// Starts the state machine. A member that was the primary before its restart resigns at once, so that the others need not wait for its
/// lease to end.
pub(super) fn start(
    env: &Env,
    replication: &Replication,
    config: &MemberConfig,
    (membership, ballot): (&Membership, Option<domain::Ballot>),
    entropy: u64,
) -> Group {
    let own = membership.own().id;
    let config = Config {
        members: membership
            .members()
            .iter()
            .map(|member| member.id)
            .collect(),
        own: membership.own_index(),
        stems: vec!["".into()],
        stream_port: Some(env.settings().replication_port_base()),
        timing: config.timing,
        mutation: config.mutation,
    };
    let mut group = Group::new(config, ballot.as_slice(), entropy, env.clock());
    if let Some(ballot) = ballot
        && ballot.vote == Vote::For(own)
        && replication.was_led_by(own, Epoch(ballot.term))
    {
        group.domain_mut(0).0.resign_after_restart(ballot.term);
    }
    group
}

impl Elector {
    pub(super) fn domain(&self) -> &Domain {
        &self.group.domains()[0]
    }

    pub(super) fn domain_mut(&mut self) -> &mut Domain {
        self.has_news = true;
        self.group.domain_mut(0).0
    }

    pub(super) fn members(&self) -> &Peers {
        self.group.peers()
    }

    /// The last status of a member that is up.
    pub(super) fn status(&self, index: usize) -> Option<&Status> {
        self.domain().status_of(self.members(), index)
    }

    /// The log position of the member at `index`, if it is up. If that member needs a resync and no elected primary has written to its
    /// data (term 0), the data may not be this group's, and counts as empty.
    pub(super) fn position_at(&self, index: usize) -> Option<Position> {
        let status = self.status(index)?;
        let is_foreign = |position: &Position| {
            position.term == 0 && status.ballot.term > 0 && !status.ballot.is_trusted
        };
        Some(
            status
                .copies
                .outer()
                .position
                .filter(|position| !is_foreign(position))
                .unwrap_or_default(),
        )
    }

    pub(super) fn epoch(&self) -> Epoch {
        Epoch(self.domain().term())
    }

    /// Whether this member is primary, or has won the election and is still catching up.
    pub(crate) fn leads(&self) -> bool {
        self.domain().leads()
    }

    /// The index of the primary, which may be this member.
    pub(super) fn primary(&self) -> Option<usize> {
        let is_writer = |index: &usize| {
            self.status(*index)
                .is_some_and(|status| status.role == RoleName::Writer)
        };
        match self.domain().role() {
            RoleName::Writer => Some(self.members().own()),
            RoleName::Recovering | RoleName::Follower | RoleName::Candidate | RoleName::Elected => {
                self.domain().leader(self.members()).filter(is_writer)
            }
        }
    }

    pub(super) fn primary_id(&self) -> Option<NodeId> {
        self.primary().map(|index| self.members().id(index))
    }

    /// Until when this primary may acknowledge writes (its lease). It is already set during a promotion, since the shards need it for
    /// their first write.
    pub(super) fn lease_end(&self) -> Option<Instant> {
        self.domain()
            .lease()
            .end()
            .filter(|_| matches!(self.domain().duty(), Duty::Open | Duty::Write))
    }

    /// Tells the election which members need a resync, but have data of this group that a winner may fetch.
    fn report_related(&mut self, replication: &Replication) {
        // A fetch changes the local history, and its source must stay usable meanwhile.
        if matches!(self.domain().duty(), Duty::Fetch(_)) {
            return;
        }
        let statuses = || {
            self.members()
                .others()
                .filter_map(|index| Some((index, self.status(index)?)))
        };
        let position = |status: &Status| status.copies.outer().position.unwrap_or_default();
        let trusted = statuses().filter(|(_, status)| status.ballot.is_trusted);
        let best = trusted.fold(position_of(self.position), |best, (_, status)| {
            best.max(position(status))
        });
        let has_last_branch = |index: usize| {
            let last = replication.history().branch_of_entry(self.position.offset);
            last.zip(self.discovery.heard()[index].as_ref())
                .is_some_and(|(last, heard)| heard.branches.contains(&last.id))
        };
        let is_related = |index, epoch| {
            if best.offset == 0 {
                // All trusted members are empty, so there is no history to compare, and a fetch replaces nothing.
                epoch < self.epoch().0
            } else {
                // An epoch that no trusted member has reached may be that of a copy of the group, which has run elsewhere.
                epoch <= best.term && has_last_branch(index)
            }
        };
        let related = statuses()
            .filter(|(index, status)| {
                !status.ballot.is_trusted
                    && position(status).term > 0
                    && is_related(*index, position(status).term)
            })
            .map(|(index, _)| index)
            .collect();
        self.group.domain_mut(0).0.local_mut().related = related;
    }

    /// Reports this member's log position to the election. During a full sync a follower reports its position from
    /// before the sync. An election winner reports its current one, because catching up completes its data.
    pub(super) fn report_copy(&mut self, replication: &Replication) {
        self.report_related(replication);
        let before = self.hidden_at.filter(|_| !self.leads());
        let is_installing = if self.leads() {
            !(self.has_fetched_all() || replication.is_consistent())
        } else {
            before.is_some()
        };
        let position = Some(position_of(before.unwrap_or(self.position)));
        let best = self.unverified.and_then(|unverified| unverified.best);
        let is_voter = self.members().quorum().is_voter(self.members().own());
        let is_forced = self.forced_until.is_some();
        let is_held = (self.is_held && !is_forced) || self.is_unreachable();
        let local = self.group.domain_mut(0).0.local_mut();
        local.copies = Regions::uniform(
            local.copies.stem(),
            Copy {
                position: position.max(best),
                is_installing: is_installing || best.is_some(),
                is_forced,
                ..Copy::default()
            },
        );
        (local.synced, local.is_withdrawn) = (
            position,
            is_held || self.hidden_at.is_some() || best.is_some() || !is_voter,
        );
        local.is_finishing_sync = before.is_some() && !replication.is_replacing_keys();
        local.preferences.follows = true;
    }

    /// Tells the election whether this member stands. With `replica-priority 0` it does so only if no other could take its place.
    pub(super) fn report_priority(&mut self, env: &Env) {
        let founds_group = self.epoch() == Epoch(0) && self.position.offset > 0;
        let is_needed =
            founds_group || self.forced_until.is_some() || self.members().quorum().members() == 1;
        self.discovery.own_mut().has_priority_zero = env.has_priority_zero();
        let local = self.group.domain_mut(0).0.local_mut();
        local.preferences.priority = (is_needed || !env.has_priority_zero()).then_some(0);
    }
}
