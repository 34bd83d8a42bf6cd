//! The indexes of one keyspace, and their *builds*, which index the existing keys in short steps.
//!
//! Indexes that begin together share one walk over the keys, so that many small ones cost what their own documents cost.

use super::documents::{Documents, is_document};
use super::maintained::{Build, Maintained};
use super::prefixes::{Name, Prefixes};
use crate::Keyspace;
use crate::keyspace::Walk;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// One step of a build ends after this many microseconds, as `Index::put` estimates them.
pub(super) const STEP_WORK: usize = 1000;
/// The most keys that one step looks at.
const STEP_KEYS: usize = 256;
/// Beyond this many walks of one kind, a new build joins the newest, which starts again.
const MOST_WALKS: usize = 4;

#[derive(Debug)]
struct SharedWalk {
    walk: Walk,
    /// Whether its indexes have HNSW graphs. Those are slow to build, and would hold up the others.
    has_graphs: bool,
    has_begun: bool,
}

#[derive(Debug, Default)]
pub(super) struct Indexes {
    by_name: BTreeMap<Name, Maintained>,
    prefixes: Prefixes,
    walks: BTreeMap<u64, SharedWalk>,
    last_walk: u64,
    /// Chooses the index whose build advances next. Builds take turns, so that a large index does not hold up a small one.
    steps: usize,
    totals: Totals,
}

/// Sums over all indexes, which are read after every write.
#[derive(Debug, Default)]
struct Totals {
    bytes: usize,
    graph_work: usize,
}

impl Totals {
    /// Every change of an index goes through here.
    fn change<R>(
        &mut self,
        index: &mut Maintained,
        change: impl FnOnce(&mut Maintained) -> R,
    ) -> R {
        self.bytes -= index.bytes();
        let result = change(index);
        self.bytes += index.bytes();
        self.graph_work += index.take_graph_work();
        result
    }
}

impl Indexes {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Maintained> {
        self.by_name.values()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Maintained> {
        self.by_name.get(name)
    }

