//! A keyspace's keys, exchanged as a whole for others that were put together beside it.

use super::Keyspace;

impl Keyspace {
    /// An empty keyspace that hashes and stores as this one does, to be filled and given to [`Keyspace::exchange_keys`].
    #[must_use]
    pub fn empty_twin(&self) -> Self {
        let mut twin = Self::with_partition(self.seed, self.partition);
        twin.encoding_limits = self.encoding_limits;
        twin.tracker = self.tracker.clone();
        twin.longest_string_bytes = self.longest_string_bytes;
        twin.large_value_bytes = self.large_value_bytes;
        twin
    }

    /// Takes the keys of a twin in the place of its own. The switches, the counters and the random choices stay; a snapshot that
    /// is being taken is given up.
    pub fn exchange_keys(&mut self, mut twin: Self) {
        debug_assert_eq!(self.seed, twin.seed, "a twin hashes alike");
        self.discard_all();
        twin.select(self.database);
        self.exchange_selected(&mut twin.take_database());
        while let Some((number, database)) = twin.others.pop() {
            self.others.put(number, database);
        }
        self.count_shares();
    }
}
