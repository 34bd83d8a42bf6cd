//! Decodes the next requests of a pipeline in one go, so that their keys can be prefetched together.

use super::command_table::{Found, Handler};
use super::prefetch::BATCH_KEYS;
use crate::clients::Session;
use crate::shard::Shard;
use kevy_proto::command::Keys;
use kevy_proto::resp::{Args, Decoder, Span};
use std::ops::Range;

/// A request with more arguments ends the batch, and is decoded alone.
const MOST_ARGUMENTS: usize = 64;

/// Requests that are decoded and have not run. Their spans refer to the input at work.
#[derive(Debug, Default)]
pub(super) struct Batch {
    spans: Vec<Span>,
    requests: Vec<Request>,
    taken: usize,
}

#[derive(Debug)]
struct Request {
    spans: Range<usize>,
    end: usize,
    found: Found,
}

impl Batch {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.taken == self.requests.len()
    }

    pub(super) fn clear(&mut self) {
        self.spans.clear();
        self.requests.clear();
        self.taken = 0;
    }

    /// The next request: its command, its arguments, and where in `input` it ends.
    #[inline]
    pub(super) fn take<'a>(&'a mut self, input: &'a [u8]) -> Option<(Found, Args<'a>, usize)> {
        let request = self.requests.get(self.taken)?;
        self.taken += 1;
        let args = Args::new(input, &self.spans[request.spans.clone()]);
        Some((request.found, args, request.end))
    }

    /// The key of each request that has exactly one, and the first of counted keys, such as a script's.
    pub(super) fn keys<'a>(&'a self, input: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.requests.iter().filter_map(move |request| {
            let Handler::Engine(command) = request.found.handler else {
                return None;
            };
            let args = Args::new(input, &self.spans[request.spans.clone()]);
            if let Keys::Counted { count_at, .. } = command.keys {
                let count_at = count_at as usize;
                return args.get(count_at + 1).filter(|_| args.at(count_at) != b"0");
            }
            let is_single = matches!(
                command.keys,
                Keys::Range {
                    first: 1,
                    last: 1,
                    ..
                }
            );
            args.get(1).filter(|_| is_single)
        })
    }
}

impl Shard {
    /// Between two units: fills `batch` from `position` on, up to the first request that is incomplete, unusual or no command.
    #[inline]
    pub(super) fn look_ahead(
        &mut self,
        batch: &mut Batch,
        (session, decoder): (&Session, &Decoder),
        input: &[u8],
        mut position: usize,
    ) {
        batch.clear();
        while batch.requests.len() < BATCH_KEYS {
            let first = batch.spans.len();
            let Some(end) = decoder.decode_whole(input, position, MOST_ARGUMENTS, &mut batch.spans)
            else {
                break;
            };
            let spans = first..batch.spans.len();
            let Ok(found) = self.commands.find(Args::new(input, &batch.spans[first..])) else {
                break;
            };
            batch.requests.push(Request { spans, end, found });
            position = end;
        }
        if batch.requests.len() > 1 {
            self.prefetch_batch(session, batch, input);
        }
    }
}
