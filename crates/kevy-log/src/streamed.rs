//! A snapshot that is streamed to a replica: the same frames as in a file, without the file header.

use super::pieces::{FRAME_BYTES, Joiner, framed, in_frames};
use bytes::{Buf, Bytes, BytesMut};
use kevy_proto::log::{
    Entry, FrameFault, SurveyedRun, decode_frame, push_effects, push_snapshot_begin,
    push_snapshot_end,
};
use kevy_proto::resp::{Args, RequestBuffer};
use std::error::Error;

/// About how many bytes of entries a frame of keys has.
const KEYS_FRAME_BYTES: usize = 64 * 1024;

/// Encodes a snapshot's entries as frames to send to replicas.
#[derive(Debug, Default)]
pub struct SnapshotFrames {
    entries: BytesMut,
    /// Where the next frame begins.
    end: u64,
}

impl SnapshotFrames {
    /// Begins a snapshot with its cross-shard transactions and the requests that load its function libraries.
    pub fn begin(runs: &[SurveyedRun], libraries: &[RequestBuffer]) -> Self {
        let mut frames = Self::default();
        push_snapshot_begin(&mut frames.entries, runs);
        for library in libraries {
            push_effects(&mut frames.entries, std::iter::once(library.args()));
        }
        frames
    }

    /// Adds requests that rebuild keys. Returns the frames that are ready.
    pub fn push<'a>(&mut self, effects: impl Iterator<Item = Args<'a>>) -> Vec<Bytes> {
        let mut frames = Vec::new();
        // A replica buffers a whole frame, so many requests at once must not make a long one.
        for effect in effects {
            push_effects(&mut self.entries, std::iter::once(effect));
            frames.extend(self.seal(KEYS_FRAME_BYTES));
        }
        frames
    }

    /// Ends a snapshot of the given number of keys. Returns its last frames.
    pub fn end(&mut self, keys: u64) -> Vec<Bytes> {
        push_snapshot_end(&mut self.entries, keys);
        self.seal(0)
    }

    /// The buffer to which entries are appended.
    pub fn entries(&mut self) -> &mut BytesMut {
        &mut self.entries
    }

    /// Returns the buffered entries as frames, if there are `at_least` bytes. They are split only if they exceed one frame.
    pub fn seal(&mut self, at_least: usize) -> Vec<Bytes> {
        self.seal_within(at_least, FRAME_BYTES)
    }

    fn seal_within(&mut self, at_least: usize, most_bytes: usize) -> Vec<Bytes> {
        let mut frames = Vec::new();
        if self.entries.len() < at_least.max(1) {
            return frames;
        }
        let entries = self.entries.split();
        in_frames(&entries, most_bytes, |entries| {
            let frame = framed(self.end, self.end, 0, entries);
            self.end += frame.len() as u64;
            frames.push(frame);
        });
        frames
    }
}

/// Decodes the entries of a snapshot that arrives in chunks.
#[derive(Debug, Default)]
pub struct SnapshotReader {
    /// The bytes of an incomplete frame.
    buffer: BytesMut,
    /// Where the next frame begins.
    next_frame: u64,
    joiner: Joiner,
}

impl SnapshotReader {
    /// Lets each shard decompress its own keys: if the snapshot was written with `stores` shards, its blocks are yielded still
    /// compressed. [`route`](crate::routing::route) then finds each block's shard, and [`replay`](crate::replay()) decompresses it.
    pub fn leave_blocks_to(&mut self, stores: u16) {
        self.joiner.stores = stores;
    }

    /// Whether the reader had to decompress a block, because it was written for a different shard count.
    #[must_use]
    pub fn has_expanded(&self) -> bool {
        self.joiner.has_expanded
    }

    /// Consumes the next chunk, and calls `take` with each complete entry.
    ///
    /// # Errors
    /// A message that says why the bytes cannot be decoded, or the error of `take`.
    pub fn take(
        &mut self,
        chunk: &[u8],
        mut take: impl FnMut(&Entry<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        self.buffer.extend_from_slice(chunk);
        loop {
            let length = match decode_frame(&self.buffer, self.next_frame) {
                Ok(frame) => {
                    let read = self.joiner.read(frame.entries, |entry| Ok(take(entry)?));
                    read.map_err(|fault: Box<dyn Error>| fault.to_string())?;
                    frame.len_bytes()
                }
                Err(FrameFault::Short) => return Ok(()),
                Err(fault) => return Err(fault.to_string()),
            };
            self.buffer.advance(length);
            self.next_frame += length as u64;
        }
    }

    /// Whether the input so far ends at a frame boundary.
    pub fn is_whole(&self) -> bool {
        self.buffer.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_requests_at_once_make_short_frames() {
        let request = RequestBuffer::from_slices([&b"SET"[..], b"k", &[b'v'; 1000]]);
        let frames = SnapshotFrames::default().push(std::iter::repeat_n(request.args(), 1000));
        assert_eq!(frames.len(), 15);
        assert!(frames.iter().all(|it| it.len() < KEYS_FRAME_BYTES + 2000));
    }

    #[test]
    fn streamed_entries_round_trip_with_any_frame_and_chunk_size() {
        let long = "v".repeat(1000);
        for (most_bytes, chunk_bytes) in [(FRAME_BYTES, 7), (100, 1), (100, 5000)] {
            let mut frames = SnapshotFrames::default();
            let mut sent = Vec::new();
            for value in ["short", &long, ""] {
                let request = RequestBuffer::from_slices([&b"SET"[..], b"k", value.as_bytes()]);
                push_effects(frames.entries(), std::iter::once(request.args()));
                for frame in frames.seal_within(0, most_bytes) {
                    sent.extend_from_slice(&frame);
                }
            }
            assert!(frames.seal(1).is_empty());
            let mut reader = SnapshotReader::default();
            let mut values = Vec::new();
            for chunk in sent.chunks(chunk_bytes) {
                let mut note = |entry: &Entry<'_>| {
                    let Entry::Effects(requests) = entry else {
                        return Err("another entry".to_owned());
                    };
                    requests.for_each(|args| values.push(args.at(2).to_vec()));
                    Ok(())
                };
                reader.take(chunk, &mut note).expect("what was sent");
            }
            assert!(reader.is_whole());
            assert_eq!(values, [&b"short"[..], long.as_bytes(), b""]);
        }
    }

    #[test]
    fn a_damaged_snapshot_is_reported() {
        let mut frames = SnapshotFrames::default();
        let request = RequestBuffer::from_slices([&b"SET"[..], b"k", b"v"]);
        push_effects(frames.entries(), std::iter::once(request.args()));
        let mut bytes = frames.seal(0).concat();
        *bytes.last_mut().expect("a frame") ^= 1;
        let mut reader = SnapshotReader::default();
        assert!(reader.take(&bytes, |_| Ok(())).is_err());
    }
}
