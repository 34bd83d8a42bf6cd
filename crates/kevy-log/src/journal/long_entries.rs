//! Appends large entries to the log without copying them.

use super::Journal;
use crate::LongFrame;
use bytes::Bytes;
use kevy_proto::log::RequestList;

impl Journal {
    /// Appends the commands in `effects` as one entry with `timestamp`, reusing their buffer as the frame. Returns the encoded
    /// entry, which shares the buffer. The caller must poll [`Journal::take_long_frame`] afterwards.
    pub fn append_long(&mut self, timestamp: u64, effects: RequestList) -> Bytes {
        self.writer.append_frame(timestamp, effects.into_frame())
    }

    /// The next frame that lacks its checksum. The log is not written beyond it until it is summed and returned.
    #[inline]
    pub fn take_long_frame(&mut self) -> Option<LongFrame> {
        self.writer.take_long_frame()
    }

    /// Takes back a frame of [`Journal::take_long_frame`], which now has its checksum.
    pub fn return_long_frame(&mut self, frame: LongFrame) {
        self.writer.return_long_frame(frame);
    }
}
