//! Carries out the election's decisions, one step at a time.
//!
//! ```text
//! Persist   the node stops (no primary of a lower epoch is acknowledged, nothing is written) -> how far it is is known
//!           -> it is sealed, so that whoever is elected can fetch from here -> elect.meta -> the machine goes on
//! CatchUp   it fetches what it lacks from a member that is sealed for this epoch; other steps do not wait for that
//! Lead      it stops fetching, and writes on a new branch, beginning with an empty entry
//! Follow    it stops, and follows the primary
//! ```

use super::machine::{position_of, to_file};
use super::report::publish;
use super::{Context, Elector, Writing};
use crate::replication::messages::ShardMessage;
use crate::replication::{Next, Upstream};
use kevy_elect::Event;
use kevy_elect::group::Duty;
use kevy_proto::domain::{Placement, Position};
use kevy_proto::election::{Ballot, LogPosition, NodeId};
use kevy_proto::mutant;
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// A bound on the queued steps. It is never reached, because a new step replaces the older one of its kind.
const MAX_STEPS: usize = 8;

/// An action that the election requires. Steps run one at a time.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Stop writing and replicating in lower epochs, and make the ballot durable.
    Persist(Ballot),
    /// After winning the election, fetch missing log entries from this member, up to this position.
    CatchUp(Epoch, (NodeId, LogPosition)),
    /// Become primary in this epoch.
    Lead(Epoch),
    /// Follow a member.
    Follow(NodeId, Epoch),
}

/// The election's decisions that have already been queued as steps, so that none is queued twice.
#[derive(Debug, Default)]
pub(super) struct Planned {
    ballot: Option<Ballot>,
    won: Option<Epoch>,
    fetch: Option<Step>,
    follow: Option<Step>,
    /// The epoch of the primary whose heartbeats are arriving.
    heard: Option<Epoch>,
    is_fenced: bool,
}

