//! One connection of the generator: send a batch, check its replies, send the next.
//!
//! Readiness is edge-triggered. A read that does not fill the buffer has emptied the socket
//! (epoll(7)), so a turn of a connection is one read and one write.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Instant;

use hdrhistogram::Histogram;
use mio::net::TcpStream;

use super::batch::{Batch, Kind};
use crate::reply::{Malformed, Skipper, Token};

/// Latencies are kept up to this, in nanoseconds: longer ones count as this.
const MAX_LATENCY_NS: u64 = 60_000_000_000;
/// Significant decimal digits kept of a latency.
const LATENCY_DIGITS: u8 = 3;

/// Replies that were not what they had to be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// How many.
    pub count: u64,
    /// What the first one was.
    pub first: Option<String>,
}

impl Faults {
    /// Counts one; `text` is only made for the first.
    pub fn add(&mut self, text: impl FnOnce() -> String) {
        self.count += 1;
        if self.first.is_none() {
            self.first = Some(text());
        }
    }

    /// Adds another count.
    pub fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.first = self.first.take().or(other.first);
    }
}

/// What a generator thread has seen.
#[derive(Clone, Debug)]
pub struct Tally {
    /// From sending a batch to its last reply, once per request, in nanoseconds.
    pub latency_ns: Histogram<u64>,
    /// Replies received since the last [`Self::take_replies`], right or wrong.
    pub(super) replies: u64,
    /// Replies that were wrong, from the first connection on: never forgotten.
    pub faults: Faults,
}

impl Tally {
    /// Nothing seen yet.
    ///
    /// # Errors
    /// Never with the constants above; the histogram's own check is passed on.
    pub fn new() -> io::Result<Self> {
        let latency_ns = Histogram::new_with_bounds(1, MAX_LATENCY_NS, LATENCY_DIGITS)
            .map_err(io::Error::other)?;
        Ok(Self {
            latency_ns,
            replies: 0,
            faults: Faults::default(),
        })
    }

    /// Forgets the latencies of the warm-up, but not its faults.
    pub fn begin_window(&mut self) {
        self.latency_ns.reset();
    }

    /// Replies since this was last asked.
    pub fn take_replies(&mut self) -> u64 {
        std::mem::take(&mut self.replies)
    }
}

/// A connection as a generator thread drives it. An error means that it broke or stopped speaking the protocol.
pub(crate) trait Client: Send + 'static {
    fn stream(&mut self) -> &mut TcpStream;

    /// Begins a new batch and sends what the socket takes.
    fn begin(&mut self) -> io::Result<()>;

    /// Sends what is left of the batch, as far as the socket takes it.
    fn send(&mut self) -> io::Result<()>;

    /// Handles received bytes; a batch that ends begins the next.
    fn take(&mut self, bytes: &[u8], tally: &mut Tally) -> io::Result<()>;

    /// Reads until the socket is empty.
    fn receive(&mut self, buffer: &mut [u8], tally: &mut Tally) -> io::Result<()> {
        loop {
            let count = match self.stream().read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.take(&buffer[..count], tally)?;
            if count < buffer.len() {
                return Ok(());
            }
        }
    }
}

