//! Reports elections in the server log and in `INFO`.

use super::Elector;
use crate::base::Env;
use crate::base::NodeEvent;
use kevy_elect::Event;
use kevy_proto::domain::RoleName;
use kevy_proto::lease::quorum;

/// Logs an event, and reports it to the simulator's listener.
pub(super) fn publish(env: &Env, event: Event) {
    log(event);
    env.emit(NodeEvent::Election(event));
}

fn log(event: Event) {
    match event {
        Event::BallotLost => tracing::warn!(
            "There is no elect.meta; this member takes part in elections once it has heard from the others"
        ),
        Event::Recovered(epoch) => {
            tracing::info!("Learned the current epoch, {epoch}, from the other members");
        }
        Event::Trusted(epoch) => {
            tracing::info!("Resynced in epoch {epoch}; this member votes again");
        }
        Event::SavingBallot(epoch) => tracing::debug!("Saving the ballot of epoch {epoch}"),
        Event::Stood(epoch) => tracing::info!("Starting an election for epoch {epoch}"),
        Event::Voted(epoch, candidate) => tracing::info!("Voting for {candidate} in epoch {epoch}"),
        Event::Refused(epoch, candidate) => tracing::info!(
            "Not voting for {candidate} in epoch {epoch}: the candidate's log is behind the voter's"
        ),
        Event::Lost(epoch, votes) => {
            tracing::info!("Lost the election for epoch {epoch} with {votes} votes");
        }
        Event::Won(epoch) => tracing::info!("Won the election for epoch {epoch}"),
        Event::CatchingUp(epoch) => {
            tracing::info!("Catching up from other members before epoch {epoch} opens");
        }
        Event::Skipped(epoch, member) => tracing::warn!(
            "Epoch {epoch} opens without the latest entries of {member}, which cannot be reached; those entries were not acknowledged under min_replicas_to_write"
        ),
        Event::GaveUp(epoch) => tracing::warn!(
            "Giving up epoch {epoch}: entries that a majority holds could not be fetched. Check that the members reach each other's replication ports"
        ),
        Event::Opened(epoch) => tracing::info!("Serving as primary of epoch {epoch}"),
        Event::Fenced(epoch) => tracing::warn!(
            "The primary of epoch {epoch} has lost its quorum; writes are fenced until a majority answers. Check the other members and the network"
        ),
        Event::Unfenced(epoch) => {
            tracing::info!("The primary of epoch {epoch} has a quorum again: writes are accepted");
        }
        // `SteppedDown` reports the same change, with both epochs.
        Event::Deposed(_) => {}
        Event::SteppedDown(epoch, Some(by)) => {
            tracing::warn!("Stepping down as primary of epoch {epoch}: epoch {by} has begun");
        }
        Event::SteppedDown(epoch, None) => {
            tracing::warn!("Stepping down as primary of epoch {epoch}");
        }
        Event::Following(epoch, primary) => {
            tracing::info!("Following {primary}, primary of epoch {epoch}");
        }
        Event::LostPrimary(epoch) => tracing::warn!("Lost the primary of epoch {epoch}"),
        Event::HandedOver(target) => tracing::info!("The handover to {target} is complete"),
        Event::HandoverAborted(target) => tracing::info!("The handover to {target} was aborted"),
        Event::Down(id) => tracing::warn!("Member {id} is down"),
        Event::Up(id) => tracing::info!("Member {id} is up"),
        Event::Conflict(epoch, other) => tracing::error!(
            "{other} also claims to be primary of epoch {epoch}. Check that no two processes have the same node_id"
        ),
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
