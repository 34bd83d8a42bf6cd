//! The end of the log that no frame knows to be durable.
//!
//! After a failed sync the kernel may still show pages that it will never write. So recovery writes that end again before it syncs.

use super::{Loader, Pass};
use crate::DiskAction;
use bytes::{Buf, BytesMut};
use kevy_proto::log::Frame;

/// No writer keeps more unsynced, except earlier releases under `appendfsync no`.
const UNSYNCED_BYTES: usize = 512 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Unsynced {
    /// The log position at which the unsynced tail begins, and the file offset at which it ends.
    start: u64,
    end_offset: u64,
    bytes: BytesMut,
}

impl Loader {
    /// Takes the next frame of the last segment, which is `bytes`.
    pub(super) fn note_unsynced(&mut self, frame: &Frame<'_>, bytes: &[u8]) {
        let unsynced = &mut self.unsynced;
        if self.pass == Pass::Survey {
            unsynced.start = unsynced.start.max(frame.synced);
        } else if frame.position >= unsynced.start {
            unsynced.bytes.extend_from_slice(bytes);
            unsynced
                .bytes
                .advance(unsynced.bytes.len().saturating_sub(UNSYNCED_BYTES));
            unsynced.end_offset = self.reader.offset + bytes.len() as u64;
        }
    }

    /// After the second pass: what to do with [`Loader::last_file`] before it is synced.
    pub fn take_rewrite(&mut self) -> Option<DiskAction> {
        let bytes = std::mem::take(&mut self.unsynced.bytes).freeze();
        let offset = self.unsynced.end_offset - bytes.len() as u64;
        (!bytes.is_empty()).then_some(DiskAction::Write { offset, bytes })
    }
}
