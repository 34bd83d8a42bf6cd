//! Dispatches connection events to the component that owns the connection.

use super::{BLOCKED_INPUT_BYTES, Shard};
use crate::base::{ConnectionKind, Env, Peer, Slot};
use crate::clients::{Session, State};
use crate::durability::is_of_inquiry;
use crate::peers::{Opening, Peers, is_of_keep_alive, link_of_number};
use crate::replication::Replication;
use crate::scopes::{Forwarding, is_of_forwarding};
use kevy_member::LinkId;
use kevy_member::group::Links;
use kevy_proto::ids::ShardId;

/// Output of at least this size is sent immediately, instead of at the end of the event-loop iteration.
const EARLY_OUTPUT_BYTES: usize = 16 * 1024;

/// How many bytes a session that is paused buffers before it is no longer read.
const PAUSED_INPUT_BYTES: usize = 16 * 1024 * 1024;

/// The component that a connection belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Clients,
    /// A link to a replica or to the primary, or a query to another server.
    Replication,
    /// Another member of the group.
    Peers(LinkId),
    /// The member to which a client's commands are forwarded.
    Forwarding,
}

impl Owner {
    /// The component that requested the outgoing connection `number`.
    fn of_number(number: u64) -> Self {
        if let Some(link) = link_of_number(number) {
            Self::Peers(link)
        } else if is_of_forwarding(number) {
            Self::Forwarding
        } else {
            Self::Replication
        }
    }
}

impl Shard {
    #[inline]
    pub(super) fn owner_of(&self, slot: Slot) -> Owner {
        // Without replication or scopes, every connection is a client's.
        if self.replication.is_none() && self.scopes.is_none() {
            return Owner::Clients;
        }
        if self
            .replication
            .as_deref()
            .is_some_and(|replication| replication.is_link(slot))
        {
            Owner::Replication
        } else if let Some(link) = self.peers.link(slot) {
            Owner::Peers(link)
        } else if self
            .forwarding()
            .is_some_and(|forwarding| forwarding.is_link(slot))
        {
            Owner::Forwarding
        } else {
            Owner::Clients
        }
    }

    /// Calls `call` with the links to the other members. Returns `None` until the election or the scopes have started.
    fn with_links(&mut self, call: impl FnOnce(&mut Peers, &mut Env, &mut Links)) -> Option<()> {
        let links = match &mut self.scopes {
            Some(scoping) => scoping.control_mut()?.member().links_mut(),
            None => self.election.as_mut()?.elector_mut()?.links_mut(),
        };
        call(&mut self.peers, &mut self.env, links);
        Some(())
    }

    fn with_forwarding(&mut self, call: impl FnOnce(&mut Forwarding, &mut Env)) {
        if let Some(scoping) = &mut self.scopes {
            call(scoping.forwarding_mut(), &mut self.env);
        }
    }

    /// The number and address of the next connection that the host must open.
    pub(super) fn poll_connect(&mut self) -> Option<(u64, String)> {
        self.peers
            .poll_connect()
            .or_else(|| self.lifecycle.keep_alive_links.as_mut()?.poll_connect())
            .or_else(|| self.replication.as_mut()?.poll_connect())
            .or_else(|| self.scopes.as_mut()?.forwarding_mut().poll_connect())
            .or_else(|| self.durability.poll_inquiry_connect())
    }

    /// Handles the failure to open the outgoing connection `number`.
    pub(super) fn handle_not_connected(&mut self, number: u64, reason: &str) {
        match Owner::of_number(number) {
            // The cron retries keep-alive connections.
            _ if is_of_keep_alive(number) => {}
            _ if is_of_inquiry(number) => self.durability.inquiry_not_connected(number),
            Owner::Peers(link) => {
                _ = self.with_links(|_, _, links| links.fail(link, reason.into()));
            }
            Owner::Forwarding => {
                self.with_forwarding(|links, env| links.not_connected(env, number, reason));
            }
            Owner::Clients | Owner::Replication => {
                self.with_replication(|replication, cx| {
                    replication.link_not_connected(cx.env, number, reason);
                });
            }
        }
    }

