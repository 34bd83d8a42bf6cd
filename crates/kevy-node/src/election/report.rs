//! Reports elections in the server log and in `INFO`.

use super::Elector;
use crate::base::Env;
use crate::base::NodeEvent;
use kevy_elect::group::Event;
use kevy_elect::{Effect, Report};
use kevy_proto::domain::RoleName;
use kevy_proto::election::Refusal;
use kevy_proto::lease::quorum;
use kevy_proto::replication::Epoch;

/// Logs an election effect, and reports it to the simulator's listener.
pub(super) fn publish(env: &Env, effect: &Effect) {
    log_effect(effect);
    env.emit(NodeEvent::Election(effect));
}

/// Converts an election event into the effect that observers get.
pub(super) fn effect_of(event: Event) -> Option<Effect> {
    Some(Effect::Report(match event {
        Event::Stood(term) => return Some(Effect::BecameCandidate { epoch: Epoch(term) }),
        Event::Won(term) => {
            return Some(Effect::Won {
                epoch: Epoch(term),
                missing: Vec::new(),
            });
        }
        Event::Deposed(_) => return None,
        Event::Recovered(term) => Report::BallotLearned { epoch: Epoch(term) },
        Event::Trusted(term) => Report::CopyWhole { epoch: Epoch(term) },
        Event::Voted(term, candidate) => Report::Voted {
            candidate,
            epoch: Epoch(term),
        },
        Event::Refused(term, candidate) => Report::VoteRefused {
            candidate,
            epoch: Epoch(term),
            reason: Refusal::Behind,
        },
        Event::Lost(term, votes) => Report::CandidacyFailed {
            epoch: Epoch(term),
            votes,
        },
        Event::Skipped(term, member) => Report::OpenedWithout {
            epoch: Epoch(term),
            voters: vec![member],
        },
        Event::GaveUp(term) => Report::GaveUp { epoch: Epoch(term) },
        Event::Conflict(term, other) => Report::TwoPrimaries {
            epoch: Epoch(term),
            other,
        },
    }))
}

fn log_effect(effect: &Effect) {
    match effect {
        Effect::Persist(ballot) => {
            tracing::debug!("Saving the ballot of epoch {}", ballot.epoch);
        }
        Effect::BecameCandidate { epoch } => {
            tracing::info!("Starting an election for epoch {epoch}");
        }
        Effect::Won { epoch, .. } => tracing::info!("Won the election for epoch {epoch}"),
        Effect::CatchUp { epoch, .. } => {
            tracing::info!("Catching up from other members before epoch {epoch} opens");
        }
        Effect::OpenWrites { epoch } => tracing::info!("Serving as primary of epoch {epoch}"),
        Effect::Fence { epoch } => tracing::warn!(
            "The primary of epoch {epoch} has lost its quorum; writes are fenced until a majority answers. Check the other members and the network"
        ),
        Effect::Unfence { epoch } => {
            tracing::info!("The primary of epoch {epoch} has a quorum again: writes are accepted");
        }
        Effect::StepDown {
            epoch,
            by: Some(by),
        } => tracing::warn!("Stepping down as primary of epoch {epoch}: epoch {by} has begun"),
        Effect::StepDown { epoch, by: None } => {
            tracing::warn!("Stepping down as primary of epoch {epoch}");
        }
        Effect::Follow { primary, epoch } => {
            tracing::info!("Following {primary}, primary of epoch {epoch}");
        }
        Effect::LostPrimary { epoch } => {
            tracing::warn!("Lost the primary of epoch {epoch}");
        }
        Effect::HandoverEnded { target, done } => {
            let outcome = if *done { "is complete" } else { "was aborted" };
            tracing::info!("The handover to {target} {outcome}");
        }
        Effect::Down(id) => tracing::warn!("Member {id} is down"),
        Effect::Up(id) => tracing::info!("Member {id} is up"),
        Effect::Report(report) => log_report(report),
    }
}

