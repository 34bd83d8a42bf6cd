//! The frame around a snapshot: `$<length>` if the primary sends a file, `$EOF:<mark>` and the mark again if it streams.

use super::handshake::{first_line, quoted};
use super::{Progress, Work};
use bytes::{Buf, BytesMut};

const MARK_BYTES: usize = 40;
/// The largest snapshot chunk that is returned at a time.
const CHUNK_BYTES: usize = 32 * 1024;

#[derive(Debug)]
enum End {
    Length(u64),
    Mark([u8; MARK_BYTES]),
}

/// A snapshot that arrives.
#[derive(Debug)]
pub(super) struct Transfer {
    end: End,
    has_begun: bool,
    read_bytes: u64,
}

impl Transfer {
    /// Reads the header, if all of it is there.
    pub(super) fn begin(input: &mut BytesMut) -> Result<Option<Self>, String> {
        let Some(length) = first_line(input)? else {
            return Ok(None);
        };
        let line = input.split_to(length);
        let end = match line.trim_ascii_end() {
            [b'$', b'E', b'O', b'F', b':', mark @ ..] => mark.try_into().ok().map(End::Mark),
            [b'$', digits @ ..] => String::from_utf8_lossy(digits)
                .parse()
                .ok()
                .map(End::Length),
            _ => None,
        };
        let end =
            end.ok_or_else(|| format!("it sends {} in place of a snapshot", quoted(&line)))?;
        Ok(Some(Self {
            end,
            has_begun: false,
            read_bytes: 0,
        }))
    }

    pub(super) fn next(&mut self, input: &mut BytesMut) -> Option<Work> {
        if !std::mem::replace(&mut self.has_begun, true) {
            return Some(Work::SnapshotBegin);
        }
        let length = match &self.end {
            End::Length(all) if *all == self.read_bytes => return Some(Work::SnapshotEnd),
            End::Length(all) => (all - self.read_bytes).min(input.len().min(CHUNK_BYTES) as u64),
            End::Mark(mark) if input.starts_with(mark) => {
                input.advance(MARK_BYTES);
                return Some(Work::SnapshotEnd);
            }
            End::Mark(mark) => {
                // Bytes that could be the start of the EOF mark stay in the input until more arrive.
                before_mark(&input[..input.len().min(CHUNK_BYTES + MARK_BYTES)], mark) as u64
            }
        };
        self.read_bytes += length;
        (length > 0).then(|| Work::Chunk(input.split_to(length as usize).freeze()))
    }

    pub(super) fn progress(&self) -> Progress {
        Progress {
            read_bytes: self.read_bytes,
            total_bytes: match self.end {
                End::Length(all) => Some(all),
                End::Mark(_) => None,
            },
        }
    }
}

/// How many bytes are certain to precede the snapshot's EOF mark (Horspool's search).
fn before_mark(bytes: &[u8], mark: &[u8; MARK_BYTES]) -> usize {
    let mut shifts = [MARK_BYTES as u8; 256];
    for (at, byte) in mark[..MARK_BYTES - 1].iter().enumerate() {
        shifts[usize::from(*byte)] = (MARK_BYTES - 1 - at) as u8;
    }
    let mut start = 0;
    while let Some(window) = bytes.get(start..start + MARK_BYTES)
        && window != mark
    {
        start += usize::from(shifts[usize::from(window[MARK_BYTES - 1])]);
    }
    start
}
