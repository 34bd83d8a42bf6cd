//! Parses the command stream that follows the snapshot. A transaction is returned, and advances the offset, only once it is complete.

use super::handshake::quoted;
use bytes::{Buf, BytesMut};
use kevy_proto::resp::{Decoded, Decoder, Limits, RequestBuffer};

/// The longest request or transaction: all of it is in memory before it is applied.
pub const LONGEST_STEP_BYTES: u64 = 4 << 30;

/// A request or a transaction, which is applied atomically.
#[derive(Debug, Default)]
pub(super) struct Parsed {
    /// The requests to apply, without those that only control the link.
    pub(super) requests: Vec<RequestBuffer>,
    /// The number of bytes by which these requests advance the replication offset.
    pub(super) bytes: u64,
    pub(super) wants_ack: bool,
}

#[derive(Debug)]
pub(super) struct Stream {
    decoder: Decoder,
    step: Parsed,
    is_in_transaction: bool,
}

impl Default for Stream {
    fn default() -> Self {
        let limits = Limits {
            bulk_bytes: LONGEST_STEP_BYTES as usize,
            ..Limits::default()
        };
        Self {
            decoder: Decoder::with_limits(limits),
            step: Parsed::default(),
            is_in_transaction: false,
        }
    }
}

impl Stream {
    pub(super) fn next(&mut self, input: &mut BytesMut) -> Result<Option<Parsed>, String> {
        loop {
            let consumed = match input.first() {
                None => return Ok(None),
                Some(b'\n') => 1,
                Some(b'*') => match self.decoder.decode(input) {
                    Ok(Decoded::Request { consumed }) => self.take(input).map(|()| consumed)?,
                    Ok(Decoded::Nothing { consumed }) => consumed,
                    Ok(Decoded::Incomplete) => return self.bound(input.len()).map(|()| None),
                    Err(error) => return Err(format!("its stream is malformed: {error}")),
                },
                Some(byte) => {
                    return Err(format!("its stream is malformed at {}", quoted(&[*byte])));
                }
            };
            self.bound(consumed)?;
            input.advance(consumed);
            self.step.bytes += consumed as u64;
            // Free the buffer that a very large request has grown.
            if input.is_empty() && consumed > super::INPUT_BYTES {
                *input = BytesMut::new();
            }
            if !self.is_in_transaction {
                return Ok(Some(std::mem::take(&mut self.step)));
            }
        }
    }

    fn bound(&self, more_bytes: usize) -> Result<(), String> {
        if self.step.bytes + more_bytes as u64 > LONGEST_STEP_BYTES {
            return Err(format!(
                "it sends a request or transaction of more than {LONGEST_STEP_BYTES} bytes"
            ));
        }
        Ok(())
    }

    /// Handles the request that was just decoded.
    fn take(&mut self, input: &[u8]) -> Result<(), String> {
        let args = self.decoder.args(input);
        let is = |at, name: &[u8]| args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(name));
        if is(0, b"MULTI") || is(0, b"EXEC") {
            if self.is_in_transaction == is(0, b"MULTI") {
                return Err("its stream has EXEC without MULTI, or MULTI twice".into());
            }
            self.is_in_transaction = !self.is_in_transaction;
        } else if is(0, b"REPLCONF") {
            self.step.wants_ack |= is(1, b"GETACK");
        } else if !is(0, b"PING") {
            self.step.requests.push(RequestBuffer::from_args(args));
        }
        Ok(())
    }

    /// The bytes consumed so far of an incomplete transaction.
    pub(super) fn held_bytes(&self) -> u64 {
        self.step.bytes
    }
}
