//! Tagged fields, which make up an announcement and the frames of releases before 0.2.0.
//!
//! ```text
//! field      tag:u8  length:u16  bytes          little-endian
//! ```

use super::NodeId;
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

/// The sender of the frame at the start of `buffer`, if that is a frame of a release before 0.2.0.
pub fn sender_of_old_frame(buffer: &[u8]) -> Option<NodeId> {
    // Such a frame begins with its length, version 1 and its kind. Its first field has tag 1, and names the sender.
    let ([_, _, 0, 0, 1, _], mut fields @ [1, ..]) = buffer.split_first_chunk()? else {
        return None;
    };
    NodeId::from_bytes(take_field(&mut fields)?).ok()
}
