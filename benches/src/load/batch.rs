//! The requests that one connection has in flight, built beforehand.
//!
//! A batch of one command is a buffer in which only the key digits are written anew; a mixed batch
//! is put together from two templates each time, because SET and GET differ in length.

use std::sync::Arc;

use crate::application::{KEY, NUMBER, Request, VALUE};
use crate::control::push_bulk;
use crate::reply::{Reply, Token};
use crate::workload::{Cell, Command, KEY_DIGITS, Tape, digits, key};

/// What a reply, or an element of one, must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `+OK`
    Set,
    /// A bulk of the value's length
    Get,
    /// `+PONG`
    Ping,
    /// `+QUEUED`
    Queued,
    /// A bulk of this length
    Bulk(usize),
    /// A bulk at least as long as `0-1`
    StreamId,
    /// An integer within these inclusive bounds
    Integer { min: i64, max: i64 },
    /// The header of an array of this length
    Array(usize),
}

impl Kind {
    /// Whether this scalar is what the request must be answered with.
    pub(super) fn accepts(self, reply: Reply<'_>, value_bytes: usize) -> bool {
        match self {
            Self::Set => reply == Reply::Status(b"OK"),
            Self::Get => reply == Reply::Bulk(value_bytes),
            Self::Ping => reply == Reply::Status(b"PONG"),
            Self::Queued => reply == Reply::Status(b"QUEUED"),
            Self::Bulk(length) => reply == Reply::Bulk(length),
            Self::StreamId => matches!(reply, Reply::Bulk(3..)),
            Self::Integer { min, max } => {
                matches!(reply, Reply::Integer(n) if (min..=max).contains(&n))
            }
            Self::Array(_) => false,
        }
    }

    /// Whether as many elements follow the token as are expected to.
    pub(super) fn has_shape_of(self, token: Token<'_>) -> bool {
        match token {
            Token::Array(length) => self == Self::Array(length),
            Token::Scalar(_) => !matches!(self, Self::Array(_)),
        }
    }
}

/// One encoded request, where its random digits stand, and what it must be answered with.
#[derive(Clone, Debug)]
struct Template {
    bytes: Vec<u8>,
    digits_at: Vec<usize>,
    kinds: Vec<Kind>,
}

impl Template {
    fn new(request: Request, value: &[u8]) -> Self {
        let (mut bytes, mut digits_at) = (Vec::new(), Vec::new());
        for words in request.commands {
            bytes.extend(format!("*{}\r\n", words.len()).bytes());
            for word in words {
                match word {
                    KEY => push_bulk(&mut bytes, &key(0)),
                    NUMBER => push_bulk(&mut bytes, &digits(0)),
                    VALUE => push_bulk(&mut bytes, value),
                    _ => push_bulk(&mut bytes, word.as_bytes()),
                }
                if matches!(word, KEY | NUMBER) {
                    digits_at.push(bytes.len() - "\r\n".len() - KEY_DIGITS);
                }
            }
        }
        Self {
            bytes,
            digits_at,
            kinds: request.replies,
        }
    }
}

fn request(command: Command) -> Request {
    match command {
        Command::Set | Command::Mixed(_) => Request::scalar(&["SET", KEY, VALUE], Kind::Set),
        Command::Get => Request::scalar(&["GET", KEY], Kind::Get),
        Command::Ping => Request::scalar(&["PING"], Kind::Ping),
        Command::Application(workload) => workload.request(),
    }
}

/// The batch of one connection.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    kinds: Vec<Kind>,
    digits_at: Vec<usize>,
    tape: Arc<Tape>,
    place: usize,
    mix: Option<Mix>,
    /// Takes turns with `bytes`.
    inverse: Option<Vec<u8>>,
    tokens_per_request: usize,
}

/// What a mixed batch is put together from.
#[derive(Clone, Debug)]
struct Mix {
    get_percent: u8,
    set: Template,
    get: Template,
    random: fastrand::Rng,
}

impl Batch {
    /// For this cell, reading the tape from a place that `seed` decides.
    pub(super) fn new(cell: &Cell, tape: Arc<Tape>, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let place = random.usize(0..tape.period());
        let value = vec![b'x'; cell.value_bytes];
        let template = Template::new(request(cell.command), &value);
        let inverse = match cell.command {
            Command::Application(workload) => workload.inverse(),
            Command::Set | Command::Get | Command::Ping | Command::Mixed(_) => None,
        };
        let mut batch = Self {
            bytes: Vec::new(),
            kinds: Vec::new(),
            digits_at: Vec::new(),
            tape,
            place,
            mix: None,
            inverse: inverse.map(|back| Template::new(back, &value).bytes.repeat(cell.pipeline)),
            tokens_per_request: template.kinds.len(),
        };
        for _ in 0..cell.pipeline {
            batch.push(&template);
        }
        if let Command::Mixed(get_percent) = cell.command {
            batch.mix = Some(Mix {
                get_percent,
                set: template,
                get: Template::new(request(Command::Get), &value),
                random,
            });
        }
        batch
    }

