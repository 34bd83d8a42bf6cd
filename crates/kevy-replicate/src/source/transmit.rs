//! Produces the output for replicas. Entries are read from the backlog only when a connection has room.

use super::link::{Link, LinkId, LinkState};
use super::snapshot::fall_out;
use super::{Role, Source};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::{needs_other_keys, without_labels};
use kevy_proto::replication::{
    Answer, LINE_END, push_commit, push_entry, push_entry_header, push_ping, push_sync,
};

/// The most bytes that small entries are gathered into.
const BATCH_BYTES: usize = 64 * 1024;
/// An entry larger than this is sent directly from the backlog, without a copy.
const COPY_BYTES: usize = 16 * 1024;
/// The most bytes of entries that one batch scans. The filter for one shard's keys may drop almost all of them.
const SCAN_BYTES: usize = 1 << 20;

impl Source {
    /// The next bytes for a connection, at most `room` of them; nothing if there is nothing to send, or no room.
    pub fn poll_transmit(&mut self, id: LinkId, room: usize) -> Option<Bytes> {
        let link = self.links.get(&id)?;
        if room == 0 {
            return None;
        }
        if link.outgoing.is_empty() {
            self.refill(id, room);
        }
        let link = self.links.get_mut(&id)?;
        let mut next = link.outgoing.pop_front()?;
        if next.len() > room {
            link.outgoing.push_front(next.split_off(room));
        }
        link.outgoing_bytes -= next.len();
        link.stalled_beats = 0;
        Some(next)
    }

    /// Whether [`Source::poll_transmit`] has something for a connection.
    pub fn has_output(&self, id: LinkId) -> bool {
        self.links.get(&id).is_some_and(|link| {
            !link.outgoing.is_empty()
                || link.members_due
                || match link.state {
                    LinkState::Waiting { announced } => !announced || link.is_heartbeat_due,
                    LinkState::Loading { .. } => link.is_heartbeat_due,
                    LinkState::Live => {
                        link.is_heartbeat_due
                            || link.echoes.is_due()
                            || self.untold_commit(link).is_some()
                            || link.is_asked_to_sync != self.awaits_syncs_of(link)
                            || (link.next <= self.sendable_to(link) && !self.awaits_log(link))
                            || link.publications.is_due(link.next)
                    }
                    LinkState::Handshaking | LinkState::Closing => false,
                }
        })
    }

    /// The last entry that replicas may get.
    pub(crate) fn sendable_offset(&self) -> u64 {
        self.last_offset().min(self.sendable)
    }

    fn sendable_to(&self, link: &Link) -> u64 {
        let early = self.sendable_to_members * u64::from(self.is_link_to_member(link));
        self.last_offset().min(self.sendable.max(early))
    }

    fn is_link_to_member(&self, link: &Link) -> bool {
        self.voters.is_some() && link.capabilities.member.is_some()
    }

    /// Whether replies may wait for the syncs of this replica, and it can be told so.
    fn awaits_syncs_of(&self, link: &Link) -> bool {
        let taken_by_others = if self.is_link_to_member(link) {
            0
        } else {
            self.members_needed
        };
        link.capabilities.syncs && self.synced_replicas > taken_by_others
    }

    /// The commit point, if this replica wants it and has not been told.
    fn untold_commit(&self, link: &Link) -> Option<u64> {
        let is_wanted = link.capabilities.commits && matches!(link.state, LinkState::Live);
        self.committed
            .filter(|_| is_wanted && link.committed != self.committed)
    }

    /// Whether this node is the primary and, in a group, holds the lease.
    fn may_write(&self) -> bool {
        matches!(self.role, Role::Leads)
            && self.members.as_ref().is_none_or(|members| members.leads)
    }

