//! Replication connections: maps each socket to its state machine, and buffers its output.

use super::asking::QUESTION;
use super::client_port::Preamble;
use super::config::member_at;
use super::discovery::is_probe;
use super::redis::Redis;
use super::{Replication, Role};
use crate::base::{ConnectionKind, Env, Peer, Slot};
use crate::metrics::Metrics;
use bytes::{Buf, Bytes};
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use kevy_replicate::psync::Psync;
use kevy_replicate::{LinkId, Share, Sink, Source};
use std::collections::{BTreeMap, VecDeque};

/// The most bytes of the replication stream that are moved into a replica's output buffer at a time.
const ROOM_BYTES: usize = 64 * 1024;
/// How many received entries may wait to be applied before a replica stops reading from its primary.
const PENDING_ENTRIES: usize = 1024;

/// The connections of replication.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// Replicas are numbered in the order in which they connect.
    next_replica: u64,
    by_slot: BTreeMap<Slot, Link>,
    /// The connections that the host must open, each with its number and address.
    connects: VecDeque<(u64, String)>,
    /// Counts how often the replica's state machine (the sink) was replaced. Each one numbers its connections from 1, so this tells them
    /// apart.
    sink: u64,
    /// The last attempt to connect to the primary failed. Only the first of a series is logged.
    pub(super) is_unreachable: bool,
    /// Why the link to a kevy primary last failed, until it has recovered.
    pub(super) error: Option<String>,
    /// Until when the sink waits because the disk had no room for a snapshot.
    pub(super) declined_until: Option<Instant>,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Debug)]
struct Link {
    end: End,
    /// The bytes that are being sent.
    output: Bytes,
    /// The `REPLCONF STREAM` exchange on a client port. The replication handshake begins only after it.
    preamble: Preamble,
    awaits_writable: bool,
    is_announced: bool,
    /// Backpressure has stopped reading, so the socket may hold unread bytes.
    is_unread: bool,
    /// The connection is closed once its output is sent.
    is_closing: bool,
}

/// The kind of peer at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Replica(LinkId),
    Primary(LinkId),
    /// A server that is being queried over its client port.
    Question(u64),
    /// A member that is asked for the primary.
    Probe(u64),
}

/// The other side of replication links, as `CLIENT KILL TYPE` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Replicas,
    Primary,
}

impl Links {
    /// The host's number for a connection to the primary. It includes the state machine's generation, since each one reuses link ids.
    fn number_of(&self, link: LinkId) -> u64 {
        self.sink << 32 | link.0
    }

    /// The inverse of `number_of`. Returns `None` if an earlier generation of the replica's state machine opened the connection.
    fn link_of(&self, number: u64) -> Option<LinkId> {
        ((number & !REDIS_LINK) >> 32 == self.sink).then_some(LinkId(number & u64::from(u32::MAX)))
    }
}

/// The bit that marks the number of a connection to a Redis. Of the higher bits, only `QUESTION` may also be set.
pub(super) const REDIS_LINK: u64 = 1 << 56;

/// Whether connection `number` must wait for a slow DNS lookup instead of using the cached address. That applies to a
/// Redis: the address may have been reassigned, and Redis has no id by which the wrong server could be detected.
pub fn needs_fresh_address(number: u64) -> bool {
    (number & !QUESTION) >> 56 == 1
}

/// The shard whose replication port accepted the connection. The client port counts as shard 0's.
fn listener_of(env: &Env, peer: &Peer) -> Share {
    let port = peer
        .local_address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok());
    let index = port.and_then(|port| port.checked_sub(env.settings().replication_port_base()));
    let shards = env.shards();
    Share {
        shard: ShardId(index.filter(|index| *index < shards).unwrap_or(0)),
        shards,
    }
}

impl Link {
    /// Fetches the next output from the link's state machine, if the output buffer is empty.
    fn refill(&mut self, source: &mut Source, role: &mut Role, mut psync: Option<&mut Psync>) {
        while self.output.is_empty() && self.preamble.is_over() {
            let next = match (self.end, &mut *role) {
                (End::Replica(id), _) => source.poll_transmit(id, ROOM_BYTES),
                (End::Primary(_), _) if let Some(psync) = &mut psync => psync.poll_transmit(),
                (End::Primary(_), Role::Replica(following)) => following.sink.poll_transmit(),
                (End::Primary(_), Role::Primary) | (End::Question(_) | End::Probe(_), _) => None,
            };
            match next {
                Some(bytes) => self.output = bytes,
                None => return,
            }
        }
    }
}

