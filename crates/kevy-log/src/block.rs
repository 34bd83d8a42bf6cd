//! Snapshot compression. A block is a compressed group of the commands (*effects*) that rebuild keys, stored as `BLOCK store stores length
//! data padding`.
//!
//! `data` is a Zstandard frame that holds one entry of `length` bytes. All its keys belong to store number `store` out
//! of `stores`, so a reader with the same store count can pass the whole block to that store's thread.

use bytes::BytesMut;
use kevy_engine::Effects;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entries, Entry, EntryFault, Requests, push_encoded_effects, split_effect};
use kevy_proto::resp::Args;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use zstd::zstd_safe::zstd_sys::ZSTD_EndDirective::{ZSTD_e_end, ZSTD_e_flush};
use zstd::zstd_safe::{InBuffer, OutBuffer, ResetDirective};

const BLOCK: &[u8] = b"BLOCK";
/// The first bytes of an encoded `BLOCK` request.
const PREFIX: &[u8] = b"\x06\x05BLOCK";
/// The entry sizes that are compressed. Smaller entries gain nothing, and larger ones would block a shard for too long.
const ENTRY_BYTES: RangeInclusive<usize> = 256..=512 * 1024;
/// The maximum compression ratio, enforced by padding. It bounds the memory and time that a reader spends per chunk of input.
const MOST_RATIO: usize = 16;
/// The minimum length of a run of keys with the same type or prefix for which Zstandard starts new entropy tables. For a shorter
/// run, the tables take more space than they save.
const RUN_BYTES: usize = 2048;
/// The compression level: Zstandard's fastest one that also entropy-codes the bytes for which it finds no match.
pub(crate) const LEVEL: i32 = 1;

/// Compresses the commands that rebuild one shard's keys into snapshot blocks.
pub struct Compressor {
    context: zstd::bulk::Compressor<'static>,
    entry: BytesMut,
    data: Vec<u8>,
}

impl Compressor {
    /// Returns `None` if the compression context cannot be allocated.
    pub fn new() -> Option<Self> {
        Some(Self {
            context: zstd::bulk::Compressor::new(LEVEL).ok()?,
            entry: BytesMut::new(),
            data: Vec::new(),
        })
    }

    /// Replaces `effects` with one compressed block, if that is worthwhile. All their keys must belong to `store` out of `stores`.
    pub fn compress(&mut self, effects: &mut Effects, store: ShardId, stores: u16) {
        if !ENTRY_BYTES.contains(&effects.encoded().bytes().len()) {
            return;
        }
        self.entry.clear();
        push_encoded_effects(&mut self.entry, &effects.encoded());
        self.data.clear();
        self.data
            .reserve(zstd::zstd_safe::compress_bound(self.entry.len()));
        let length = self.entry.len();
        if !ENTRY_BYTES.contains(&length) || self.compress_entry(&effects.encoded()).is_none() {
            return;
        }
        let padding = vec![0; length.div_ceil(MOST_RATIO).saturating_sub(self.data.len())];
        let [store, stores, length] =
            [store.index(), stores.into(), length].map(|number| number.to_string());
        effects.clear();
        effects.set_database(0);
        effects.emit(&[
            BLOCK,
            store.as_bytes(),
            stores.as_bytes(),
            length.as_bytes(),
            &self.data,
            &padding,
        ]);
    }

    /// Compresses `entry` into `data`. Each long run of similar keys gets its own entropy tables, which saves about 4 %.
    fn compress_entry(&mut self, effects: &Requests<'_>) -> Option<()> {
        let (context, mut out) = (
            self.context.context_mut(),
            OutBuffer::around(&mut self.data),
        );
        context.reset(ResetDirective::SessionOnly).ok()?;
        context
            .set_pledged_src_size(Some(self.entry.len() as u64))
            .ok()?;
        let (head, mut start) = (self.entry.len() - effects.bytes().len(), 0);
        let runs = ends_of_runs(effects)
            .into_iter()
            .map(|end| (head + end, ZSTD_e_flush));
        for (end, directive) in runs.chain([(self.entry.len(), ZSTD_e_end)]) {
            let mut input = InBuffer::around(&self.entry[start..end]);
            let unwritten = context
                .compress_stream2(&mut out, &mut input, directive)
                .ok()?;
            (unwritten == 0 && input.pos() == end - start).then_some(())?;
            start = end;
        }
        Some(())
    }
}

