//! The 16384 hash slots of the keyspace, as Redis Cluster defines them.
//!
//! `slot = CRC16/XMODEM(hash part of the key) mod 16384`. A shard owns a contiguous range of slots; ranges differ in
//! size by at most one.

use crate::ids::ShardId;
use core::ops::RangeInclusive;
use memchr::memchr;

/// How many slots there are (Redis Cluster specification).
pub const SLOTS: u16 = 16384;
/// Two machine words cover a key of this length.
const SHORT_KEY_BYTES: usize = 16;

/// The slot of `key`: of its hash tag if it has one, else of all its bytes.
pub fn slot_of(key: &[u8]) -> u16 {
    crc(hash_part(key)) % SLOTS
}

/// `TABLES[n][byte]` is the CRC of `byte` followed by `n` zeros.
static TABLES: [[u16; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = ((byte as u16) << 8, 0);
        while bit < 64 {
            crc = (crc << 1) ^ ((crc >> 15) * 0x1021);
            tables[bit / 8][byte] = crc;
            bit += 1;
        }
        byte += 1;
    }
    tables
};

/// CRC16/XMODEM. It uses slicing-by-8, because it runs for every key of every command.
fn crc(bytes: &[u8]) -> u16 {
    let (chunks, rest) = bytes.as_chunks::<8>();
    let crc = chunks.iter().fold(0, |crc, chunk| {
        let mixed = u64::from_be_bytes(*chunk) ^ (u64::from(crc) << 48);
        let lookups = TABLES.iter().zip(mixed.to_le_bytes());
        lookups.fold(0, |sum, (table, byte)| sum ^ table[usize::from(byte)])
    });
    // The table lookups for the remaining bytes are independent too, so the CPU can overlap them.
    let (mut sum, mut carry) = (0, crc);
    for (byte, table) in rest.iter().zip(TABLES[..rest.len()].iter().rev()) {
        sum ^= table[usize::from((carry >> 8) as u8 ^ byte)];
        carry <<= 8;
    }
    sum ^ carry
}

/// False if `key` has no `{`. For a short key this is much quicker than a search.
fn may_have_tag(key: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 255;
    let has_brace = |word: u64| {
        // The XOR turns each `{` into a zero byte, which the usual SWAR test then detects.
        let zero_at_brace = word ^ (ONES * u64::from(b'{'));
        zero_at_brace.wrapping_sub(ONES) & !zero_at_brace & (ONES << 7) != 0
    };
    if let (Some(first), Some(last)) = (key.first_chunk::<8>(), key.last_chunk()) {
        key.len() > SHORT_KEY_BYTES
            || has_brace(u64::from_le_bytes(*first))
            || has_brace(u64::from_le_bytes(*last))
    } else if let (Some(first), Some(last)) = (key.first_chunk::<4>(), key.last_chunk()) {
        has_brace(
            u64::from(u32::from_le_bytes(*first)) << 32 | u64::from(u32::from_le_bytes(*last)),
        )
    } else {
        key.contains(&b'{')
    }
}

/// The part of `key` that decides its slot: what stands between the first `{` and the next `}`, if that is not empty;
/// else the whole key.
pub fn hash_part(key: &[u8]) -> &[u8] {
    if !may_have_tag(key) {
        return key;
    }
    // A call of `memchr` costs as much as a loop over a short key, or over a usual tag.
    let find = |brace: u8, bytes: &[u8]| bytes.iter().position(|byte| *byte == brace);
    let open = match key.len() {
        ..=SHORT_KEY_BYTES => find(b'{', key),
        _ => memchr(b'{', key),
    };
    let Some(open) = open else {
        return key;
    };
    let rest = &key[open + 1..];
    match find(b'}', rest) {
        Some(length) if length > 0 => &rest[..length],
        Some(_) | None => key,
    }
}

/// Assigns slots to shards: shard `i` of `n` owns the `i`-th contiguous range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMap {
    /// Invariant: `1..=SLOTS`.
    shards: u16,
}

impl SlotMap {
    /// A map for `shards` shards; numbers outside `1..=16384` are clamped.
    pub fn new(shards: u16) -> Self {
        Self {
            shards: shards.clamp(1, SLOTS),
        }
    }

    /// How many shards share the slots.
    pub fn shards(self) -> u16 {
        self.shards
    }

    /// The shard that owns `slot`.
    pub fn owner(self, slot: u16) -> ShardId {
        // The inverse of `first`: the largest i with i * SLOTS / n <= slot.
        let n = u32::from(self.shards);
        ShardId((u32::from(slot % SLOTS) * n / u32::from(SLOTS)) as u16)
    }

    /// The shard that owns `key`.
    pub fn owner_of_key(self, key: &[u8]) -> ShardId {
        if self.shards == 1 {
            ShardId(0)
        } else {
            self.owner(slot_of(key))
        }
    }

    /// The slots that `shard` owns.
    pub fn range(self, shard: ShardId) -> RangeInclusive<u16> {
        self.first(shard.0)..=self.first(shard.0 + 1) - 1
    }

    /// The first slot of shard `index`: `ceil(index * SLOTS / n)`, so that N = 4 gives 0, 4096, 8192, 12288.
    fn first(self, index: u16) -> u16 {
        (u32::from(index) * u32::from(SLOTS)).div_ceil(u32::from(self.shards)) as u16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_tag_is_found_anywhere_in_a_key_of_any_length() {
        for length in 3..40 {
            for at in 0..length - 2 {
                let mut key = [b'x'; 40];
                key[at..at + 3].copy_from_slice(b"{t}");
                assert_eq!(hash_part(&key[..length]), b"t");
            }
        }
    }

    #[test]
    fn the_table_driven_crc_matches_crc16_xmodem_at_every_length() {
        let bytes: [u8; 300] = core::array::from_fn(|at| (at * 167 + 13) as u8);
        for start in 0..=bytes.len() {
            let expected = crc16::State::<crc16::XMODEM>::calculate(&bytes[start..]);
            assert_eq!(crc(&bytes[start..]), expected);
        }
    }

    #[test]
    fn slots_are_those_of_the_redis_cluster_specification() {
        assert_eq!(slot_of(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(
            slot_of(b"{user1000}.following"),
            slot_of(b"{user1000}.followers")
        );
        assert_eq!(hash_part(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_part(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_part(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_part(b"foo{bar"), b"foo{bar");
    }

    #[test]
    fn four_shards_own_a_quarter_of_the_slots_each() {
        let map = SlotMap::new(4);
        assert_eq!(map.range(ShardId(0)), 0..=4095);
        assert_eq!(map.range(ShardId(3)), 12288..=16383);
    }

    #[test]
    fn every_slot_has_one_owner_and_ranges_differ_by_at_most_one() {
        for shards in [1, 2, 3, 4, 5, 7, 10, 16, 100, 1000, 16384] {
            let map = SlotMap::new(shards);
            let mut sizes = (u16::MAX, 0);
            let mut next = 0_u32;
            for shard in 0..shards {
                let range = map.range(ShardId(shard));
                assert_eq!(u32::from(*range.start()), next);
                let size = range.end() - range.start() + 1;
                sizes = (sizes.0.min(size), sizes.1.max(size));
                for slot in [*range.start(), *range.end()] {
                    assert_eq!(map.owner(slot), ShardId(shard));
                }
                next += u32::from(size);
            }
            assert_eq!(next, u32::from(SLOTS));
            assert!(sizes.1 - sizes.0 <= 1);
        }
    }
}
