//! The requests of an append-only file.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use kevy_proto::resp::{Args, Decoded, Decoder, Limits, ProtocolError, RequestBuffer};

/// The maximum total size of the commands between `MULTI` and `EXEC`. The reader buffers all of them until it reaches
/// the `EXEC`.
pub(crate) const LONGEST_TRANSACTION_BYTES: usize = 4 << 30;

/// The longest annotation; Redis's have less than 30 bytes.
const LONGEST_ANNOTATION_BYTES: usize = 1024;
/// The capacity that the input buffer may retain between requests.
const KEPT_BYTES: usize = 1 << 20;

/// Reads an append-only file incrementally. [`push`](Self::push) bytes and call
/// [`next`](Self::next) until it needs more. At the end of the file, [`tail`](Self::tail) reports
/// any incomplete remainder.
#[derive(Debug)]
pub struct AofReader {
    /// Buffered input. The bytes before `start` have been consumed.
    buffer: Vec<u8>,
    start: usize,
    /// Where in the file `start` is.
    offset: u64,
    decoder: Decoder,
    transaction: Option<Transaction>,
    /// The requests of a complete transaction that `next` has not returned yet, each with its file
    /// offset.
    ready: VecDeque<(u64, RequestBuffer)>,
    given: RequestBuffer,
}

#[derive(Debug)]
struct Transaction {
    /// Where in the file its `MULTI` is.
    offset: u64,
    requests: VecDeque<(u64, RequestBuffer)>,
    bytes: usize,
}

/// The result of one step of reading.
#[derive(Clone, Copy, Debug)]
pub enum AofStep<'a> {
    /// A request, and where in the file it begins.
    Request {
        /// The request's offset in the file.
        offset: u64,
        /// The command name and its arguments.
        args: Args<'a>,
    },
    /// More input is needed.
    NeedsMore,
}

/// An incomplete request or transaction at the end of a file. Redis truncates it if this is the
/// last AOF file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    /// Where in the file it begins.
    pub offset: u64,
    /// How many bytes it has.
    pub bytes: u64,
}

/// An error that stops the reading of an append-only file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AofFault {
    /// A request was expected at this offset.
    #[error("at byte {0}: no request begins here")]
    NotARequest(u64),
    /// The request that begins here is malformed.
    #[error("at byte {0}: {1}")]
    Malformed(u64, ProtocolError),
    /// `EXEC` without `MULTI`, or `MULTI` in a transaction.
    #[error("at byte {0}: EXEC without MULTI, or MULTI twice")]
    Transaction(u64),
    /// The transaction that begins here is longer than [`LONGEST_TRANSACTION_BYTES`].
    #[error("at byte {0}: a transaction of more than {LONGEST_TRANSACTION_BYTES} bytes")]
    TooLong(u64),
}

impl AofReader {
    /// Creates a reader whose input starts at `offset` in the file, after any RDB preamble.
    pub fn new(offset: u64) -> Self {
        Self {
            buffer: Vec::new(),
            start: 0,
            offset,
            decoder: Decoder::with_limits(Limits {
                // Lift the limits on request size. Redis loads every request in its AOF, even one that its current
                // settings would reject.
                bulk_bytes: usize::MAX / 2,
                arguments: usize::MAX / 2,
                ..Limits::default()
            }),
            transaction: None,
            ready: VecDeque::new(),
            given: RequestBuffer::new(),
        }
    }

