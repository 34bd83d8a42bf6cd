//! What the log and `INFO` tell of elections.

use crate::shard::Shard;
use kevy_elect::{Effect, Report, Role};

/// Puts what the election says into the log.
pub(super) fn log_effect(effect: &Effect) {
    match effect {
        Effect::Persist(ballot) => {
            tracing::debug!("epoch {}, vote {:?}", ballot.epoch, ballot.vote);
        }
        Effect::BecameCandidate { epoch } => {
            tracing::info!("stands for primary of epoch {epoch}");
        }
        Effect::Won { epoch, missing } => tracing::info!(
            "elected primary of epoch {epoch}; {} shards have to catch up",
            missing.len()
        ),
        Effect::CatchUp { epoch, missing } => tracing::info!(
            "{} shards have to catch up before epoch {epoch} opens",
            missing.len()
        ),
        Effect::OpenWrites { epoch } => tracing::info!("primary of epoch {epoch}"),
        Effect::Fence { epoch } => tracing::warn!(
            "primary of epoch {epoch} without a quorum: writes are fenced until a majority answers"
        ),
        Effect::Unfence { epoch } => {
            tracing::info!("primary of epoch {epoch} has a quorum again: writes are accepted");
        }
        Effect::StepDown {
            epoch,
            by: Some(by),
        } => tracing::warn!("no longer primary of epoch {epoch}: there is epoch {by}"),
        Effect::StepDown { epoch, by: None } => {
            tracing::warn!("gives up to be primary of epoch {epoch}");
        }
        Effect::Follow { primary, epoch } => {
            tracing::info!("follows {primary}, primary of epoch {epoch}");
        }
        Effect::LostPrimary { epoch } => {
            tracing::warn!("the primary of epoch {epoch} is gone");
        }
        Effect::HandoverEnded { target, done } => {
            tracing::info!(done, "the handover to {target} is over");
        }
        Effect::Down(id) => tracing::warn!("member {id} is down"),
        Effect::Up(id) => tracing::info!("member {id} is up"),
        Effect::Report(report) => log_report(report),
    }
}

impl Shard {
    /// What `INFO replication` tells of the election; nothing without one.
    pub(crate) fn election_fields(&self) -> Vec<(&'static str, String)> {
        let Some(elector) = self.elector() else {
            return Vec::new();
        };
        let election = &elector.election;
        let membership = &election.config().membership;
        let standing = match election.role() {
            Role::Starting => "starting",
            Role::Follower(_) => "follower",
            Role::Candidate(_) => "candidate",
            Role::Elected(_) => "elected",
            Role::Primary(_) => "primary",
        };
        let primary = election.primary();
        let down: Vec<_> = election.down().map(|id| id.to_string()).collect();
        let has_lease = election.may_acknowledge(self.now.monotonic);
        vec![
            ("election_node_id", membership.own().id.to_string()),
            ("election_role", standing.into()),
            ("election_epoch", election.epoch().to_string()),
            (
                "election_primary",
                primary.map(|id| id.to_string()).unwrap_or_default(),
            ),
            ("election_members", membership.members().len().to_string()),
            ("election_quorum", membership.quorum().to_string()),
            ("election_mixed", u8::from(election.is_mixed()).to_string()),
            ("election_lease", u8::from(has_lease).to_string()),
            ("election_down", down.join(",")),
        ]
    }
}

fn log_report(report: &Report) {
    match report {
        Report::BallotLost => tracing::warn!(
            "there is no elect.meta: this member neither votes nor stands before it has heard from the others"
        ),
        Report::BallotLearned { epoch } => {
            tracing::info!("learned that epoch {epoch} is the newest");
        }
        Report::CopyWhole { epoch } => {
            tracing::info!("the copy is whole again, as of epoch {epoch}: this member votes");
        }
        Report::VoteRefused {
            candidate,
            epoch,
            reason,
        } => tracing::info!("refuses {candidate} its vote in epoch {epoch}: {reason:?}"),
        Report::Voted { candidate, epoch } => {
            tracing::info!("votes for {candidate} in epoch {epoch}");
        }
        Report::CandidacyFailed { epoch, votes } => {
            tracing::info!("{votes} votes in epoch {epoch} are not enough");
        }
        Report::OpenedWithout { epoch, voters } => tracing::warn!(
            "epoch {epoch} opens without what {voters:?} have more: it was not acknowledged under min_replicas_to_write"
        ),
        Report::GaveUp { epoch } => {
            tracing::warn!("what a majority has could not be fetched: gives up epoch {epoch}");
        }
        Report::NotCaughtUp { epoch } => {
            tracing::debug!("more is missing than was known in epoch {epoch}");
        }
        Report::ShardsMismatch { member, shards } => tracing::warn!(
            "member {member} has another shard count ({shards}) and is ignored. A member without data adopts the group's count by itself; \
             only if the cluster has a primary, empty the data directory of a member whose count still differs from the primary's"
        ),
        Report::OtherTable { member } => {
            tracing::error!(
                "member {member} has another [cluster] peers: give all members the same"
            );
        }
        Report::Stranger { from, to } => {
            tracing::warn!("a message from {from} to {to} came here, and is ignored");
        }
        Report::TwoPrimaries { epoch, other } => {
            tracing::error!("{other} says that it is primary of epoch {epoch}, as this member is");
        }
    }
}
