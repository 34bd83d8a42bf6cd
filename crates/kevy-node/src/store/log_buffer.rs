//! A store's uncommitted effects, and the commit groups that have its latest client-visible writes.

use super::watermark::Watermark;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use kevy_engine::index_requests::deletes_documents;
use kevy_engine::keyspace::is_hidden_piece;
use kevy_log::changes_libraries;
use kevy_log::commit_groups::Records;
use kevy_proto::log::{DERIVE, Requests, Scoped, changes_indexes, key_of_effect, split_effect};
use kevy_proto::number::parse_i64;
use kevy_proto::resp::{Args, RequestBuffer};
use smallvec::SmallVec;
use std::hash::{BuildHasher, Hasher};
use std::mem::take;

/// How many keys with unsettled writes a store tells apart. Beyond that, reads of all its keys wait for those writes.
const MOST_KEYS: usize = 100_000;
/// Settled writes are not looked for while fewer keys than this are listed.
const FEW_KEYS: usize = 100;
/// The name of a longer key is not kept, so every scan and search waits for its write.
const LONGEST_NAME_BYTES: usize = 1024;
/// How many unsettled flushes and swaps a store tells apart. Beyond that, reads of all its keys wait for them.
const MOST_FLUSHES: usize = 16;
/// The most bytes of effects that are kept unparsed, and their largest average size. Copying larger ones costs more than parsing them.
const RECENT_BYTES: usize = 32 * 1024;
const SHORT_EFFECT_BYTES: usize = 256;
/// Each store has this many buffers for commits: `LogBuffer::staged`, two in its lane, and one in the commit group that is being logged.
pub(crate) const COMMIT_BUFFERS: usize = 4;

/// The per-store state for logging.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    /// The uncommitted effects of the running command, transaction or script.
    pub(crate) staged: Records,
    pub(crate) shown: Shown,
    /// How many of the uncommitted effects come from expiry.
    pub(crate) expired: u64,
}

/// The commit groups with the last writes that a client could see. A reply waits until those that it reveals are settled.
#[derive(Debug, Default)]
pub(crate) struct Shown {
    /// The commit group of the last write to any key.
    last: u64,
    /// The commit group of the last write that may have changed every key, such as the start of a primary's epoch.
    of_all: u64,
    /// The commit group of the last change of a search index's definition.
    of_definitions: u64,
    /// The last write to each key. Settled writes are removed from time to time.
    by_key: HashTable<KeyWrite>,
    /// The recent flushes and swaps, with their commit groups.
    flushes: Vec<(u64, RequestBuffer)>,
    /// The keys that an uncommitted `RENAME` in another store has replaced.
    renamed_to: Vec<Box<[u8]>>,
    /// The commit groups up to this one are known to be settled.
    settled: u64,
    /// The size of `by_key` after settled writes were last removed.
    kept: usize,
    /// The effects that are not in `by_key` yet. Most are settled before any read asks about them, and so are never parsed.
    recent: Vec<u8>,
    /// For each commit in `recent`: where it ends, how many effects it has, and its commit group.
    commits: Vec<(usize, u64, u64)>,
}

#[derive(Debug)]
struct KeyWrite {
    hash: u64,
    /// `None` if the name is too long, or if several names have this hash.
    name: Option<SmallVec<[u8; 32]>>,
    commit_group: u64,
    /// `None` if keys of this name may have been written in several databases.
    database: Option<u32>,
}

/// Whether the flush or swap `effect` may have changed `key` in `database`. `None` stands for any key, or for any database.
fn is_flushed(effect: Args<'_>, database: Option<u32>, key: Option<&[u8]>) -> bool {
    let (selected, request) = split_effect(effect);
    let scoped = Scoped::parse(effect);
    let request = scoped.map_or(request, Scoped::request);
    let has_database = |database: u32| match request.at(0) {
        b"FLUSHDB" => database == selected,
        b"SWAPDB" => (1..=2).any(|at| parse_i64(request.at(at)) == Some(database.into())),
        _ => true,
    };
    database.is_none_or(has_database)
        && (scoped.zip(key)).is_none_or(|(scoped, key)| scoped.selects(key))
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

    /// Whether all uncommitted writes come from expiry. No reply waits for those, because the keys stay expired even if they are lost.
    #[inline]
    pub(crate) fn has_only_expired(&self) -> bool {
        self.expired > 0
            && self.expired == self.staged.requests().len()
            && !self.staged.has_barriers()
    }

    /// Drops the uncommitted writes.
    pub(crate) fn clear_staged(&mut self) {
        self.staged.clear();
        self.expired = 0;
    }

    /// Whether the uncommitted writes are only a chunk of a large value, logged under a hidden key ahead of a `RENAME`.
    pub(crate) fn has_staged_piece(&self) -> bool {
        is_hidden_piece(self.staged.requests())
    }

    /// Makes reads of the keys of the uncommitted writes wait for `commit_group`.
    #[inline]
    pub(crate) fn show_staged(&mut self, commit_group: u64, watermark: &Watermark) {
        self.shown
            .add(self.staged.requests(), commit_group, watermark);
    }
}

