//! Counts hits, misses and removals, the keys and bytes that this node owns, and those of each prefix of the [`ForeignKeys`](super::ForeignKeys).

use super::Keyspace;
use super::tables::TableRef;

/// Counters of a keyspace since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceStats {
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys removed by expiry.
    pub expired: u64,
    /// Hash fields removed by expiry.
    pub expired_fields: u64,
    /// Keys removed because memory was short.
    pub evicted: u64,
}

/// The count and size of a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of keys.
    pub keys: usize,
    /// The number of keys with a deadline.
    pub expiring: usize,
    /// As [`Keyspace::used_bytes`].
    pub bytes: usize,
}

impl Usage {
    #[inline]
    pub(super) fn of(table: TableRef<'_>) -> Self {
        Self {
            keys: table.entries.len(),
            expiring: table.deadlines.len(),
            bytes: table.used_bytes,
        }
    }

    #[inline]
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            expiring: self.expiring + other.expiring,
            bytes: self.bytes + other.bytes,
        }
    }

    #[inline]
    pub(super) fn minus(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            expiring: self.expiring - other.expiring,
            bytes: self.bytes - other.bytes,
        }
    }
}

impl Keyspace {
    /// The count and size of the keys that this node owns, over all databases.
    #[inline]
    pub fn own_usage(&self) -> Usage {
        let all = Usage {
            keys: self.len(),
            expiring: self.expires_len(),
            bytes: self.used_bytes(),
        };
        if self.foreign.prefixes.is_empty() {
            return all;
        }
        let mut own = all.minus(self.others.foreign());
        if self.is_foreign_table(self.table_id()) {
            own = own.minus(Usage::of(self.selected_table()));
        }
        own.bytes = own.bytes.saturating_sub(self.exempt_bytes);
        own
    }

    /// The memory used by the keys under `prefix` if another node owns it, and otherwise 0.
    pub fn foreign_bytes_under(&self, prefix: &[u8]) -> usize {
        if self.is_foreign(prefix) {
            self.bytes_under(prefix)
        } else {
            0
        }
    }

    /// The memory used by the keys under `prefix`, whichever node owns it.
    pub fn bytes_under(&self, prefix: &[u8]) -> usize {
        let position = self.foreign.position(prefix);
        let tables = self.tables().filter(|table| table.id.prefix == position);
        tables.map(|table| table.used_bytes).sum()
    }

    /// Excludes `bytes` from the memory that [`Keyspace::own_usage`] reports. Does nothing unless key prefixes are assigned to nodes.
    pub fn set_exempt_bytes(&mut self, bytes: usize) {
        self.exempt_bytes = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Context;
    use crate::commands::CommandIndex;
    use crate::keyspace::ForeignKeys;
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
            keyspace.continue_compaction(&mut crate::keyspace::Compaction::default(), &|_| true);
            let all = keyspace.tables().flat_map(|table| table.entries.iter());
            let own = all.filter(|entry| !keyspace.is_foreign(entry.key()));
            let usages = own.map(|entry| Usage {
                keys: 1,
                expiring: entry.deadline_ms().is_some().into(),
                bytes: entry.memory_bytes(),
            });
            let expected = usages.fold(Usage::default(), Usage::plus);
            assert_eq!(keyspace.own_usage(), expected, "step {step}: {args:?}");
        }
    }
}