    /// Handles a new incoming or outgoing connection.
    pub fn handle_connected(&mut self, slot: Slot, peer: Peer) {
        match (&mut self.lifecycle.keep_alive_links, peer.door) {
            (Some(links), ConnectionKind::Election) => links.accepted(slot),
            (Some(links), ConnectionKind::Upstream(number)) if is_of_keep_alive(number) => {
                return links.connected(&mut self.env, slot, number);
            }
            _ => {}
        }
        let taken = match peer.door {
            ConnectionKind::Main | ConnectionKind::Shard(_) | ConnectionKind::Unix => {
                return self
                    .clients
                    .add_session(&mut self.env, &mut self.metrics, slot, peer);
            }
            ConnectionKind::Replication if self.env.id() != ShardId(0) => {
                // Only shard 0 serves replicas. The connection is passed on here, so that hosts need not know that.
                self.env.sockets().pass_on(slot, ShardId(0), peer);
                return self.env.sockets().close(slot);
            }
            // This shard is about to finish startup, and others may be serving clients already. So keep the
            // connection until then, instead of closing it.
            ConnectionKind::Election | ConnectionKind::Replication
                if self.durability.is_about_to_serve() =>
            {
                return self.lifecycle.early_peers.push((slot, peer));
            }
            ConnectionKind::Election => self.with_links(|peers, env, links| {
                peers.connected(env, links, slot, &peer.address, None);
            }),
            ConnectionKind::Upstream(number) if link_of_number(number).is_some() => self
                .with_links(|peers, env, links| {
                    peers.connected(env, links, slot, &peer.address, link_of_number(number));
                }),
            ConnectionKind::Upstream(number) if is_of_forwarding(number) => {
                return self.with_forwarding(|links, env| links.connected(env, slot, number));
            }
            ConnectionKind::Upstream(number) if is_of_inquiry(number) => {
                let (env, clients) = (&mut self.env, &mut self.clients);
                clients.add_session(env, &mut self.metrics, slot, peer);
                if !self
                    .durability
                    .inquiry_connected(env, clients, slot, number)
                {
                    self.close(slot);
                }
                return;
            }
            ConnectionKind::Upstream(_) | ConnectionKind::Replication => {
                self.with_replication(|replication, cx| {
                    replication.link_connected(cx.env, slot, &peer);
                })
            }
        };
        if taken.is_none() {
            self.env.sockets().close(slot);
        }
    }

    /// Handles bytes received on a connection.
    pub fn handle_bytes(&mut self, slot: Slot, bytes: &[u8]) {
        match self.owner_of(slot) {
            Owner::Clients => {
                self.take_input(slot, bytes);
                self.handle_local();
            }
            Owner::Replication if self.lifecycle.is_closing_log => {}
            Owner::Replication => {
                self.metrics.stats().count_replication_read(bytes.len());
                self.with_replication(|replication, cx| {
                    replication.link_bytes(cx.env, slot, bytes);
                });
                self.take_sink_effects();
            }
            Owner::Peers(link) => self.take_member_bytes(slot, link, bytes),
            Owner::Forwarding => {
                self.with_forwarding(|links, env| links.take_bytes(env, slot, bytes));
                self.handle_local();
            }
        }
    }

    #[inline(never)]
    fn take_member_bytes(&mut self, slot: Slot, link: LinkId, bytes: &[u8]) {
        let links = self.lifecycle.keep_alive_links.as_mut();
        let opening = links.and_then(|links| links.take_opening(&self.env, slot, bytes));
        let bytes = match &opening {
            None => bytes,
            Some(Opening::Other(first)) => first,
            Some(Opening::Undecided) => return,
            Some(Opening::KeepAlive) => {
                self.close_link(slot);
                return;
            }
        };
        if self.scopes.is_some() {
            self.with_control(|control, env| {
                control.member().handle_bytes(link, bytes, env.clock());
            });
        } else {
            self.with_elector(|elector, cx| elector.take_bytes(cx, link, bytes));
        }
    }

    fn take_input(&mut self, slot: Slot, mut bytes: &[u8]) {
        let Some(mut session) = self.clients.take_session(slot) else {
            return;
        };
        self.metrics.stats().count_read(bytes.len());
        session.client.input_bytes += bytes.len() as u64;
        (session.may_batch, session.handed_back) = (true, None);
        (session.has_passed_barrier, session.heard_at) = (false, self.env.now().monotonic);
        if !session.input.is_empty() {
            bytes = self.finish_long_argument(&mut session, bytes);
        }
        if session.input.is_empty() && session.state == State::Open {
            let consumed = self.execute_input(&mut session, bytes);
            if session.state != State::Draining {
                session.input.extend_from_slice(&bytes[consumed..]);
            }
        } else if session.state != State::Draining {
            self.buffer_input(&mut session, bytes);
            self.execute_buffered(&mut session);
        }
        self.check_query_buffer(&mut session);
        self.return_session(session);
    }

