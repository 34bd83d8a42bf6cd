//! Counts keys and bytes for each prefix of the [`ForeignKeys`].
//!
//! Before an entry changes, its prefix becomes the current prefix. Any change in the keyspace's
//! totals is charged to that prefix until the next one is selected.

use super::{Entry, ForeignKeys, Keyspace};
use crate::segmented::Place;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

/// The count and size of a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The number of keys.
    pub keys: usize,
    /// The number of keys with a deadline.
    pub expiring: usize,
    /// As [`Keyspace::used_bytes`].
    pub bytes: usize,
}

#[derive(Debug)]
pub(super) struct Shares {
    /// The key count and memory of each key prefix. The last element is for the keys that match no prefix.
    by_prefix: Vec<Usage>,
    /// The total usage of the prefixes that other nodes own.
    foreign: Usage,
    /// Bytes to subtract from this node's own memory usage, although it owns their keys. Set by `set_exempt_bytes`.
    exempt_bytes: usize,
    /// The index in `by_prefix` of the key prefix that was last written. Any change in the keyspace's key count and memory since `before`
    /// belongs to that prefix.
    changing: usize,
    before: Usage,
}

impl Usage {
    fn of(entry: &Entry) -> Self {
        Self {
            keys: 1,
            expiring: entry.deadline_ms().is_some().into(),
            bytes: entry.memory_bytes(),
        }
    }

    #[inline]
    fn with(self, other: Self, join: fn(usize, usize) -> usize) -> Self {
        Self {
            keys: join(self.keys, other.keys),
            expiring: join(self.expiring, other.expiring),
            bytes: join(self.bytes, other.bytes),
        }
    }

    fn plus(self, other: Self) -> Self {
        self.with(other, usize::wrapping_add)
    }
}

impl Keyspace {
    /// The count and size of the keys that this node owns, over all databases.
    #[inline]
    pub fn own_usage(&self) -> Usage {
        let all = Usage {
            bytes: self.used_bytes(),
            ..self.total_usage()
        };
        let Some(shares) = &self.shares else {
            return all;
        };
        let mut foreign = shares.foreign;
        if self.foreign.is_foreign_at(shares.changing) {
            foreign = foreign.plus(self.total_usage().with(shares.before, usize::wrapping_sub));
        }
        foreign.bytes += shares.exempt_bytes;
        all.with(foreign, usize::saturating_sub)
    }

    /// The memory used by the keys under `prefix` if another node owns it, and otherwise 0.
    #[doc(hidden)]
    pub fn foreign_bytes_under(&mut self, prefix: &[u8]) -> usize {
        if self.is_foreign(prefix) {
            self.bytes_under(prefix)
        } else {
            0
        }
    }

    /// The memory used by the keys under `prefix`, whichever node owns it.
    #[doc(hidden)]
    pub fn bytes_under(&mut self, prefix: &[u8]) -> usize {
        let at = self.foreign.position(prefix);
        self.settle_shares(at);
        self.shares
            .as_ref()
            .map_or(0, |shares| shares.by_prefix[at].bytes)
    }

    /// Excludes `bytes` from the memory that [`Keyspace::own_usage`] reports. Does nothing unless key prefixes are assigned to nodes.
    #[doc(hidden)]
    pub fn set_exempt_bytes(&mut self, bytes: usize) {
        if let Some(shares) = &mut self.shares {
            shares.exempt_bytes = bytes;
        }
    }

    #[inline]
    fn total_usage(&self) -> Usage {
        Usage {
            keys: self.len(),
            expiring: self.expires_len(),
            bytes: self.used_bytes + self.others.used_bytes(),
        }
    }

    /// Must be called before `entry` is added, so that its memory is counted under its key prefix and search indexes pick it up.
    #[inline]
    pub(super) fn note_addition(&mut self, entry: &Entry) {
        if self.tracks_changes {
            self.indexing.note_change(self.database, entry);
            self.settle_shares(self.foreign.position(entry.key()));
        }
    }

    /// Must be called before the entry at `place` is changed or removed, to keep per-prefix memory usage and search indexes up to date.
    #[inline]
    pub(super) fn note_change(&mut self, place: Place) {
        if self.tracks_changes {
            self.track_change(place);
        }
    }

    #[inline(never)]
    fn track_change(&mut self, place: Place) {
        if let Some(entry) = self.table.get(place) {
            self.indexing.note_change(self.database, entry);
            self.settle_shares(self.foreign.position(entry.key()));
        }
    }

    pub(super) fn choose_change_tracking(&mut self) {
        self.tracks_changes = self.shares.is_some() || self.has_indexes();
    }

    /// Prepares the per-prefix key counts and memory for a bulk removal. If only one key prefix has keys, the whole change is attributed
    /// to it. Otherwise returns false, and the caller must recount all prefixes afterwards.
    pub(super) fn attribute_to_only_prefix(&mut self) -> bool {
        self.settle_shares(0);
        self.shares.as_mut().is_none_or(|shares| {
            let mut used = (0..)
                .zip(&shares.by_prefix)
                .filter(|(_, usage)| usage.keys > 0);
            shares.changing = used.next().map_or(0, |(at, _)| at);
            used.next().is_none()
        })
    }

