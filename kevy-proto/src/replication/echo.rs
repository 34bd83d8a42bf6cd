//! A replica measures its staleness with its own clock: it sends a token, and the primary returns it with its last offset.

use super::push::{ECHO, push_frame};
use crate::number::parse_digits;
use crate::resp::{Args, encode_request};
use alloc::format;
use bytes::BytesMut;

/// The primary's answer to `REPLCONF ECHO token`. It also answers the handshake, with the token 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// The token of the latest request.
    pub token: u64,
    /// The primary's last offset. It is `None` while the sender has no lease, since another primary may then have later writes.
    pub last: Option<u64>,
}

impl Echo {
    /// Appends the request for an echo of `token`.
    pub fn encode_request(token: u64, out: &mut BytesMut) {
        let mut number = itoa::Buffer::new();
        let words: [&[u8]; 3] = [b"REPLCONF", b"ECHO", number.format(token).as_bytes()];
        encode_request(words, out);
    }

    /// The token, if `request` asks for an echo.
    pub fn token_of(request: Args<'_>) -> Option<u64> {
        let is = |at, name: &[u8]| request.at(at).eq_ignore_ascii_case(name);
        let token = request
            .get(2)
            .filter(|_| is(1, b"ECHO") && is(0, b"REPLCONF"));
        parse_digits(token?)
    }

    /// Appends the push, whose payload is the token and the offset, or `-` in place of the offset.
    pub fn encode(self, out: &mut BytesMut) {
        let text = match self.last {
            Some(last) => format!("{} {last}", self.token),
            None => format!("{} -", self.token),
        };
        push_frame(out, ECHO, text.len(), |out| {
            out.extend_from_slice(text.as_bytes());
        });
    }

    pub(super) fn parse(payload: &[u8]) -> Option<Self> {
        let mut words = payload.split(|byte| *byte == b' ');
        let token = parse_digits(words.next()?)?;
        let last = match words.next()? {
            b"-" => None,
            digits => Some(parse_digits(digits)?),
        };
        Some(Self { token, last })
    }
}
