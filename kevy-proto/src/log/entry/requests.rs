//! The requests of an entry.

use super::{Entries, push_number};
use crate::log::DATABASE_TAG;
use crate::resp::{Args, Span};
use alloc::vec::Vec;
use bytes::BytesMut;

/// The encoded write commands of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requests<'a> {
    pub(super) count: u64,
    pub(super) bytes: &'a [u8],
}

impl<'a> Requests<'a> {
    /// The `count` requests that [`push_request`] has written to `bytes`.
    pub fn encoded(count: u64, bytes: &'a [u8]) -> Self {
        Self { count, bytes }
    }

    /// No requests.
    pub const fn none() -> Self {
        Self {
            count: 0,
            bytes: &[],
        }
    }

    /// The number of requests.
    pub fn len(&self) -> u64 {
        self.count
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The encoded requests, without the leading count.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Hands each request to `run`, in order.
    pub fn for_each(&self, mut run: impl FnMut(Args<'_>)) {
        self.walk(|args, _| run(args));
    }

    /// The first argument after each request's command name, which is usually its key.
    pub fn first_arguments(self) -> impl Iterator<Item = &'a [u8]> {
        let mut reader = Entries { rest: self.bytes };
        (0..self.count).map(move |_| {
            let (mut wanted, mut argument) = (1, &[][..]);
            self.decode(&mut reader, |at, span| {
                let word = &self.bytes[span.start..][..span.length];
                if at == wanted {
                    argument = word;
                } else if at == 0 && word.first() == Some(&DATABASE_TAG) {
                    wanted = 2;
                }
            });
            argument
        })
    }

    /// Hands the first four words of each request to `run`. They suffice for [`key_of_effect`](crate::log::key_of_effect), and need no
    /// allocation.
    #[inline]
    pub fn for_each_head(&self, mut run: impl FnMut(Args<'_>)) {
        let (mut reader, mut spans) = (Entries { rest: self.bytes }, [Span::default(); 4]);
        for _ in 0..self.count {
            let words = self.decode(&mut reader, |at, span| {
                if let Some(slot) = spans.get_mut(at) {
                    *slot = span;
                }
            });
            run(Args::new(self.bytes, &spans[..words.min(spans.len())]));
        }
    }

    /// Hands each request to `run`, with its bytes as they are encoded.
    pub fn walk(&self, mut run: impl FnMut(Args<'_>, &[u8])) {
        let mut reader = Entries { rest: self.bytes };
        let mut spans = Vec::new();
        for _ in 0..self.count {
            spans.clear();
            let before = reader.rest;
            self.decode(&mut reader, |_, span| spans.push(span));
            let encoded = &before[..before.len() - reader.rest.len()];
            run(Args::new(self.bytes, &spans), encoded);
        }
    }

    /// Reads the next request, and passes the index and the span of each word to `visit`. Returns the number of words.
    #[inline]
    fn decode(&self, reader: &mut Entries<'_>, mut visit: impl FnMut(usize, Span)) -> usize {
        let words = reader.bounded_count().unwrap_or_default();
        for at in 0..words {
            let length = reader.bounded_count().unwrap_or_default();
            let start = self.bytes.len() - reader.rest.len();
            visit(at, Span { start, length });
            reader.rest = &reader.rest[length..];
        }
        words
    }
}

/// Appends one request, for [`Requests::encoded`].
pub fn push_request(out: &mut BytesMut, request: Args<'_>) {
    push_number(out, request.len() as u64);
    for arg in request.iter() {
        push_number(out, arg.len() as u64);
        out.extend_from_slice(arg);
    }
}
