//! A store's uncommitted effects, and the group commits (epochs) that have its latest client-visible writes.

use super::watermark::Watermark;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use kevy_engine::keyspace::is_hidden_piece;
use kevy_log::epochs::Records;
use kevy_proto::log::{Requests, key_of_effect, split_effect};
use std::hash::{BuildHasher, Hasher};
use std::mem::take;

/// How many keys with unsettled writes a store tells apart. Beyond that, reads of all its keys wait for those writes.
const MOST_KEYS: usize = 100_000;
/// Settled writes are not looked for while fewer keys than this are listed.
const FEW_KEYS: usize = 100;
/// The most bytes of effects that are kept unparsed, and their largest average size. Copying larger ones costs more than parsing them.
const RECENT_BYTES: usize = 32 * 1024;
const SHORT_EFFECT_BYTES: usize = 256;

/// The per-store state for logging.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    /// The uncommitted effects of the running command, transaction or script.
    pub(crate) staged: Records,
    pub(crate) shown: Shown,
}

/// The group commits (epochs) with the last writes that a client could see. A reply waits until those that it reveals are settled.
#[derive(Debug, Default)]
pub(crate) struct Shown {
    /// The epoch of the last write to any key.
    last: u64,
    /// The epoch of the last write that may have changed every key, such as a flush.
    of_all: u64,
    /// The [`hash_key`] and the epoch of the last write to each key. Settled writes are removed from time to time.
    by_key: HashTable<(u64, u64)>,
    /// The size of `by_key` after settled writes were last removed.
    kept: usize,
    /// The effects that are not in `by_key` yet. Most are settled before any read asks about them, and so are never parsed.
    recent: Vec<u8>,
    /// For each commit in `recent`: where it ends, how many effects it has, and its epoch.
    commits: Vec<(usize, u64, u64)>,
}

/// Identifies a key in all stores and databases. A collision only makes a read wait needlessly.
#[inline]
pub(crate) fn hash_key(key: &[u8]) -> u64 {
    let mut hasher = FixedState::default().build_hasher();
    hasher.write(key);
    hasher.finish()
}

impl LogBuffer {
    #[inline]
    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Whether the uncommitted writes are only a chunk of a large value, logged under a hidden key ahead of a `RENAME`.
    pub(crate) fn has_staged_piece(&self) -> bool {
        is_hidden_piece(self.staged.requests())
    }

    /// Makes reads of the keys of the uncommitted writes wait for group commit `epoch`.
    #[inline]
    pub(crate) fn show_staged(&mut self, epoch: u64, watermark: &Watermark) {
        if self.staged.has_barriers() {
            self.shown.add_all(epoch);
        } else {
            self.shown.add(self.staged.requests(), epoch, watermark);
        }
    }
}

impl Shown {
    /// The epoch that a read of the whole store waits for.
    #[inline]
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// The epoch that a read of `key` waits for. Without a preceding [`Shown::index`], that may be a later one than necessary.
    #[inline]
    pub(crate) fn of_key(&self, key: &[u8]) -> u64 {
        if !self.commits.is_empty() {
            return self.last;
        }
        let hash = hash_key(key);
        let found = self.by_key.find(hash, |(other, _)| *other == hash);
        found.map_or(0, |(_, epoch)| *epoch).max(self.of_all)
    }

