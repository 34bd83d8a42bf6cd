//! The payload of the `publish` message, which forwards pub/sub messages to replicas, in little-endian numbers:
//!
//! ```text
//! u16 streams, u64 offset for each    what a replica must show before it delivers the messages
//! u8 sharded, u32 channel length, u32 message length, channel, message    for each message
//! ```

use super::MAX_ENTRY_BYTES;
use super::push::{PUBLISH, push_frame};
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The size of a message's header: the `sharded` flag and two lengths.
const HEADER_BYTES: usize = 9;

/// A message that was published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published<'a> {
    /// The channel.
    pub channel: &'a [u8],
    /// The payload.
    pub message: &'a [u8],
    /// Whether the message was published with `SPUBLISH`.
    pub sharded: bool,
}

/// Pub/sub messages in publication order, with the replication offsets of the writes that preceded them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publications {
    after: Vec<u64>,
    messages: Bytes,
}

impl Published<'_> {
    /// The encoded length of the message in a push.
    pub fn len_bytes(&self) -> usize {
        HEADER_BYTES + self.channel.len() + self.message.len()
    }
}

impl Publications {
    pub(super) fn parse(mut payload: Bytes) -> Option<Self> {
        let streams = payload.try_get_u16_le().ok()?;
        let after = (0..streams).map(|_| payload.try_get_u64_le().ok());
        let after = after.collect::<Option<_>>()?;
        let mut rest = &payload[..];
        while !rest.is_empty() {
            take_message(&mut rest)?;
        }
        let messages = payload;
        Some(Self { after, messages })
    }

    /// For each shard's replication stream, the offset that the replica must apply before it delivers these messages.
    pub fn after(&self) -> &[u64] {
        &self.after
    }

    /// The messages.
    pub fn iter(&self) -> impl Iterator<Item = Published<'_>> {
        let mut rest = &self.messages[..];
        core::iter::from_fn(move || take_message(&mut rest))
    }

    /// The estimated memory usage, in bytes.
    pub fn len_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(self.after()) + self.messages.len()
    }
}

fn take_message<'a>(rest: &mut &'a [u8]) -> Option<Published<'a>> {
    let sharded = rest.try_get_u8().ok()? != 0;
    let channel = rest.try_get_u32_le().ok()? as usize;
    let message = rest.try_get_u32_le().ok()? as usize;
    Some(Published {
        channel: rest.split_off(..channel)?,
        message: rest.split_off(..message)?,
        sharded,
    })
}

/// Appends a push of `messages`, to be delivered `after` these offsets. Returns false, and appends nothing, if it would be larger
/// than [`MAX_ENTRY_BYTES`].
pub fn push_publications(out: &mut BytesMut, after: &[u64], messages: &[Published<'_>]) -> bool {
    let length = 2 + size_of_val(after) + messages.iter().map(Published::len_bytes).sum::<usize>();
    if length > MAX_ENTRY_BYTES {
        return false;
    }
    push_frame(out, PUBLISH, length, |out| {
        out.put_u16_le(after.len() as u16);
        after.iter().for_each(|offset| out.put_u64_le(*offset));
        for published in messages {
            out.put_u8(published.sharded.into());
            out.put_u32_le(published.channel.len() as u32);
            out.put_u32_le(published.message.len() as u32);
            out.put_slice(published.channel);
            out.put_slice(published.message);
        }
    });
    true
}

#[cfg(test)]
mod tests {
    use super::super::{Push, StreamFault, StreamLimits, decode_push};
    use super::*;

    const MESSAGES: [Published<'_>; 2] = [
        Published {
            channel: b"news",
            message: b"a\r\nb",
            sharded: false,
        },
        Published {
            channel: b"",
            message: b"",
            sharded: true,
        },
    ];

    #[test]
    fn messages_are_decoded_once_their_last_byte_has_arrived() {
        let (mut out, limits) = (BytesMut::new(), StreamLimits::default());
        assert!(push_publications(&mut out, &[7, 0], &MESSAGES));
        let out = out.freeze();
        for length in 0..out.len() {
            assert_eq!(decode_push(&out[..length], &limits), Ok(None));
        }
        let ([kind, payload], length) = decode_push(&out, &limits).expect("sound").expect("whole");
        assert_eq!(length, out.len());
        let Ok(Push::Publications(read)) = Push::parse(&out[kind], out.slice(payload)) else {
            panic!("{out:?}");
        };
        assert_eq!(read.after(), [7, 0]);
        assert_eq!(read.iter().collect::<Vec<_>>(), MESSAGES);
    }

    #[test]
    fn a_payload_shorter_than_its_declared_lengths_is_rejected() {
        for payload in [
            &b"\x01"[..],
            b"\xff\xff12345678",
            b"\0\0\0\xff\xff\xff\xff\0\0\0\0x",
        ] {
            let payload = Bytes::from_static(payload);
            assert_eq!(Push::parse(b"later", payload.clone()), Ok(Push::Unknown));
            assert_eq!(Push::parse(b"publish", payload), Err(StreamFault::Envelope));
        }
    }
}
