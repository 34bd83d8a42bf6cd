//! The routing and retry logic of the cluster client, without I/O.
//!
//! The driver creates a [`RoutedCall`] for each command. It performs any pause or topology refresh that the call asks
//! for, sends the command to the call's target, and passes the outcome to [`Router::arrive`]. This repeats until
//! `arrive` returns a result. Redirects, pauses and failures are counted for each command, and each count has a limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kevy_proto::resp::Reply;
use kevy_proto::slot::slot_of;

use super::backoff::{backoff, jittered};
use super::redirect::{Redirect, lacks_replicas, redirect};
use super::topology_sources::TopologySources;
use super::writers::Writers;
use super::{Address, ClusterOptions, Topology};
use crate::link::Failure;
use crate::{Access, Call, KevyError, KevyResult, script};

/// How many redirects a command follows without a delay. More redirects mean that the nodes disagree, as they do during a failover.
const PROMPT_REDIRECTS: u32 = 3;

/// The client's view of the cluster, which it uses to route commands.
#[derive(Debug)]
pub(crate) struct Router {
    seed: Address,
    topology: Topology,
    topology_sources: TopologySources,
    writers: Writers,
    /// Whether a connection failure or an error reply since the last refresh suggests that the topology has changed.
    is_stale: bool,
    /// Whether any topology has named a replica.
    has_replicas: bool,
    /// Whether the primary has changed and has not accepted a write from this client yet. Its replicas may still be connecting.
    is_primary_new: bool,
    /// Nodes that must answer a `PING` before they get another command. When one slot owner times out or disconnects
    /// during a command, all owners are added, since they may be shards of the same failing server.
    doubtful: BTreeSet<Address>,
    options: ClusterOptions,
    rng: fastrand::Rng,
}

/// The routing and retry state of one command.
///
/// A pipeline creates these for all its commands at once, and completes them in order.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct RoutedCall<'a> {
    call: &'a Call,
    target: Address,
    asking: bool,
    pause: Option<Duration>,
    refresh: bool,
    /// Whether to look up the command's target node again before the next attempt.
    reroute: bool,
    /// The outcome of this attempt is returned to the caller, without a retry.
    is_last: bool,
    /// Whether a node other than the target has answered a topology refresh. If so, the cluster is reachable and may fail over.
    has_witness: bool,
    /// Whether the command failed without changing data, and could succeed if its slot has a new owner.
    may_move: bool,
    has_moved: bool,
    is_late: bool,
    redirects: u32,
    pauses: u32,
    failures: u32,
}

impl<'a> RoutedCall<'a> {
    pub(crate) fn call(&self) -> &'a Call {
        self.call
    }

    /// The node that the next attempt goes to.
    pub(crate) fn target(&self) -> &Address {
        &self.target
    }

    /// Whether the command must be preceded by `ASKING`.
    pub(crate) fn is_asking(&self) -> bool {
        self.asking
    }

    /// Returns and clears the delay that must precede the next attempt.
    pub(crate) fn take_pause(&mut self) -> Option<Duration> {
        self.pause.take()
    }

    /// Whether to ask for the topology before sending.
    pub(crate) fn take_refresh(&mut self) -> bool {
        std::mem::take(&mut self.refresh)
    }

    /// Disables retries, for a command that is part of a transaction or a script that may have run.
    pub(crate) fn make_last(&mut self) {
        self.is_last = true;
    }

    /// Skips the next pause and topology refresh, because an earlier command of the same pipeline has already done both.
    pub(crate) fn make_late(&mut self) {
        self.is_late = true;
    }

    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// Records whether any node other than the target replied to a topology refresh, even with an error.
    pub(crate) fn note_witnesses(&mut self, nodes: &[Address]) {
        self.has_witness |= nodes.iter().any(|node| *node != self.target);
    }

    /// Whether a failed command could succeed on a new slot owner. If so, the caller refreshes the topology once more and calls
    /// [`Router::resume`].
    pub(crate) fn may_move(&self) -> bool {
        self.may_move && !self.has_moved && !self.is_last
    }
}

