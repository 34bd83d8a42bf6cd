//! Appends large entries to the log without copying them.

use super::Journal;
use bytes::Bytes;
use kevy_proto::log::RequestList;

impl Journal {
    /// Appends the commands in `effects` as one entry with the timestamp `epoch`, reusing their buffer as the frame. Returns the encoded
    /// entry, which shares the buffer.
    #[doc(hidden)]
    pub fn append_long(&mut self, epoch: u64, effects: RequestList) -> Bytes {
        self.writer.append_frame(epoch, effects.into_frame())
    }
}
