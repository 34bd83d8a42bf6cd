//! The metadata for [point-in-time recovery](crate::history) in a snapshot's first frame: `STAMP time bytes 0
//! 1`.

use crate::block::number;
use bytes::BytesMut;
use kevy_proto::log::{Requests, push_effects};
use kevy_proto::resp::RequestBuffer;

/// The first bytes of an encoded `STAMP` request.
const PREFIX: &[u8] = b"\x04\x05STAMP";

/// The start time and data size of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// In Unix milliseconds; 0 if it is not known.
    pub time: u64,
    /// The memory used by the keys, in bytes.
    pub data_bytes: u64,
    /// Replaying the preceding log yields the same keys as the snapshot. This is false after a full sync.
    pub continues: bool,
}

impl Stamp {
    /// Appends the `STAMP` entry to `out`, with its numbers zero-padded to `digits`.
    pub(crate) fn push(self, out: &mut BytesMut, digits: usize) {
        let line = format!(
            "STAMP {:0digits$} {:0digits$} {}",
            self.time,
            self.data_bytes,
            u8::from(self.continues)
        );
        push_effects(
            out,
            std::iter::once(RequestBuffer::from_slices(line.split(' ').map(str::as_bytes)).args()),
        );
    }

    /// Parses a `STAMP` entry. Returns `None` for any other entry.
    pub(crate) fn parse(requests: &Requests<'_>) -> Option<Self> {
        let mut stamp = None;
        if requests.len() == 1 && requests.bytes().starts_with(PREFIX) {
            requests.for_each(|words| {
                let continues = words.at(3) == b"1";
                stamp = number(words.at(1))
                    .zip(number(words.at(2)))
                    .map(|(time, data_bytes)| Self {
                        time,
                        data_bytes,
                        continues,
                    });
            });
        }
        stamp
    }
}
