//! Dense registers: six bits each, the lowest bits of a byte first.

#![expect(
    clippy::inline_always,
    reason = "only inlined code gets the wide vectors"
)]

use super::{HEAD_BYTES, Observation, REGISTERS};
use crate::raw::with_wide_vectors;
use alloc::{vec, vec::Vec};

/// Bits of a register.
const BITS: usize = 6;
/// The largest value.
const MAX: u8 = (1 << BITS) - 1;
/// Bytes of all registers.
pub(super) const BYTES: usize = REGISTERS * BITS / 8;

/// Raises a register to the observed count, and returns whether it changed. Does nothing if
/// `registers` is too short.
pub(super) fn raise(registers: &mut [u8], observation: Observation) -> bool {
    let bit = observation.index * BITS;
    let (byte, shift) = (bit / 8, bit % 8);
    let high = registers.get(byte + 1).copied().unwrap_or(0);
    let Some(low) = registers.get_mut(byte) else {
        return false;
    };
    let pair = u16::from_le_bytes([*low, high]);
    let held = (pair >> shift) as u8 & MAX;
    if held >= observation.count {
        return false;
    }
    let cleared = pair & !(u16::from(MAX) << shift);
    let [new_low, new_high] = (cleared | u16::from(observation.count & MAX) << shift).to_le_bytes();
    *low = new_low;
    if let Some(high) = registers.get_mut(byte + 1) {
        *high = new_high;
    }
    true
}

/// Merges the packed `registers` into `counts`, which has one byte per register, keeping the
/// maximum of each pair.
///
/// Each step is a loop without branches over a block, which the compiler turns into vector instructions.
pub(super) fn merge_into(counts: &mut [u8], registers: &[u8]) {
    with_wide_vectors(
        #[inline(always)]
        || merge_blocks(counts, registers),
    );
}

#[inline(always)]
fn merge_blocks(counts: &mut [u8], registers: &[u8]) {
    const WORDS: usize = 64;
    let blocks = registers.as_chunks::<{ WORDS * BITS }>().0;
    for (counts, block) in counts
        .as_chunks_mut::<{ WORDS * 8 }>()
        .0
        .iter_mut()
        .zip(blocks)
    {
        // Each word gets eight registers in its low six bytes.
        let mut words = [[0; 8]; WORDS];
        for (at, word) in words[..WORDS - 1].iter_mut().enumerate() {
            word.copy_from_slice(&block[at * BITS..][..8]);
        }
        words[WORDS - 1][..BITS].copy_from_slice(&block[(WORDS - 1) * BITS..]);
        for word in &mut words {
            *word = spread(u64::from_le_bytes(*word)).to_le_bytes();
        }
        for (count, held) in counts.iter_mut().zip(words.as_flattened()) {
            *count = (*count).max(*held);
        }
    }
}

/// Unpacks the eight registers in the low 48 bits into one byte each.
fn spread(packed: u64) -> u64 {
    let fours = (packed & 0x00ff_ffff) | (packed << 8 & 0x00ff_ffff_0000_0000);
    let twos = (fours & 0x0000_0fff_0000_0fff) | (fours << 4 & 0x0fff_0000_0fff_0000);
    (twos & 0x003f_003f_003f_003f) | (twos << 2 & 0x3f00_3f00_3f00_3f00)
}

/// Sets all `registers` to `counts`, none of which exceeds [`MAX`].
pub(super) fn pack(counts: &[u8], registers: &mut [u8]) {
    with_wide_vectors(
        #[inline(always)]
        || pack_blocks(counts, registers),
    );
}

#[inline(always)]
fn pack_blocks(counts: &[u8], registers: &mut [u8]) {
    const WORDS: usize = 64;
    let blocks = registers.as_chunks_mut::<{ WORDS * BITS }>().0;
    for (counts, block) in (counts.as_chunks::<{ WORDS * 8 }>().0.iter()).zip(blocks) {
        let mut words = [[0; 8]; WORDS];
        for (word, counts) in words.iter_mut().zip(counts.as_chunks::<8>().0) {
            let ones = u64::from_le_bytes(*counts);
            let twos = (ones & 0x003f_003f_003f_003f) | (ones >> 2 & 0x0fc0_0fc0_0fc0_0fc0);
            let fours = (twos & 0x0000_0fff_0000_0fff) | (twos >> 4 & 0x00ff_f000_00ff_f000);
            *word = ((fours & 0x00ff_ffff) | (fours >> 8 & 0xffff_ff00_0000)).to_le_bytes();
        }
        // Each word overwrites the two unused bytes of the previous one.
        for (at, word) in words[..WORDS - 1].iter().enumerate() {
            block[at * BITS..][..8].copy_from_slice(word);
        }
        block[(WORDS - 1) * BITS..].copy_from_slice(&words[WORDS - 1][..BITS]);
    }
}

