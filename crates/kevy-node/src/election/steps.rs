//! What the election says, carried out step by step.
//!
//! ```text
//! Persist   all shards stop (no primary of a lower epoch is acknowledged, nothing is written) -> how far they are is known
//!           -> they are sealed, so that whoever is elected can fetch from here -> elect.meta -> the machine goes on
//! CatchUp   shards that lack something fetch it from members that are sealed for this epoch; other steps do not wait for that
//! Lead      all shards stop to fetch, and write on a new branch, beginning with an empty transaction over all of them
//! Follow    all shards stop, and follow the primary
//! ```

use super::report::log_effect;
use super::{Context, Elector};
use crate::base::NodeEvent;
use crate::replication::{Next, Replication, ShardMessage, Upstream};
use kevy_elect::{Effect, Missing};
use kevy_proto::election::{Ballot, NodeId};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// How many steps may wait. Newer ones take the place of older ones of their kind, so that there are never more.
const MAX_STEPS: usize = 8;

/// Something to be done, one after the other.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Stop whatever belongs to lower epochs, and make the ballot durable.
    Persist(Ballot),
    /// Fetch what is missing; nothing: what there is is enough.
    CatchUp(Epoch, Vec<Missing>),
    /// Begin to write.
    Lead(Epoch),
    /// Follow a member.
    Follow(NodeId, Epoch),
}

/// What is being fetched.
#[derive(Debug)]
pub(super) struct Pursuit {
    missing: Vec<Missing>,
}

impl Elector {
    /// Lets a step wait its turn. One that has become pointless goes.
    fn plan(&mut self, step: Step) {
        let is_same_kind =
            |other: &Step| core::mem::discriminant(other) == core::mem::discriminant(&step);
        match &step {
            // What a lower epoch wanted is over; a vote in the same epoch is not.
            Step::Persist(ballot) => {
                let epoch = ballot.epoch;
                self.steps.retain(|other| match other {
                    Step::Persist(_) => false,
                    Step::CatchUp(of, _) | Step::Lead(of) | Step::Follow(_, of) => *of >= epoch,
                });
            }
            Step::CatchUp(..) | Step::Lead(_) | Step::Follow(..) => {
                self.steps.retain(|other| !is_same_kind(other));
            }
        }
        debug_assert!(self.steps.len() < MAX_STEPS, "one of each kind");
        self.steps.push_back(step);
    }

    fn drop_plans_to_lead(&mut self) {
        self.pursuit = None;
        self.steps
            .retain(|step| !matches!(step, Step::CatchUp(..) | Step::Lead(_)));
    }

    /// Where a member's shard 0 streams its log.
    fn upstream_of(&self, id: &NodeId) -> Option<Upstream> {
        let membership = &self.election.config().membership;
        let index = membership.index_of(id)?;
        let host = &membership.members()[index].host;
        let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
        Some(Upstream {
            host: bare.unwrap_or(host).into(),
            port_base: self.election.stream_port(id)?,
        })
    }

    /// A shard begins to fetch.
    fn aim_at(&mut self, lack: &Missing) {
        self.has_fetched = true;
        match self
            .targets
            .iter_mut()
            .find(|known| known.shard == lack.shard)
        {
            Some(known) => known.target = known.target.max(lack.target),
            None => self.targets.push(lack.clone()),
        }
    }

    /// Whether every shard has come as far as it must.
    pub(super) fn has_reached(&self, missing: &[Missing]) -> bool {
        missing.iter().all(|missing| {
            let position = self.positions.get(missing.shard.index());
            position.is_some_and(|position| *position >= missing.target)
        })
    }

    pub(super) fn take_election_effect(&mut self, cx: &mut Context<'_>, effect: Effect) {
        log_effect(&effect);
        cx.env.emit(NodeEvent::Election(&effect));
        let step = match effect {
            Effect::Persist(ballot) => Step::Persist(ballot),
            Effect::Won { epoch, missing } | Effect::CatchUp { epoch, missing } => {
                Step::CatchUp(epoch, missing)
            }
            Effect::OpenWrites { epoch } => Step::Lead(epoch),
            Effect::Follow { primary, epoch } => Step::Follow(primary, epoch),
            Effect::StepDown { .. } => {
                self.drop_plans_to_lead();
                return cx
                    .replication
                    .tell_shards(ShardMessage::Deposed { for_good: true });
            }
            Effect::Fence { .. } => {
                return cx
                    .replication
                    .tell_shards(ShardMessage::Deposed { for_good: false });
            }
            Effect::HandoverEnded { done, .. } => return self.end_handover(cx.replication, done),
            Effect::BecameCandidate { .. }
            | Effect::Unfence { .. }
            | Effect::LostPrimary { .. }
            | Effect::Down(_)
            | Effect::Up(_)
            | Effect::Report(_) => return,
        };
        self.plan(step);
    }

