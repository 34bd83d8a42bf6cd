//! Handles the handshakes and acknowledgements of replicas.

use super::link::{CloseReason, Link, LinkId, LinkState};
use super::slot::SlotKey;
use super::{Role, Source, SourceEvent};
use crate::Share;
use bytes::{Buf, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::replication::{
    Answer, Capabilities, Continuity, Echo, Handshake, Members, PeerRequest, Terms, VERSION,
};
use kevy_proto::resp::Decoded;
use kevy_proto::time::Instant;

impl Source {
    /// A replica has connected, from `peer`. `link` was never used before.
    pub fn handle_open(&mut self, link: LinkId, peer: &str, now: Instant) {
        self.open(link, Link::new(peer.into(), now));
    }

    pub(super) fn open(&mut self, link: LinkId, open: Link) {
        let listener = open.listener;
        self.links.insert(link, open);
        // Each shard has its own replication port. Limit the connections per port, because a client that reads each shard's keys
        // separately connects to all of them.
        let of_listener = self.links.values().filter(|link| link.listener == listener);
        if of_listener.count() > self.max_links() {
            self.close(link, CloseReason::TooMany);
        }
    }

    fn max_links(&self) -> usize {
        // Allow two connections per replica, since its old one may not have timed out when it reconnects, plus a few for other
        // clients.
        2 * self.config.max_replicas + 8
    }

    /// Handles a connection that either side has closed.
    pub fn handle_closed(&mut self, link: LinkId, now: Instant) {
        let Some(gone) = self.links.remove(&link) else {
            return;
        };
        let Some(key) = gone.replica else {
            return;
        };
        let slot = self.slots.get_mut(&key);
        if let Some(slot) = slot.filter(|slot| slot.link == Some(link)) {
            slot.detach(now);
            self.events
                .push_back(SourceEvent::Detached { replica: key.name });
        }
    }

    /// Handles bytes received from a replica.
    pub fn handle_bytes(&mut self, link: LinkId, bytes: &[u8], now: Instant) {
        let Some(open) = self.links.get_mut(&link) else {
            return;
        };
        open.input.extend_from_slice(bytes);
        loop {
            let request = match self.next_request(link, now) {
                Ok(Some(request)) => request,
                Ok(None) => return,
                Err(text) => return self.refuse(link, &text, CloseReason::Protocol),
            };
            match request {
                PeerRequest::Replicate(handshake) => self.handle_handshake(link, &handshake, now),
                PeerRequest::Ack { offset, durable } => {
                    self.handle_ack(link, offset, durable, now);
                }
                PeerRequest::Ignored => {}
            }
        }
    }

    fn next_request(&mut self, link: LinkId, now: Instant) -> Result<Option<PeerRequest>, String> {
        let Some(open) = self.links.get_mut(&link) else {
            return Ok(None);
        };
        if matches!(open.state, LinkState::Closing) {
            open.input.clear();
            return Ok(None);
        }
        match open.decoder.decode(&open.input) {
            Ok(Decoded::Incomplete) => Ok(None),
            Ok(Decoded::Nothing { consumed }) => {
                open.input.advance(consumed);
                Ok(Some(PeerRequest::Ignored))
            }
            Ok(Decoded::Request { consumed }) => {
                let args = open.decoder.args(&open.input);
                let request = PeerRequest::parse(args);
                if let Ok(PeerRequest::Replicate(_)) = request {
                    open.capabilities = Capabilities::of_handshake(args);
                    if open.capabilities.echoes {
                        open.echoes.begin(self.config.holds_echoes, now);
                    }
                } else if let Some(token) = Echo::token_of(args) {
                    open.echoes.request(token, self.config.holds_echoes, now);
                }
                open.members_due |= self.members.is_some() && Members::are_asked_by(args);
                open.input.advance(consumed);
                request.map(Some).map_err(|fault| format!("ERR {fault}"))
            }
            Err(error) => {
                let mut text = BytesMut::new();
                error.encode(&mut text);
                let text = String::from_utf8_lossy(&text);
                Err(text.trim_start_matches('-').trim_end().into())
            }
        }
    }

    fn refuse(&mut self, link: LinkId, text: &str, reason: CloseReason) {
        self.answer(link, &Answer::Refused(text.into()));
        self.close(link, reason);
    }

    pub(super) fn answer(&mut self, link: LinkId, answer: &Answer) {
        let mut out = BytesMut::new();
        answer.encode(&mut out);
        if let Some(open) = self.links.get_mut(&link) {
            open.queue(out.freeze());
        }
    }

    /// Handles a replica's `REPLICATE`: refuses it, continues the stream, or schedules a full sync.
    pub fn handle_handshake(&mut self, link: LinkId, handshake: &Handshake, now: Instant) {
        let greets = |open: &Link| matches!(open.state, LinkState::Handshaking);
        if !self.links.get(&link).is_some_and(greets) {
            let text = "ERR REPLICATE was already sent on this connection";
            return self.refuse(link, text, CloseReason::Protocol);
        }
        self.tell_group(link);
        let addressee = self.links[&link].capabilities.addressee;
        if let Some(Err(text)) = addressee.map(|to| to.check(self.identity)) {
            return self.refuse(link, &text, CloseReason::Refused);
        }
        // Send the member list before the handshake reply. A refusal ends the connection, and the replica needs the list to find the
        // primary.
        if self
            .links
            .get(&link)
            .is_some_and(|open| open.capabilities.members)
        {
            self.tell_members(link);
        }
        let view = match self.admit(link, handshake) {
            Ok(view) => view,
            Err(text) => return self.refuse(link, &text, CloseReason::Refused),
        };
        let found = self.judge(view, handshake);
        let shares_history = found == Continuity::Continues;
        mutant!(self.config, IgnoreEpochs, shares_history = true);
        // A partial resync needs both a common history and every entry after the replica's offset.
        let continues = !handshake.full
            && shares_history
            && (self.first_offset().saturating_sub(1)..=self.last_offset())
                .contains(&handshake.from);
        self.attach(link, view, handshake, continues, now);
        if let Continuity::Forked { common } = found {
            self.events.push_back(SourceEvent::Forked {
                replica: handshake.id.clone(),
                common,
                discarded: handshake.from - common,
            });
        }
        if continues {
            let terms = self.terms(view, handshake.from);
            self.answer(link, &Answer::Continue(terms));
        }
    }

    pub(super) fn terms(&self, view: Option<Share>, offset: u64) -> Terms {
        Terms {
            epoch: self.epoch(),
            offset,
            shards: Some(view.map_or(1, |view| view.shards)),
            history: Some(self.history_of(view)),
            port: self.config.port,
        }
    }

    /// Validates a handshake. Returns the shard whose keys the connection gets (`None` for all keys), or the error text.
    fn admit(&mut self, link: LinkId, handshake: &Handshake) -> Result<Option<Share>, String> {
        self.admit_by_role(handshake)?;
        if handshake.version > VERSION {
            return Err(format!(
                "ERR replication version {} is unknown, this node speaks {VERSION}",
                handshake.version
            ));
        }
        let mut view = None;
        if let Some(open) = self.links.get_mut(&link) {
            open.choose_view(handshake)?;
            view = open.view;
        }

        let (shard, shards) = view.map_or((ShardId(0), 1), |view| (view.shard, view.shards));
        if handshake.shards.is_some_and(|theirs| theirs != shards) {
            return Err(format!(
                "ERR shard count mismatch: the primary has {shards}, the replica {}",
                handshake.shards.unwrap_or_default()
            ));
        }
        if handshake.shard.is_some_and(|theirs| theirs != shard.0) {
            return Err(format!(
                "ERR this port streams shard {shard}, not {}",
                handshake.shard.unwrap_or_default()
            ));
        }
        let key = SlotKey::new(&handshake.id, view);
        if self.slots.contains_key(&key) || self.make_room(&key) {
            return Ok(view);
        }
        Err("ERR too many replicas".into())
    }

    fn admit_by_role(&self, handshake: &Handshake) -> Result<(), String> {
        match (&self.role, handshake.catch_up) {
            (Role::Leads, None) => Ok(()),
            (Role::Sealed(epoch), Some(elected)) if *epoch == elected => Ok(()),
            (Role::Leads | Role::Sealed(_), Some(elected)) => Err(format!(
                "ERR this node is not ready to serve the catch-up of the primary elected in epoch {elected}"
            )),
            (Role::Follows { upstream }, _) => {
                let primary = upstream.as_ref();
                let primary =
                    primary.map_or(String::new(), |at| format!(", ask the primary at {at}"));
                Err(format!(
                    "ERR chained replication is not supported: this node is a replica{primary}"
                ))
            }
            (Role::Sealed(_), None) => {
                Err("ERR this node is a replica, an election is under way".into())
            }
        }
    }

    /// Forgets the longest-disconnected replica if too many are known for the same stream as `new`.
    fn make_room(&mut self, new: &SlotKey) -> bool {
        let of_view = || self.slots.iter().filter(|(key, _)| key.view == new.view);
        if of_view().count() < self.config.max_replicas {
            return true;
        }
        let gone = of_view().filter(|(_, slot)| slot.gone_at.is_some());
        let oldest = gone.min_by_key(|(_, slot)| slot.gone_at);
        let oldest = oldest.map(|(replica, _)| replica.clone());
        oldest.is_some_and(|replica| self.slots.remove(&replica).is_some())
    }

    fn attach(
        &mut self,
        link: LinkId,
        view: Option<Share>,
        handshake: &Handshake,
        continues: bool,
        now: Instant,
    ) {
        let key = SlotKey::new(&handshake.id, view);
        let slot = self.slots.entry(key.clone()).or_default();
        let before = slot.link.filter(|before| *before != link);
        slot.attach(link, continues, handshake);
        let capabilities = self.links.get(&link).map(|open| open.capabilities);
        slot.is_outside =
            view.is_some() || capabilities.is_some_and(|capabilities| capabilities.members);
        slot.needs_values = capabilities.is_none_or(|capabilities| !capabilities.derive);
        slot.syncs_on_request = capabilities.is_some_and(|capabilities| capabilities.syncs);
        slot.member = capabilities.and_then(|capabilities| capabilities.member);
        if let Some(before) = before {
            self.close(before, CloseReason::Replaced);
        }
        if let Some(open) = self.links.get_mut(&link) {
            open.replica = Some(key);
            open.heard_at = now;
            open.next = handshake.from.saturating_add(1);
            open.state = if continues {
                LinkState::Live
            } else {
                LinkState::Waiting { announced: false }
            };
        }
        self.events.push_back(SourceEvent::Attached {
            link,
            replica: handshake.id.clone(),
            offset: handshake.from,
            continues,
        });
    }

    /// Handles `REPLCONF ACK`, with the replica's applied and durable offsets.
    ///
    /// An offset beyond what this connection was sent closes it. During a full sync an acknowledgement only shows that
    /// the replica is alive.
    pub fn handle_ack(&mut self, link: LinkId, offset: u64, durable: Option<u64>, now: Instant) {
        let last = self.last_offset();
        let Some(open) = self.links.get_mut(&link) else {
            return;
        };
        if !open.is_accepted() {
            let text = "ERR send REPLICATE before REPLCONF ACK";
            return self.refuse(link, text, CloseReason::Protocol);
        }
        (open.heard_at, open.is_suspect) = (now, false);
        let slot = open.replica.as_ref().and_then(|id| self.slots.get_mut(id));
        // A late acknowledgement on a connection that was replaced does not count.
        let Some(slot) = slot.filter(|slot| slot.link == Some(link)) else {
            return;
        };
        slot.heard_at = Some(now);
        if !matches!(open.state, LinkState::Live) {
            return;
        }
        if offset >= open.next {
            return self.close(link, CloseReason::FalseAcknowledgement);
        }
        let was_syncing = offset > 0 && open.synced_bytes.is_some();
        if slot.acknowledge(offset, durable, last, now) {
            self.events.push_back(SourceEvent::Acknowledged);
        }
        if was_syncing {
            self.release_reserve(link);
        }
    }
}
