//! Where a command goes, and where it goes next: the decisions of a cluster's client, without I/O.
//!
//! A host takes a [`Journey`] for a command, waits and refreshes as it says, carries the command to its target, and hands
//! the outcome to [`Router::arrive`], until that gives the end of it. Redirects, pauses and failures are counted on the
//! journey, and each has its bound.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kevy_proto::resp::Reply;
use kevy_proto::slot::slot_of;

use super::backoff::{backoff, jittered};
use super::informants::Informants;
use super::redirect::{Redirect, lacks_replicas, redirect};
use super::writers::Writers;
use super::{Address, ClusterOptions, Topology};
use crate::link::Failure;
use crate::{Access, Call, KevyError, KevyResult, script};

/// Redirects of one command that are followed without a wait. More mean that nodes disagree, as in the middle of a failover.
const PROMPT_REDIRECTS: u32 = 3;

/// What a cluster's client knows.
#[derive(Debug)]
pub(crate) struct Router {
    seed: Address,
    topology: Topology,
    informants: Informants,
    writers: Writers,
    /// A command has ended in a way that suggests another writer, and nobody has told the topology since.
    is_stale: bool,
    /// Whether any topology has named a replica.
    has_replicas: bool,
    /// The primary has changed and has not taken a write yet: its replicas may still be on their way to it.
    is_primary_new: bool,
    /// Nodes that have not answered since one of them timed out or lost a command. They may all be the same failing member.
    doubtful: BTreeSet<Address>,
    options: ClusterOptions,
    rng: fastrand::Rng,
}

/// The routing and retry state of one command.
///
/// In a pipeline many journeys begin at once, and end one after the other.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Journey<'a> {
    call: &'a Call,
    target: Address,
    asking: bool,
    pause: Option<Duration>,
    refresh: bool,
    /// Whether the target is to be looked up again.
    reroute: bool,
    /// The outcome of this attempt is returned to the caller, without a retry.
    is_last: bool,
    /// A node other than the target has answered, so a failover is possible.
    has_witness: bool,
    /// The command failed without an effect, and could succeed on another owner.
    may_move: bool,
    has_moved: bool,
    is_late: bool,
    redirects: u32,
    pauses: u32,
    failures: u32,
}

impl<'a> Journey<'a> {
    /// The command.
    pub(crate) fn call(&self) -> &'a Call {
        self.call
    }

    /// Where to send it.
    pub(crate) fn target(&self) -> &Address {
        &self.target
    }

    /// Whether `ASKING` goes before it.
    pub(crate) fn is_asking(&self) -> bool {
        self.asking
    }

    /// How long to wait before anything else.
    pub(crate) fn take_pause(&mut self) -> Option<Duration> {
        self.pause.take()
    }

    /// Whether to ask for the topology before sending.
    pub(crate) fn take_refresh(&mut self) -> bool {
        std::mem::take(&mut self.refresh)
    }

    /// The command must not be sent again: it is part of a transaction, or a script that may have run.
    pub(crate) fn make_last(&mut self) {
        self.is_last = true;
    }

    /// An earlier command of its pipeline has waited and refreshed since its first attempt, so it need not.
    pub(crate) fn make_late(&mut self) {
        self.is_late = true;
    }

    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// These nodes have answered a refresh, with a topology or without.
    pub(crate) fn note_witnesses(&mut self, nodes: &[Address]) {
        self.has_witness |= nodes.iter().any(|node| *node != self.target);
    }

    /// After its end: whether to ask for the topology and try [`Router::resume`].
    pub(crate) fn may_move(&self) -> bool {
        self.may_move && !self.has_moved && !self.is_last
    }
}

/// The command whose reply [`Router::learn`] reads first.
pub(crate) fn topology_call() -> Call {
    Call::read("CLUSTER").arg("SLOTS")
}

impl Router {
    /// Knows nothing but the node to ask.
    pub(crate) fn new(seed: Address, options: ClusterOptions) -> Self {
        Self {
            topology: Topology::of_one(seed.clone()),
            informants: Informants::new(seed.clone()),
            seed,
            writers: Writers::default(),
            is_stale: false,
            has_replicas: false,
            is_primary_new: false,
            doubtful: BTreeSet::new(),
            options,
            rng: fastrand::Rng::new(),
        }
    }