/// Counts how many of all registers, with one byte each, hold each value.
///
/// A block has few different values, so a pass of vector comparisons for each is faster than an increment for each register.
pub(super) fn histogram(counts: &[u8]) -> [usize; MAX as usize + 1] {
    const LANES: usize = 64;
    debug_assert_eq!(counts.len(), REGISTERS);
    let mut histogram = [0; MAX as usize + 1];
    with_wide_vectors(
        #[inline(always)]
        || {
            for block in counts.as_chunks::<{ LANES * 32 }>().0 {
                let (mut least, mut most) = (MAX, 0);
                for count in block {
                    (least, most) = (least.min(*count), most.max(*count));
                }
                for value in least..=most.min(MAX) {
                    let mut sums = [0_u8; LANES];
                    for lanes in block.as_chunks::<LANES>().0 {
                        for (sum, count) in sums.iter_mut().zip(lanes) {
                            *sum = sum.wrapping_add(u8::from(*count == value));
                        }
                    }
                    let total = sums
                        .iter()
                        .fold(0_u16, |total, sum| total.wrapping_add((*sum).into()));
                    histogram[usize::from(value)] += usize::from(total);
                }
            }
        },
    );
    histogram
}

/// The union of many dense `HyperLogLog` values, which are not unpacked one by one.
///
/// A packed register can be compared in place if it does not cross a byte boundary. Three bytes
/// hold four registers. The outer two never cross a boundary, and the inner two do not once the
/// bytes are shifted by four bits.
#[derive(Debug)]
pub(crate) struct DenseUnion {
    outer: Vec<u8>,
    inner: Vec<u8>,
}

/// The bytes processed per step: a multiple of three and of every SIMD vector width.
const BLOCK: usize = 96;

const fn repeat(masks: [u8; 3]) -> [u8; BLOCK] {
    let (mut all, mut at) = ([0; BLOCK], 0);
    while at < BLOCK {
        all[at] = masks[at % 3];
        at += 1;
    }
    all
}

impl DenseUnion {
    pub(crate) fn new() -> Self {
        Self {
            outer: vec![0; BYTES],
            inner: vec![0; BYTES],
        }
    }

    /// Merges in a dense `HyperLogLog`. `bytes` includes its header.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        with_wide_vectors(
            #[inline(always)]
            || self.add_blocks(bytes),
        );
    }

    #[inline(always)]
    fn add_blocks(&mut self, bytes: &[u8]) {
        const OUTER: [u8; BLOCK] = repeat([MAX, 0, MAX << 2]);
        const LOW: [u8; BLOCK] = repeat([0, 0x0c, 0x0f]);
        const HIGH: [u8; BLOCK] = repeat([0, 0xf0, 0x30]);
        // Each byte is combined with its predecessor. The first byte's predecessor is in the
        // header, and is masked out.
        let [blocks, before] =
            [HEAD_BYTES, HEAD_BYTES - 1].map(|start| bytes[start..].as_chunks::<BLOCK>().0);
        let [outer, inner] =
            [&mut self.outer, &mut self.inner].map(|half| half.as_chunks_mut::<BLOCK>().0);
        for ((outer, inner), (block, before)) in
            outer.iter_mut().zip(inner).zip(blocks.iter().zip(before))
        {
            // Copying the blocks proves to the compiler that the writes below do not alias the
            // input.
            let (block, before) = (*block, *before);
            raise_block(outer, |at| block[at] & OUTER[at]);
            raise_block(inner, |at| {
                before[at] >> 4 & LOW[at] | block[at] << 4 & HIGH[at]
            });
        }
    }

    /// Merges the union into `counts`, which has one byte per register.
    pub(crate) fn merge_into(self, counts: &mut [u8]) {
        merge_into(counts, &self.into_packed());
    }

    pub(super) fn into_packed(mut self) -> Vec<u8> {
        self.outer
            .iter_mut()
            .zip(&self.inner)
            .for_each(|(byte, inner)| *byte |= inner >> 4);
        self.outer
            .iter_mut()
            .zip(&self.inner[1..])
            .for_each(|(byte, next)| *byte |= next << 4);
        self.outer
    }
}

#[inline(always)]
fn raise_block(block: &mut [u8; BLOCK], other: impl Fn(usize) -> u8) {
    for (at, byte) in block.iter_mut().enumerate() {
        *byte = (*byte).max(other(at));
    }
}

/// All registers.
pub(super) fn iter(registers: &[u8]) -> impl Iterator<Item = u8> {
    let (groups, _) = registers.as_chunks::<3>();
    groups.iter().flat_map(|&[a, b, c]| {
        [
            a & MAX,
            (a >> 6 | b << 2) & MAX,
            (b >> 4 | c << 4) & MAX,
            c >> 2,
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blockwise_merging_and_packing_match_per_register_updates() {
        let mut rng = kevy_proto::rng::Rng::from_seed(1);
        let [one, mut expected] = [(); 2].map(|()| [(); BYTES].map(|()| rng.next_u64() as u8));
        let mut counts = vec![0; REGISTERS];
        merge_into(&mut counts, &one);
        assert!(counts.iter().copied().eq(iter(&one)));
        merge_into(&mut counts, &expected);
        let (mut union, mut united) = (DenseUnion::new(), vec![0; REGISTERS]);
        for registers in [&one, &expected] {
            union.add(&[&[0xff; HEAD_BYTES][..], registers].concat());
        }
        union.merge_into(&mut united);
        assert_eq!(united, counts);
        for (index, count) in iter(&one).enumerate() {
            raise(&mut expected, Observation { index, count });
        }
        let mut packed = [0; BYTES];
        pack(&counts, &mut packed);
        assert_eq!(packed, expected);
    }
}
