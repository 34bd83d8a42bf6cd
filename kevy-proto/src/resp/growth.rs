//! How buffers of requests and replies grow.

use bytes::BytesMut;

/// Buffer capacities below this size are rounded up to a power of two. That uses fewer allocator size classes, each of which keeps some
/// freed blocks resident.
const ROUNDED_BYTES: usize = 512 * 1024;

/// Like [`BytesMut::reserve`], but rounds small capacities up to a power of two, so that short-lived buffers reuse each other's blocks.
#[inline]
pub fn reserve_rounded(buffer: &mut BytesMut, additional: usize) {
    if additional > buffer.capacity() - buffer.len() {
        grow(buffer, additional);
    }
}

#[cold]
fn grow(buffer: &mut BytesMut, additional: usize) {
    if !buffer.try_reclaim(additional) {
        buffer.reserve(match buffer.len().saturating_add(additional) {
            wanted @ ..ROUNDED_BYTES => wanted.next_power_of_two() - buffer.len(),
            _ => additional,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_grows_to_powers_of_two_unless_it_is_large() {
        let mut buffer = BytesMut::new();
        for (additional, capacity) in [(700, 1024), (324, 1024), (1, 2048), (70_000, 131_072)] {
            reserve_rounded(&mut buffer, additional);
            buffer.resize(buffer.len() + additional, 0);
            assert_eq!(buffer.capacity(), capacity);
        }
        let mut buffer = BytesMut::new();
        reserve_rounded(&mut buffer, 600_000);
        assert_eq!(buffer.capacity(), 600_000);
    }
}
