//! Maps the keys of a domain (a scope, or the keys outside all scopes) to values, by key prefix.
//!
//! Editing the `scopes` setting repartitions the keys into new domains. Each key keeps its metadata, so a new domain inherits values from
//! all old domains that it overlaps. It consists of several *regions* until its first writer has unified them.

use super::Wire;
use super::wire::wire_struct;
use crate::log::checksum;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};

/// The key prefix of a scope, or of a part of one. It is empty for the keys outside all scopes. A key belongs to the longest matching
/// stem.
pub type Stem = Arc<str>;

/// The index of the longest of the prefixes in `stems` that `key` begins with.
pub fn enclosing<'a>(stems: impl IntoIterator<Item = &'a Stem>, key: &str) -> Option<usize> {
    let outer = stems
        .into_iter()
        .enumerate()
        .filter(|(_, stem)| key.starts_with(&***stem));
    outer
        .max_by_key(|(_, stem)| stem.len())
        .map(|(index, _)| index)
}

/// Identifies the key set of a scope: a checksum of its prefix and of the nested prefixes that belong to other scopes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Shape(pub u32);

wire_struct!(Shape { 0 });

impl Shape {
    /// Computes the checksum for the scope with the prefix `stem`, given the prefixes of `all` scopes.
    pub fn of(stem: &str, all: &[Stem]) -> Self {
        let inner = all.iter().map(|other| &**other);
        let mut parts: Vec<_> = inner
            .filter(|other| other.starts_with(stem) && *other != stem)
            .collect();
        // `parts` holds the prefixes of the scopes inside this one. Keep only the outermost: once `a:b:` is excluded from `a:`, a
        // scope `a:b:c:` excludes no further keys, and must not change the checksum.
        parts.sort_unstable();
        parts.dedup_by(|later, earlier| later.starts_with(*earlier));
        parts.extend([stem, "="]);
        Self(checksum(parts.join(",").as_bytes()))
    }
}

/// Maps each key of a scope to a value by longest prefix. Invariant: the prefixes are sorted, and all begin with the first, the scope's
/// own.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Regions<T>(Vec<(Stem, T)>);

impl<T: Clone + PartialEq> Regions<T> {
    /// Maps all keys under the prefix `stem` to `value`.
    pub fn uniform(stem: &Stem, value: T) -> Self {
        Self(vec![(Arc::clone(stem), value)])
    }

    /// After `scopes` has changed, builds the map for the scope with the prefix `stems[index]`. Each key keeps its value from the maps in
    /// `old`. Returns `None` if those do not cover the new scope.
    pub fn inherit<'a>(
        old: impl Iterator<Item = &'a Self>,
        stems: &[Stem],
        index: usize,
    ) -> Option<Self>
    where
        T: 'a,
    {
        let all: Vec<_> = old.flat_map(|regions| &regions.0).collect();
        let value = |stem: &Stem| {
            Some(
                all[enclosing(all.iter().map(|(stem, _)| stem), stem)?]
                    .1
                    .clone(),
            )
        };
        let outer = value(&stems[index])?;
        let inner = all
            .iter()
            .map(|(stem, _)| stem)
            .filter(|stem| enclosing(stems, stem) == Some(index));
        Some(Self::from_fn(inner.chain([&stems[index]]), |stem| {
            value(stem).unwrap_or_else(|| outer.clone())
        }))
    }

    /// Computes a value for each prefix, and omits the prefixes whose value equals that of the enclosing prefix.
    fn from_fn<'a>(
        stems: impl Iterator<Item = &'a Stem>,
        mut value_of: impl FnMut(&Stem) -> T,
    ) -> Self {
        let mut stems: Vec<_> = stems.collect();
        stems.sort_unstable();
        stems.dedup();
        let mut regions = Self(Vec::with_capacity(1));
        for stem in stems {
            let value = value_of(stem);
            if regions.0.is_empty() || *regions.get(stem) != value {
                regions.0.push((Arc::clone(stem), value));
            }
        }
        regions
    }

    /// The key prefix of the whole scope.
    pub fn stem(&self) -> &Stem {
        &self.0[0].0
    }

    /// The value of the keys that match no nested prefix.
    pub fn outer(&self) -> &T {
        &self.0[0].1
    }

    /// The value, if all keys have the same.
    pub fn only(&self) -> Option<&T> {
        (self.0.len() == 1).then(|| self.outer())
    }

    /// The mutable version of [`Regions::only`].
    pub fn only_mut(&mut self) -> Option<&mut T> {
        (self.0.len() == 1).then(|| &mut self.0[0].1)
    }

    /// The value of the longest prefix that `stem` begins with.
    pub fn get(&self, stem: &str) -> &T {
        &self.0[enclosing(self.stems(), stem).unwrap_or(0)].1
    }

    /// The key prefixes in the map, in sorted order.
    pub fn stems(&self) -> impl Iterator<Item = &Stem> {
        self.0.iter().map(|(stem, _)| stem)
    }

    /// The value of each key prefix.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| value)
    }

    /// Converts each value.
    pub fn map<U: Clone + PartialEq>(&self, mut convert: impl FnMut(&T) -> U) -> Regions<U> {
        Regions::from_fn(self.stems(), |stem| convert(self.get(stem)))
    }

    /// Builds a map in which each key's value combines its values in the two maps.
    pub fn zip<O: Clone + PartialEq, U: Clone + PartialEq>(
        &self,
        other: &Regions<O>,
        mut combine: impl FnMut(&T, &O) -> U,
    ) -> Regions<U> {
        Regions::from_fn(self.stems().chain(other.stems()), |stem| {
            combine(self.get(stem), other.get(stem))
        })
    }

    /// Assigns `value` to the keys for which `selection` is true.
    pub fn set(&mut self, selection: &Regions<bool>, value: &T) {
        *self = self.zip(selection, |old, is_selected| {
            if *is_selected { value } else { old }.clone()
        });
    }

    /// The value of the keys that are true in `selection`, if they all have the same.
    pub fn within(&self, selection: &Regions<bool>) -> Option<&T> {
        let stems = self.stems().chain(selection.stems());
        let mut values = stems
            .filter(|stem| *selection.get(stem))
            .map(|stem| self.get(stem));
        values
            .next()
            .filter(|first| values.all(|value| value == *first))
    }
}