    fn refill(&mut self, id: LinkId, room: usize) {
        if self.links.get(&id).is_some_and(|link| link.members_due) {
            return self.tell_members(id);
        }
        let Some(link) = self.links.get(&id) else {
            return;
        };
        let (awaits_syncs, commit) = (self.awaits_syncs_of(link), self.untold_commit(link));
        let unannounced = matches!(link.state, LinkState::Waiting { announced: false });
        if unannounced {
            let terms = self.terms(link.view, self.last_offset());
            self.answer(id, &Answer::Full(terms));
        }
        let (epoch, next_offset) = (self.epoch(), self.next_offset());
        let last = self.may_write().then(|| self.last_offset());
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        if unannounced {
            link.state = LinkState::Waiting { announced: true };
        } else if matches!(link.state, LinkState::Live)
            && let Some(echo) = link.echoes.take_due(last)
        {
            link.queue(echo.freeze());
        } else if matches!(link.state, LinkState::Live) && link.is_asked_to_sync != awaits_syncs {
            link.is_asked_to_sync = awaits_syncs;
            let mut out = BytesMut::new();
            push_sync(&mut out, awaits_syncs);
            link.queue(out.freeze());
        } else if let Some(offset) = commit {
            link.committed = commit;
            let mut out = BytesMut::new();
            push_commit(&mut out, offset);
            link.queue(out.freeze());
        } else if link.is_heartbeat_due && link.is_accepted() {
            link.is_heartbeat_due = false;
            let mut out = BytesMut::new();
            push_ping(&mut out, epoch, next_offset);
            link.queue(out.freeze());
        } else if matches!(link.state, LinkState::Live) {
            let room = room.min(BATCH_BYTES);
            // Keep pub/sub messages in order with writes: send those published before the next log entry first.
            match link.publications.take_due(link.next, room) {
                Some(pushes) => link.queue(pushes),
                None => self.refill_entries(id, room),
            }
        }
    }

    fn refill_entries(&mut self, id: LinkId, room: usize) {
        let last = self.links.get(&id).map_or(0, |link| self.sendable_to(link));
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let (mut batch, mut scanned) = (BytesMut::new(), 0);
        while link.next <= last && batch.len() < room && scanned < SCAN_BYTES {
            let in_memory = self.backlog.get(link.next);
            let Some(entry) = in_memory.or_else(|| link.supplied.get(link.next)) else {
                // The entry is on disk, and the caller has not read it back yet. If it were gone altogether, this replica would already
                // be in a full sync.
                debug_assert!(self.logged.is_some(), "a live connection lacks an entry");
                break;
            };
            if !link.capabilities.derive && needs_other_keys(&entry.payload) {
                // This entry computes a key from other keys, as `SUNIONSTORE` does, which this replica cannot replay. It was
                // logged in that form before the replica connected. Discard the batch, and start a full sync instead.
                let event = fall_out(link, &mut self.slots, self.backlog.last_offset() + 1);
                self.events.push_back(event);
                return self.refill(id, room);
            }
            let unlabelled = if link.capabilities.labels {
                None
            } else {
                without_labels(&entry.payload).map(BytesMut::freeze)
            };
            let payload = unlabelled.as_ref().unwrap_or(&entry.payload);
            let viewed = link.view.map(|view| view.own_entry(payload));
            let payload = viewed.as_ref().unwrap_or(payload);
            scanned += entry.payload.len();
            // A large entry is queued on its own to avoid a copy, so it waits if the batch already has entries.
            if payload.len() <= COPY_BYTES {
                push_entry(&mut batch, link.next, entry.epoch, payload);
            } else if batch.is_empty() {
                push_entry_header(&mut batch, link.next, entry.epoch, payload.len());
                let payload = payload.clone();
                link.queue(batch.split().freeze());
                link.queue(payload);
                link.queue(Bytes::from_static(LINE_END));
                (link.last_large, link.next) = (link.next, link.next + 1);
                break;
            } else {
                break;
            }
            link.next += 1;
        }
        link.supplied.trim(link.next - 1);
        if !batch.is_empty() {
            link.queue(batch.freeze());
        }
    }
}