impl Shown {
    /// The commit group that a read of the whole store waits for.
    #[inline]
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// The commit group that a read of `key` in `database` waits for, or in any database if that is `None`. Without a preceding
    /// [`Shown::index`], that may be a later one than necessary.
    #[inline]
    pub(crate) fn of_key(&self, database: Option<u32>, key: &[u8]) -> u64 {
        if !self.commits.is_empty() {
            return self.last;
        }
        let hash = hash_key(key);
        let found = self.by_key.find(hash, |write| write.hash == hash);
        let found = found.filter(|write| write.database.zip(database).is_none_or(|(a, b)| a == b));
        let commit_group = found.map_or(0, |write| write.commit_group).max(self.of_all);
        if self.flushes.is_empty() {
            commit_group
        } else {
            commit_group.max(self.last_flush_of(database, Some(key)))
        }
    }

    /// The commit group that a search waits for, whatever keys it covers.
    pub(crate) fn of_definitions(&self) -> u64 {
        self.of_definitions
    }

    /// The commit group that a read of those keys of `database` waits for that `is_read` accepts. It is asked only about writes
    /// after the commit group `settled`. [`Shown::index`] must precede this call.
    pub(crate) fn of_keys(
        &self,
        database: u32,
        settled: u64,
        mut is_read: impl FnMut(&[u8]) -> bool,
    ) -> u64 {
        assert!(self.commits.is_empty(), "the recent effects are indexed");
        let mut found = self.of_many_keys(Some(database)).max(settled);
        for write in &self.by_key {
            if write.commit_group > found
                && write.database.is_none_or(|written| written == database)
                && write.name.as_deref().is_none_or(&mut is_read)
            {
                found = write.commit_group;
            }
        }
        found
    }

    /// The commit group of the last write to `database`, or to any if that is `None`, whose keys are not listed.
    fn of_many_keys(&self, database: Option<u32>) -> u64 {
        self.of_all.max(self.last_flush_of(database, None))
    }

    #[cold]
    fn last_flush_of(&self, database: Option<u32>, key: Option<&[u8]>) -> u64 {
        let flushes = self.flushes.iter();
        let flushes = flushes.filter(|(_, effect)| is_flushed(effect.args(), database, key));
        flushes
            .map(|(commit_group, _)| *commit_group)
            .max()
            .unwrap_or(0)
    }