    /// Makes the next requests in place of the last.
    pub(super) fn renew(&mut self) {
        if let Some(mut mix) = self.mix.take() {
            self.remix(&mut mix);
            self.mix = Some(mix);
        }
        if let Some(inverse) = &mut self.inverse {
            std::mem::swap(&mut self.bytes, inverse);
        }
        for at in &self.digits_at {
            self.bytes[*at..*at + KEY_DIGITS].copy_from_slice(self.tape.at(self.place));
            self.place += 1;
            if self.place == self.tape.period() {
                self.place = 0;
            }
        }
    }

    fn remix(&mut self, mix: &mut Mix) {
        let count = self.kinds.len();
        self.bytes.clear();
        self.kinds.clear();
        self.digits_at.clear();
        for _ in 0..count {
            if mix.random.u8(0..100) < mix.get_percent {
                self.push(&mix.get);
            } else {
                self.push(&mix.set);
            }
        }
    }

    fn push(&mut self, template: &Template) {
        let start = self.bytes.len();
        self.digits_at
            .extend(template.digits_at.iter().map(|at| start + at));
        self.bytes.extend_from_slice(&template.bytes);
        self.kinds.extend_from_slice(&template.kinds);
    }

    /// The requests as they go to the wire.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// How many requests the first `tokens` of the replies answer in full.
    pub(super) fn requests_in(&self, tokens: usize) -> u64 {
        (tokens / self.tokens_per_request) as u64
    }

    /// What the replies must be, token by token.
    pub(super) fn kinds(&self) -> &[Kind] {
        &self.kinds
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::KeySpace;

    fn batch(command: Command, pipeline: usize) -> Batch {
        let cell = Cell {
            command,
            connections: 1,
            pipeline,
            value_bytes: 3,
            hop_percent: None,
            fsync: None,
            replicas: None,
        };
        let tape = Arc::new(KeySpace::even(1000, 3).tape(1));
        let mut batch = Batch::new(&cell, tape, 5);
        batch.renew();
        batch
    }

    #[test]
    fn a_set_batch_changes_its_keys_only() {
        let mut sets = batch(Command::Set, 2);
        let first = sets.bytes().to_vec();
        sets.renew();
        let second = sets.bytes();
        assert_eq!(first.len(), second.len());
        assert_ne!(first, second);
        let text = String::from_utf8(second.to_vec()).unwrap();
        assert_eq!(text.matches("*3\r\n$3\r\nSET\r\n$16\r\nkey:").count(), 2);
        assert_eq!(text.matches("\r\n$3\r\nxxx\r\n").count(), 2);
    }

    #[test]
    fn a_mixed_batch_keeps_its_share_and_its_count() {
        let mut mixed = batch(Command::Mixed(75), 100);
        let mut gets = 0;
        for _ in 0..100 {
            mixed.renew();
            assert_eq!(mixed.kinds().len(), 100);
            gets += mixed.kinds().iter().filter(|k| **k == Kind::Get).count();
        }
        assert!((7000..8000).contains(&gets), "{gets}");
    }

    #[test]
    fn a_transaction_is_one_request_with_twenty_random_keys() {
        let multi = batch("multi20".parse().unwrap(), 2);
        assert_eq!(multi.kinds().len(), 84);
        assert_eq!([41, 42, 83, 84].map(|n| multi.requests_in(n)), [0, 1, 1, 2]);
        assert_eq!(multi.digits_at.len(), 40);
        for at in &multi.digits_at {
            assert!(multi.bytes()[..*at].ends_with(b"$16\r\nkey:"));
        }
    }

    #[test]
    fn lmove_changes_direction_with_each_batch() {
        let mut moves = batch("lmove".parse().unwrap(), 3);
        for source in ["b", "a", "b"] {
            let text = String::from_utf8_lossy(moves.bytes());
            assert_eq!(text.matches(&format!("LMOVE\r\n$1\r\n{source}")).count(), 3);
            moves.renew();
        }
    }

    #[test]
    fn a_ping_has_no_key() {
        assert_eq!(batch(Command::Ping, 1).bytes(), b"*1\r\n$4\r\nPING\r\n");
    }

    #[test]
    fn only_the_right_reply_is_accepted() {
        assert!(Kind::Set.accepts(Reply::Status(b"OK"), 3));
        assert!(!Kind::Set.accepts(Reply::Status(b"QUEUED"), 3));
        assert!(Kind::Get.accepts(Reply::Bulk(3), 3));
        assert!(!Kind::Get.accepts(Reply::Bulk(4), 3));
        assert!(!Kind::Get.accepts(Reply::Nil, 3));
        let flag = Kind::Integer { min: 0, max: 1 };
        assert_eq!(
            [-1, 0, 1, 2].map(|n| flag.accepts(Reply::Integer(n), 3)),
            [false, true, true, false]
        );
        assert!(!Kind::Bulk(16).accepts(Reply::Bulk(3), 3));
        assert!(!Kind::StreamId.accepts(Reply::Nil, 3));
        assert!(!Kind::Queued.accepts(Reply::Status(b"OK"), 3));
        assert!(!Kind::Ping.accepts(Reply::Error(b"ERR"), 3));
    }
}
