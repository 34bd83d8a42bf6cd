//! What the election says, carried out step by step.
//!
//! ```text
//! Persist   the node stops (no primary of a lower epoch is acknowledged, nothing is written) -> how far it is is known
//!           -> it is sealed, so that whoever is elected can fetch from here -> elect.meta -> the machine goes on
//! CatchUp   it fetches what it lacks from a member that is sealed for this epoch; other steps do not wait for that
//! Lead      it stops fetching, and writes on a new branch, beginning with an empty entry
//! Follow    it stops, and follows the primary
//! ```

use super::report::log_effect;
use super::{Context, Elector};
use crate::base::NodeEvent;
use crate::replication::{Next, Replication, ShardMessage, Upstream};
use kevy_elect::{Effect, Missing};
use kevy_proto::election::{Ballot, NodeId, ShardPosition};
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
    target: Option<ShardPosition>,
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

    /// Where a member streams its log.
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

    /// Whether the log has all that this member has begun to fetch.
    pub(super) fn has_fetched_all(&self) -> bool {
        self.target.is_none_or(|target| self.position >= target)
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
                self.pursue(cx, *epoch, missing.first());
                return true;
            }
            Step::Persist(_) | Step::Lead(_) | Step::Follow(..) => {}
        }
        self.doing = Some(step.clone());
        match step {
            Step::Persist(ballot) if self.sealed < ballot.epoch => {
                self.pursuit = None;
                self.target = None;
                cx.replication.begin_decided_change(Next::Rest);
            }
            Step::Persist(ballot) => {
                self.write_ballot(ballot, now);
            }
            Step::Lead(epoch) => {
                self.pursuit = None;
                cx.replication.begin_decided_change(Next::Lead(epoch));
            }
            Step::Follow(id, epoch) => {
                if let Some(upstream) = self.upstream_of(&id) {
                    self.has_fetched = true;
                    cx.replication
                        .begin_decided_change(Next::Follow(upstream, epoch));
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
                // The node has told how far it is before it said that it has stopped.
                self.sealed = ballot.epoch;
                self.write_ballot(ballot, now);
                cx.replication.take_next(ShardMessage::Seal(ballot.epoch));
            }
            Some(Step::Lead(epoch) | Step::Follow(_, epoch)) => {
                // The node has stopped for it. Another ballot of this epoch must not stop it again: nobody would tell it to go on.
                self.sealed = self.sealed.max(epoch);
                self.doing = None;
            }
            Some(Step::CatchUp(..)) | None => {}
        }
    }

    /// Fetches what this member lacks.
    fn pursue(&mut self, cx: &mut Context<'_>, epoch: Epoch, lack: Option<&Missing>) {
        self.pursuit = Some(Pursuit {
            target: lack.map(|lack| lack.target),
        });
        if let Some(lack) = lack {
            if let Some(upstream) = lack.holders.iter().find_map(|id| self.upstream_of(id)) {
                (self.has_fetched, self.target) = (true, self.target.max(Some(lack.target)));
                cx.replication
                    .take_next(ShardMessage::CatchUp { upstream, epoch });
            } else {
                tracing::warn!(
                    "Cannot catch up: no member that holds the missing entries has announced a replication port"
                );
            }
        }
        let now = self.now(cx.env);
        self.check_caught_up(cx.replication, now);
    }

    /// Tells the election when everything was fetched, and makes a state that the primary had.
    pub(super) fn check_caught_up(&mut self, replication: &Replication, now: Instant) {
        let is_whole = self.has_fetched_all() || replication.is_consistent();
        let Some(pursuit) = &self.pursuit else {
            return;
        };
        if pursuit.target.is_none_or(|target| self.position >= target) && is_whole {
            self.pursuit = None;
            let positions = self.positions();
            self.election.handle_caught_up(positions, now);
        }
    }
}
