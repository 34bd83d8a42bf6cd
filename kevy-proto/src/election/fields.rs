//! Tagged fields, which make up an announcement.
//!
//! ```text
//! field      tag:u8  length:u16  bytes          little-endian
//! ```

use bytes::{Buf, BufMut, BytesMut};

pub(crate) fn field(out: &mut BytesMut, tag: u8, bytes: &[u8]) {
    out.put_u8(tag);
    out.put_u16_le(bytes.len() as u16);
    out.put_slice(bytes);
}

/// Takes the next field off `rest` and returns its value; none if it is truncated.
pub(crate) fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let _tag = rest.split_off_first()?;
    let length = rest.try_get_u16_le().ok()?;
    rest.split_off(..usize::from(length))
}