/// Writes from `sent_bytes` on, as far as the socket takes it.
pub(super) fn write_rest(
    stream: &mut TcpStream,
    bytes: &[u8],
    sent_bytes: &mut usize,
) -> io::Result<()> {
    while *sent_bytes < bytes.len() {
        match stream.write(&bytes[*sent_bytes..]) {
            Ok(count) => *sent_bytes += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// One connection and where it stands.
#[derive(Debug)]
pub(super) struct Connection {
    stream: TcpStream,
    batch: Batch,
    skipper: Skipper,
    value_bytes: usize,
    sent_bytes: usize,
    answered: usize,
    begun: Instant,
}

impl Connection {
    /// Takes over a connected, non-blocking stream.
    pub(super) fn new(stream: TcpStream, batch: Batch, value_bytes: usize) -> Self {
        Self {
            stream,
            batch,
            skipper: Skipper::default(),
            value_bytes,
            sent_bytes: 0,
            answered: 0,
            begun: Instant::now(),
        }
    }
}

impl Client for Connection {
    fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    fn begin(&mut self) -> io::Result<()> {
        self.batch.renew();
        self.sent_bytes = 0;
        self.answered = 0;
        self.begun = Instant::now();
        self.send()
    }

    fn send(&mut self) -> io::Result<()> {
        write_rest(&mut self.stream, self.batch.bytes(), &mut self.sent_bytes)
    }

    fn take(&mut self, bytes: &[u8], tally: &mut Tally) -> io::Result<()> {
        let kinds = self.batch.kinds();
        let before = self.answered;
        let answered = check(
            &mut self.skipper,
            bytes,
            &kinds[before..],
            self.value_bytes,
            &mut tally.faults,
        )
        .map_err(|broken| io::Error::new(ErrorKind::InvalidData, broken))?;
        self.answered += answered;
        let requests = self.batch.requests_in(self.answered);
        tally.replies += requests - self.batch.requests_in(before);
        if self.answered < self.batch.kinds().len() {
            return Ok(());
        }
        let latency_ns = self.begun.elapsed().as_nanos() as u64;
        tally.latency_ns.saturating_record_n(latency_ns, requests);
        self.begin()
    }
}

/// Feeds the bytes and checks each token against the request it answers; how many there were.
fn check(
    skipper: &mut Skipper,
    bytes: &[u8],
    kinds: &[Kind],
    value_bytes: usize,
    faults: &mut Faults,
) -> Result<usize, Malformed> {
    let mut answered = 0;
    let mut broken = None;
    skipper.feed_tokens(bytes, |token| {
        match (kinds.get(answered), token) {
            _ if broken.is_some() => {}
            (None, _) => broken = Some("more replies than requests".into()),
            // What follows could no longer be matched to its requests.
            (Some(kind), _) if !kind.has_shape_of(token) => {
                broken = Some(format!("{kind:?} answered {token}"));
            }
            (Some(kind), Token::Scalar(reply)) if !kind.accepts(reply, value_bytes) => {
                faults.add(|| format!("{kind:?} answered {reply}"));
            }
            _ => {}
        }
        answered += 1;
    })?;
    broken.map_or(Ok(answered), |why| Err(Malformed(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(bytes: &[u8], kinds: &[Kind]) -> (Result<usize, Malformed>, Faults) {
        let mut faults = Faults::default();
        let outcome = check(&mut Skipper::default(), bytes, kinds, 2, &mut faults);
        (outcome, faults)
    }

    #[test]
    fn right_replies_are_counted() {
        let (outcome, faults) = checked(b"+OK\r\n$2\r\nxx\r\n", &[Kind::Set, Kind::Get]);
        assert_eq!(outcome, Ok(2));
        assert_eq!(faults, Faults::default());
    }

    #[test]
    fn wrong_replies_are_faults_and_the_first_is_told() {
        let (outcome, faults) = checked(b"-ERR a\r\n$-1\r\n", &[Kind::Set, Kind::Get]);
        assert_eq!(outcome, Ok(2));
        assert_eq!(faults.count, 2);
        assert_eq!(faults.first.as_deref(), Some("Set answered -ERR a"));
    }

    #[test]
    fn arrays_are_checked_element_by_element() {
        let kinds = [Kind::Array(2), Kind::Get, Kind::Get];
        let (outcome, faults) = checked(b"*2\r\n$2\r\nxx\r\n$-1\r\n", &kinds);
        assert_eq!((outcome, faults.count), (Ok(3), 1));
        for bad in ["*1\r\n", "*-1\r\n", "-ERR a\r\n", "*2\r\n*0\r\n"] {
            assert!(checked(bad.as_bytes(), &kinds).0.is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_reply_nobody_asked_for_breaks_the_connection() {
        assert!(checked(b"+OK\r\n+OK\r\n", &[Kind::Set]).0.is_err());
    }
}
