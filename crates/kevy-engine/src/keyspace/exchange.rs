//! Replaces all keys of a keyspace at once with keys that were loaded into a second keyspace.

use super::Keyspace;

impl Keyspace {
    /// An empty keyspace with the same hash seed, foreign keys and encoding settings, to be filled and passed to
    /// [`Keyspace::exchange_keys`].
    #[must_use]
    pub fn empty_twin(&self) -> Self {
        Self {
            tracker: self.tracker.clone(),
            ..self.empty_like()
        }
    }

    /// An empty keyspace that stores values as this one does.
    pub(super) fn empty_like(&self) -> Self {
        let mut twin = Self::with_partition(self.seed, self.partition);
        twin.encoding_limits = self.encoding_limits;
        twin.bloom_defaults = self.bloom_defaults;
        twin.memory_limit_bytes = self.memory_limit_bytes;
        #[cfg(feature = "search")]
        twin.set_query_pool(self.query_pool());
        twin.foreign = self.foreign.clone();
        twin.longest_string_bytes = self.longest_string_bytes;
        twin.large_value_bytes = self.large_value_bytes;
        twin
    }

    /// Replaces all keys with those of `twin`. Settings, statistics and the random generator are
    /// unchanged. A running snapshot is cancelled.
    pub fn exchange_keys(&mut self, mut twin: Self) {
        debug_assert_eq!(self.seed, twin.seed, "a twin hashes alike");
        self.discard_all();
        twin.set_foreign_keys(self.foreign.clone());
        for id in twin.table_ids() {
            self.put_table(id, twin.take_table(id));
        }
        self.adopt_indexes(&mut twin);
    }
}
