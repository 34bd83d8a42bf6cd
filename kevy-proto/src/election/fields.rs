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

#[expect(deprecated, reason = "the old encoder writes the frames")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::PREAMBLE;
    use crate::election::{Envelope, Message, encode_frame};

    #[test]
    fn a_frame_of_an_old_release_names_its_sender() {
        let [from, to] = ["old", "new"].map(|name| NodeId::new(name).unwrap());
        let envelope = Envelope {
            from,
            to,
            table: 7,
            message: Message::Unknown,
        };
        let mut frame = BytesMut::new();
        encode_frame(&envelope, &mut frame);
        assert_eq!(sender_of_old_frame(&frame), Some(from));
        for other in [&frame[..10], &PREAMBLE, b"*1\r\n$4\r\nPING\r\n"] {
            assert_eq!(sender_of_old_frame(other), None);
        }
    }
}