/// The offsets in `effects` at which a long run of keys of one type, or of one prefix such as `user:`, ends.
fn ends_of_runs(effects: &Requests<'_>) -> Vec<usize> {
    let (mut ends, mut offset) = (Vec::new(), 0);
    // These are the current command name and key prefix, each with the offset at which its run began.
    let mut runs = [(Vec::new(), 0), (Vec::new(), 0)];
    effects.walk(|effect, encoded| {
        let command = split_effect(effect).1;
        let (name, key) = (command.at(0), command.at(1));
        // Commands that set a key's expiry or access time follow keys of any type, so they do not end a run of similar keys.
        if !matches!(name, b"PEXPIREAT" | b"ACCESS") {
            let prefix = &key[..key.iter().position(|byte| *byte == b':').unwrap_or(0)];
            for ((current, start), next) in runs.iter_mut().zip([name, prefix]) {
                if current != next {
                    if offset - *start >= RUN_BYTES && ends.last() != Some(&offset) {
                        ends.push(offset);
                    }
                    next.clone_into(current);
                    *start = offset;
                }
            }
        }
        offset += encoded.len();
    });
    ends
}

/// Compresses `effects`, whose keys may belong to any store, into one block. For callers that keep no [`Compressor`].
pub fn compress_unsorted(effects: &mut Effects) {
    if let Some(mut compressor) = Compressor::new() {
        compressor.compress(effects, ShardId(0), 1);
    }
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

/// Compresses encoded log entries for sending to a peer, if that is worthwhile.
pub fn compress_entries(entries: &[u8]) -> Option<Vec<u8>> {
    ENTRY_BYTES
        .contains(&entries.len())
        .then(|| zstd::bulk::compress(entries, LEVEL).ok())?
}

/// Reverses [`compress_entries`]. Returns `None` if the data is damaged, or its decompressed size is out of range.
pub fn expand_entries(data: &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(zstd::zstd_safe::get_frame_content_size(data).ok()??).ok()?;
    ENTRY_BYTES
        .contains(&length)
        .then(|| zstd::bulk::decompress(data, length).ok())?
}

pub(crate) struct Block<'a> {
    store: u16,
    stores: u16,
    length: usize,
    data: &'a [u8],
}

pub(crate) fn number<T: FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

impl<'a> Block<'a> {
    /// Parses a `BLOCK` command. Returns `None` for any other command, and for a block that breaks the size limits.
    #[inline]
    pub(crate) fn parse(effect: Args<'a>) -> Option<Self> {
        if effect.len() != 6 || effect.at(0) != BLOCK {
            return None;
        }
        let block = Self {
            store: number(effect.at(1))?,
            stores: number(effect.at(2))?,
            length: number(effect.at(3))?,
            data: effect.at(4),
        };
        let most_bytes = (block.data.len() + effect.at(5).len()) * MOST_RATIO;
        (block.store < block.stores && block.length <= most_bytes.min(*ENTRY_BYTES.end()))
            .then_some(block)
    }

    /// If `requests` is a single compressed block, parses it and returns the result of calling `read` on it.
    pub(crate) fn read<T>(
        requests: &Requests<'_>,
        mut read: impl FnMut(&Block<'_>) -> T,
    ) -> Option<Result<T, EntryFault>> {
        let mut result = None;
        if requests.len() == 1 && requests.bytes().starts_with(PREFIX) {
            requests.for_each(|effect| {
                result = Some(
                    Block::parse(effect)
                        .map(|block| read(&block))
                        .ok_or(EntryFault::Malformed),
                );
            });
        }
        result
    }

    /// The shard that owns the block's keys, if the block was written for a shard count of `stores`.
    pub(crate) fn store_among(&self, stores: u16) -> Option<ShardId> {
        (self.stores == stores).then_some(ShardId(self.store))
    }

    /// How many bytes compression has saved.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.length
            .saturating_sub(self.data.len().max(self.length / MOST_RATIO)) as u64
    }

