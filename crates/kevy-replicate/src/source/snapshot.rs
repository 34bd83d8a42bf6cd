//! Full syncs. The caller supplies a snapshot in chunks while new entries keep arriving.

use super::link::{CloseReason, Link, LinkId, LinkState};
use super::slot::{Slot, SlotKey};
use super::{Source, SourceEvent};
use bytes::{Bytes, BytesMut};
use kevy_proto::replication::{
    MAX_CHUNK_BYTES, push_snapshot_begin, push_snapshot_chunk, push_snapshot_end,
};
use std::collections::BTreeMap;

/// The limit on unsent snapshot bytes per connection.
pub const SNAPSHOT_PENDING_BYTES: usize = 1 << 20;
/// The connection is closed after the backlog has overflowed during this many full syncs in a row.
pub const MAX_SNAPSHOT_ATTEMPTS: u32 = 3;

/// A replica that has read nothing for this many heartbeat intervals no longer delays the snapshot of others.
const STALLED_BEATS: u32 = 4;

/// No snapshot is being sent to this connection, because it has closed or the backlog has overflowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no snapshot is under way for this connection")]
pub struct NoSnapshot;

impl Source {
    /// The connections that were told of a full sync and are ready for its snapshot. The caller answers with
    /// [`Source::snapshot_begin`] when it can.
    pub fn wants_snapshot(&self) -> impl Iterator<Item = LinkId> {
        let waiting = self.links.iter().filter(|(_, link)| {
            let announced = matches!(link.state, LinkState::Waiting { announced: true });
            announced && link.outgoing.is_empty()
        });
        waiting.map(|(id, _)| *id)
    }

    /// A snapshot of the state at `offset` begins; usually that is the last offset.
    ///
    /// # Errors
    /// If the connection is not waiting for a snapshot.
    pub fn snapshot_begin(&mut self, id: LinkId, offset: u64) -> Result<(), NoSnapshot> {
        let link = self.links.get_mut(&id).ok_or(NoSnapshot)?;
        if !matches!(link.state, LinkState::Waiting { announced: true }) {
            return Err(NoSnapshot);
        }
        let mut out = BytesMut::new();
        push_snapshot_begin(&mut out, offset);
        link.queue(out.freeze());
        let digest = Box::default();
        link.state = LinkState::Loading { offset, digest };
        link.synced_bytes = Some(0);
        self.drop_fallen();
        Ok(())
    }

    /// Whether a snapshot is still being sent to this connection. A disconnect or a backlog overflow ends it.
    pub fn takes_snapshot(&self, id: LinkId) -> bool {
        let link = self.links.get(&id);
        link.is_some_and(|link| matches!(link.state, LinkState::Loading { .. }))
    }

    /// How many bytes of its snapshot a connection has room for. Zero if none is under way.
    pub fn snapshot_room(&self, id: LinkId) -> usize {
        let link = self.links.get(&id);
        let loading = link.filter(|link| matches!(link.state, LinkState::Loading { .. }));
        loading.map_or(0, |link| {
            SNAPSHOT_PENDING_BYTES.saturating_sub(link.outgoing_bytes)
        })
    }

