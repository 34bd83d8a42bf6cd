//! Sends one snapshot to all replicas that are waiting. The slowest sets the pace, unless it stalls.

use super::{LinkId, Source};
use crate::Share;
use bytes::Bytes;

/// Generating a full sync's snapshot pauses while any receiving replica has less free space than this in its output buffer.
const MIN_ROOM_BYTES: usize = 256 * 1024;

/// A snapshot on its way to replicas. A source has one at a time. Connections that close, or fall out of the backlog, are skipped.
#[derive(Debug)]
pub struct SnapshotTransfer {
    links: Vec<LinkId>,
    offset: u64,
    view: Option<Share>,
}

impl SnapshotTransfer {
    /// Begins a snapshot at the source's last offset, if any replica waits for one.
    pub fn begin(source: &mut Source) -> Option<Self> {
        let offset = source.last_offset();
        let mut links: Vec<LinkId> = source.wants_snapshot().collect();
        // A snapshot holds either one shard's keys (a view) or all keys. The waiting kinds are served round-robin, so
        // that none starves.
        let shard_of = |view: Option<Share>| view.map(|view| view.shard);
        let turn = |view: &Option<Share>| {
            (
                shard_of(*view) <= source.last_snapshot_view,
                shard_of(*view),
            )
        };
        let view = links
            .iter()
            .map(|link| source.links[link].view)
            .min_by_key(turn)?;
        source.last_snapshot_view = shard_of(view);
        links.retain(|link| {
            source.links[link].view == view && source.snapshot_begin(*link, offset).is_ok()
        });
        (!links.is_empty()).then_some(Self {
            links,
            offset,
            view,
        })
    }

    /// The shard whose keys the snapshot holds, or `None` for all keys.
    pub fn view(&self) -> Option<Share> {
        self.view
    }

    /// Whether all receiving replicas support compressed blocks.
    pub fn may_compress(&self, source: &Source) -> bool {
        let mut links = self.links.iter().filter_map(|link| source.links.get(link));
        links.all(|link| link.capabilities.blocks)
    }

    /// Whether no replica is receiving the snapshot any more.
    pub fn is_abandoned(&self, source: &Source) -> bool {
        !self.links.iter().any(|link| source.takes_snapshot(*link))
    }

    /// Whether all receiving replicas have buffer space for more.
    pub fn has_room(&self, source: &Source) -> bool {
        let is_full =
            |link| source.takes_snapshot(link) && source.snapshot_room(link) < MIN_ROOM_BYTES;
        !self.links.iter().copied().any(is_full)
    }

    /// Whether all entries in the snapshot may be sent ([`Source::set_sendable`]). The snapshot must not end before that.
    pub fn is_sendable(&self, source: &Source) -> bool {
        self.offset <= source.sendable_offset()
    }

    /// Sends the snapshot's next frames.
    pub fn send(&self, source: &mut Source, frames: &[Bytes]) {
        for link in &self.links {
            for frame in frames {
                let _ = source.snapshot_chunk(*link, frame.clone());
            }
        }
    }

    /// Ends the snapshot. The replicas then get the entries that follow it.
    pub fn end(&self, source: &mut Source) {
        for link in &self.links {
            let _ = source.snapshot_end(*link);
        }
    }

    /// Abandons the snapshot. Its replicas wait for the next one.
    pub fn restart(&self, source: &mut Source) {
        for link in &self.links {
            source.snapshot_restart(*link);
        }
    }
}
