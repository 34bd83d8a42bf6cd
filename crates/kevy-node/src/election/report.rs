//! What the log and `INFO` tell of elections.

use super::Elector;
use crate::base::Env;
use kevy_elect::{Effect, Report, Role};
use kevy_proto::lease::quorum;

/// Puts what the election says into the log.
pub(super) fn log_effect(effect: &Effect) {
    match effect {
        Effect::Persist(ballot) => {
            tracing::debug!("Saving the ballot of epoch {}", ballot.epoch);
        }
        Effect::BecameCandidate { epoch } => {
            tracing::info!("Starting an election for epoch {epoch}");
        }
        Effect::Won { epoch, missing } if missing.is_empty() => {
            tracing::info!("Won the election for epoch {epoch}");
        }
        Effect::Won { epoch, .. } => {
            tracing::info!("Won the election for epoch {epoch}; catching up before it opens");
        }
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
    /// What `INFO replication` tells of the election.
    pub(crate) fn election_fields(&self, env: &Env) -> Vec<(&'static str, String)> {
        let election = &self.election;
        let membership = &election.config().membership;
        let standing = match election.role() {
            Role::Starting => "starting",
            Role::Follower(_) => "follower",
            Role::Candidate(_) => "candidate",
            Role::Elected(_) => "elected",
            Role::Primary(_) => "primary",
        };
        let (primary, members) = (election.primary(), election.quorum().members());
        let down: Vec<_> = election.down().map(|id| id.to_string()).collect();
        let outdated: Vec<_> = election.mismatched().map(|id| id.to_string()).collect();
        let has_lease = election.may_acknowledge(env.now().monotonic);
        let needs_resync = election.ballot().is_none_or(|ballot| ballot.hollow);
        let mut fields = vec![
            ("election_node_id", membership.own().id.to_string()),
            ("election_role", standing.into()),
            ("election_epoch", election.epoch().to_string()),
            (
                "election_primary",
                primary.map(|id| id.to_string()).unwrap_or_default(),
            ),
            ("election_members", members.to_string()),
            ("election_quorum", quorum(members).to_string()),
            ("election_mixed", u8::from(election.is_mixed()).to_string()),
            ("election_needs_resync", u8::from(needs_resync).to_string()),
            ("election_lease", u8::from(has_lease).to_string()),
            ("election_down", down.join(",")),
            ("election_outdated", outdated.join(",")),
            ("election_unrelated", self.bootstrap.unrelated()),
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
        Report::NotCaughtUp { epoch } => {
            tracing::debug!("More entries have to be fetched before epoch {epoch} opens");
        }
        Report::ShardsMismatch { member, shards } => tracing::warn!(
            "member {member} runs an earlier release with a log for each of its {shards} shards, and is ignored. Upgrade it: all members are upgraded together"
        ),
        Report::OtherTable { member } => {
            tracing::error!(
                "Member {member} has a different [cluster] peers setting. Give all members the same"
            );
        }
        Report::Stranger { from, to } => {
            tracing::warn!(
                "Ignoring an election message from {from} that is addressed to {to}. Check node_id and the addresses in [cluster] peers"
            );
        }
        Report::TwoPrimaries { epoch, other } => {
            tracing::error!(
                "{other} also claims to be primary of epoch {epoch}. Check that no two processes have the same node_id"
            );
        }
    }
}