    /// Queues the next bytes of the snapshot. To bound memory, pass at most [`Source::snapshot_room`] bytes.
    ///
    /// # Errors
    /// If no snapshot is being sent to this connection. The caller should drop the rest.
    pub fn snapshot_chunk(&mut self, id: LinkId, mut bytes: Bytes) -> Result<(), NoSnapshot> {
        let link = self.links.get_mut(&id).ok_or(NoSnapshot)?;
        let LinkState::Loading { digest, .. } = &mut link.state else {
            return Err(NoSnapshot);
        };
        let mut out = BytesMut::new();
        link.synced_bytes = link.synced_bytes.map(|before| before + bytes.len());
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(MAX_CHUNK_BYTES));
            digest.add(&chunk);
            push_snapshot_chunk(&mut out, &chunk);
        }
        if !out.is_empty() {
            link.queue(out.freeze());
        }
        Ok(())
    }

    /// The snapshot is complete; the entries after its offset follow.
    ///
    /// # Errors
    /// If no snapshot is being sent to this connection.
    pub fn snapshot_end(&mut self, id: LinkId) -> Result<(), NoSnapshot> {
        let link = self.links.get_mut(&id).ok_or(NoSnapshot)?;
        let LinkState::Loading { offset, digest } = &link.state else {
            return Err(NoSnapshot);
        };
        let offset = *offset;
        let mut out = BytesMut::new();
        push_snapshot_end(&mut out, offset, &digest.totals());
        link.queue(out.freeze());
        link.next = offset + 1;
        link.state = LinkState::Live;
        link.snapshot_attempts = 0;
        Ok(())
    }

    /// Abandons a connection's snapshot, for example because its keys were removed. The replica waits for a new one.
    pub(crate) fn snapshot_restart(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id)
            && matches!(link.state, LinkState::Loading { .. })
        {
            link.state = LinkState::Waiting { announced: false };
        }
    }

    /// Closes the connection, because the caller cannot produce the snapshot. The replica will reconnect.
    pub fn snapshot_failed(&mut self, id: LinkId) {
        self.close(id, CloseReason::SnapshotFailed);
    }

    /// Lets the backlog exceed its limit from the start of a replica's snapshot until the replica has caught up. The
    /// allowance is `bytes` plus the snapshot bytes sent so far.
    pub fn set_sync_reserve(&mut self, bytes: usize) {
        self.sync_reserve_bytes = Some(bytes);
    }

    pub(super) fn reserve_for_syncs(&mut self) {
        let reserve = self.logged.is_none().then(|| self.sync_reserve());
        self.backlog.set_reserve(reserve.flatten());
    }

    /// The first entry that full syncs need, and by how many bytes the backlog may grow for them.
    pub fn sync_reserve(&self) -> Option<(u64, usize)> {
        let links = self.links.values().filter(|link| !link.is_suspect);
        let needs = links.filter_map(|link| {
            let bytes = link.synced_bytes?.saturating_add(self.sync_reserve_bytes?);
            match link.state {
                LinkState::Loading { offset, .. } => Some((offset + 1, bytes)),
                LinkState::Live => Some((link.next, bytes)),
                LinkState::Handshaking | LinkState::Waiting { .. } | LinkState::Closing => None,
            }
        });
        needs.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)))
    }

    /// Ends the extra backlog allowance of a replica that has loaded its snapshot, if the normal limit now suffices.
    pub(super) fn release_reserve(&mut self, id: LinkId) {
        // The backlog is normally trimmed when an entry is added, so it may still hold entries that this replica has received
        // since. Trim it now, to see whether it fits its normal limit.
        self.reserve_for_syncs();
        self.drop_fallen();
        let needs_log_reserve =
            self.reads_log(id) && self.logged.is_some_and(|log| log.uses_reserve);
        if !self.backlog.uses_reserve()
            && !needs_log_reserve
            && let Some(link) = self.links.get_mut(&id)
        {
            link.synced_bytes = None;
        }
    }

    /// Removes stalled replicas from the snapshot if another replica needs it. They get a new one once they read again.
    pub(super) fn postpone_stalled_snapshots(&mut self) {
        let syncing = self.links.iter().filter(|(_, link)| {
            matches!(
                link.state,
                LinkState::Loading { .. } | LinkState::Waiting { .. }
            )
        });
        let (stalled, others): (Vec<_>, Vec<_>) = syncing
            .map(|(id, link)| (*id, link.stalled_beats))
            .partition(|(_, beats)| *beats >= STALLED_BEATS);
        if !others.is_empty() {
            for (id, _) in stalled {
                self.snapshot_restart(id);
            }
        }
    }

    /// Starts a full sync for each replica that needs an entry that is no longer kept.
    pub(super) fn drop_fallen(&mut self) {
        let (first, next_offset) = (self.first_offset(), self.next_offset());
        let mut outrun = Vec::new();
        for (id, link) in &mut self.links {
            let event = match &link.state {
                LinkState::Live if link.next < first => {
                    link.is_suspect = true;
                    fall_out(link, &mut self.slots, next_offset)
                }
                LinkState::Loading { offset, .. } if offset + 1 < first => {
                    link.snapshot_attempts += 1;
                    outrun.extend((link.snapshot_attempts >= MAX_SNAPSHOT_ATTEMPTS).then_some(*id));
                    SourceEvent::SnapshotOutrun {
                        link: *id,
                        replica: link.name(),
                    }
                }
                LinkState::Handshaking
                | LinkState::Waiting { .. }
                | LinkState::Loading { .. }
                | LinkState::Live
                | LinkState::Closing => continue,
            };
            link.state = LinkState::Waiting { announced: false };
            self.events.push_back(event);
        }
        let ids = outrun.into_iter();
        ids.for_each(|id| self.close(id, CloseReason::SnapshotsOutrun));
    }
}

/// Makes a streaming replica wait for a full sync.
pub(super) fn fall_out(
    link: &mut Link,
    slots: &mut BTreeMap<SlotKey, Slot>,
    next_offset: u64,
) -> SourceEvent {
    if let Some(slot) = link.replica.as_ref().and_then(|key| slots.get_mut(key)) {
        slot.begin_full_sync();
    }
    link.state = LinkState::Waiting { announced: false };
    link.supplied.clear(0);
    SourceEvent::FellOut {
        replica: link.name(),
        lag_entries: next_offset - link.next,
    }
}