impl Replication {
    /// Asks the host to open a replication connection to `address`.
    pub(super) fn connect(&mut self, link: LinkId, address: String) {
        let kind = if self.follows_redis() { REDIS_LINK } else { 0 };
        let number = kind | self.links.number_of(link);
        self.links.connects.push_back((number, address));
    }

    /// Asks the host to open a connection for a query or a probe.
    pub(super) fn ask_to_connect(&mut self, number: u64, address: String) {
        self.links.connects.push_back((number, address));
    }

    /// Whether more of the primary's stream may be read now.
    fn wants_stream(&self) -> bool {
        if let Some(psync) = self.psync() {
            return psync.wants_bytes();
        }
        let waits = self.pending.len() >= PENDING_ENTRIES
            || self.budget.is_behind
            || self.is_install_congested();
        !waits && self.sink().is_some_and(Sink::wants_bytes)
    }

    fn slot_of(&self, end: End) -> Option<Slot> {
        let mut links = self.links.by_slot.iter();
        links
            .find(|(_, link)| link.end == end)
            .map(|(slot, _)| *slot)
    }

    /// The next connection to be made: its number and the address.
    pub(crate) fn poll_connect(&mut self) -> Option<(u64, String)> {
        self.links.connects.pop_front()
    }

    /// Handles the failure to open the outgoing connection `number`.
    pub(crate) fn link_not_connected(&mut self, env: &Env, number: u64, reason: &str) {
        if number & QUESTION != 0 {
            return self.question_failed(env, number, reason);
        }
        if is_probe(number) {
            return self.discovery.probe_closed(number);
        }
        let link = self.links.link_of(number);
        if let (Some(link), Some(psync)) = (link, self.psync_mut()) {
            psync.handle_closed(link, reason, env.now().monotonic);
            return self.look_for_known_cluster();
        }
        self.links.error = Some(format!("cannot connect to the primary: {reason}"));
        if !std::mem::replace(&mut self.links.is_unreachable, true) {
            tracing::warn!("Cannot connect to the primary, retrying: {reason}");
        }
        let now = env.now().monotonic;
        if let Some(link) = link
            && let Some(sink) = self.sink_mut()
        {
            sink.handle_closed(link, now);
        }
    }

    /// Whether `slot` is a replication connection.
    pub(crate) fn is_link(&self, slot: Slot) -> bool {
        self.links.by_slot.contains_key(&slot)
    }

    /// Registers a new connection: from a replica, to the primary, or for a query or a probe.
    pub(crate) fn link_connected(&mut self, env: &mut Env, slot: Slot, peer: &Peer) {
        let now = env.now().monotonic;
        let (mut preamble, mut output) = (Preamble::default(), Bytes::new());
        if let ConnectionKind::Upstream(number) = peer.door
            && let Some(request) = self.question_of(number)
        {
            output = request;
        }
        let end = match peer.door {
            ConnectionKind::Upstream(number) if is_probe(number) => {
                let Some(request) = self.discovery.probe_connected(number, now) else {
                    return env.sockets().close(slot);
                };
                output = request;
                End::Probe(number)
            }
            ConnectionKind::Upstream(number) if !output.is_empty() => End::Question(number),
            ConnectionKind::Upstream(number) => {
                let link = self.links.link_of(number);
                End::Primary(link.unwrap_or(LinkId(0)))
            }
            ConnectionKind::Replication
            | ConnectionKind::Main
            | ConnectionKind::Shard(_)
            | ConnectionKind::Unix
            | ConnectionKind::Election => {
                self.links.next_replica += 1;
                End::Replica(LinkId(self.links.next_replica))
            }
        };
        let is_of_redis = matches!(end, End::Primary(id) if self.redis_connected(env, id));
        match (end, &mut self.role) {
            _ if is_of_redis => {}
            (End::Replica(id), _) => {
                self.source.set_identity(env.identity());
                self.source
                    .handle_open_view(id, &peer.address, listener_of(env, peer), now);
            }
            (End::Primary(id), Role::Replica(following)) if following.sink.awaits(id) => {
                self.links.is_unreachable = false;
                let upstream = following.upstream.as_ref();
                following.sink.set_addressee(if env.elects() {
                    env.addressee(upstream.and_then(|at| member_at(env, &at.host)))
                } else {
                    env.followed().addressee
                });
                following.sink.handle_connected(id, now);
                if following.is_client_port {
                    (preamble, output) = Preamble::begin();
                }
            }
            (End::Question(_) | End::Probe(_), _) => {}
            (End::Primary(_), _) => return env.sockets().close(slot),
        }
        let link = Link {
            end,
            output,
            preamble,
            awaits_writable: false,
            is_announced: false,
            is_unread: false,
            is_closing: false,
        };
        self.links.by_slot.insert(slot, link);
    }