    pub(crate) fn options(&self) -> &ClusterOptions {
        &self.options
    }

    /// The nodes that own slots.
    pub(crate) fn nodes(&self) -> &[Address] {
        self.topology.nodes()
    }

    /// Whether a connection to `address` may be of use again.
    pub(crate) fn knows(&self, address: &Address) -> bool {
        self.topology.nodes().contains(address) || self.writers.contains(address)
    }

    /// Whom to ask for the topology, in order.
    pub(crate) fn informants(&self) -> Vec<Address> {
        self.informants.in_order()
    }

    /// Where to subscribe, in order: what is published reaches the owners for certain.
    pub(crate) fn publishers(&self) -> Vec<Address> {
        let mut others = self.informants();
        others.retain(|node| !self.nodes().contains(node));
        [self.nodes(), &others].concat()
    }

    /// `node` was asked for the topology.
    pub(crate) fn note_asked(&mut self, node: &Address, was_silent: bool) {
        self.informants.note_asked(node, was_silent);
    }

    pub(crate) fn has_replicas(&self) -> bool {
        self.has_replicas
    }

    /// Whether `node` has to answer a `PING` before it is given a command. A write to a silent node could not be sent again.
    pub(crate) fn is_doubtful(&self, node: &Address) -> bool {
        self.doubtful.contains(node)
    }

    /// `node` has answered a `PING`.
    pub(crate) fn trust(&mut self, node: &Address) {
        self.doubtful.remove(node);
    }

    /// The connection to `node` has ended, or its user was refused on it: another member may be the primary.
    pub(crate) fn suspect(&mut self, node: &Address) {
        self.is_stale = true;
        self.informants.note_asked(node, false);
    }

    /// Whether a failure or a refusal has put the topology in doubt.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Whether to ask for the topology before the next command departs, `age` after the last time.
    pub(crate) fn wants_refresh(&mut self, age: Duration) -> bool {
        let interval = self.options.refresh_interval;
        let is_routine = !self.is_stale() && interval.is_some_and(|interval| age >= interval);
        if let Some(owner) = self.topology.nodes().first().filter(|_| is_routine) {
            // A routine refresh asks the first owner, which already has a connection.
            self.informants.prefer(owner);
        }
        is_routine || self.is_stale()
    }

    /// Takes the replies to [`topology_call`] and [`scopes_call`](super::writers::scopes_call) that `from` gave.
    ///
    /// # Errors
    ///
    /// When the first is no topology; all stays as it was.
    pub(crate) fn learn(&mut self, slots: Reply, scopes: Reply, from: &Address) -> KevyResult<()> {
        let topology = Topology::read(slots, from)?;
        self.is_primary_new |= self.has_replicas && topology.nodes() != self.nodes();
        self.has_replicas |= topology.has_replicas();
        self.informants.learn(topology.listed());
        self.topology = topology;
        self.writers.learn(scopes, from);
        self.is_stale = false;
        Ok(())
    }

