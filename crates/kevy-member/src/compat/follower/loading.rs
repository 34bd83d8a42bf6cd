//! Applies the frames of a full sync, and paces it by the disk.

use super::resync::Resync;
use crate::compat::context::Context;
use crate::keys::{Keys, entries_of};
use crate::{Durability, LinkId};
use kevy_proto::scope::LinkFrame;

/// The log is synced after so many bytes of a full sync, which waits if the sync before is not done. Long syncs would hold up
/// the replies of other scopes.
const SYNC_BYTES: usize = 8 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Loading {
    pub(super) resync: Resync,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// The last flush, and how many bytes have come since.
    flush: u64,
    unsynced_bytes: usize,
}

impl Loading {
    pub(super) fn new(resync: Resync) -> Box<Self> {
        Box::new(Self {
            resync,
            keys: 0,
            bytes: 0,
            flush: 0,
            unsynced_bytes: 0,
        })
    }

    pub(super) fn has_work(&self, cx: &Context, link: LinkId) -> bool {
        let is_throttled = self.unsynced_bytes >= SYNC_BYTES
            && !cx.flushes.is_done(Durability::Forced, self.flush);
        let has_entries = matches!(
            cx.links.peek(link),
            Some(LinkFrame::Keys(_) | LinkFrame::Records(..))
        );
        (has_entries || !self.resync.takes_frames()) && !is_throttled && !self.resync.is_waiting(cx)
    }

    pub(super) fn work(
        &mut self,
        cx: &mut Context,
        keys: &mut Keys<'_>,
        link: LinkId,
    ) -> Result<(), String> {
        if self.unsynced_bytes >= SYNC_BYTES {
            (self.flush, self.unsynced_bytes) = (cx.flushes.request(Durability::Forced), 0);
        }
        let (entries, are_keys) = match cx.links.peek(link).filter(|_| self.resync.takes_frames()) {
            Some(LinkFrame::Keys(entries)) => (entries.clone(), true),
            Some(LinkFrame::Records(_, entries)) => (entries.clone(), false),
            Some(_) | None => {
                self.resync.step(cx, keys);
                return Ok(());
            }
        };
        if !self.resync.prepare(cx, keys, &entries, are_keys) {
            return Ok(());
        }
        cx.links.pop_and_credit(link);
        if are_keys {
            self.keys += entries_of(&entries).count() as u64;
            self.bytes += entries.len() as u64;
        }
        self.unsynced_bytes += entries.len();
        self.resync.apply(keys, &entries, are_keys)
    }
}