    pub(super) fn change<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut Maintained) -> R,
    ) -> Option<R> {
        Some(self.totals.change(self.by_name.get_mut(name)?, change))
    }

    /// Changes one index after the other, until `change` returns true. Returns whether it did.
    pub(super) fn change_any(&mut self, mut change: impl FnMut(&mut Maintained) -> bool) -> bool {
        (self.by_name.values_mut()).any(|index| self.totals.change(index, &mut change))
    }

    pub(super) fn add(&mut self, index: Maintained) {
        let name = Name::from(index.definition().name());
        self.prefixes.add(&name, index.definition().prefixes());
        self.totals.bytes += index.bytes();
        let former = self.by_name.insert(name, index);
        debug_assert!(former.is_none());
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Maintained> {
        let index = self.by_name.remove(name)?;
        self.prefixes.remove(name, index.definition().prefixes());
        self.totals.bytes -= index.bytes();
        self.drop_idle_walks();
        Some(index)
    }

    pub(super) fn bytes(&self) -> usize {
        self.totals.bytes
    }

    /// Returns and resets the estimated microseconds that the indexes have spent on changing their HNSW graphs.
    pub(super) fn take_graph_work(&mut self) -> usize {
        core::mem::take(&mut self.totals.graph_work)
    }

    /// Whether a change of `key` must reach an index.
    #[inline]
    pub(super) fn follow(&self, key: &[u8]) -> bool {
        (self.prefixes.covering(key)).any(|name| self.by_name[name].build() != Build::Waiting)
    }

    /// Makes the indexes agree with what `key` holds now.
    pub(super) fn update(&mut self, key: &[u8], documents: Documents<'_>, is_one_of_many: bool) {
        for name in self.prefixes.covering(key) {
            let index = self.by_name.get_mut(name).expect("it has a prefix");
            if index.build() != Build::Waiting {
                self.totals
                    .change(index, |index| index.update(key, documents, is_one_of_many));
            }
        }
    }

    /// The fraction of the keys that the build of `index` has passed.
    pub(super) fn progress(&self, index: &Maintained) -> f64 {
        match index.build() {
            Build::Waiting => 0.0,
            Build::Walking(number) => self.walks[&number].walk.fraction(),
            Build::Linking | Build::Done => 1.0,
        }
    }

    /// Starts the build of an index, or starts it again for the fields that `FT.ALTER` has added.
    pub(super) fn begin_build(&mut self, name: &[u8], keyspace: &Keyspace) {
        let index = self.by_name.get_mut(name).expect("the index exists");
        let (has_graphs, before) = (index.definition().has_graphs(), index.build());
        let alike = self
            .walks
            .iter()
            .filter(|(_, walk)| walk.has_graphs == has_graphs);
        let newest = alike.clone().next_back();
        let shared = newest.filter(|(_, walk)| !walk.has_begun || alike.count() >= MOST_WALKS);
        let number = shared.map_or(self.last_walk + 1, |(number, _)| *number);
        self.last_walk = self.last_walk.max(number);
        let walk = keyspace.begin_walk();
        self.walks.insert(
            number,
            SharedWalk {
                walk,
                has_graphs,
                has_begun: false,
            },
        );
        index.join_walk(number);
        if let Build::Walking(_) = before {
            self.drop_idle_walks();
        }
    }

    fn drop_idle_walks(&mut self) {
        (self.walks).retain(|number, _| {
            (self.by_name.values()).any(|index| index.build() == Build::Walking(*number))
        });
    }

    /// Advances the build of an index for about `most_work` microseconds, unless it is done.
    pub(super) fn advance(&mut self, name: &[u8], keyspace: &Keyspace, most_work: usize) {
        match self.get(name).map(Maintained::build) {
            Some(Build::Waiting) => {
                let waiting =
                    (self.by_name.iter()).filter(|(_, index)| index.build() == Build::Waiting);
                let names: Vec<_> = waiting.map(|(name, _)| Arc::clone(name)).collect();
                names
                    .iter()
                    .for_each(|name| self.begin_build(name, keyspace));
                self.advance(name, keyspace, most_work);
            }
            Some(Build::Walking(number)) => self.walk(number, keyspace, most_work),
            Some(Build::Linking) => _ = self.change(name, Maintained::link),
            Some(Build::Done) | None => {}
        }
    }

    fn walk(&mut self, number: u64, keyspace: &Keyspace, most_work: usize) {
        let (shared, mut work) = (self.walks.get_mut(&number).expect("an index walks"), 0);
        shared.has_begun = true;
        keyspace.advance_walk(&mut shared.walk, STEP_KEYS, |entry| {
            for name in (self.prefixes.covering(entry.key())).take_while(|_| is_document(entry)) {
                let index = self.by_name.get_mut(name).expect("it has a prefix");
                if index.build() == Build::Walking(number) {
                    let put =
                        |index: &mut Maintained| index.put(entry, Documents::timeless(keyspace));
                    work += self.totals.change(index, put).unwrap_or(0);
                }
            }
            if work < most_work {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        if shared.walk.is_at_end() {
            self.walks.remove(&number);
            for index in
                (self.by_name.values_mut()).filter(|index| index.build() == Build::Walking(number))
            {
                self.totals.change(index, Maintained::link);
            }
        }
    }

    /// Advances one of the indexes that are still being built. Returns false if all are complete.
    pub(super) fn advance_any(&mut self, keyspace: &Keyspace) -> bool {
        let mut building = (self.by_name.iter()).filter(|(_, index)| index.build() != Build::Done);
        self.steps = self.steps.wrapping_add(1);
        let turn = self.steps.checked_rem(building.clone().count());
        let name = turn
            .and_then(|turn| building.nth(turn))
            .map(|(name, _)| Arc::clone(name));
        name.inspect(|name| self.advance(name, keyspace, STEP_WORK))
            .is_some()
    }
}

#[cfg(test)]
mod tests;