    /// Passes received bytes to the state machine of a replication connection.
    pub(crate) fn link_bytes(&mut self, env: &mut Env, slot: Slot, bytes: &[u8]) {
        let now = env.now().monotonic;
        let Some(link) = self.links.by_slot.get_mut(&slot) else {
            return;
        };
        let bytes = link.preamble.strip(bytes);
        match (link.end, &mut self.role) {
            (End::Replica(id), _) => self.source.handle_bytes(id, bytes, now),
            (End::Primary(id), _)
                if let Some(psync) = self.redis.as_deref_mut().and_then(Redis::psync_mut) =>
            {
                psync.handle_bytes(id, bytes, now);
            }
            (End::Primary(id), Role::Replica(following)) => {
                following.sink.handle_bytes(id, bytes, now);
            }
            (End::Primary(_), Role::Primary) => {}
            (End::Probe(number), _) => self.discovery.probe_bytes(number, bytes, now),
            (End::Question(number), _) => {
                if self.answer_bytes(env, number, bytes) {
                    self.link_closed(env, slot);
                }
            }
        }
    }

    /// Whether a replication connection may be read now.
    pub(crate) fn link_wants_bytes(&mut self, slot: Slot, is_congested: bool) -> bool {
        let wants = self.wants_stream() && !is_congested;
        match self.links.by_slot.get_mut(&slot) {
            Some(link) => {
                link.is_unread = matches!(link.end, End::Primary(_)) && !wants;
                !link.is_unread
            }
            None => false,
        }
    }

    /// Closes a replication connection, and notifies its state machine.
    pub(crate) fn link_closed(&mut self, env: &mut Env, slot: Slot) {
        env.sockets().close(slot);
        self.forget_link(env, slot);
    }

    fn forget_link(&mut self, env: &Env, slot: Slot) {
        let now = env.now().monotonic;
        match self.links.by_slot.remove(&slot).map(|link| link.end) {
            Some(End::Replica(id)) => self.source.handle_closed(id, now),
            Some(End::Primary(id)) => {
                if let Some(psync) = self.psync_mut() {
                    psync.handle_closed(id, "it closed the connection", now);
                } else if let Some(sink) = self.sink_mut() {
                    sink.handle_closed(id, now);
                }
            }
            Some(End::Probe(number)) => self.discovery.probe_closed(number),
            Some(End::Question(number)) => {
                self.question_failed(env, number, "it closed the connection");
            }
            None => {}
        }
    }

    /// The unsent output of a replication connection.
    pub(crate) fn link_output(&self, slot: Slot) -> &[u8] {
        self.links
            .by_slot
            .get(&slot)
            .map_or(&[], |link| &link.output)
    }

    /// Records that `count` bytes of a link's output were sent. The rest waits for the next event-loop iteration, so that clients are
    /// served too.
    pub(crate) fn link_sent(&mut self, metrics: &mut Metrics, slot: Slot, count: usize) {
        let Some(link) = self.links.by_slot.get_mut(&slot) else {
            return;
        };
        link.output.advance(count);
        link.awaits_writable = !link.output.is_empty();
        metrics.stats().count_replication_write(count);
    }

