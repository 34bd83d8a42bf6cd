//! A cut is a point in each of a primary's streams, such that the entries before them form a consistent state.

use crate::replication::push::{CUT, ORDERED, push_frame};
use bytes::{BufMut, BytesMut};

/// A range of cuts (numbered points at which all shards' streams are consistent) that all fall at the same offset of one shard's stream.
/// Cut numbers increase within a branch of the history, and are the same in all streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CutRange {
    /// The sequence number of the first cross-shard consistency point (cut) in the range.
    pub first: u64,
    /// The number of the last cut, which is at least `first`.
    pub last: u64,
    /// The offset of the last entry before these cuts.
    pub offset: u64,
}

impl CutRange {
    /// Marks the single cross-shard consistency point (cut) `number`, directly after the entry at `offset`.
    pub fn new(number: u64, offset: u64) -> Self {
        Self {
            first: number,
            last: number,
            offset,
        }
    }

    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let [first, last, offset] = payload.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        (first <= last).then_some(Self {
            first,
            last,
            offset,
        })
    }

    /// Appends the range as a push message of the replication stream.
    pub fn encode(self, out: &mut BytesMut) {
        let numbers = [self.first, self.last, self.offset];
        push_frame(out, CUT, size_of_val(&numbers), |out| {
            for number in numbers {
                out.put_u64_le(number);
            }
        });
    }
}

/// Appends the push message that tells the replica to expect markers of cross-shard consistency points (cuts) on this connection.
pub fn push_ordered(out: &mut BytesMut) {
    push_frame(out, ORDERED, 1, |out| out.put_u8(b'1'));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::{Push, StreamLimits, decode_push};

    fn parse(bytes: BytesMut) -> Option<Push> {
        let bytes = bytes.freeze();
        let ([kind, payload], _) = decode_push(&bytes, &StreamLimits::default()).ok()??;
        Push::parse(&bytes[kind], bytes.slice(payload)).ok()
    }

    /// A consistency point (cut) is a numbered marker in every shard's replication stream at which the shards are consistent.
    #[test]
    fn a_range_of_consistency_points_round_trips_unless_last_is_below_first() {
        let mut out = BytesMut::new();
        push_ordered(&mut out);
        assert_eq!(parse(out.split()), Some(Push::Ordered));
        for last in [6, 7, 9] {
            let cut = CutRange {
                last,
                ..CutRange::new(7, 300)
            };
            cut.encode(&mut out);
            assert_eq!(parse(out.split()), (last >= 7).then_some(Push::Cut(cut)));
        }
    }
}