impl Regions<bool> {
    /// Selects the keys whose longest matching prefix in `all` is `stem`. `all` must include the scope's own prefix.
    pub fn select<'a>(all: impl Iterator<Item = &'a Stem>, stem: &str) -> Self {
        Self::from_fn(all, |other| **other == *stem)
    }

    /// The first key prefix that maps to true.
    pub fn selected(&self) -> &Stem {
        self.stems()
            .find(|stem| *self.get(stem))
            .unwrap_or_else(|| self.stem())
    }
}

impl<T: Wire> Wire for Regions<T> {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        let regions = Vec::<(Stem, T)>::take(input)?;
        let (first, _) = regions.first()?;
        let is_valid = regions.is_sorted_by(|one, next| one.0 < next.0)
            && regions.iter().all(|(stem, _)| stem.starts_with(&**first));
        is_valid.then_some(Self(regions))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stems(all: &[&str]) -> Vec<Stem> {
        all.iter().map(|stem| Stem::from(*stem)).collect()
    }

    #[test]
    fn adding_a_key_prefix_changes_the_checksum_of_only_the_directly_enclosing_prefix() {
        let (before, after) = (stems(&["", "a:", "b:"]), stems(&["b:", "a:x:", "a:", ""]));
        let same = ["", "a:", "b:"].map(|stem| Shape::of(stem, &before) == Shape::of(stem, &after));
        assert_eq!(same, [true, false, true]);
    }

    #[test]
    fn a_prefix_map_gives_each_key_the_same_value_after_it_is_repartitioned_by_other_prefixes() {
        let old = [("", 1), ("a:", 2), ("a:x:", 1), ("b:", 1)]
            .map(|(stem, value)| Regions::uniform(&stem.into(), value));
        let table = stems(&["", "a:y:"]);
        let [rest, cut] = [0, 1].map(|index| Regions::inherit(old.iter(), &table, index).unwrap());
        assert_eq!(
            ["z", "a:1", "a:x:1", "b:1"].map(|key| *rest.get(key)),
            [1, 2, 1, 1]
        );
        assert_eq!((rest.stems().count(), cut.only()), (3, Some(&2)));
    }

    #[test]
    fn setting_the_value_of_a_prefix_does_not_change_nested_prefixes() {
        let all = stems(&["", "a:", "a:x:"]);
        let (mut values, selection) = (
            Regions::uniform(&all[0], 1),
            Regions::select(all.iter(), "a:"),
        );
        values.set(&selection, &2);
        assert_eq!(["z", "a:1", "a:x:1"].map(|key| *values.get(key)), [1, 2, 1]);
        assert_eq!(values.within(&selection), Some(&2));
        assert_eq!(values.within(&Regions::uniform(&all[0], true)), None);
    }
}