    /// Begins the next step, if none is under way; whether something was begun.
    pub(super) fn begin_next_step(&mut self, cx: &mut Context<'_>) -> bool {
        let (is_changing, now) = (cx.replication.is_changing(), cx.env.now().monotonic);
        if is_changing || self.doing.is_some() {
            return false;
        }
        let Some(step) = self.steps.pop_front() else {
            return false;
        };
        match &step {
            Step::CatchUp(epoch, missing) => {
                let (epoch, missing) = (*epoch, missing.clone());
                self.pursue(cx, epoch, missing);
                return true;
            }
            Step::Persist(_) | Step::Lead(_) | Step::Follow(..) => {}
        }
        self.doing = Some(step.clone());
        match step {
            Step::Persist(ballot) if self.sealed < ballot.epoch => {
                self.pursuit = None;
                self.targets.clear();
                cx.replication.begin_decided_change(cx.env, Next::Rest);
            }
            Step::Persist(ballot) => {
                self.write_ballot(ballot, now);
            }
            Step::Lead(epoch) => {
                self.pursuit = None;
                cx.replication
                    .begin_decided_change(cx.env, Next::Lead(epoch));
            }
            Step::Follow(id, epoch) => {
                if let Some(upstream) = self.upstream_of(&id) {
                    self.has_fetched = true;
                    cx.replication
                        .begin_decided_change(cx.env, Next::Follow(upstream, epoch));
                } else {
                    tracing::error!("Cannot follow {id}: it has not announced a replication port");
                    self.doing = None;
                }
            }
            Step::CatchUp(..) => {}
        }
        true
    }

    /// A change of role that the election wanted is complete.
    pub(super) fn decided_change_ended(&mut self, cx: &mut Context<'_>) {
        let now = cx.env.now().monotonic;
        match self.doing.clone() {
            Some(Step::Persist(ballot)) => {
                // Every shard has told how far it is before it said that it has stopped.
                self.sealed = ballot.epoch;
                self.write_ballot(ballot, now);
                cx.replication.tell_shards(ShardMessage::Seal(ballot.epoch));
            }
            Some(Step::Lead(epoch) | Step::Follow(_, epoch)) => {
                // All shards have stopped for it. Another ballot of this epoch must not stop them again: nobody would tell them to go on.
                self.sealed = self.sealed.max(epoch);
                self.doing = None;
            }
            Some(Step::CatchUp(..)) | None => {}
        }
    }

    /// Has shards fetch what they lack.
    fn pursue(&mut self, cx: &mut Context<'_>, epoch: Epoch, missing: Vec<Missing>) {
        let mut told = Vec::new();
        for lack in &missing {
            let mut holders = lack.holders.iter();
            if let Some(upstream) = holders.find_map(|id| self.upstream_of(id)) {
                self.aim_at(lack);
                told.push((lack.shard, upstream));
            } else {
                tracing::warn!(
                    shard = lack.shard.0,
                    "Cannot catch up: no member that holds the missing entries has announced a replication port"
                );
            }
        }
        self.pursuit = Some(Pursuit { missing });
        for (shard, upstream) in told {
            cx.replication
                .tell_shard(shard, ShardMessage::CatchUp { upstream, epoch });
        }
        let now = self.now(cx.env);
        self.check_caught_up(cx.replication, now);
    }

    /// Tells the election when everything was fetched, and makes a state that the primary had.
    pub(super) fn check_caught_up(&mut self, replication: &Replication, now: Instant) {
        let is_whole = self.has_reached(&self.targets) || replication.is_consistent();
        let Some(pursuit) = &self.pursuit else {
            return;
        };
        if self.has_reached(&pursuit.missing) && is_whole {
            self.pursuit = None;
            let positions = self.positions();
            self.election.handle_caught_up(positions, now);
        }
    }
}