    /// Begins to route a command.
    pub(crate) fn depart<'a>(&self, call: &'a Call) -> Journey<'a> {
        Journey {
            target: self.target(call, 0),
            call,
            asking: false,
            pause: None,
            refresh: false,
            reroute: false,
            is_last: false,
            has_witness: false,
            may_move: false,
            has_moved: false,
            is_late: false,
            redirects: 0,
            pauses: 0,
            failures: 0,
        }
    }

    /// Looks the target up again if the last one failed. After a refresh.
    pub(crate) fn reroute(&self, journey: &mut Journey<'_>) {
        if std::mem::take(&mut journey.reroute) {
            journey.target = self.target(journey.call, journey.failures);
        }
    }

    /// Takes up a journey that [may move](Journey::may_move), after a refresh; whether its target has been replaced.
    pub(crate) fn resume(&self, journey: &mut Journey<'_>) -> bool {
        journey.has_moved = true;
        journey.reroute = !self.knows(&journey.target) && !self.is_stale;
        journey.reroute
    }

    /// Commands without key go to the first node; if nodes fail, to the next.
    fn target(&self, call: &Call, failures: u32) -> Address {
        // Reads go to the scope's writer too, since other nodes may lack its keys.
        let writer = self.writers.of(call);
        let owner = || self.topology.owner(slot_of(call.slot_bytes()?));
        let target = writer.or_else(owner).cloned();
        target.unwrap_or_else(|| self.any(failures))
    }

    fn any(&self, failures: u32) -> Address {
        let nodes = self.topology.nodes();
        let node = nodes.get(failures as usize % nodes.len().max(1));
        node.unwrap_or(&self.seed).clone()
    }

    /// Handles the outcome of an attempt. Returns the final result, or `None` if the command is retried.
    pub(crate) fn arrive(
        &mut self,
        journey: &mut Journey<'_>,
        outcome: Result<Reply, Failure>,
    ) -> Option<KevyResult<Reply>> {
        journey.asking = false;
        let reply = match outcome {
            Ok(reply) => reply,
            Err(failure) => return self.failed(journey, failure).map(Err),
        };
        let redirect = redirect(&reply, &journey.target);
        let goes_on = if journey.is_last || self.writers.may_have_written(journey.call, &reply) {
            self.is_stale |= redirect.is_some();
            false
        } else if let Some(redirect) = redirect {
            self.follow(journey, redirect)
        } else {
            self.waits_for_replicas(journey, &reply)
        };
        if std::mem::take(&mut journey.is_late) {
            (journey.pause, journey.refresh) = (None, false);
        }
        (!goes_on).then_some(Ok(reply))
    }

    /// Whether to retry after `NOREPLICAS`. Only a new primary gets time for its replicas to connect.
    fn waits_for_replicas(&mut self, journey: &mut Journey<'_>, reply: &Reply) -> bool {
        if !self.is_primary_new || journey.call.access() == Access::Read {
            return false;
        }
        let may_have_written = !self.writers.is_empty() && script::may_write(journey.call);
        self.is_primary_new = lacks_replicas(reply) && !may_have_written && self.pause(journey);
        self.is_primary_new
    }

    /// Follows a redirect. Returns whether the command is retried.
    fn follow(&mut self, journey: &mut Journey<'_>, redirect: Redirect) -> bool {
        match redirect {
            Redirect::Moved { slot, to } => {
                // A `MOVED` from a node outside this cluster describes that node's own slots, not ours.
                let news = self.topology.owner(slot) != Some(&to);
                if news && self.topology.nodes().contains(&journey.target) {
                    self.topology.assign(slot, to.clone());
                    self.is_primary_new |= self.has_replicas;
                    self.informants.learn(std::slice::from_ref(&to));
                    self.informants.prefer(&journey.target);
                    journey.refresh = true;
                }
                self.send_on(journey, to)
            }
            Redirect::Ask { to } => {
                journey.asking = true;
                self.send_on(journey, to)
            }
            Redirect::Misdirected { to } => {
                self.writers.remember(journey.call, &to);
                self.send_on(journey, to)
            }
            Redirect::Quiesced if self.nodes().contains(&journey.target) => {
                self.look_again(journey)
            }
            // The writer of a scope says `MISDIRECTED` once it has moved.
            Redirect::Later | Redirect::Quiesced => self.pause(journey),
            Redirect::Down => self.look_again(journey),
            Redirect::Deposed => {
                if self.writers.forget(&journey.target) || self.has_replicas {
                    return self.look_again(journey);
                }
                // Nobody is known who could be elected, so there is nothing to wait for.
                journey.may_move = true;
                false
            }
        }
    }

    /// Waits, and asks another node who owns the key then.
    fn look_again(&mut self, journey: &mut Journey<'_>) -> bool {
        self.informants.note_asked(&journey.target, false);
        (journey.refresh, journey.reroute) = (true, true);
        self.pause(journey)
    }

    fn backoff(&mut self, count: u32) -> Duration {
        let (min, max) = (self.options.min_backoff, self.options.max_backoff);
        backoff(count, min, max, &mut self.rng)
    }

    fn send_on(&mut self, journey: &mut Journey<'_>, to: Address) -> bool {
        journey.target = to;
        journey.redirects += 1;
        if journey.redirects > PROMPT_REDIRECTS {
            journey.pause = Some(self.backoff(journey.redirects - PROMPT_REDIRECTS));
        }
        journey.redirects <= self.options.max_redirects
    }

    fn pause(&mut self, journey: &mut Journey<'_>) -> bool {
        journey.pause = Some(jittered(self.options.pause, &mut self.rng));
        journey.pauses = journey.pauses.saturating_add(1);
        journey.pauses <= self.options.max_pauses
    }

    /// Handles a connection failure, and returns the error if it is final. A write that may have arrived is never retried.
    fn failed(&mut self, journey: &mut Journey<'_>, failure: Failure) -> Option<KevyError> {
        let access = journey.call.access();
        let is_silent = matches!(failure.error, KevyError::TimedOut);
        if is_silent || failure.error.ends_connection() {
            self.note_lost(&journey.target, failure.sent, is_silent);
        }
        journey.failures += 1;
        if journey.is_last || !failure.is_passing(access) {
            journey.may_move = is_silent && access == Access::Read;
            return Some(failure.error);
        }
        if journey.failures <= self.options.max_failures {
            journey.pause = Some(self.backoff(journey.failures));
        } else if !self.waits_for_successor(journey, is_silent) {
            return Some(failure.error);
        }
        (journey.refresh, journey.reroute) = (true, true);
        None
    }

    /// A connection to `node` has failed or timed out.
    fn note_lost(&mut self, node: &Address, sent: bool, is_silent: bool) {
        self.informants.note_asked(node, is_silent);
        if !sent || is_silent {
            self.is_stale |= self.writers.forget(node);
        }
        if self.nodes().contains(node) {
            self.is_stale = true;
            // A dying process closes its connections one by one, so its other ports may only seem to be alive.
            if (is_silent || sent) && self.has_replicas {
                self.doubtful = self.nodes().iter().cloned().collect();
            }
        }
    }

    /// Whether to keep retrying after `max_failures`. While other members answer, they may be electing a new primary.
    fn waits_for_successor(&mut self, journey: &mut Journey<'_>, is_silent: bool) -> bool {
        if is_silent {
            // The time lost to the timeout counts towards the limit on pauses.
            let connection = &self.options.connection;
            let limit = self.options.probe_timeout.min(connection.connect_timeout);
            let silence = connection.timeout.map_or(limit, |usual| usual.min(limit));
            let pauses = silence.div_duration_f64(self.options.pause) as u32;
            journey.pauses = journey.pauses.saturating_add(pauses);
        }
        self.has_replicas && journey.has_witness && self.pause(journey)
    }
}

