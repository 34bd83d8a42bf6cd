//! Maps the keys of a domain to values, by key prefix.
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

/// The key prefix of a region or a domain. It is empty for the keys outside all scopes. A key belongs to the longest matching stem.
pub type Stem = Arc<str>;

/// The index of the longest of `stems` that `key` begins with.
pub fn enclosing<'a>(stems: impl IntoIterator<Item = &'a Stem>, key: &str) -> Option<usize> {
    let outer = stems
        .into_iter()
        .enumerate()
        .filter(|(_, stem)| key.starts_with(&***stem));
    outer
        .max_by_key(|(_, stem)| stem.len())
        .map(|(index, _)| index)
}

/// Identifies the key set of a domain: a checksum of its prefix and of the nested prefixes that belong to other domains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Shape(pub u32);

wire_struct!(Shape { 0 });

impl Shape {
    /// Computes the shape of the domain with prefix `stem`, given the prefixes of `all` domains.
    pub fn of(stem: &str, all: &[Stem]) -> Self {
        let inner = all.iter().map(|other| &**other);
        let mut parts: Vec<_> = inner
            .filter(|other| other.starts_with(stem) && *other != stem)
            .collect();
        // After sorting, each prefix is directly followed by those nested in it, which do not affect this domain's keys.
        parts.sort_unstable();
        parts.dedup_by(|later, earlier| later.starts_with(*earlier));
        parts.extend([stem, "="]);
        Self(checksum(parts.join(",").as_bytes()))
    }
}

/// A value for each key of a domain. Invariant: the stems ascend, and all begin with the first, which is the domain's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Regions<T>(Vec<(Stem, T)>);

impl<T: Clone + PartialEq> Regions<T> {
    /// The same value for all keys.
    pub fn uniform(stem: &Stem, value: T) -> Self {
        Self(vec![(Arc::clone(stem), value)])
    }

    /// Builds the regions of the new domain `stems[index]`, in which each key keeps its value from `old`. Returns `None` if the old
    /// domains do not cover the new one.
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

    /// Builds a region for each stem, omitting those whose value equals that of the enclosing region.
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

    /// The key prefix of the whole domain.
    pub fn stem(&self) -> &Stem {
        &self.0[0].0
    }

    /// The value of the keys that lie in no inner region.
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

    /// The value of the key `stem`.
    pub fn get(&self, stem: &str) -> &T {
        &self.0[enclosing(self.stems(), stem).unwrap_or(0)].1
    }

    /// The stems of the regions.
    pub fn stems(&self) -> impl Iterator<Item = &Stem> {
        self.0.iter().map(|(stem, _)| stem)
    }

    /// The values of the regions.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| value)
    }

    /// Converts each value.
    pub fn map<U: Clone + PartialEq>(&self, mut convert: impl FnMut(&T) -> U) -> Regions<U> {
        Regions::from_fn(self.stems(), |stem| convert(self.get(stem)))
    }

    /// Combines the two values of each key.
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
    /// Returns a selection that is true only for the region `stem`. `all` lists every region's stem, including the domain's own.
    pub fn select<'a>(all: impl Iterator<Item = &'a Stem>, stem: &str) -> Self {
        Self::from_fn(all, |other| **other == *stem)
    }

    /// The stem of the first selected region.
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
    fn the_shape_of_a_prefix_changes_only_if_a_prefix_is_nested_in_it() {
        let (before, after) = (stems(&["", "a:", "b:"]), stems(&["b:", "a:x:", "a:", ""]));
        let same = ["", "a:", "b:"].map(|stem| Shape::of(stem, &before) == Shape::of(stem, &after));
        assert_eq!(same, [true, false, true]);
    }

    #[test]
    fn each_key_keeps_its_value_when_prefixes_are_added_and_removed() {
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
    fn setting_a_region_does_not_change_nested_regions() {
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