    /// Decompresses the block and calls `take` with the commands in it.
    pub(crate) fn expand<T>(&self, take: impl FnOnce(Requests<'_>) -> T) -> Result<T, EntryFault> {
        let entry =
            zstd::bulk::decompress(self.data, self.length).map_err(|_| EntryFault::Malformed)?;
        let mut entries = Entries::of(&entry);
        match (entries.next(), entries.next()) {
            (Some(Ok(Entry::Effects(requests))), None) if entry.len() == self.length => {
                Ok(take(requests))
            }
            _ => Err(EntryFault::Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_engine::Keyspace;
    use kevy_proto::time::Now;

    fn block() -> Effects {
        let mut effects = Effects::on();
        effects.set_database(3);
        effects.emit(&[b"SET", b"k", &vec![0; 100_000]]);
        Compressor::new()
            .unwrap()
            .compress(&mut effects, ShardId(1), 2);
        effects
    }

    #[test]
    fn a_compressed_block_of_commands_with_several_key_prefixes_and_types_round_trips() {
        let mut effects = Effects::on();
        for (command, prefix) in [("SET", "a"), ("SET", "b"), ("SADD", "b"), ("RPUSH", "c")] {
            for key in (0..200).map(|number| format!("{prefix}:{number}")) {
                effects.emit(&[command.as_bytes(), key.as_bytes(), b"value"]);
                effects.emit(&[b"PEXPIREAT", key.as_bytes(), b"1"]);
            }
        }
        let plain = effects.encoded().bytes().to_vec();
        assert_eq!(ends_of_runs(&effects.encoded()).len(), 3);
        compress_unsorted(&mut effects);
        let expanded = Block::read(&effects.encoded(), |block| {
            block.expand(|requests| requests.bytes().to_vec())
        });
        assert_eq!(expanded, Some(Ok(Ok(plain))));
    }

    #[test]
    fn a_highly_compressible_block_is_padded_to_the_maximum_compression_ratio_and_still_replays() {
        let (effects, mut keyspace) = (block(), Keyspace::new(0));
        assert!((6250..6300).contains(&effects.encoded().bytes().len()));
        assert_eq!(
            crate::replay(&mut keyspace, Now::default(), &effects.encoded()),
            Ok(())
        );
        assert_eq!(keyspace.entries_of(3).count(), 1);
    }

    #[test]
    fn compressed_entries_expand_only_if_they_are_whole_and_within_the_limit() {
        let data = compress_entries(&[7; 1000]).unwrap();
        assert_eq!(expand_entries(&data), Some(vec![7; 1000]));
        assert_eq!(expand_entries(&data[..data.len() - 1]), None);
        let too_long = zstd::bulk::compress(&vec![7; ENTRY_BYTES.end() + 1], LEVEL).unwrap();
        assert_eq!(expand_entries(&too_long), None);
    }

    #[test]
    fn a_compressed_block_with_an_invalid_argument_is_refused() {
        let effects = block();
        for (at, wrong) in [
            (1, "2"),
            (3, "99999"),
            (3, "99999999999999"),
            (4, "not a frame, although it is long enough for one"),
            (5, ""),
        ] {
            let mut words: Vec<_> = effects.iter().next().unwrap().iter().collect();
            words[at] = wrong.as_bytes();
            let mut damaged = Effects::on();
            damaged.emit(&words);
            assert!(
                crate::replay(&mut Keyspace::new(0), Now::default(), &damaged.encoded()).is_err(),
                "{wrong}"
            );
        }
    }
}