    /// `count` bytes of a connection's output were sent.
    pub fn handle_sent(&mut self, slot: Slot, count: usize) {
        match self.owner_of(slot) {
            Owner::Clients => {}
            Owner::Replication => {
                self.with_replication(|replication, cx| {
                    replication.link_sent(cx.metrics, slot, count);
                });
                return;
            }
            Owner::Forwarding => return self.with_forwarding(|links, _| links.sent(slot, count)),
            Owner::Peers(link) => {
                self.with_control(|control, _| control.sent(link, count));
                if let Some(elector) = self
                    .election
                    .as_mut()
                    .and_then(|election| election.elector_mut())
                {
                    elector.sent(link, count);
                }
                return;
            }
        }
        self.metrics.stats().count_write(count);
        let Some(session) = self.clients.session_mut(slot) else {
            return;
        };
        if session.sync.is_sending || session.sync.is_replica {
            self.metrics.stats().replicated_output_bytes += count as u64;
        }
        session.client.output_bytes += count as u64;
        session.replies.consume(count);
        session.awaits_writable = !session.replies.sendable().is_empty();
        if session.is_drained() {
            self.close(slot);
        }
        self.clients.count_memory(&self.env, slot);
    }

    /// Handles the end of a client's input. Earlier requests still run and are answered. A second call means that the
    /// client is gone.
    pub(super) fn handle_disconnected(&mut self, slot: Slot) {
        if self.close_link(slot) {
            return;
        }
        let Some(mut session) = self.clients.take_session(slot) else {
            return;
        };
        if std::mem::replace(&mut session.is_input_closed, true) {
            session.is_output_closed = true;
        } else {
            self.note_end_of_input(&mut session);
        }
        self.return_session(session);
        if self.clients.session(slot).is_some_and(Session::is_drained) {
            self.close(slot);
        }
        self.handle_local();
    }

    /// Handles a failed send to `slot`. Requests that are still in the socket are read and run.
    pub(super) fn handle_send_failed(&mut self, slot: Slot) {
        if self.close_link(slot) {
            return;
        }
        if let Some(mut session) = self.clients.take_session(slot) {
            session.is_output_closed = true;
            self.env.sockets().read_again(slot);
            self.return_session(session);
        }
    }

    /// Closes a connection to another server. Returns false, and does nothing, if `slot` is a client connection.
    fn close_link(&mut self, slot: Slot) -> bool {
        match self.owner_of(slot) {
            Owner::Clients => return false,
            Owner::Replication => {
                self.with_replication(|replication, cx| replication.link_closed(cx.env, slot));
            }
            Owner::Forwarding => self.with_forwarding(|links, env| links.closed(env, slot)),
            Owner::Peers(_) => {
                self.with_links(|peers, env, links| peers.closed(env, links, slot));
            }
        }
        true
    }

    /// The next connection with output to send.
    pub fn poll_output(&mut self) -> Option<Slot> {
        while let Some(slot) = self.env.sockets().poll_output() {
            let is_due = match self.owner_of(slot) {
                Owner::Clients => Some(self.is_session_due(slot)),
                Owner::Replication => {
                    self.with_replication(|replication, cx| replication.link_is_due(cx.env, slot))
                }
                Owner::Peers(_) | Owner::Forwarding => Some(true),
            };
            if is_due == Some(true) {
                return Some(slot);
            }
        }
        None
    }

    /// Marks a session as no longer queued for output. Returns whether it has output that may be sent now.
    fn is_session_due(&mut self, slot: Slot) -> bool {
        let is_due = self.may_send(slot);
        if let Some(session) = self.clients.session_mut(slot) {
            session.in_output_list = false;
        }
        is_due
    }

    /// Whether a client's output is to be sent before the end of the event-loop iteration, while it is in the processor's cache.
    pub(super) fn has_large_output(&mut self, slot: Slot) -> bool {
        let is_large = |session: &Session| session.replies.output_bytes() >= EARLY_OUTPUT_BYTES;
        self.clients.session(slot).is_some_and(is_large) && self.may_send(slot)
    }

