//! Decodes the next requests of a pipeline in one go, so that their keys can be prefetched together.

use super::command_table::{Found, Handler};
use crate::clients::Session;
use crate::exec::run::prefetch::BATCH_KEYS;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_proto::command::{Flags, Keys};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Decoder, Span};
use kevy_proto::slot::SlotMap;
use std::ops::Range;

/// A request with more arguments ends the batch, and is decoded alone.
pub(in crate::exec) const MOST_ARGUMENTS: usize = 64;

/// Requests that are decoded and have not run. Their spans refer to the input at work.
#[derive(Debug, Default)]
pub(in crate::exec) struct Batch {
    spans: Vec<Span>,
    requests: Vec<Request>,
    taken: usize,
}

#[derive(Debug)]
struct Request {
    spans: Range<usize>,
    end: usize,
    found: Found,
    /// The store of its key, if it is a command that [`is_single_key`] and this node has the short path.
    store: Option<ShardId>,
}

/// A request that [`is_single_key`].
#[derive(Debug)]
pub(in crate::exec) struct SingleKey<'a> {
    pub(in crate::exec) command: &'static Command,
    /// As [`Found::index`].
    pub(in crate::exec) index: usize,
    pub(in crate::exec) args: Args<'a>,
    /// Where it ends in the input.
    pub(in crate::exec) end: usize,
}

/// Whether a command uses its first argument as a key, no other key, and never blocks.
#[inline]
fn is_single_key(handler: Handler) -> bool {
    let Handler::Engine(command) = handler else {
        return false;
    };
    let has_one_key = matches!(
        command.keys,
        Keys::Range {
            first: 1,
            last: 1,
            ..
        }
    );
    has_one_key
        && !command.flags.contains(Flags::BLOCKING)
        && !command.flags.contains(Flags::MOVABLEKEYS)
}

impl Batch {
    #[inline]
    pub(in crate::exec) fn is_empty(&self) -> bool {
        self.taken == self.requests.len()
    }

    pub(in crate::exec) fn clear(&mut self) {
        self.spans.clear();
        self.requests.clear();
        self.taken = 0;
    }

    /// The next request: its command, its arguments, and where in `input` it ends.
    #[inline]
    pub(in crate::exec) fn take<'a>(
        &'a mut self,
        input: &'a [u8],
    ) -> Option<(Found, Args<'a>, usize)> {
        let request = self.requests.get(self.taken)?;
        self.taken += 1;
        let args = Args::new(input, &self.spans[request.spans.clone()]);
        Some((request.found, args, request.end))
    }

    /// The store of the next request, if it has a single key.
    #[inline]
    pub(in crate::exec) fn next_store(&self) -> Option<ShardId> {
        self.requests.get(self.taken)?.store
    }

    /// The next request, for which [`Batch::next_store`] has named a store.
    #[inline]
    pub(in crate::exec) fn take_single_key<'a>(&'a mut self, input: &'a [u8]) -> SingleKey<'a> {
        let (found, args, end) = self.take(input).expect("a request with a store is next");
        let Handler::Engine(command) = found.handler else {
            unreachable!("only the engine's commands have a store");
        };
        SingleKey {
            command,
            index: found.index,
            args,
            end,
        }
    }

    /// The arguments of the request that was taken last.
    pub(in crate::exec) fn last_args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        self.args(&self.requests[self.taken - 1], input)
    }

    #[inline]
    fn args<'a>(&'a self, request: &Request, input: &'a [u8]) -> Args<'a> {
        Args::new(input, &self.spans[request.spans.clone()])
    }

    /// The key of each request that has a single one, and the first of counted keys, such as a script's. Each with its store.
    #[inline]
    pub(in crate::exec) fn keys<'a>(
        &'a self,
        input: &'a [u8],
        map: SlotMap,
    ) -> impl Iterator<Item = (ShardId, &'a [u8])> {
        self.requests.iter().filter_map(move |request| {
            let args = self.args(request, input);
            if let Some(id) = request.store {
                return Some((id, args.at(1)));
            }
            if is_single_key(request.found.handler) {
                return Some((map.owner_of_key(args.at(1)), args.at(1)));
            }
            let Handler::Engine(Command {
                keys: Keys::Counted { count_at, .. },
                ..
            }) = request.found.handler
            else {
                return None;
            };
            let count_at = *count_at as usize;
            let key = args
                .get(count_at + 1)
                .filter(|_| args.at(count_at) != b"0")?;
            Some((map.owner_of_key(key), key))
        })
    }
}

impl Shard {
    /// Between two units: fills `batch` from `position` on, up to the first request that is incomplete, unusual or no command.
    #[inline]
    pub(in crate::exec) fn look_ahead(
        &mut self,
        batch: &mut Batch,
        (session, decoder): (&Session, &Decoder),
        input: &[u8],
        mut position: usize,
    ) {
        batch.clear();
        // A node that replicates takes the general path, which finds the store itself.
        let (map, has_short_path) = (self.env.map(), self.replication.is_none());
        while batch.requests.len() < BATCH_KEYS {
            let first = batch.spans.len();
            let Some(end) = decoder.decode_whole(input, position, MOST_ARGUMENTS, &mut batch.spans)
            else {
                break;
            };
            let spans = first..batch.spans.len();
            let args = Args::new(input, &batch.spans[first..]);
            let Ok(found) = self.commands.find(args) else {
                break;
            };
            let store = (has_short_path && is_single_key(found.handler))
                .then(|| map.owner_of_key(args.at(1)));
            batch.requests.push(Request {
                spans,
                end,
                found,
                store,
            });
            position = end;
        }
        if batch.requests.len() > 1 {
            self.prefetch_batch(session, batch, input);
        }
    }
}