    /// The hashes of the keys with unsettled writes. `None` if that may be any key, or if [`Shown::index`] was not called.
    pub(crate) fn unsettled<'a>(
        &'a self,
        watermark: &'a Watermark,
    ) -> Option<impl Iterator<Item = u64> + 'a> {
        let writes = self
            .by_key
            .iter()
            .filter(|write| !watermark.is_settled(write.commit_group));
        (self.commits.is_empty() && watermark.is_settled(self.of_many_keys(None)))
            .then(|| writes.map(|write| write.hash))
    }

    /// Records that `commit_group` may have changed every key.
    pub(crate) fn add_all(&mut self, commit_group: u64) {
        (self.last, self.of_all) = (self.last.max(commit_group), self.of_all.max(commit_group));
    }

    /// Records that the next commit includes `effect`, which another store holds and which uses keys of this one.
    pub(crate) fn note_lent(&mut self, effect: Args<'_>) {
        let (_, request) = split_effect(effect);
        if request.at(0) == b"RENAME" {
            self.renamed_to.push(request.at(2).into());
        }
    }

    /// Records that `commit_group` has `effects`.
    #[inline]
    pub(crate) fn add(&mut self, effects: Requests<'_>, commit_group: u64, watermark: &Watermark) {
        self.settled = watermark.settled();
        if self.last <= self.settled {
            self.recent.clear();
            self.commits.clear();
            if !self.flushes.is_empty() {
                self.flushes = Vec::new();
            }
        }
        if self.by_key.len() >= FEW_KEYS.max(2 * self.kept) {
            self.forget_settled(watermark);
        }
        self.last = self.last.max(commit_group);
        while let Some(key) = self.renamed_to.pop() {
            self.add_key(&key, None, commit_group);
        }
        let bytes = effects.bytes();
        if self.recent.len() + bytes.len() > RECENT_BYTES {
            self.index_after(self.settled);
        }
        if bytes.len() < RECENT_BYTES.min(SHORT_EFFECT_BYTES * effects.len() as usize) {
            self.recent.extend_from_slice(bytes);
            self.commits
                .push((self.recent.len(), effects.len(), commit_group));
        } else {
            self.add_keys(effects, commit_group);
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

    /// Moves the recent effects to `by_key`, except those of the commit groups up to `settled`.
    #[inline(never)]
    fn index_after(&mut self, settled: u64) {
        let (mut recent, mut commits) = (take(&mut self.recent), take(&mut self.commits));
        let mut start = 0;
        for (end, count, commit_group) in commits.drain(..) {
            if commit_group > settled {
                self.add_keys(Requests::encoded(count, &recent[start..end]), commit_group);
            }
            start = end;
        }
        recent.clear();
        (self.recent, self.commits) = (recent, commits);
    }

    fn add_keys(&mut self, effects: Requests<'_>, commit_group: u64) {
        if self.by_key.len() + effects.len() as usize > MOST_KEYS {
            self.by_key.clear();
            return self.add_all(self.last);
        }
        let mut has_flush = false;
        effects.for_each_head(|effect| {
            let (database, request) = split_effect(effect);
            match (key_of_effect(effect), request.at(0)) {
                (_, b"BLOCK") => self.add_all(commit_group),
                (None, _) => has_flush = true,
                (Some(key), b"RENAME") => {
                    for key in [key, request.get(2).unwrap_or_default()] {
                        self.add_key(key, Some(database), commit_group);
                    }
                }
                (Some(key), b"MOVE" | DERIVE) => self.add_key(key, None, commit_group),
                (Some(key), _) => self.add_key(key, Some(database), commit_group),
            }
        });
        if has_flush {
            effects.for_each(|effect| self.add_if_flush(effect, commit_group));
        }
    }

    #[cold]
    fn add_if_flush(&mut self, effect: Args<'_>, commit_group: u64) {
        if changes_indexes(effect) {
            self.of_definitions = self.of_definitions.max(commit_group);
        }
        // Scripts wait for a change of a library by themselves.
        let keeps_keys =
            changes_libraries(effect) || (changes_indexes(effect) && !deletes_documents(effect));
        if key_of_effect(effect).is_some() || keeps_keys {
            return;
        }
        if self.flushes.len() == MOST_FLUSHES {
            let (oldest, _) = self.flushes.remove(0);
            self.add_all(oldest);
        }
        self.flushes
            .push((commit_group, RequestBuffer::from_args(effect)));
    }

    #[inline]
    fn add_key(&mut self, key: &[u8], database: Option<u32>, commit_group: u64) {
        let hash = hash_key(key);
        let entry = (self.by_key).entry(hash, |write| write.hash == hash, |write| write.hash);
        entry
            .and_modify(|last| {
                // No read waits for a settled write, so its database no longer matters.
                let is_settled = last.commit_group <= self.settled;
                last.database = database.filter(|_| is_settled || last.database == database);
                last.commit_group = commit_group.max(last.commit_group);
                last.name.take_if(|name| **name != *key);
            })
            .or_insert_with(|| KeyWrite {
                hash,
                name: (key.len() <= LONGEST_NAME_BYTES).then(|| SmallVec::from_slice(key)),
                commit_group,
                database,
            });
    }

    #[inline(never)]
    fn forget_settled(&mut self, watermark: &Watermark) {
        let settled = watermark.settled();
        if self.last <= settled {
            self.by_key.clear();
        } else {
            self.by_key.retain(|write| write.commit_group > settled);
        }
        self.flushes
            .retain(|(commit_group, _)| *commit_group > settled);
        self.kept = self.by_key.len();
        // A table that a stall has grown would make every later pass slow.
        if self.by_key.num_buckets() > 64 * FEW_KEYS.max(self.kept) {
            self.by_key.shrink_to(FEW_KEYS, |write| write.hash);
        }
    }

    /// Frees the table if all writes are settled.
    pub(crate) fn shrink(&mut self, watermark: &Watermark) {
        if self.by_key.num_buckets() > 4 * FEW_KEYS && watermark.is_settled(self.last) {
            (self.by_key, self.kept) = (HashTable::new(), 0);
        }
    }

    /// Resets the commit group that reads of the whole store wait for to `last`. Later commits changed nothing that clients can see.
    pub(crate) fn hide_behind(&mut self, last: u64) {
        (self.last, self.of_all) = (last, self.of_all.min(last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_engine::Effects;

    fn add(shown: &mut Shown, line: &str, commit_group: u64, watermark: &Watermark) {
        let mut effects = Effects::on();
        effects.emit(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        shown.add(effects.encoded(), commit_group, watermark);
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
        for (commit_group, line) in (1..).zip(lines) {
            add(&mut shown, line, commit_group, &watermark);
        }
        assert_eq!(shown.of_key(None, b"e"), 4);
        shown.index();
        let commit_groups = [b"a", b"b", b"c", b"d", b"e"].map(|key| shown.of_key(None, key));
        assert_eq!((commit_groups, shown.last()), ([2, 3, 3, 4, 1], 4));
    }

    #[test]
    fn a_read_waits_for_no_write_or_flush_in_another_database_or_scope() {
        let (mut shown, watermark) = (Shown::default(), Watermark::new(1));
        let lines = [
            "@1 FLUSHDB",
            "SWAPDB 2 3",
            "SCOPED +a: - FLUSHALL",
            "@4 SET k 1",
            "FUNCTION FLUSH",
            "@5 MOVE m 6",
        ];
        for (commit_group, line) in (1..).zip(lines) {
            add(&mut shown, line, commit_group, &watermark);
        }
        shown.index();
        let of = |key: &str| {
            [0, 1, 2, 3, 4].map(|database| shown.of_key(Some(database), key.as_bytes()))
        };
        assert_eq!(of("k"), [0, 1, 2, 2, 4]);
        assert_eq!(of("a:k"), [3; 5]);
        assert_eq!(shown.of_key(Some(6), b"m"), 6);
        assert!(shown.unsettled(&watermark).is_none());
    }

    #[test]
    fn a_read_of_many_keys_waits_for_the_writes_that_it_accepts_and_for_those_without_a_name() {
        let (mut shown, watermark) = (Shown::default(), Watermark::new(1));
        let long = format!("DEL {}", "x".repeat(LONGEST_NAME_BYTES + 1));
        let lines = [&long, "DEL a:1", "FT.ALIASDEL i", "DEL b:1", "@3 DEL a:2"];
        for (commit_group, line) in (1..).zip(lines) {
            add(&mut shown, line, commit_group, &watermark);
        }
        let of = |shown: &mut Shown, database, prefix: &str| {
            (shown.index()).of_keys(database, 0, |key| key.starts_with(prefix.as_bytes()))
        };
        let found = [(0, "c:"), (0, "a:"), (0, ""), (3, "a:"), (3, "b:")];
        let found = found.map(|(database, prefix)| of(&mut shown, database, prefix));
        assert_eq!((found, shown.of_definitions()), ([1, 2, 4, 5, 0], 3));
        add(&mut shown, "@3 FLUSHDB", 6, &watermark);
        assert_eq!(
            [0, 3].map(|database| of(&mut shown, database, "c:")),
            [1, 6]
        );
    }

    #[test]
    fn only_settled_writes_are_forgotten_and_too_many_count_for_all_keys() {
        let (mut shown, watermark) = (Shown::default(), Watermark::new(1));
        for commit_group in 1..=10_000 {
            add(
                &mut shown,
                &format!("DEL {commit_group}"),
                commit_group,
                &watermark,
            );
            let unsettled = commit_group.saturating_sub(300) + 1;
            watermark.settle(unsettled - 1, |_| {});
            let key = unsettled.to_string();
            assert_eq!(shown.index().of_key(None, key.as_bytes()), unsettled);
        }
        assert!(shown.by_key.len() < 1000 && shown.of_key(None, b"other") == 0);
        for number in 0..MOST_KEYS {
            add(&mut shown, &format!("DEL k{number}"), 10_001, &watermark);
        }
        shown.index();
        assert!(shown.by_key.len() < MOST_KEYS && shown.of_key(None, b"k0") == 10_001);
    }

    #[test]
    fn a_settled_move_makes_no_read_of_another_database_wait_for_later_writes() {
        for (settled, awaited) in [(0, 2), (1, 1)] {
            let (mut shown, watermark) = (Shown::default(), Watermark::new(1));
            add(&mut shown, "MOVE k 1", 1, &watermark);
            shown.index();
            watermark.settle(settled, |_| {});
            add(&mut shown, "@1 SET k 2", 2, &watermark);
            let of = |database| shown.index().of_keys(database, settled, |_| true);
            assert_eq!([0, 1].map(of), [awaited, 2]);
        }
    }
}
