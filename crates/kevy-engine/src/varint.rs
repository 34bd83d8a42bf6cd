//! Lengths in as few bytes as they need: seven bits to a byte, the lowest first, the top bit set where more follow (LEB128).

use alloc::vec::Vec;
use unsigned_varint::{decode, encode};

/// Bytes that `number` takes.
pub(crate) fn varint_len(number: usize) -> usize {
    let bits = usize::BITS - (number | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

/// Appends `number`.
#[inline]
pub(crate) fn push_varint(bytes: &mut Vec<u8>, number: usize) {
    if number < 0x80 {
        return bytes.push(number as u8);
    }
    bytes.extend_from_slice(encode::usize(number, &mut encode::usize_buffer()));
}

/// The maximum encoded size of a 64-bit number.
pub(crate) const MAX_VARINT_BYTES: usize = 10;

/// Encodes `number` into `buffer`, and returns the encoded bytes.
pub(crate) fn write_varint(buffer: &mut [u8; MAX_VARINT_BYTES], number: usize) -> &[u8] {
    encode::u64(number as u64, buffer)
}

/// The number at the start of `bytes` and how many bytes it takes; zeros if there is none.
#[inline]
pub(crate) fn read_varint(bytes: &[u8]) -> (usize, usize) {
    decode::usize(bytes).map_or((0, 0), |(number, rest)| (number, bytes.len() - rest.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip() {
        for number in [0, 1, 127, 128, 16_383, 16_384, usize::MAX >> 1, usize::MAX] {
            let mut bytes = Vec::new();
            push_varint(&mut bytes, number);
            assert_eq!(bytes.len(), varint_len(number));
            bytes.push(7);
            assert_eq!(read_varint(&bytes), (number, bytes.len() - 1));
        }
        assert_eq!(read_varint(&[]), (0, 0));
    }
}