impl Elector {
    /// The election fields of `INFO replication`.
    pub(crate) fn election_fields(&self, env: &Env) -> Vec<(&'static str, String)> {
        let (membership, domain, now) = (&self.membership, self.domain(), env.now().monotonic);
        let role_name = match domain.role() {
            RoleName::Recovering => "starting",
            RoleName::Follower
                if now < self.starts_until && domain.leader(self.members()).is_none() =>
            {
                "starting"
            }
            RoleName::Follower => "follower",
            RoleName::Candidate => "candidate",
            RoleName::Elected => "elected",
            RoleName::Writer => "primary",
        };
        let (primary, voters) = (self.primary_id(), self.members().quorum());
        // A member that is configured with scopes sends heartbeats but does not vote, so it is listed as down.
        let is_absent = |index| {
            self.members().is_down(index)
                || (now >= self.starts_until && self.status(index).is_none())
        };
        let down = membership
            .others()
            .filter(|index| voters.is_voter(*index) && is_absent(*index));
        let (down, members): (Vec<_>, _) = (
            down.map(|index| self.members().id(index).to_string())
                .collect(),
            voters.members(),
        );
        let outdated: Vec<_> = self.outdated.iter().map(ToString::to_string).collect();
        let (has_lease, needs_resync) = (domain.may_acknowledge(now), !domain.ballot().is_trusted);
        let mut fields = vec![
            ("election_node_id", membership.own().id.to_string()),
            ("election_role", role_name.into()),
            ("election_epoch", self.epoch().to_string()),
            (
                "election_primary",
                primary.map(|id| id.to_string()).unwrap_or_default(),
            ),
            ("election_members", members.to_string()),
            ("election_quorum", quorum(members).to_string()),
            (
                "election_mixed",
                u8::from(self.hidden_at.is_some()).to_string(),
            ),
            ("election_needs_resync", u8::from(needs_resync).to_string()),
            ("election_lease", u8::from(has_lease).to_string()),
            ("election_down", down.join(",")),
            ("election_unreachable", self.closed_members()),
            ("election_outdated", outdated.join(",")),
            ("election_unrelated", self.bootstrap.unrelated()),
            (
                "election_directory_of",
                self.unverified
                    .and_then(|unverified| Some(unverified.owner?.to_string()))
                    .unwrap_or_default(),
            ),
            (
                "refused_redis_replica",
                env.refused_redis().unwrap_or_default(),
            ),
            (
                "election_awaits_primary",
                u8::from(self.awaits_last_primary()).to_string(),
            ),
            (
                "election_awaits_data",
                u8::from(self.awaits_data()).to_string(),
            ),
        ];
        fields.extend(self.identity.info(env.now().monotonic));
        fields
    }
}

fn log_report(report: &Report) {
    match report {
        Report::BallotLost => tracing::warn!(
            "There is no elect.meta; this member takes part in elections once it has heard from the others"
        ),
        Report::BallotLearned { epoch } => {
            tracing::info!("Learned the current epoch, {epoch}, from the other members");
        }
        Report::CopyWhole { epoch } => {
            tracing::info!("Resynced in epoch {epoch}; this member votes again");
        }
        Report::VoteRefused {
            candidate,
            epoch,
            reason,
        } => tracing::info!("Not voting for {candidate} in epoch {epoch}: {reason}"),
        Report::Voted { candidate, epoch } => {
            tracing::info!("Voting for {candidate} in epoch {epoch}");
        }
        Report::CandidacyFailed { epoch, votes } => {
            tracing::info!("Lost the election for epoch {epoch} with {votes} votes");
        }
        Report::OpenedWithout { epoch, voters } => tracing::warn!(
            "Epoch {epoch} opens without the latest entries of {}, which cannot be reached; those entries were not acknowledged under min_replicas_to_write",
            voters
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        ),
        Report::GaveUp { epoch } => {
            tracing::warn!(
                "Giving up epoch {epoch}: entries that a majority holds could not be fetched. Check that the members reach each other's replication ports"
            );
        }
        Report::NotCaughtUp { .. }
        | Report::ShardsMismatch { .. }
        | Report::OtherTable { .. }
        | Report::Stranger { .. } => {}
        Report::TwoPrimaries { epoch, other } => {
            tracing::error!(
                "{other} also claims to be primary of epoch {epoch}. Check that no two processes have the same node_id"
            );
        }
    }
}