    /// Called when a replication connection leaves the host's output queue. Returns whether it can send now.
    pub(crate) fn link_is_due(&mut self, env: &mut Env, slot: Slot) -> bool {
        let Some(link) = self.links.by_slot.get_mut(&slot) else {
            return false;
        };
        link.refill(
            &mut self.source,
            &mut self.role,
            self.redis.as_deref_mut().and_then(Redis::psync_mut),
        );
        link.is_announced = false;
        if link.output.is_empty() && link.is_closing {
            self.link_closed(env, slot);
            return false;
        }
        !link.awaits_writable && !link.output.is_empty()
    }

    /// Queues the connections that have output for the host, and resumes reading from the primary if possible.
    pub(crate) fn announce_links(&mut self, env: &mut Env) {
        let wants_stream = self.wants_stream();
        for (&slot, link) in &mut self.links.by_slot {
            link.refill(
                &mut self.source,
                &mut self.role,
                self.redis.as_deref_mut().and_then(Redis::psync_mut),
            );
            if link.is_unread && wants_stream {
                link.is_unread = false;
                env.sockets().read_again(slot);
            }
            let is_due = !link.output.is_empty() || link.is_closing;
            if is_due && !link.awaits_writable && !link.is_announced {
                link.is_announced = true;
                env.sockets().announce(slot);
            }
        }
    }

    /// Whether a writable replication connection still has output after this event-loop iteration.
    pub(crate) fn has_link_output(&self) -> bool {
        self.links.by_slot.values().any(|link| {
            let has_more = match link.end {
                End::Replica(id) => self.source.has_output(id),
                End::Primary(_) => {
                    link.preamble.is_over() && self.sink().is_some_and(Sink::has_output)
                }
                End::Question(_) | End::Probe(_) => false,
            };
            !link.awaits_writable && (has_more || !link.output.is_empty())
        })
    }

    /// Closes the connection of a replica once its remaining output is sent.
    pub(super) fn close_replica(&mut self, link: LinkId) {
        if let Some(slot) = self.slot_of(End::Replica(link))
            && let Some(link) = self.links.by_slot.get_mut(&slot)
        {
            link.is_closing = true;
            link.awaits_writable = false;
        }
    }

    /// Closes the links to the replicas or to the primary as if they had failed. The replicas then reconnect and resume.
    pub(crate) fn cut_links(&mut self, env: &mut Env, side: Side) {
        let is_meant = |link: &Link| match side {
            Side::Replicas => matches!(link.end, End::Replica(_)),
            Side::Primary => matches!(link.end, End::Primary(_)),
        };
        let meant = self.links.by_slot.iter().filter(|(_, link)| is_meant(link));
        for slot in meant.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.link_closed(env, slot);
        }
    }

    /// Closes the primary-discovery connections whose numbers match `is_meant`.
    pub(super) fn close_probes(&mut self, env: &mut Env, is_meant: impl Fn(u64) -> bool) {
        let closes =
            |_: &Slot, link: &mut Link| matches!(link.end, End::Probe(number) if is_meant(number));
        for (slot, _) in self.links.by_slot.extract_if(.., closes) {
            env.sockets().close(slot);
        }
    }

    /// Closes the connection of a cancelled query.
    pub(super) fn close_question(&mut self, env: &mut Env, number: u64) {
        if let Some(slot) = self.slot_of(End::Question(number)) {
            self.link_closed(env, slot);
        }
    }

    /// Closes the connection to the primary.
    pub(super) fn close_upstream(&mut self, env: &mut Env, link: LinkId) {
        if let Some(slot) = self.slot_of(End::Primary(link)) {
            self.links.by_slot.remove(&slot);
            env.sockets().close(slot);
        }
    }

    /// Closes all connections to the old primary, and cancels the pending ones.
    pub(super) fn drop_upstream_links(&mut self, env: &mut Env) {
        let links = &mut self.links;
        links.sink += 1;
        links.connects.retain(|(number, _)| number & QUESTION != 0);
        let is_upstream = |link: &Link| matches!(link.end, End::Primary(_));
        let slots: Vec<Slot> = links
            .by_slot
            .iter()
            .filter(|(_, link)| is_upstream(link))
            .map(|(slot, _)| *slot)
            .collect();
        for slot in slots {
            links.by_slot.remove(&slot);
            env.sockets().close(slot);
        }
    }
}