    #[inline]
    pub(super) fn gate_output(&mut self, slot: Slot) {
        let authority = self.authority();
        if !self.durability.gate_output(
            &mut self.env,
            &self.stores,
            &mut self.clients,
            slot,
            &authority,
        ) {
            self.close(slot);
        }
    }

    fn may_send(&mut self, slot: Slot) -> bool {
        self.gate_output(slot);
        let Some(session) = self.clients.session_mut(slot) else {
            return false;
        };
        let is_due = !session.awaits_writable && !session.replies.sendable().is_empty();
        if session.is_drained() {
            self.close(slot);
        }
        is_due
    }

    /// Whether [`Shard::poll_output`] may return something.
    pub(super) fn has_output(&self) -> bool {
        self.env.has_output()
            || self
                .replication
                .as_deref()
                .is_some_and(Replication::has_link_output)
    }

    /// Bytes to send over the connection at `slot`.
    pub fn output(&self, slot: Slot) -> &[u8] {
        let output = match self.owner_of(slot) {
            Owner::Clients => self
                .clients
                .session(slot)
                .map(|session| session.replies.sendable()),
            Owner::Replication => self
                .replication
                .as_ref()
                .map(|replication| replication.link_output(slot)),
            Owner::Peers(link) => {
                let links = self.control().map(|control| control.state().links());
                links
                    .or_else(|| Some(self.elector()?.links()))
                    .map(|links| links.output(link))
            }
            Owner::Forwarding => self.forwarding().map(|links| links.output(slot)),
        };
        output.unwrap_or_default()
    }

    /// A client's sendable output as several slices. `None` if [`Shard::output`] returns all of it.
    #[inline]
    pub(super) fn scattered_output(&self, slot: Slot) -> Option<impl Iterator<Item = &[u8]>> {
        let replies = &self.clients.session(slot)?.replies;
        (replies.sendable().len() < replies.sendable_bytes()).then(|| replies.sendable_slices())
    }

    /// The next connection to close.
    pub(super) fn poll_close(&mut self) -> Option<Slot> {
        self.env.sockets().poll_close()
    }

    /// The next connection whose reading was paused and should resume.
    pub(super) fn poll_readable(&mut self) -> Option<Slot> {
        // While reading from clients is paused for backpressure, return none: the connection would only be queued again.
        if self.is_congested() {
            return None;
        }
        self.env.sockets().poll_readable()
    }

    /// Whether [`Shard::poll_readable`] would return a session.
    pub(super) fn has_readable(&self) -> bool {
        self.env.has_readable() && !self.is_congested()
    }

    /// Whether the connection at `slot` should be read now. If not, [`Shard::poll_readable`] returns it later.
    pub(super) fn wants_bytes(&mut self, slot: Slot) -> bool {
        match self.owner_of(slot) {
            Owner::Clients => {}
            Owner::Replication => {
                let is_congested = self.durability.is_log_congested();
                return (self.replication.as_deref_mut())
                    .is_some_and(|replication| replication.link_wants_bytes(slot, is_congested));
            }
            Owner::Peers(_) | Owner::Forwarding => return true,
        }
        if self.is_congested() {
            self.env.sockets().read_again(slot);
            return false;
        }
        let Some(session) = self
            .clients
            .session_mut(slot)
            .filter(|session| !session.is_input_closed)
        else {
            return false;
        };
        match session.state {
            // Keep reading a blocked client, to notice a disconnect. `client_query_buffer_limit`
            // bounds its input.
            State::Blocked if session.is_blocked() => true,
            State::Blocked | State::Paused | State::Parked => {
                // A pause can be long, and a disconnect is noticed only behind all that the client has sent.
                let most = if session.is_paused() {
                    let limit = self.env.settings().server.client_query_buffer_limit;
                    PAUSED_INPUT_BYTES.min(limit as usize / 4)
                } else {
                    BLOCKED_INPUT_BYTES
                };
                session.is_throttled |= session.input_bytes() >= most;
                !session.is_throttled
            }
            // Keep reading a draining session, to notice a disconnect.
            State::Open | State::Draining => true,
        }
    }

    /// Whether another shard lags so much that clients must wait. Always false during a slow script, which
    /// may be the cause and which only a client can kill.
    pub(super) fn is_congested(&self) -> bool {
        let is_behind = self.stores.backpressure().is_on() || self.outbox.is_congested();
        is_behind && !self.env.config().process.scripts.is_busy()
    }
}