    /// Whether this keyspace may hold a key inside the prefix set `keys` (if `is_among`) or outside it (if not). It consults only the
    /// per-prefix key counts, so false positives are possible.
    pub(super) fn may_hold(&mut self, keys: &ForeignKeys, is_among: bool) -> bool {
        self.settle_shares(0);
        let has_keys = |stem| {
            let shares = self.shares.as_ref();
            shares.is_none_or(|shares| shares.by_prefix[self.foreign.position(stem)].keys > 0)
        };
        let mut stems = keys.stems().chain(self.foreign.stems());
        stems.any(|stem| keys.contains(stem) == is_among && has_keys(stem))
    }

    /// Adds the change in key count and memory since the last call to the current key prefix, then makes prefix `next` the current one.
    #[inline(never)]
    pub(super) fn settle_shares(&mut self, next: usize) {
        let total = self.total_usage();
        let Some(shares) = &mut self.shares else {
            return;
        };
        let change = total.with(shares.before, usize::wrapping_sub);
        shares.by_prefix[shares.changing] = shares.by_prefix[shares.changing].plus(change);
        if self.foreign.is_foreign_at(shares.changing) {
            shares.foreign = shares.foreign.plus(change);
        }
        (shares.changing, shares.before) = (next, total);
    }

    /// Recomputes the total usage of the prefixes that other nodes own, after ownership has changed. Call `settle_shares` first.
    pub(super) fn add_up_foreign_shares(&mut self) {
        if let Some(shares) = &mut self.shares {
            let all = shares.by_prefix.iter().enumerate();
            let foreign = all.filter(|(at, _)| self.foreign.is_foreign_at(*at));
            shares.foreign = foreign.fold(Usage::default(), |sum, (_, usage)| sum.plus(*usage));
        }
    }

    /// Recounts the usage of each prefix from all keys, after the prefixes have changed or a database was removed.
    pub(super) fn count_shares(&mut self) {
        let count = self.foreign.prefix_count();
        self.shares = (count > 0).then(|| {
            let mut by_prefix = vec![Usage::default(); count + 1];
            for entry in self.tables().flat_map(|(_, table, _)| table.iter()) {
                let share = &mut by_prefix[self.foreign.position(entry.key())];
                *share = share.plus(Usage::of(entry));
            }
            Box::new(Shares {
                by_prefix,
                foreign: Usage::default(),
                exempt_bytes: self.shares.as_ref().map_or(0, |shares| shares.exempt_bytes),
                changing: count,
                before: self.total_usage(),
            })
        });
        self.choose_change_tracking();
        self.add_up_foreign_shares();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Context;
    use crate::commands::CommandIndex;
    use alloc::format;
    use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};
    use kevy_proto::rng::Rng;
    use kevy_proto::time::{Now, UnixMillis};

    const REQUESTS: [&str; 14] = [
        "SET K v",
        "SET K a-much-longer-value-than-the-other-one PX 40",
        "APPEND K a-much-longer-value-than-the-other-one",
        "PEXPIRE K 30",
        "PERSIST K",
        "DEL K",
        "RPUSH K a b c d e f g h i j k l m n o p",
        "LMOVE K L LEFT RIGHT",
        "HSETEX K PX 20 FIELDS 1 f v",
        "RENAME K L",
        "COPY K L REPLACE",
        "MOVE K 1",
        "SWAPDB 0 1",
        "FLUSHDB",
    ];

    #[test]
    fn the_count_and_memory_of_locally_owned_keys_stay_exact_under_random_commands() {
        let (mut keyspace, mut rng) = (Keyspace::new(1), Rng::from_seed(1));
        let (commands, effects) = (CommandIndex::default(), &mut crate::Effects::off());
        keyspace.set_database_count(2);
        for step in 0..4_000 {
            let mut pick = |bound: usize| rng.below(bound as u64) as usize;
            if step % 100 == 50 {
                let prefixes = ["a", "ab", "b"].map(|prefix| (prefix.into(), pick(2) == 0));
                keyspace.set_foreign_keys(ForeignKeys::new(prefixes));
            }
            let mut request = RequestBuffer::new();
            for word in REQUESTS[pick(REQUESTS.len())].split(' ') {
                let key = format!("{}{}", ["a", "ab", "b", "c"][pick(4)], pick(4));
                request.push(
                    if matches!(word, "K" | "L") {
                        &key
                    } else {
                        word
                    }
                    .as_bytes(),
                );
            }
            let now = Now {
                unix: UnixMillis(step),
                ..Now::default()
            };
            keyspace.select(pick(2) as u32);
            let (mut out, args) = (bytes::BytesMut::new(), request.args());
            let reply = Encoder::new(&mut out, RespVersion::V2);
            _ = Context::new(&mut keyspace, reply, effects, now)
                .run(commands.find(args).unwrap(), args);
            keyspace.expire_due(now, 1, effects);
            keyspace.compact(0);
            let all = keyspace.tables().flat_map(|(_, table, _)| table.iter());
            let own = all.filter(|entry| !keyspace.is_foreign(entry.key()));
            let expected = own.map(Usage::of).fold(Usage::default(), Usage::plus);
            assert_eq!(keyspace.own_usage(), expected, "step {step}: {args:?}");
        }
    }
}