impl Elector {
    /// Queues an action of the election, and drops the queued actions that it supersedes.
    pub(super) fn plan(&mut self, step: Step) {
        let is_same_kind =
            |other: &Step| core::mem::discriminant(other) == core::mem::discriminant(&step);
        match &step {
            // Storing a new epoch and vote cancels the queued actions of earlier election epochs, but not those of the same epoch.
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

    /// The replication address of a member.
    pub(super) fn upstream_of(&self, id: &NodeId) -> Option<Upstream> {
        let membership = &self.membership;
        let index = membership.index_of(id)?;
        let host = &membership.members()[index].host;
        let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
        Some(Upstream {
            host: bare.unwrap_or(host).into(),
            port_base: self.members().stream_port(index)?,
        })
    }

    /// Whether this election winner has fetched all log entries that it was missing.
    pub(super) fn has_fetched_all(&self) -> bool {
        self.target.is_none_or(|target| self.position >= target)
    }

    /// Turns the election's new decisions into steps.
    pub(super) fn plan_steps(&mut self, cx: &mut Context<'_>, now: Instant) {
        let epoch = self.epoch();
        let won = self.leads().then_some(epoch);
        match std::mem::replace(&mut self.planned.won, won) {
            before if before == won => {}
            Some(lost) => {
                let by = (epoch > lost).then_some(epoch.0);
                publish(cx.env, Event::SteppedDown(lost.0, by));
                self.steps
                    .retain(|step| !matches!(step, Step::CatchUp(..) | Step::Lead(_)));
                self.planned.is_fenced = false;
                cx.replication
                    .tell_shards(ShardMessage::Deposed { for_good: true });
            }
            // This member is in the middle of a full sync, so its data is inconsistent. It resigns instead of becoming primary.
            None if self.hidden_at.is_some() => self.domain_mut().resign(),
            None => {}
        }
        self.report_changes(cx);
        let unsaved = self.domain().unsaved().map(to_file);
        if let Some(ballot) =
            unsaved.filter(|ballot| self.planned.ballot.replace(*ballot) != Some(*ballot))
        {
            publish(cx.env, Event::SavingBallot(ballot.epoch.0));
            self.plan(Step::Persist(ballot));
        }
        self.plan_duty(cx, now);
    }

    fn report_changes(&mut self, cx: &mut Context<'_>) {
        while let Some(event) = self.group.domain_mut(0).0.poll_event() {
            publish(cx.env, event);
        }
        while let Some((index, is_down)) = self.heartbeats.poll_change(&self.group) {
            let id = self.members().id(index);
            publish(
                cx.env,
                if is_down {
                    Event::Down(id)
                } else {
                    Event::Up(id)
                },
            );
        }
        let heard = self.domain().leader(self.members()).map(|_| self.epoch());
        if let Some(epoch) =
            std::mem::replace(&mut self.planned.heard, heard).filter(|epoch| Some(*epoch) != heard)
        {
            publish(cx.env, Event::LostPrimary(epoch.0));
            self.planned.follow = None;
        }
    }

    fn plan_duty(&mut self, cx: &mut Context<'_>, now: Instant) {
        let epoch = self.epoch();
        match self.domain().duty() {
            Duty::Follow(index) if self.planned.heard.is_some() => {
                let primary = self.members().id(index);
                let step = Step::Follow(primary, epoch);
                if self.planned.follow.replace(step.clone()).as_ref() != Some(&step) {
                    publish(cx.env, Event::Following(epoch.0, primary));
                    self.plan(step);
                }
            }
            Duty::Fetch(fetch) => {
                let (holder, Position { term, offset, .. }) = (
                    self.members().id(fetch.from),
                    fetch.target.unwrap_or_default(),
                );
                let target = LogPosition {
                    epoch: Epoch(term),
                    offset,
                };
                let step = Step::CatchUp(epoch, (holder, target));
                if self.planned.fetch.replace(step.clone()).as_ref() != Some(&step) {
                    publish(cx.env, Event::CatchingUp(epoch.0));
                    self.plan(step);
                }
            }
            // The fetch of the only copy has failed, and an empty primary would replace that copy.
            Duty::Ready if self.lacks_data() => self.domain_mut().resign(),
            Duty::Ready => {
                self.domain_mut().begin_opening();
                publish(cx.env, Event::Opened(epoch.0));
                self.steps.retain(|step| !matches!(step, Step::CatchUp(..)));
                self.plan(Step::Lead(epoch));
            }
            Duty::Write if self.planned.is_fenced == self.domain().may_acknowledge(now) => {
                self.planned.is_fenced ^= true;
                if self.planned.is_fenced {
                    publish(cx.env, Event::Fenced(epoch.0));
                    cx.replication
                        .tell_shards(ShardMessage::Deposed { for_good: false });
                } else {
                    publish(cx.env, Event::Unfenced(epoch.0));
                }
            }
            Duty::Wait | Duty::Follow(_) | Duty::Open | Duty::Write => {}
        }
    }

    /// Begins the election's next queued action unless one is running. Returns whether it began one.
    pub(super) fn begin_next_step(&mut self, cx: &mut Context<'_>) -> bool {
        if cx.replication.is_changing() || self.doing.is_some() {
            return false;
        }
        let Some(step) = self.steps.pop_front() else {
            return false;
        };
        self.doing = Some(step.clone());
        match step {
            Step::Persist(ballot) if self.sealed < ballot.epoch => {
                self.target = None;
                cx.replication.begin_decided_change(Next::Rest);
            }
            Step::Persist(ballot) => {
                self.ballot = Writing::Due(ballot);
            }
            Step::Lead(epoch) => {
                cx.replication
                    .set_known_redis_addresses(self.known_redis_addresses());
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
            Step::CatchUp(epoch, (holder, target)) => {
                self.doing = None;
                if let Some(upstream) = self.upstream_of(&holder) {
                    (self.has_fetched, self.target) = (true, self.target.max(Some(target)));
                    cx.replication
                        .take_next(ShardMessage::CatchUp { upstream, epoch });
                }
            }
        }
        true
    }

    /// Completes the running step, once the role change that it requested has ended.
    pub(super) fn decided_change_ended(&mut self, cx: &mut Context<'_>) {
        match self.doing.clone() {
            Some(Step::Persist(ballot)) => {
                // The node has stopped writing and replicating, and the election knows its final log position. The step is queued again,
                // so that the election can vote first, and the epoch and the vote are stored with one sync.
                self.sealed = ballot.epoch;
                let sealed_term = ballot.epoch.0;
                mutant!(cx.env, SplitBallot, sealed_term = 0);
                self.domain_mut().local_mut().sealed_term = sealed_term;
                (self.doing, self.has_news) = (None, true);
                if !(self.steps.iter()).any(|step| matches!(step, Step::Persist(_))) {
                    self.steps.push_front(Step::Persist(ballot));
                }
                cx.replication.take_next(ShardMessage::Seal(ballot.epoch));
            }
            Some(Step::Lead(epoch) | Step::Follow(_, epoch)) => {
                // Record that the node has left its old role for this epoch. A later `Persist` in the same epoch then only writes the
                // vote. Otherwise it would stop writes or replication again, and nothing would resume them.
                self.sealed = self.sealed.max(epoch);
                // The new primary is announced only now, so that followers and clients do not connect before it is ready.
                if self.epoch() == epoch && self.domain().duty() == Duty::Open {
                    let (domain, members) = self.group.domain_mut(0);
                    domain.open(
                        members,
                        Position {
                            term: epoch.0,
                            ..position_of(self.position)
                        },
                        Vec::new(),
                        Placement::default(),
                    );
                }
                self.has_news = true;
                self.doing = None;
            }
            Some(Step::CatchUp(..)) | None => {}
        }
    }
}