/// The outcome of each command of a pipeline. `None` marks one to retry alone: it was not sent, or it is a read whose
/// connection failed.
pub(crate) type Outcomes = Vec<Option<Result<Reply, Failure>>>;

/// Notes that a connection failed while the commands at `positions` were on it: the first of them has the error, and each
/// write that may have arrived has one, too.
pub(crate) fn note_failure(
    journeys: &[Journey<'_>],
    positions: &[usize],
    failure: Failure,
    outcomes: &mut Outcomes,
) {
    let sent = failure.sent;
    let mut failure = Some(failure);
    for at in positions {
        let write = journeys[*at].call.access() == Access::Write;
        let later = || {
            let error = KevyError::Closed;
            (sent && write).then_some(Failure { error, sent })
        };
        outcomes[*at] = failure.take().or_else(later).map(Err);
    }
}

/// Groups the positions of a pipeline's commands by target node, in order of first appearance.
pub(crate) fn by_target(journeys: &[Journey<'_>]) -> Vec<(Address, Vec<usize>)> {
    let mut groups: Vec<(Address, Vec<usize>)> = Vec::new();
    let mut places: BTreeMap<&Address, usize> = BTreeMap::new();
    for (position, journey) in journeys.iter().enumerate() {
        let place = *places.entry(&journey.target).or_insert_with(|| {
            groups.push((journey.target.clone(), Vec::new()));
            groups.len() - 1
        });
        groups[place].1.push(position);
    }
    groups
}

#[cfg(test)]
mod tests;
