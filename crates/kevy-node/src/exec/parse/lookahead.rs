//! Decodes the next requests of a pipeline in one go, so that they can be routed and prefetched together.

use super::command_table::{Class, Found, Handler, Traits};
use crate::exec::run::prefetch::BATCH_KEYS;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_proto::command::Keys;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Decoder, Span};
use kevy_proto::slot::SlotMap;

/// A request with more arguments is not decoded in advance, and neither are those after it.
const MOST_ARGUMENTS: usize = 1024;
/// Decoding in advance stops at this many arguments in total, even within a transaction.
const WINDOW_ARGUMENTS: usize = 4096;

/// The requests that were decoded ahead and have not run yet. Their spans refer to the input being processed.
#[derive(Debug, Default)]
pub(in crate::exec) struct Window {
    spans: Vec<Span>,
    requests: Vec<Decoded>,
    taken: usize,
}

/// A request that was decoded in advance.
#[derive(Clone, Copy, Debug)]
pub(in crate::exec) struct Decoded {
    spans: (u32, u32),
    /// Where the request begins and ends in the input.
    pub(in crate::exec) start: usize,
    pub(in crate::exec) end: usize,
    pub(in crate::exec) found: Found,
    pub(in crate::exec) traits: Traits,
    /// The store of all its keys. Always known for [`Class::OneKey`].
    pub(in crate::exec) store: Option<ShardId>,
}

impl Decoded {
    /// The request's command, which must be an engine command.
    #[inline]
    pub(in crate::exec) fn command(&self) -> &'static Command {
        self.found.on_keys()
    }
}

impl Window {
    #[inline]
    pub(in crate::exec) fn len(&self) -> usize {
        self.requests.len() - self.taken
    }

    #[inline]
    pub(in crate::exec) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(in crate::exec) fn clear(&mut self) {
        self.spans.clear();
        self.requests.clear();
        self.taken = 0;
    }

    #[inline]
    pub(in crate::exec) fn first(&self) -> Option<&Decoded> {
        self.requests.get(self.taken)
    }

    /// The pending request at index `at`, where 0 is the next to run.
    #[inline]
    pub(in crate::exec) fn get(&self, at: usize) -> &Decoded {
        &self.requests[self.taken + at]
    }

    /// The next requests, each with its arguments.
    #[inline]
    pub(in crate::exec) fn iter(&self) -> impl Iterator<Item = (&Decoded, &[Span])> {
        self.requests[self.taken..]
            .iter()
            .map(|request| (request, self.spans(request)))
    }

    #[inline]
    fn spans(&self, request: &Decoded) -> &[Span] {
        &self.spans[request.spans.0 as usize..request.spans.1 as usize]
    }

    #[inline]
    pub(in crate::exec) fn args<'a>(&'a self, at: usize, input: &'a [u8]) -> Args<'a> {
        Args::new(input, self.spans(self.get(at)))
    }

    pub(in crate::exec) fn locate(&mut self, at: usize, store: ShardId) {
        self.requests[self.taken + at].store = Some(store);
    }

    /// Drops the first decoded request, after it has run.
    #[inline]
    pub(in crate::exec) fn advance(&mut self) {
        self.taken += usize::from(!self.is_empty());
    }

    /// The store of pending request `at`, if it exists and is a single-key command.
    #[inline]
    pub(in crate::exec) fn single_store(&self, at: usize) -> Option<ShardId> {
        let request = self.requests.get(self.taken + at)?;
        request
            .store
            .filter(|_| request.traits.class == Class::OneKey)
    }

    /// Yields the keys to prefetch, with their stores: the key of each single-key request, and the first key of each
    /// request with `numkeys`.
    #[inline]
    pub(in crate::exec) fn keys<'a>(
        &'a self,
        input: &'a [u8],
        map: SlotMap,
    ) -> impl Iterator<Item = (ShardId, &'a [u8])> {
        self.requests.iter().filter_map(move |request| {
            let args = Args::new(input, self.spans(request));
            if request.traits.class == Class::OneKey {
                return Some((request.store?, args.at(1)));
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
    /// Decodes requests into `window`, from `position` on. Stops at a request that is incomplete, needs the
    /// full decoder, or is not a valid command.
    #[inline]
    pub(in crate::exec) fn look_ahead(
        &mut self,
        window: &mut Window,
        decoder: &Decoder,
        input: &[u8],
        mut position: usize,
    ) {
        window.clear();
        let (map, mut is_in_multi) = (self.env.map(), false);
        while position < input.len()
            && (window.requests.len() < BATCH_KEYS || is_in_multi)
            && window.spans.len() < WINDOW_ARGUMENTS
        {
            let first = window.spans.len();
            let Some(end) =
                decoder.decode_whole(input, position, MOST_ARGUMENTS, &mut window.spans)
            else {
                break;
            };
            let args = Args::new(input, &window.spans[first..]);
            let Ok(found) = self.commands.find(args) else {
                break;
            };
            let traits = self.commands.traits(found.index);
            let (class, mut store) = (traits.class, None);
            if class == Class::OneKey {
                store = Some(map.owner_of_key(args.at(1)));
            } else if matches!(class, Class::Multi | Class::Exec | Class::Other) {
                // Keep decoding up to `EXEC`, because a transaction can be batched only as a whole.
                is_in_multi = class == Class::Multi && map.shards() > 1;
            }
            window.requests.push(Decoded {
                spans: (first as u32, window.spans.len() as u32),
                start: position,
                end,
                found,
                traits,
                store,
            });
            // The window is dropped when its session waits, so the later requests would be decoded again and again.
            if traits.may_ask {
                break;
            }
            position = end;
        }
    }
}
