//! Prefetches the keys of a pipeline, or of one command, so that their cache misses overlap and latches are held for less long.

use super::command_table::Handler;
use crate::shard::Shard;
use crate::store::Stores;
use kevy_engine::keyspace::Prefetch;
use kevy_proto::command::Keys;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Decoded, Decoder, Span};

/// How many keys are prefetched together: about as many misses as a core can have outstanding.
const BATCH_KEYS: usize = 16;
/// With fewer keys in the process, they are in the cache anyway.
const FEWEST_KEYS: usize = 8192;
/// Longer keys are not worth copying and hashing twice.
const LONGEST_KEY_BYTES: usize = 256;

/// What a shard keeps to look ahead in a pipeline.
#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    is_worthwhile: bool,
    decoder: Decoder,
    /// The keys of the next requests.
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// The position of each among them, and its store.
    keys: Vec<(usize, ShardId)>,
}

impl Shard {
    /// This shard's store has so many keys. The others have about as many.
    pub(crate) fn note_key_count(&mut self, keys: usize) {
        self.exec.prefetcher.is_worthwhile = keys * usize::from(self.shards()) >= FEWEST_KEYS;
    }

    /// Prefetches the keys at these positions of `args`, from stores that the unit reaches.
    #[inline]
    pub(super) fn prefetch_keys(&mut self, args: Args<'_>, keys: &[(usize, ShardId)]) {
        if self.exec.prefetcher.is_worthwhile {
            prefetch(
                &mut self.stores,
                args,
                &keys[..keys.len().min(4 * BATCH_KEYS)],
            );
        }
    }

    /// Between two units: prefetches for the requests at the start of `input`. Returns how many bytes need no other look.
    pub(super) fn prefetch_pipeline(&mut self, input: &[u8]) -> usize {
        if !self.exec.prefetcher.is_worthwhile {
            return input.len();
        }
        let seen = self.collect_keys(input);
        let Prefetcher {
            bytes, spans, keys, ..
        } = &mut self.exec.prefetcher;
        if keys.len() > 1 {
            if keys.iter().all(|(_, id)| self.stores.try_latch(*id)) {
                prefetch(&mut self.stores, Args::new(bytes, spans), keys);
            }
            self.stores.release_stores();
        }
        seen
    }

    /// Notes the keys of the leading requests that have exactly one. Returns how many bytes it has looked at.
    fn collect_keys(&mut self, input: &[u8]) -> usize {
        let Prefetcher {
            decoder,
            bytes,
            spans,
            keys,
            ..
        } = &mut self.exec.prefetcher;
        bytes.clear();
        spans.clear();
        keys.clear();
        let mut position = 0;
        for _ in 0..BATCH_KEYS {
            let rest = &input[position..];
            let Ok(Decoded::Request { consumed }) = decoder.decode(rest) else {
                if !decoder.is_idle() {
                    *decoder = Decoder::new();
                }
                return input.len();
            };
            position += consumed;
            let args = decoder.args(rest);
            let key = match self.commands.find(args).map(|found| found.handler) {
                Ok(Handler::Engine(command))
                    if matches!(
                        command.keys,
                        Keys::Range {
                            first: 1,
                            last: 1,
                            ..
                        }
                    ) =>
                {
                    args.at(1)
                }
                // The rest is likely to be of the same kind, and would only be decoded twice.
                Ok(_) | Err(_) if keys.is_empty() => return input.len(),
                Ok(_) | Err(_) => continue,
            };
            let is_repeated = spans.last().is_some_and(|last| bytes[last.start..] == *key);
            if key.len() <= LONGEST_KEY_BYTES && !is_repeated {
                keys.push((spans.len(), self.env.map().owner_of_key(key)));
                spans.push(Span {
                    start: bytes.len(),
                    length: key.len(),
                });
                bytes.extend_from_slice(key);
            }
        }
        position
    }
}

fn prefetch(stores: &mut Stores, args: Args<'_>, keys: &[(usize, ShardId)]) {
    for batch in keys.chunks(BATCH_KEYS) {
        let mut hints = [Prefetch::default(); BATCH_KEYS];
        for (hint, &(position, id)) in hints.iter_mut().zip(batch) {
            *hint = stores.get(id).keyspace.prefetch_slot(args.at(position));
        }
        for (hint, &(_, id)) in hints.iter().zip(batch) {
            stores.get(id).keyspace.prefetch_entry(*hint);
        }
        for (hint, &(_, id)) in hints.iter().zip(batch) {
            stores.get(id).keyspace.prefetch_bytes(*hint);
        }
    }
}
