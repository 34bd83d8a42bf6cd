//! Support for the deliberate bugs that `mutant!` statements inject. Without the feature `mutations` none has any effect.

use crate::{SinkConfig, SourceConfig};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A partial resync needs only a matching offset, not a common history.
    IgnoreEpochs,
    /// A replica counts as a member without a voter's name.
    CountReaders,
}

impl SinkConfig {
    pub(crate) fn is_mutant(&self, mutation: Mutation) -> bool {
        mutation == Mutation::IgnoreEpochs && self.ignores_epochs
    }
}

impl SourceConfig {
    pub(crate) fn is_mutant(&self, mutation: Mutation) -> bool {
        match mutation {
            Mutation::IgnoreEpochs => self.ignores_epochs,
            Mutation::CountReaders => self.counts_readers,
        }
    }
}
