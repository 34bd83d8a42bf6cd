//! Entries that are too long to be copied into a frame.

use super::Journal;
use bytes::Bytes;
use kevy_proto::log::RequestList;

impl Journal {
    /// Appends `effects` as one entry of `epoch`, reusing their buffer as the frame. Returns the encoded entry, which shares the buffer.
    #[doc(hidden)]
    pub fn append_long(&mut self, epoch: u64, effects: RequestList) -> Bytes {
        self.writer.append_frame(epoch, effects.into_frame())
    }
}
