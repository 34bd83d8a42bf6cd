//! A connection that replays prepared batches, for a generator that shares its cores with the server.
//!
//! It only finds where the replies to a batch end. The caller asks the server whether any was an error.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use mio::net::TcpStream;

use super::Client;
use super::connection::{Tally, write_rest};
use crate::control::{Control, encode};
use crate::error::Error;
use crate::launch::Running;
use crate::reply::{Skipper, Token};

/// From this depth on a batch ends with a marker. In a shorter one the extra command would distort the cost of a request.
pub(crate) const DEEP_PIPELINE: usize = 128;
const MARKER: &[u8] = b"*2\r\n$4\r\nECHO\r\n$1\r\n~\r\n";
/// No workload has this byte in a reply, so the end of a batch is among the last bytes of a read.
const MARKER_BYTE: u8 = b'~';

/// The commands of one request: several for a transaction.
pub(crate) type Commands = Vec<Vec<String>>;

#[derive(Debug)]
pub(crate) struct PreparedBatch {
    bytes: Vec<u8>,
    requests: usize,
    commands: usize,
}

impl PreparedBatch {
    pub(crate) fn new(requests: usize, mut request: impl FnMut() -> Commands) -> Self {
        let (mut bytes, mut commands) = (Vec::new(), 0);
        for words in (0..requests).flat_map(|_| request()) {
            bytes.extend(encode(words.iter().map(String::as_bytes)));
            commands += 1;
        }
        if requests >= DEEP_PIPELINE {
            bytes.extend_from_slice(MARKER);
        }
        Self {
            bytes,
            requests,
            commands,
        }
    }

    /// A batch of one encoded command.
    pub(crate) fn single(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            requests: 1,
            commands: 1,
        }
    }

    fn end(&self) -> End {
        if self.requests >= DEEP_PIPELINE {
            End::Marker([0; 3])
        } else {
            End::Tokens(self.commands)
        }
    }
}

/// Fails if the server has sent any error reply.
pub(crate) fn check_errors(server: &Running) -> Result<(), Error> {
    let mut errors = Control::connect(server.addr)?.info("errorstats")?;
    // The answer to PINGs during the start.
    errors.remove("errorstat_LOADING");
    match errors.iter().min() {
        Some((name, count)) => Err(Error::Reply(format!(
            "the server counted error replies: {name} {count}"
        ))),
        None => Ok(()),
    }
}

/// How the last reply of a batch is recognised.
#[derive(Debug)]
enum End {
    /// By the last bytes received.
    Marker([u8; 3]),
    /// By the number of tokens still expected.
    Tokens(usize),
}

impl End {
    fn is_reached(&mut self, skipper: &mut Skipper, bytes: &[u8]) -> io::Result<bool> {
        match self {
            Self::Marker(tail) => {
                for byte in &bytes[bytes.len().saturating_sub(tail.len())..] {
                    *tail = [tail[1], tail[2], *byte];
                }
                Ok(*tail == [MARKER_BYTE, b'\r', b'\n'])
            }
            Self::Tokens(left) => {
                let fed = skipper.feed_tokens(bytes, |token| {
                    *left = left.saturating_sub(1);
                    if let Token::Array(length) = token {
                        *left = left.saturating_add(length);
                    }
                });
                fed.map_err(|broken| io::Error::new(ErrorKind::InvalidData, broken))?;
                Ok(*left == 0)
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Replay {
    stream: TcpStream,
    batches: Arc<[PreparedBatch]>,
    at: usize,
    sent_bytes: usize,
    end: End,
    skipper: Skipper,
}

impl Replay {
    /// Cycles through the batches, from the one after `at`. Without batches it discards what it receives.
    pub(crate) fn new(
        stream: std::net::TcpStream,
        batches: Arc<[PreparedBatch]>,
        at: usize,
    ) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream: TcpStream::from_std(stream),
            batches,
            at,
            sent_bytes: 0,
            end: End::Tokens(0),
            skipper: Skipper::default(),
        })
    }
}

impl Client for Replay {
    fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    fn begin(&mut self) -> io::Result<()> {
        if self.batches.is_empty() {
            return Ok(());
        }
        self.at = (self.at + 1) % self.batches.len();
        self.sent_bytes = 0;
        self.end = self.batches[self.at].end();
        self.send()
    }

    fn send(&mut self) -> io::Result<()> {
        let Some(batch) = self.batches.get(self.at) else {
            return Ok(());
        };
        write_rest(&mut self.stream, &batch.bytes, &mut self.sent_bytes)
    }

    fn take(&mut self, bytes: &[u8], tally: &mut Tally) -> io::Result<()> {
        if let Some(batch) = self.batches.get(self.at)
            && self.end.is_reached(&mut self.skipper, bytes)?
        {
            tally.replies += batch.requests as u64;
            self.begin()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_ends_with_its_last_byte_however_the_replies_are_split() {
        for (depth, marker) in [(2, ""), (DEEP_PIPELINE, "$1\r\n~\r\n")] {
            let batch = PreparedBatch::new(depth, || vec![vec!["A".into()], vec!["B".into()]]);
            assert_eq!(batch.bytes.ends_with(MARKER), !marker.is_empty());
            let replies = "+OK\r\n*2\r\n:1\r\n$1\r\nx\r\n".repeat(depth) + marker;
            for size in 1..10 {
                let (mut end, mut skipper) = (batch.end(), Skipper::default());
                let mut reads = replies.as_bytes().chunks(size);
                assert!(reads.any(|read| end.is_reached(&mut skipper, read).unwrap()));
                assert_eq!(reads.next(), None);
            }
        }
    }
}
