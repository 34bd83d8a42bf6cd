//! Log frames. A frame is the checksummed unit that one write appends, and is replayed entirely or not at all.

use super::segment::{u32_at, u64_at};

/// Length of a frame without its entries.
pub const FRAME_HEADER_BYTES: usize = 32;
/// The offset in the header at which the checksummed bytes begin.
const CHECKED_FROM: usize = 4;

/// A frame that was read back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Where in the log the frame begins.
    pub position: u64,
    /// The position up to which the log was durable when this frame was written.
    pub synced: u64,
    /// When the entries were logged, in Unix milliseconds. Before format 5 it is their logical time: see
    /// [`TransactionPart::epoch`](super::TransactionPart).
    pub epoch: u64,
    /// Its entries, encoded.
    pub entries: &'a [u8],
}

impl Frame<'_> {
    /// When the entries were logged. Despite its name, the field has nothing to do with the epochs of elections.
    pub fn time(&self) -> u64 {
        self.epoch
    }

    /// Length with the header, in bytes.
    pub fn len_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.entries.len()
    }
}

/// Why bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameFault {
    /// The bytes end before the frame does.
    #[error("the file ends within a frame")]
    Short,
    /// The position in the header differs from the frame's actual position, or the frame is empty.
    #[error("no frame starts at this offset")]
    Misplaced,
    /// The checksum is wrong.
    #[error("the checksum of a frame is wrong")]
    Checksum,
}

/// Whether an invalid frame is the result of a crash or of corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing from here on was fsynced. A crash left these bytes, and the log should be truncated.
    TornTail,
    /// The invalid bytes are corrupt: a later frame records that they had been synced.
    Damaged {
        /// Where that later frame begins.
        witness: u64,
    },
}

/// Builds the header to write before `entries` at `position` of the log. `synced` is the position up to which the log is known to
/// be durable, and `time` is when the entries were logged.
///
/// # Panics
/// If the entries are longer than 4 GiB. The length field would overflow and corrupt the log.
pub fn encode_frame(
    position: u64,
    synced: u64,
    time: u64,
    entries: &[u8],
) -> [u8; FRAME_HEADER_BYTES] {
    encode_frame_of(position, synced, time, &[entries])
}

/// As [`encode_frame`], for entries that lie in several buffers.
///
/// # Panics
/// If the entries are longer than 4 GiB.
#[inline]
pub fn encode_frame_of(
    position: u64,
    synced: u64,
    time: u64,
    parts: &[&[u8]],
) -> [u8; FRAME_HEADER_BYTES] {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    debug_assert!(length > 0, "a frame without entries says nothing");
    debug_assert!(synced <= position, "what is not written is not durable");
    assert!(
        u32::try_from(length).is_ok(),
        "a frame's length is told in 32 bits"
    );
    let mut header = [0; FRAME_HEADER_BYTES];
    header[4..8].copy_from_slice(&(length as u32).to_le_bytes());
    header[8..16].copy_from_slice(&position.to_le_bytes());
    header[16..24].copy_from_slice(&synced.to_le_bytes());
    header[24..32].copy_from_slice(&time.to_le_bytes());
    let sum = sum_of(&header, parts);
    header[..4].copy_from_slice(&sum.to_le_bytes());
    header
}

/// Reads the frame at the start of `bytes`, which is at `position` of the log.
///
/// # Errors
/// If there is no valid frame. An empty `bytes` is [`FrameFault::Short`]: the caller knows whether
/// the log may end there.
pub fn decode_frame(bytes: &[u8], position: u64) -> Result<Frame<'_>, FrameFault> {
    let header = bytes
        .first_chunk::<FRAME_HEADER_BYTES>()
        .ok_or(FrameFault::Short)?;
    let length = u32_at(header, 4) as usize;
    if u64_at(header, 8) != position || length == 0 {
        return Err(FrameFault::Misplaced);
    }
    let entries = bytes
        .get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + length)
        .ok_or(FrameFault::Short)?;
    if u32_at(header, 0) != sum_of(header, &[entries]) {
        return Err(FrameFault::Checksum);
    }
    Ok(Frame {
        position,
        synced: u64_at(header, 16),
        epoch: u64_at(header, 24),
        entries,
    })
}

/// The time of the frame at `position`, if `bytes` begin with its header. The checksum is not verified.
#[inline]
pub fn time_of_frame(bytes: &[u8], position: u64) -> Option<u64> {
    let header = bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
    (u64_at(header, 8) == position && u32_at(header, 4) > 0).then(|| u64_at(header, 24))
}

/// Classifies an invalid frame at `position` as a torn tail or as corruption. `bytes` is the rest of the segment from that position.
///
/// A crash may leave any mixture of old and new bytes in the unsynced range, including intact frames after torn ones. Corruption is proven
/// only by a later frame whose `synced` lies beyond the invalid frame's position.
pub fn judge_fault(bytes: &[u8], position: u64) -> Verdict {
    // Try every later byte offset as the start of a frame. A frame header contains its own log position, so that cheap check
    // rules out nearly all offsets before the checksum is computed.
    let starts = 1..bytes.len().saturating_sub(FRAME_HEADER_BYTES);
    let witness = starts
        .filter(|start| u64_at(bytes, start + 8) == position + *start as u64)
        .find_map(|start| {
            let frame = decode_frame(&bytes[start..], position + start as u64).ok()?;
            (frame.synced > position).then_some(frame.position)
        });
    witness.map_or(Verdict::TornTail, |witness| Verdict::Damaged { witness })
}