    /// Appends the next bytes of the file to the input.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..mem::take(&mut self.start));
        if self.buffer.is_empty() {
            self.buffer.shrink_to(KEPT_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// The incomplete remainder if the file ends here. Call this after draining all requests.
    pub fn tail(&self) -> Option<Tail> {
        let open = self.transaction.as_ref().map(|open| open.offset);
        let offset = open.unwrap_or(self.offset);
        let bytes = self.offset - offset + (self.buffer.len() - self.start) as u64;
        (bytes > 0).then_some(Tail { offset, bytes })
    }

    /// The next request.
    ///
    /// # Errors
    /// If the file is malformed, or a transaction is too long.
    #[expect(
        clippy::should_implement_trait,
        reason = "a request borrows from the reader, which no iterator can give"
    )]
    pub fn next(&mut self) -> Result<AofStep<'_>, AofFault> {
        loop {
            if let Some((offset, request)) = self.ready.pop_front() {
                self.given = request;
                let args = self.given.args();
                return Ok(AofStep::Request { offset, args });
            }
            let (begin, offset) = (self.start, self.offset);
            match self.buffer.get(begin) {
                None => return Ok(AofStep::NeedsMore),
                Some(b'#') if self.decoder.is_idle() => {
                    if !self.annotation()? {
                        return Ok(AofStep::NeedsMore);
                    }
                    continue;
                }
                Some(b'*') => {}
                Some(_) => return Err(AofFault::NotARequest(offset)),
            }
            let decoded = self.decoder.decode(&self.buffer[begin..]);
            match decoded.map_err(|error| AofFault::Malformed(offset, error))? {
                Decoded::Incomplete => return Ok(AofStep::NeedsMore),
                Decoded::Nothing { .. } => return Err(AofFault::NotARequest(offset)),
                Decoded::Request { consumed } => {
                    self.pass(consumed);
                    let is_part = self.take_part(begin, offset)?;
                    if !is_part {
                        let args = self.decoder.args(&self.buffer[begin..]);
                        return Ok(AofStep::Request { offset, args });
                    }
                }
            }
        }
    }

    /// Skips a `#` annotation line. Returns false if it is incomplete.
    fn annotation(&mut self) -> Result<bool, AofFault> {
        let bytes = &self.buffer[self.start..];
        let window = &bytes[..bytes.len().min(LONGEST_ANNOTATION_BYTES)];
        match memchr::memchr(b'\n', window) {
            Some(end) => {
                self.pass(end + 1);
                Ok(true)
            }
            None if window.len() == LONGEST_ANNOTATION_BYTES => {
                Err(AofFault::NotARequest(self.offset))
            }
            None => Ok(false),
        }
    }

    /// Buffers the request just decoded if it belongs to a transaction. Returns whether it does.
    fn take_part(&mut self, begin: usize, offset: u64) -> Result<bool, AofFault> {
        let args = self.decoder.args(&self.buffer[begin..]);
        let is = |name: &[u8]| args.at(0).eq_ignore_ascii_case(name);
        match &mut self.transaction {
            None if is(b"MULTI") => {
                self.transaction = Some(Transaction {
                    offset,
                    requests: VecDeque::new(),
                    bytes: 0,
                });
            }
            None if is(b"EXEC") => return Err(AofFault::Transaction(offset)),
            None => return Ok(false),
            Some(_) if is(b"MULTI") => return Err(AofFault::Transaction(offset)),
            Some(open) if is(b"EXEC") => {
                self.ready = mem::take(&mut open.requests);
                self.transaction = None;
            }
            Some(open) => {
                let request = RequestBuffer::from_args(args);
                open.bytes += request.len_bytes();
                if open.bytes > LONGEST_TRANSACTION_BYTES {
                    return Err(AofFault::TooLong(open.offset));
                }
                open.requests.push_back((offset, request));
            }
        }
        Ok(true)
    }

    /// Consumes `bytes` bytes of input.
    fn pass(&mut self, bytes: usize) {
        self.start += bytes;
        self.offset += bytes as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::{String, ToString};
    use proptest::prelude::*;

    type Seen = (Vec<String>, Result<Option<Tail>, AofFault>);

    fn read(bytes: &[u8], piece: usize) -> Seen {
        let mut reader = AofReader::new(100);
        let mut seen = Vec::new();
        for piece in bytes.chunks(piece) {
            reader.push(piece);
            loop {
                match reader.next() {
                    Err(fault) => return (seen, Err(fault)),
                    Ok(AofStep::NeedsMore) => break,
                    Ok(AofStep::Request { offset, args }) => {
                        let words: Vec<_> =
                            args.iter().map(|w| w.escape_ascii().to_string()).collect();
                        seen.push(format!("{offset}: {}", words.join(" ")));
                    }
                }
            }
        }
        let tail = reader.tail();
        (seen, Ok(tail))
    }

    fn request(line: &str) -> String {
        let words = line.split(' ');
        let texts = words
            .clone()
            .map(|word| format!("${}\r\n{word}\r\n", word.len()));
        format!("*{}\r\n", words.count()) + &texts.collect::<String>()
    }

    fn file(lines: &[&str]) -> Vec<u8> {
        lines
            .iter()
            .map(|line| request(line))
            .collect::<String>()
            .into_bytes()
    }

    #[test]
    fn requests_are_read_in_order_with_their_offsets() {
        let bytes = [&b"#TS:1700000000\r\n"[..], &file(&["SELECT 0", "SET k v"])].concat();
        let expected = ["116: SELECT 0", "139: SET k v"].map(String::from);
        for piece in [1, 5, 1000] {
            assert_eq!(read(&bytes, piece), (expected.to_vec(), Ok(None)));
        }
    }

    #[test]
    fn a_transaction_comes_whole_or_not_at_all() {
        let bytes = file(&["MULTI", "SET a 1", "INCR a", "EXEC", "DEL b"]);
        let whole = read(&bytes, 3).0;
        let expected = ["115: SET a 1", "142: INCR a", "177: DEL b"];
        assert_eq!(whole, expected);
        let open = file(&["DEL b", "MULTI", "SET a 1"]);
        let (seen, tail) = read(&open, 3);
        assert_eq!(seen, ["100: DEL b"]);
        let begin = file(&["DEL b"]).len() as u64;
        let expected = Tail {
            offset: 100 + begin,
            bytes: open.len() as u64 - begin,
        };
        assert_eq!(tail, Ok(Some(expected)));
    }

    #[test]
    fn a_truncated_request_is_reported_as_an_incomplete_tail() {
        let bytes = file(&["SET k v"]);
        for end in 1..bytes.len() {
            let tail = Tail {
                offset: 100,
                bytes: end as u64,
            };
            assert_eq!(read(&bytes[..end], 2), (Vec::new(), Ok(Some(tail))));
        }
    }

    #[test]
    fn each_kind_of_malformed_aof_gets_its_own_error() {
        let fault = |bytes: &[u8]| read(bytes, 4).1.unwrap_err();
        assert_eq!(fault(b"SET k v\r\n"), AofFault::NotARequest(100));
        assert_eq!(fault(b"*0\r\n"), AofFault::NotARequest(100));
        assert_eq!(fault(&[b'#'; 2000]), AofFault::NotARequest(100));
        assert_eq!(fault(&file(&["EXEC"])), AofFault::Transaction(100));
        assert_eq!(
            fault(&file(&["MULTI", "MULTI"])),
            AofFault::Transaction(115)
        );
        let malformed = fault(b"*1\r\n!3\r\nabc\r\n");
        assert!(
            matches!(malformed, AofFault::Malformed(100, _)),
            "{malformed}"
        );
    }

    proptest! {
        #[test]
        fn an_aof_parses_the_same_in_chunks_of_any_size(text in "(\\*[0-3]\r\n|\\$[0-5]\r\n|[a-z]|\r\n|#|MULTI|EXEC|\\*1\r\n\\$5\r\nMULTI\r\n|\\*1\r\n\\$4\r\nEXEC\r\n|\\*1\r\n\\$1\r\na\r\n){0,25}", piece in 1..40_usize) {
            let bytes = text.as_bytes();
            prop_assert_eq!(read(bytes, piece), read(bytes, bytes.len().max(1)));
        }
    }
}
