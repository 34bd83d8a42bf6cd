//! Replicates over the client port of a kevy primary that has no replication ports.
//!
//! The replica opens its connection with `REPLCONF STREAM 0`. The primary answers `+OK` and gives the connection to its shard 0,
//! and the usual handshake follows. The replica sends nothing in between, so no bytes have to move with the connection.

use super::Replication;
use super::upstream::Upstream;
use bytes::{Bytes, BytesMut};
use kevy_proto::resp::encode_request;

const ACCEPTED: &[u8] = b"+OK\r\n";

/// The part of the answer to `REPLCONF STREAM` that a connection still waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Preamble(&'static [u8]);

impl Preamble {
    /// Returns the request for the stream.
    pub(super) fn begin() -> (Self, Bytes) {
        let mut request = BytesMut::new();
        encode_request([&b"REPLCONF"[..], b"STREAM", b"0"], &mut request);
        (Self(ACCEPTED), request.freeze())
    }

    pub(super) fn is_over(self) -> bool {
        self.0.is_empty()
    }

    /// Strips the expected `+OK` from `bytes`, and returns the rest. An error reply is not stripped, and the
    /// replica's state machine treats it as a refusal of its handshake.
    pub(super) fn strip<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let count = self.0.len().min(bytes.len());
        if bytes[..count] != self.0[..count] {
            *self = Self::default();
            return bytes;
        }
        self.0 = &self.0[count..];
        &bytes[count..]
    }
}

impl Replication {
    /// On shard 0: the replication address of the kevy whose client address is `server`. A `port_base` of 0 selects the client port.
    pub(super) fn upstream_of(&self, server: Upstream, port_base: u16) -> Upstream {
        let is_client_port = port_base == 0;
        *self.shared.client_port.lock() = is_client_port.then(|| server.clone());
        Upstream {
            port_base: if is_client_port {
                server.port_base
            } else {
                port_base
            },
            ..server
        }
    }

    /// Whether the last call of [`Replication::upstream_of`] found that `upstream` replicates over its client port.
    pub(super) fn is_client_port(&self, upstream: &Upstream) -> bool {
        self.shared.client_port.lock().as_ref() == Some(upstream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leading_ok_reply_is_stripped_however_the_input_is_split() {
        let input = b"+OK\r\n+ACK";
        for at in 0..=input.len() {
            let (mut preamble, _) = Preamble::begin();
            let first = preamble.strip(&input[..at]);
            assert_eq!(preamble.is_over(), at >= ACCEPTED.len());
            assert_eq!([first, preamble.strip(&input[at..])].concat(), b"+ACK");
        }
    }

    #[test]
    fn an_error_reply_to_replconf_stream_is_not_stripped_from_the_input() {
        let (mut preamble, _) = Preamble::begin();
        assert_eq!(preamble.strip(b"-LOADING\r\n"), b"-LOADING\r\n");
    }
}
