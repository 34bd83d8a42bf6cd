//! `SCOPE TAKEOVER *` in a group without scopes. An election needs a majority that has lost no data, because only such a majority is sure
//! to have every acknowledged write. If there is none any more, an operator can declare one member's copy complete.

use super::Elector;
use super::machine::position_of;
use kevy_elect::scope::TakeoverRefusal;
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// For how long the declaration holds, as a multiple of `down_after`. It must not decide an election long after the operator has left.
const VALID_FOR: u32 = 6;

impl Elector {
    /// Lets this member be elected with the votes of members that have lost their data. Returns what that risks.
    pub(crate) fn force_takeover(&mut self, now: Instant) -> Result<String, String> {
        self.check_takeover(now)?;
        self.forced_until = Some(now + self.members().config().timing.down_after * VALID_FOR);
        self.has_news = true;
        let risk = format!(
            "Writes after offset {} that only the lost or absent members had are lost, even acknowledged ones",
            self.position.offset
        );
        tracing::warn!("An operator has declared this member's keys complete. {risk}");
        Ok(risk)
    }

    fn check_takeover(&self, now: Instant) -> Result<(), String> {
        let (domain, members) = (self.domain(), self.members());
        let up = (members.others()).filter(|index| self.status(*index).is_some());
        let better = up.clone().find(|index| {
            self.status(*index)
                .is_some_and(|status| status.ballot.is_trusted)
                && self.position_at(*index) > Some(position_of(self.position))
        });
        let own = domain
            .local()
            .preferences
            .priority
            .filter(|_| !domain.local().is_withdrawn);
        let mut priorities = up
            .clone()
            .filter_map(|index| self.status(index)?.preferences.priority);
        let has_candidate =
            self.forced_until.is_none() && (own.is_some() || priorities.next().is_some());
        let refusal = match (self.primary_id(), better) {
            _ if self.leads() => "ERR this server is the primary already".into(),
            (Some(id), _) => format!("ERR '{id}' is the primary; use FAILOVER there"),
            (None, Some(index)) => TakeoverRefusal::BetterCopy(members.id(index)).to_string(),
            _ if self.epoch() == Epoch(0) && domain.is_intact() => {
                "ERR this group has never had a primary; `kevy status` says what it waits for".into()
            }
            _ if !domain.is_intact() || self.position.offset == 0 || self.hidden_at.is_some() => {
                "ERR this server has no intact copy; run SCOPE TAKEOVER on a member that has one".into()
            }
            _ if !members.quorum().is_voter(members.own()) && self.identity.members().agreed_proposal(now).is_none() => {
                "ERR this server does not vote yet; start all members with its [cluster] peers, on empty directories if need be".into()
            }
            _ if !members.quorum().is_met(up) => {
                "ERR a majority of the members must be up; start the others, on empty directories if need be".into()
            }
            _ if has_candidate && domain.obstacle(members).is_none() => {
                "ERR a majority of the members is intact, and will elect a primary by itself".into()
            }
            _ => return Ok(()),
        };
        Err(refusal)
    }

    /// Whether the declaration was made on a member that is being added. It can stand only as a voter, so the change of members must go
    /// ahead although there is no primary to catch up with.
    pub(super) fn has_forced_newcomer(&self) -> bool {
        let members = self.members();
        let is_forced = |index: &usize| {
            self.status(*index)
                .is_some_and(|status| status.copies.outer().is_forced)
        };
        let own = self.forced_until.map(|_| members.own());
        let mut forced = members.others().filter(is_forced).chain(own);
        forced.any(|index| !members.quorum().is_voter(index))
    }

    /// Ends the declaration once there is a primary, or its time is over.
    pub(super) fn drive_takeover(&mut self, now: Instant) {
        let is_over = self.primary().is_some();
        (self.forced_until).take_if(|until| is_over || *until <= now);
    }
}