    /// The hashes of the keys with unsettled writes. `None` if that may be any key, or if [`Shown::index`] was not called.
    pub(crate) fn unsettled<'a>(
        &'a self,
        watermark: &'a Watermark,
    ) -> Option<impl Iterator<Item = u64> + 'a> {
        let keys = self.by_key.iter();
        let keys =
            keys.filter_map(|(hash, epoch)| (!watermark.is_settled(*epoch)).then_some(*hash));
        (self.commits.is_empty() && watermark.is_settled(self.of_all)).then_some(keys)
    }

    /// Records that group commit `epoch` may have changed every key.
    pub(crate) fn add_all(&mut self, epoch: u64) {
        (self.last, self.of_all) = (self.last.max(epoch), self.of_all.max(epoch));
    }

    /// Records that group commit `epoch` has `effects`.
    #[inline]
    pub(crate) fn add(&mut self, effects: Requests<'_>, epoch: u64, watermark: &Watermark) {
        if watermark.is_settled(self.last) {
            self.recent.clear();
            self.commits.clear();
        }
        if self.by_key.len() >= FEW_KEYS.max(2 * self.kept) {
            self.forget_settled(watermark);
        }
        self.last = self.last.max(epoch);
        let bytes = effects.bytes();
        if self.recent.len() + bytes.len() > RECENT_BYTES {
            self.index_after(watermark.settled());
        }
        if bytes.len() < RECENT_BYTES.min(SHORT_EFFECT_BYTES * effects.len() as usize) {
            self.recent.extend_from_slice(bytes);
            self.commits.push((self.recent.len(), effects.len(), epoch));
        } else {
            self.add_keys(effects, epoch);
        }
    }

    /// Finds the keys of the recent effects.
    #[inline]
    pub(crate) fn index(&mut self) -> &Self {
        if !self.commits.is_empty() {
            self.index_after(0);
        }
        self
    }

    /// Moves the recent effects to `by_key`, except those of the group commits up to `settled`.
    #[inline(never)]
    fn index_after(&mut self, settled: u64) {
        let (mut recent, mut commits) = (take(&mut self.recent), take(&mut self.commits));
        let mut start = 0;
        for (end, count, epoch) in commits.drain(..) {
            if epoch > settled {
                self.add_keys(Requests::encoded(count, &recent[start..end]), epoch);
            }
            start = end;
        }
        recent.clear();
        (self.recent, self.commits) = (recent, commits);
    }

    fn add_keys(&mut self, effects: Requests<'_>, epoch: u64) {
        if self.by_key.len() + effects.len() as usize > MOST_KEYS {
            self.by_key.clear();
            return self.add_all(self.last);
        }
        effects.for_each_head(|effect| {
            let (_, request) = split_effect(effect);
            match (key_of_effect(effect), request.at(0)) {
                (None, _) | (_, b"BLOCK") => self.add_all(epoch),
                (Some(key), b"RENAME") => {
                    self.add_key(key, epoch);
                    self.add_key(request.get(2).unwrap_or_default(), epoch);
                }
                (Some(key), _) => self.add_key(key, epoch),
            }
        });
    }

    #[inline]
    fn add_key(&mut self, key: &[u8], epoch: u64) {
        let hash = hash_key(key);
        let entry = (self.by_key).entry(hash, |(other, _)| *other == hash, |(other, _)| *other);
        let (_, last) = entry.or_insert((hash, epoch)).into_mut();
        *last = epoch.max(*last);
    }

    #[inline(never)]
    fn forget_settled(&mut self, watermark: &Watermark) {
        let settled = watermark.settled();
        if self.last <= settled {
            self.by_key.clear();
        } else {
            self.by_key.retain(|(_, epoch)| *epoch > settled);
        }
        self.kept = self.by_key.len();
        // A table that a stall has grown would make every later pass slow.
        if self.by_key.num_buckets() > 64 * FEW_KEYS.max(self.kept) {
            self.by_key.shrink_to(FEW_KEYS, |(hash, _)| *hash);
        }
    }

    /// Frees the table if all writes are settled.
    pub(crate) fn shrink(&mut self, watermark: &Watermark) {
        if self.by_key.num_buckets() > 4 * FEW_KEYS && watermark.is_settled(self.last) {
            (self.by_key, self.kept) = (HashTable::new(), 0);
        }
    }

    /// Resets the epoch that reads of the whole store wait for to `last`. Later commits changed nothing that clients can see.
    pub(crate) fn hide_behind(&mut self, last: u64) {
        (self.last, self.of_all) = (last, self.of_all.min(last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_engine::Effects;

    fn add(shown: &mut Shown, line: &str, epoch: u64, watermark: &Watermark) {
        let mut effects = Effects::on();
        effects.emit(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        shown.add(effects.encoded(), epoch, watermark);
    }

    #[test]
    fn a_read_waits_for_the_last_write_that_may_have_changed_its_key() {
        let (mut shown, watermark) = (Shown::default(), Watermark::new(1));
        let lines = [
            "FLUSHALL",
            "SET a 1",
            "@3 RENAME b c",
            "XGROUP CREATE d g 0",
        ];
        for (epoch, line) in (1..).zip(lines) {
            add(&mut shown, line, epoch, &watermark);
        }
        assert_eq!(shown.of_key(b"e"), 4);
        shown.index();
        let epochs = [b"a", b"b", b"c", b"d", b"e"].map(|key| shown.of_key(key));
        assert_eq!((epochs, shown.last()), ([2, 3, 3, 4, 1], 4));
    }

    #[test]
    fn only_settled_writes_are_forgotten_and_too_many_count_for_all_keys() {
        let (mut shown, watermark) = (Shown::default(), Watermark::new(1));
        for epoch in 1..=10_000 {
            add(&mut shown, &format!("DEL {epoch}"), epoch, &watermark);
            let unsettled = epoch.saturating_sub(300) + 1;
            watermark.settle(unsettled - 1, |_| {});
            let key = unsettled.to_string();
            assert_eq!(shown.index().of_key(key.as_bytes()), unsettled);
        }
        assert!(shown.by_key.len() < 1000 && shown.of_key(b"other") == 0);
        for number in 0..MOST_KEYS {
            add(&mut shown, &format!("DEL k{number}"), 10_001, &watermark);
        }
        shown.index();
        assert!(shown.by_key.len() < MOST_KEYS && shown.of_key(b"k0") == 10_001);
    }
}