/// Builds the request whose reply is the `slots` argument of [`Router::learn`].
pub(crate) fn topology_call() -> Call {
    Call::read("CLUSTER").arg("SLOTS")
}

impl Router {
    /// Creates a router that sends everything to `seed` until it learns the topology.
    pub(crate) fn new(seed: Address, options: ClusterOptions) -> Self {
        Self {
            topology: Topology::of_one(seed.clone()),
            topology_sources: TopologySources::new(seed.clone()),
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

    /// Whether `address` owns slots or accepts the writes for a known key prefix, so that its connection is worth keeping.
    pub(crate) fn knows(&self, address: &Address) -> bool {
        self.topology.nodes().contains(address) || self.writers.contains(address)
    }

    /// Returns the nodes to ask for the topology, in order of preference.
    pub(crate) fn topology_sources(&self) -> Vec<Address> {
        self.topology_sources.in_order()
    }

    /// Returns the nodes to subscribe on, in order of preference. Slot owners come first, since they are sure
    /// to receive published messages.
    pub(crate) fn publishers(&self) -> Vec<Address> {
        let mut others = self.topology_sources();
        others.retain(|node| !self.nodes().contains(node));
        [self.nodes(), &others].concat()
    }

    /// Records that `node` was asked for the topology, so that the next refresh starts with another node.
    pub(crate) fn note_asked(&mut self, node: &Address, was_silent: bool) {
        self.topology_sources.note_asked(node, was_silent);
    }

    pub(crate) fn has_replicas(&self) -> bool {
        self.has_replicas
    }

    /// Whether `node` must answer a `PING` before it gets a command. A `PING` that times out can be retried, but a write cannot.
    pub(crate) fn is_doubtful(&self, node: &Address) -> bool {
        self.doubtful.contains(node)
    }

    /// Records that `node` has answered a `PING`.
    pub(crate) fn trust(&mut self, node: &Address) {
        self.doubtful.remove(node);
    }

    /// Marks the topology as stale, because the connection to `node` closed or a command on it was refused. The primary may have changed.
    pub(crate) fn suspect(&mut self, node: &Address) {
        self.is_stale = true;
        self.topology_sources.note_asked(node, false);
    }

    /// Whether a connection failure or an error reply suggests that the cached topology is out of date.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Whether to refresh the topology before the next command. `age` is the time since the last refresh.
    pub(crate) fn wants_refresh(&mut self, age: Duration) -> bool {
        let interval = self.options.refresh_interval;
        let is_routine = !self.is_stale() && interval.is_some_and(|interval| age >= interval);
        if let Some(owner) = self.topology.nodes().first().filter(|_| is_routine) {
            // A periodic refresh asks the first slot owner, to which the client is already connected.
            self.topology_sources.prefer(owner);
        }
        is_routine || self.is_stale()
    }

    /// Updates the topology from the replies of the node `from` to [`topology_call`] and [`scopes_call`](super::writers::scopes_call).
    ///
    /// # Errors
    ///
    /// When `slots` is not a valid `CLUSTER SLOTS` reply. The router is then unchanged.
    pub(crate) fn learn(&mut self, slots: Reply, scopes: Reply, from: &Address) -> KevyResult<()> {
        let topology = Topology::read(slots, from)?;
        self.is_primary_new |= self.has_replicas && topology.nodes() != self.nodes();
        self.has_replicas |= topology.has_replicas();
        self.topology_sources.learn(topology.listed());
        self.topology = topology;
        self.writers.learn(scopes, from);
        self.is_stale = false;
        Ok(())
    }

    /// Begins to route a command.
    pub(crate) fn begin_call<'a>(&self, call: &'a Call) -> RoutedCall<'a> {
        RoutedCall {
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

    /// Looks the command's target up again if the last attempt requires it. Call this after any topology refresh.
    pub(crate) fn reroute(&self, routed: &mut RoutedCall<'_>) {
        if std::mem::take(&mut routed.reroute) {
            routed.target = self.target(routed.call, routed.failures);
        }
    }

    /// Returns whether to retry a failed command, which is the case if a refresh has just removed its target
    /// from the topology. See [`RoutedCall::may_move`].
    pub(crate) fn resume(&self, routed: &mut RoutedCall<'_>) -> bool {
        routed.has_moved = true;
        routed.reroute = !self.knows(&routed.target) && !self.is_stale;
        routed.reroute
    }

    /// Chooses the node for a command. A command without a key goes to the first node, and to the next node after each failure.
    fn target(&self, call: &Call, failures: u32) -> Address {
        // If the key's prefix is assigned to a specific server, reads go there too, since other nodes may lack the key.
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
        routed: &mut RoutedCall<'_>,
        outcome: Result<Reply, Failure>,
    ) -> Option<KevyResult<Reply>> {
        routed.asking = false;
        let reply = match outcome {
            Ok(reply) => reply,
            Err(failure) => return self.failed(routed, failure).map(Err),
        };
        let redirect = redirect(&reply, &routed.target);
        let goes_on = if routed.is_last || self.writers.may_have_written(routed.call, &reply) {
            self.is_stale |= redirect.is_some();
            false
        } else if let Some(redirect) = redirect {
            self.follow(routed, redirect)
        } else {
            self.waits_for_replicas(routed, &reply)
        };
        if std::mem::take(&mut routed.is_late) {
            (routed.pause, routed.refresh) = (None, false);
        }
        (!goes_on).then_some(Ok(reply))
    }

    /// Whether to retry after `NOREPLICAS`. Only a new primary gets time for its replicas to connect.
    fn waits_for_replicas(&mut self, routed: &mut RoutedCall<'_>, reply: &Reply) -> bool {
        if !self.is_primary_new || routed.call.access() == Access::Read {
            return false;
        }
        let may_have_written = !self.writers.is_empty() && script::may_write(routed.call);
        self.is_primary_new = lacks_replicas(reply) && !may_have_written && self.pause(routed);
        self.is_primary_new
    }

    /// Follows a redirect. Returns whether the command is retried.
    fn follow(&mut self, routed: &mut RoutedCall<'_>, redirect: Redirect) -> bool {
        match redirect {
            Redirect::Moved { slot, to } => {
                // A `MOVED` from a node outside this cluster describes that node's own slots, not ours.
                let news = self.topology.owner(slot) != Some(&to);
                if news && self.topology.nodes().contains(&routed.target) {
                    self.topology.assign(slot, to.clone());
                    self.is_primary_new |= self.has_replicas;
                    self.topology_sources.learn(std::slice::from_ref(&to));
                    self.topology_sources.prefer(&routed.target);
                    routed.refresh = true;
                }
                self.send_on(routed, to)
            }
            Redirect::Ask { to } => {
                routed.asking = true;
                self.send_on(routed, to)
            }
            Redirect::Misdirected { to } => {
                self.writers.remember(routed.call, &to);
                self.send_on(routed, to)
            }
            Redirect::Quiesced if self.nodes().contains(&routed.target) => self.look_again(routed),
            // Retry on the same node. If it is handing a key prefix over to another node, it will reply `MISDIRECTED` with the new writer
            // afterwards.
            Redirect::Later | Redirect::Quiesced => self.pause(routed),
            Redirect::Down => self.look_again(routed),
            Redirect::Deposed => {
                if self.writers.forget(&routed.target) || self.has_replicas {
                    return self.look_again(routed);
                }
                // No replica is known, so there is no election to wait for.
                routed.may_move = true;
                false
            }
        }
    }

    /// Schedules a pause, followed by a topology refresh from another node. Returns whether the command may still be retried.
    fn look_again(&mut self, routed: &mut RoutedCall<'_>) -> bool {
        self.topology_sources.note_asked(&routed.target, false);
        (routed.refresh, routed.reroute) = (true, true);
        self.pause(routed)
    }

    fn backoff(&mut self, count: u32) -> Duration {
        let (min, max) = (self.options.min_backoff, self.options.max_backoff);
        backoff(count, min, max, &mut self.rng)
    }

    fn send_on(&mut self, routed: &mut RoutedCall<'_>, to: Address) -> bool {
        routed.target = to;
        routed.redirects += 1;
        if routed.redirects > PROMPT_REDIRECTS {
            routed.pause = Some(self.backoff(routed.redirects - PROMPT_REDIRECTS));
        }
        routed.redirects <= self.options.max_redirects
    }

    fn pause(&mut self, routed: &mut RoutedCall<'_>) -> bool {
        routed.pause = Some(jittered(self.options.pause, &mut self.rng));
        routed.pauses = routed.pauses.saturating_add(1);
        routed.pauses <= self.options.max_pauses
    }

    /// Handles a connection failure, and returns the error if it is final. A write that may have arrived is never retried.
    fn failed(&mut self, routed: &mut RoutedCall<'_>, failure: Failure) -> Option<KevyError> {
        let access = routed.call.access();
        let is_silent = matches!(failure.error, KevyError::TimedOut);
        if is_silent || failure.error.ends_connection() {
            self.note_lost(&routed.target, failure.sent, is_silent);
        }
        routed.failures += 1;
        if routed.is_last || !failure.is_passing(access) {
            routed.may_move = is_silent && access == Access::Read;
            return Some(failure.error);
        }
        if routed.failures <= self.options.max_failures {
            routed.pause = Some(self.backoff(routed.failures));
        } else if !self.waits_for_successor(routed, is_silent) {
            return Some(failure.error);
        }
        (routed.refresh, routed.reroute) = (true, true);
        None
    }

    /// Records that a connection to `node` failed or timed out.
    fn note_lost(&mut self, node: &Address, sent: bool, is_silent: bool) {
        self.topology_sources.note_asked(node, is_silent);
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
    fn waits_for_successor(&mut self, routed: &mut RoutedCall<'_>, is_silent: bool) -> bool {
        if is_silent {
            // Charge the time spent in the timeout against `max_pauses`, so that the total wait stays bounded.
            let connection = &self.options.connection;
            let limit = self.options.probe_timeout.min(connection.connect_timeout);
            let silence = connection.timeout.map_or(limit, |usual| usual.min(limit));
            let pauses = silence.div_duration_f64(self.options.pause) as u32;
            routed.pauses = routed.pauses.saturating_add(pauses);
        }
        self.has_replicas && routed.has_witness && self.pause(routed)
    }
}

/// The outcome of each command of a pipeline. `None` marks one to retry alone: it was not sent, or it is a read whose
/// connection failed.
pub(crate) type Outcomes = Vec<Option<Result<Reply, Failure>>>;

/// Records a connection failure for the pipelined commands at `positions`. The first command gets `failure`, and each
/// later write that may have reached the server gets `Closed`. The others get no outcome, and are retried.
pub(crate) fn note_failure(
    routed_calls: &[RoutedCall<'_>],
    positions: &[usize],
    failure: Failure,
    outcomes: &mut Outcomes,
) {
    let sent = failure.sent;
    let mut failure = Some(failure);
    for at in positions {
        let write = routed_calls[*at].call.access() == Access::Write;
        let later = || {
            let error = KevyError::Closed;
            (sent && write).then_some(Failure { error, sent })
        };
        outcomes[*at] = failure.take().or_else(later).map(Err);
    }
}

/// Groups the positions of a pipeline's commands by target node, in order of first appearance.
pub(crate) fn by_target(routed_calls: &[RoutedCall<'_>]) -> Vec<(Address, Vec<usize>)> {
    let mut groups: Vec<(Address, Vec<usize>)> = Vec::new();
    let mut places: BTreeMap<&Address, usize> = BTreeMap::new();
    for (position, routed) in routed_calls.iter().enumerate() {
        let place = *places.entry(&routed.target).or_insert_with(|| {
            groups.push((routed.target.clone(), Vec::new()));
            groups.len() - 1
        });
        groups[place].1.push(position);
    }
    groups
}

#[cfg(test)]
mod tests;
