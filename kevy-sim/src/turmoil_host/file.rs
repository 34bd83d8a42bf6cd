//! A file of a simulated disk: what readers see of it, and what is durable.

use bytes::{Bytes, BytesMut};
use kevy_proto::rng::Rng;

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// What survives a loss of power.
    pub(super) durable: BytesMut,
    /// What readers see.
    pub(super) content: BytesMut,
    /// `content` without what failed syncs have dropped, and of the same length. `None` if they have dropped nothing.
    pub(super) undropped: Option<BytesMut>,
    /// What was written since the last sync, in order.
    pub(super) unsynced: Vec<Unsynced>,
    /// Its name is durable.
    pub(super) is_named: bool,
    /// The byte and the bits that flipped while the node ran.
    pub(super) flipped: Option<(usize, u8)>,
}

#[derive(Clone, Debug)]
pub(super) struct Unsynced {
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
    pub(super) state: WriteState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteState {
    InFlight,
    /// The kernel has it.
    Landed,
    /// Readers do not see it, so neither does the disk after the next sync.
    Failed,
}

impl Unsynced {
    pub(super) fn has_ended(&self) -> bool {
        self.state != WriteState::InFlight
    }
}

impl File {
    pub(super) fn whole(content: &[u8]) -> Self {
        Self {
            durable: content.into(),
            content: content.into(),
            undropped: None,
            unsynced: Vec::new(),
            is_named: true,
            flipped: None,
        }
    }

    /// What a successful sync makes durable.
    pub(super) fn syncable(&self) -> &[u8] {
        &self.undropped.as_ref().unwrap_or(&self.content)[..]
    }

    /// The offset before which all bytes are durable.
    pub(super) fn first_unsynced(&self) -> usize {
        let offsets = self.unsynced.iter().map(|write| write.offset as usize);
        offsets.fold(self.durable.len(), usize::min)
    }

    pub(super) fn land(&mut self, offset: u64, bytes: &[u8]) {
        write_at(&mut self.content, offset, bytes);
        if let Some(undropped) = &mut self.undropped {
            write_at(undropped, offset, bytes);
        }
    }

    /// Drops any of the writes that the kernel has.
    pub(super) fn drop_dirty_pages(&mut self, rng: &mut Rng) {
        for write in &mut self.unsynced {
            if write.state != WriteState::Landed || rng.below(2) == 0 {
                continue;
            }
            let undropped = self.undropped.get_or_insert_with(|| self.content.clone());
            // The entry stays, empty: a sync under way has counted it.
            let length = std::mem::take(&mut write.bytes).len();
            let places = undropped.iter_mut().enumerate();
            for (at, byte) in places.skip(write.offset as usize).take(length) {
                *byte = self.durable.get(at).copied().unwrap_or(0);
            }
        }
    }

    /// Truncates and syncs.
    pub(super) fn cut(&mut self, length: usize) {
        let mut cut = Self::whole(&self.syncable()[..length]);
        if self.undropped.is_some() {
            cut.undropped = Some(cut.durable.clone());
            cut.content = BytesMut::from(&self.content[..length]);
        }
        *self = cut;
    }
}

pub(super) fn write_at(content: &mut BytesMut, offset: u64, bytes: &[u8]) {
    let end = offset as usize + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset as usize..end].copy_from_slice(bytes);
}