/// Whether `bytes`, which follow the last frame of the last segment, are only the zeros that a server writes ahead of its frames.
pub fn is_preallocated(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Verifies consecutive frames from chunks of any size, without buffering them.
#[derive(Debug)]
pub struct FrameCheck {
    /// The log position of the current frame. `taken` counts the bytes of it that were consumed.
    position: u64,
    taken: u64,
    header: [u8; FRAME_HEADER_BYTES],
    digest: crc_fast::Digest,
}

impl FrameCheck {
    /// The first frame is at `position` of the log.
    pub fn new(position: u64) -> Self {
        Self {
            position,
            taken: 0,
            header: [0; FRAME_HEADER_BYTES],
            digest: crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi),
        }
    }

    /// Where the last whole frame ends.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Verifies the next chunk of the log.
    ///
    /// # Errors
    /// If the frame at [`FrameCheck::position`] is invalid.
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), FrameFault> {
        while !bytes.is_empty() {
            let taken = usize::try_from(self.taken).unwrap_or(usize::MAX);
            if taken < FRAME_HEADER_BYTES {
                let (part, rest) = bytes.split_at(bytes.len().min(FRAME_HEADER_BYTES - taken));
                self.header[taken..taken + part.len()].copy_from_slice(part);
                (self.taken, bytes) = (self.taken + part.len() as u64, rest);
                continue;
            }
            let length = FRAME_HEADER_BYTES as u64 + u64::from(u32_at(&self.header, 4));
            if taken == FRAME_HEADER_BYTES {
                if u64_at(&self.header, 8) != self.position || length == self.taken {
                    return Err(FrameFault::Misplaced);
                }
                self.digest.reset();
                self.digest.update(&self.header[CHECKED_FROM..]);
            }
            let (part, rest) = bytes.split_at(bytes.len().min((length - self.taken) as usize));
            self.digest.update(part);
            (self.taken, bytes) = (self.taken + part.len() as u64, rest);
            if self.taken == length {
                if self.digest.finalize() as u32 != u32_at(&self.header, 0) {
                    return Err(FrameFault::Checksum);
                }
                (self.position, self.taken) = (self.position + length, 0);
            }
        }
        Ok(())
    }

    /// Finishes the check at the end of the input.
    ///
    /// # Errors
    /// If the input ends within a frame.
    pub fn end(&self) -> Result<(), FrameFault> {
        if self.taken == 0 {
            Ok(())
        } else {
            Err(FrameFault::Short)
        }
    }
}

fn sum_of(header: &[u8; FRAME_HEADER_BYTES], parts: &[&[u8]]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(&header[CHECKED_FROM..]);
    for part in parts {
        digest.update(part);
    }
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn frames_are_verified_in_pieces_of_any_size() {
        let (first, second) = (
            encode_frame(7, 0, 1, b"one"),
            encode_frame(42, 7, 1, b"second"),
        );
        let bytes = [&first[..], b"one", &second, b"second"].concat();
        let verify = |bytes: &[u8], size| {
            let mut check = FrameCheck::new(7);
            bytes.chunks(size).try_for_each(|piece| check.push(piece))?;
            check.end().map(|()| check.position())
        };
        for size in 1..=bytes.len() {
            assert_eq!(verify(&bytes, size), Ok(80));
            let mut changed = bytes.clone();
            changed[size - 1] ^= 1;
            assert!(verify(&changed, size).is_err(), "byte {size}");
        }
    }

    /// Builds three frames starting at position 100. The last two record that the first was synced.
    fn log() -> Vec<u8> {
        let mut log = Vec::new();
        for (entries, synced) in [(&b"first"[..], 0), (b"second one", 137), (b"third", 137)] {
            let position = 100 + log.len() as u64;
            log.extend_from_slice(&encode_frame(position, synced, 7, entries));
            log.extend_from_slice(entries);
        }
        log
    }

    #[test]
    fn consecutive_frames_round_trip() {
        let log = log();
        let mut at = 0;
        let mut seen = Vec::new();
        while at < log.len() {
            let frame = decode_frame(&log[at..], 100 + at as u64).expect("it is whole");
            seen.push((frame.synced, frame.entries));
            at += frame.len_bytes();
        }
        assert_eq!(
            seen,
            [(0, &b"first"[..]), (137, b"second one"), (137, b"third")]
        );
    }

    #[test]
    fn a_misplaced_or_truncated_frame_is_rejected() {
        let log = log();
        assert_eq!(decode_frame(&log, 101), Err(FrameFault::Misplaced));
        for length in 0..37 {
            let fault = decode_frame(&log[..length], 100);
            assert_eq!(fault, Err(FrameFault::Short), "{length} bytes");
        }
        assert_eq!(decode_frame(&[0; 100], 0), Err(FrameFault::Misplaced));
    }

    #[test]
    fn every_flipped_bit_in_a_log_frame_is_detected() {
        let log = log();
        for bit in 0..37 * 8 {
            let mut damaged = log.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_frame(&damaged, 100).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn corruption_of_synced_bytes_is_distinguished_from_a_torn_tail() {
        let log = log();
        let second = 37;
        for bit in 0..second * 8 {
            let mut damaged = log.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let witness = 100 + second as u64;
            assert_eq!(judge_fault(&damaged, 100), Verdict::Damaged { witness });
        }
        for bit in second * 8..log.len() * 8 {
            let mut torn = log.clone();
            torn[bit / 8] ^= 1 << (bit % 8);
            let at = if bit < (second + 42) * 8 {
                second
            } else {
                second + 42
            };
            let verdict = judge_fault(&torn[at..], 100 + at as u64);
            assert_eq!(verdict, Verdict::TornTail, "bit {bit}");
        }
        assert_eq!(judge_fault(&[0; 4096], 100), Verdict::TornTail);
        assert_eq!(judge_fault(&[], 100), Verdict::TornTail);
    }
}
