//! Converts between the scope table and the election's types for key prefixes (`Stem`, `Shape`, `Regions`).

use crate::Stores;
use crate::keys::Keys;
use kevy_elect::scope::{ScopeIndex, ScopeTable, UNSCOPED};
use kevy_proto::domain::{Regions, Shape, Stem};
use kevy_proto::scope::Prefix;
use kevy_proto::time::Now;

pub(crate) fn stem_of(prefix: &str) -> Stem {
    if prefix == UNSCOPED { "" } else { prefix }.into()
}

pub(super) fn stems(table: &ScopeTable) -> Vec<Stem> {
    table
        .iter()
        .map(|(_, row)| stem_of(row.prefix.as_str()))
        .collect()
}

pub(super) fn shapes(table: &ScopeTable) -> Vec<Shape> {
    let all = stems(table);
    all.iter().map(|stem| Shape::of(stem, &all)).collect()
}

/// Selects the keys of a scope, or of one prefix within it. `table` is the scope table extended by the prefixes in `region`, so that a key
/// is selected exactly if its lookup gives `index`.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    pub(super) region: Regions<bool>,
    table: ScopeTable,
    index: ScopeIndex,
}

impl Selection {
    pub(super) fn new(scopes: &ScopeTable, region: Regions<bool>) -> Self {
        let inner: Vec<_> = region.stems().flat_map(|stem| Prefix::new(stem)).collect();
        let table =
            ScopeTable::of_prefixes(scopes.iter().map(|(_, row)| &row.prefix).chain(&inner));
        let index = table
            .lookup(region.selected().as_bytes())
            .expect("every key has a scope");
        Self {
            region,
            table,
            index,
        }
    }

    pub(super) fn keys<'a>(&'a self, stores: &'a mut dyn Stores, now: Now) -> Keys<'a> {
        Keys {
            stores,
            table: &self.table,
            scope: self.index,
            now,
        }
    }
}
