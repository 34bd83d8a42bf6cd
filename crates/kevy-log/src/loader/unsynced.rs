//! The tail of the log that no later frame records as synced.
//!
//! After a failed sync, reads may still return cached pages that the kernel will never write. So recovery rewrites the tail and syncs it.

use super::Loader;
use crate::DiskAction;
use bytes::{Buf, BytesMut};
use kevy_proto::log::Frame;

/// The longest tail that is rewritten. Only earlier releases under `appendfsync no` could leave more data unsynced.
const UNSYNCED_BYTES: usize = 512 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Unsynced {
    /// The file offset at which the tail ends.
    end_offset: u64,
    bytes: BytesMut,
}

impl Loader {
    /// Tracks the unsynced tail. Called with each frame of the last segment, and its encoded `bytes`.
    pub(super) fn note_unsynced(&mut self, frame: &Frame<'_>, bytes: &[u8]) {
        let unsynced = &mut self.unsynced;
        // The buffer ends where this frame begins. The frame says how much of it had been synced when the frame was written.
        let before = frame.position.saturating_sub(frame.synced);
        let kept = (before as usize).min(UNSYNCED_BYTES.saturating_sub(bytes.len()));
        unsynced
            .bytes
            .advance(unsynced.bytes.len().saturating_sub(kept));
        unsynced.bytes.extend_from_slice(bytes);
        unsynced.end_offset = self.reader.offset + bytes.len() as u64;
    }

    /// After loading, returns the write that rewrites the unsynced tail of [`Loader::last_file`]. Perform it before syncing.
    pub fn take_rewrite(&mut self) -> Option<DiskAction> {
        let bytes = std::mem::take(&mut self.unsynced.bytes).freeze();
        let offset = self.unsynced.end_offset - bytes.len() as u64;
        (!bytes.is_empty()).then_some(DiskAction::Write { offset, bytes })
    }
}
