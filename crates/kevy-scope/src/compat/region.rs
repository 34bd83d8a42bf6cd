//! Prefixes divide the keys into *regions*: a key is in that of the longest prefix that it begins with. What a member knows of a
//! region holds for each of its keys, so it stays true under another table.

use crate::UNSCOPED;
use kevy_proto::scope::Prefix;

/// The bytes that the keys of a region begin with.
pub(crate) fn stem(prefix: &Prefix) -> &[u8] {
    match prefix.as_str() {
        UNSCOPED => &[],
        text => text.as_bytes(),
    }
}

/// Of `regions`, the one that has the key `prefix`.
pub(crate) fn covering<T>(
    regions: impl IntoIterator<Item = T>,
    prefix_of: impl Fn(&T) -> &Prefix,
    prefix: &Prefix,
) -> Option<T> {
    let outer = regions.into_iter();
    outer
        .filter(|region| stem(prefix).starts_with(stem(prefix_of(region))))
        .max_by_key(|region| stem(prefix_of(region)).len())
}

/// Whether both tables have the scope `prefix`, with the same keys.
pub(crate) fn has_same_keys(prefix: &Prefix, one: &[&Prefix], other: &[&Prefix]) -> bool {
    let is_whole_in = |table: &[&Prefix], rival: &[&Prefix]| {
        let mut extra = rival.iter().filter(|inner| !table.contains(inner));
        table.contains(&prefix)
            && extra.all(|inner| covering(table, |of| of, inner) != Some(&prefix))
    };
    is_whole_in(one, other) && is_whole_in(other, one)
}

impl crate::ScopeTable {
    /// The scope of the key `prefix`; for [`UNSCOPED`], that scope.
    pub(crate) fn covering(&self, prefix: &Prefix) -> Option<crate::ScopeIndex> {
        self.lookup(stem(prefix))
    }

    pub(crate) fn prefixes(&self) -> alloc::vec::Vec<&Prefix> {
        self.iter().map(|(_, row)| &row.prefix).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// The scopes that have the same keys in two tables.
    fn unchanged(one: &str, other: &str) -> Vec<alloc::string::String> {
        let parse = |table: &str| -> Vec<_> {
            let prefixes = table.split(' ').map(|text| Prefix::new(text).unwrap());
            prefixes.collect()
        };
        let (one, other) = (parse(one), parse(other));
        let (one, other): (Vec<_>, Vec<_>) = (one.iter().collect(), other.iter().collect());
        let same = one.iter().filter(|of| has_same_keys(of, &one, &other));
        same.map(|prefix| prefix.as_str().into()).collect()
    }

    #[test]
    fn an_edit_changes_only_the_prefix_and_the_scope_around_it() {
        assert_eq!(unchanged("a b *", "a b *"), ["a", "b", "*"]);
        assert_eq!(unchanged("a b *", "a b c *"), ["a", "b"]);
        assert_eq!(unchanged("a ab b *", "a b *"), ["b", "*"]);
        assert_eq!(unchanged("a abc *", "a ab abc *"), ["abc", "*"]);
        assert_eq!(unchanged("ab *", "a ab *"), ["ab"]);
        assert_eq!(unchanged("*a *", "*"), [""; 0]);
    }
}
