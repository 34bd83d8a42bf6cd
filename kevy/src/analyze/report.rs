//! The result of an analysis. The table, the JSON and the page all show this, and its strings are printable already.

use super::estimate::Estimate;
use super::prefixes::{Group, Totals};
use super::survey::Findings;
use serde::Serialize;
use std::cmp::Reverse;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) server: String,
    /// The name and the version of the server's program.
    pub(super) product: String,
    pub(super) used_memory_bytes: u64,
    #[serde(flatten)]
    pub(super) size: Size,
    pub(super) measured_keys: u64,
    /// What `used_memory_bytes` consists of, the largest part first.
    pub(super) parts: Vec<Part>,
    pub(super) prefixes: Vec<Prefix>,
    pub(super) types: Vec<Row>,
    pub(super) databases: Vec<Row>,
    pub(super) deadlines: Vec<Row>,
    pub(super) largest_keys: Vec<Key>,
    /// `None` if no values were read.
    pub(super) compression: Option<Compression>,
    /// How exact the figures are, and what they leave out.
    pub(super) notes: Vec<String>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Size {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// Half the width of the 95 % confidence interval of `bytes`.
    pub(super) margin_bytes: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct Part {
    pub(super) name: String,
    pub(super) bytes: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) size: Size,
}

#[derive(Debug, Serialize)]
pub(super) struct Prefix {
    pub(super) database: u32,
    /// `None` for the sum of the prefixes that are too small to be listed beside their siblings.
    pub(super) pattern: Option<String>,
    /// One of its keys, if those are binary, so that the pattern says little.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) example: Option<String>,
    #[serde(flatten)]
    pub(super) size: Size,
    pub(super) keys_with_deadline: u64,
    /// The types of its keys, the one with the most bytes first.
    pub(super) types: Vec<String>,
    /// `None` if it has values that may be compressed, but none of them was tried.
    pub(super) saving_bytes: Option<u64>,
    pub(super) children: Vec<Prefix>,
}

/// A measured key. The order is that of size.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Key {
    pub(super) bytes: u64,
    pub(super) database: u32,
    #[serde(rename = "key")]
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) type_name: String,
    pub(super) has_deadline: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct Compression {
    pub(super) saving_bytes: u64,
    pub(super) margin_bytes: u64,
    pub(super) tried_values: usize,
}

impl Report {
    /// Makes a report that lists the `most_prefixes` largest prefixes.
    pub(super) fn new(findings: Findings, most_prefixes: usize) -> Self {
        let (groups, mut totals) = (findings.tree.groups(), Totals::default());
        groups.values().for_each(|group| totals.add(&group.totals));
        let mut listing = Listing::of_largest(groups.values().collect(), most_prefixes);
        let prefixes = groups.iter().flat_map(|(database, group)| {
            let parts = listing.parts(*database, "", group);
            let rest = || vec![Prefix::new(*database, None, &group.totals, Vec::new())];
            if parts.is_empty() && group.totals.all.keys > 0.0 {
                rest()
            } else {
                parts
            }
        });
        let databases = (groups.iter()).map(|(number, of)| (number.to_string(), of.totals.all));
        let deadlines = ["without", "with"].map(String::from).into_iter();
        let size = Size::from(totals.all);
        let compression = findings.tried_values.map(|tried_values| Compression {
            saving_bytes: totals.saving.bytes().unwrap_or(0),
            margin_bytes: totals
                .saving
                .margin_bytes(size.margin_bytes as f64 / totals.all.bytes.max(1.0)),
            tried_values,
        });
        Self {
            parts: parts(findings.used_memory_bytes, size.bytes, findings.overhead),
            prefixes: prefixes.collect(),
            databases: rows(databases),
            deadlines: rows(deadlines.zip(totals.by_deadline)),
            types: rows(totals.by_type.into_iter()),
            notes: [
                vec![exactness(size.keys, findings.measured_keys)],
                findings.notes,
            ]
            .concat(),
            server: findings.server,
            product: findings.product,
            used_memory_bytes: findings.used_memory_bytes,
            measured_keys: findings.measured_keys,
            largest_keys: findings.largest_keys,
            size,
            compression,
        }
    }
}

/// Divides the used memory into the keys, the known overhead and the rest.
fn parts(used_bytes: u64, key_bytes: u64, mut parts: Vec<Part>) -> Vec<Part> {
    let part = |name: &str, bytes| Part {
        name: name.into(),
        bytes,
    };
    parts.push(part("keys", key_bytes));
    let rest = used_bytes.saturating_sub(parts.iter().map(|part| part.bytes).sum());
    parts.push(part(
        "tables of keys and deadlines, buffers and the rest",
        rest,
    ));
    parts.retain(|part| part.bytes > 0);
    parts.sort_by_key(|part| Reverse(part.bytes));
    parts
}

fn exactness(keys: u64, measured_keys: u64) -> String {
    if measured_keys == keys {
        return "Every key was measured.".into();
    }
    format!(
        "All {keys} keys were counted, and {measured_keys} of them were measured. Sizes are estimates, and ± gives their 95 % confidence \
         interval. A sample can miss a few huge keys among many small ones of the same pattern: --all measures every key."
    )
}

/// The rows that have keys, the largest first.
fn rows(estimates: impl Iterator<Item = (String, Estimate)>) -> Vec<Row> {
    let rows = estimates.map(|(name, estimate)| Row {
        name,
        size: estimate.into(),
    });
    let mut rows: Vec<_> = rows.filter(|row| row.size.keys > 0).collect();
    rows.sort_by_key(|row| Reverse(row.size.bytes));
    rows
}

fn bytes_of(group: &Group) -> u64 {
    Size::from(group.totals.all).bytes
}

/// Decides which groups are listed.
struct Listing {
    least_bytes: u64,
    /// How many more groups of exactly `least_bytes` are listed.
    ties: usize,
}

impl Listing {
    /// Lists the `count` largest groups within those of `open`, at any depth.
    fn of_largest(mut open: Vec<&Group>, count: usize) -> Self {
        let mut sizes = Vec::new();
        while let Some(group) = open.pop() {
            for (_, part) in group.parts() {
                sizes.push(bytes_of(part));
                open.push(part);
            }
        }
        sizes.sort_unstable_by_key(|bytes| Reverse(*bytes));
        sizes.truncate(count);
        let least_bytes = sizes.last().copied().unwrap_or(0);
        let ties = sizes.iter().filter(|bytes| **bytes == least_bytes).count();
        Self { least_bytes, ties }
    }

    /// The listed groups within `group`, the largest first, and then the sum of the others.
    fn parts(&mut self, database: u32, prefix: &str, group: &Group) -> Vec<Prefix> {
        let (mut listed, mut rest) = (Vec::new(), Totals::default());
        for (text, part) in group.parts() {
            let is_tie = bytes_of(part) == self.least_bytes && self.ties > 0;
            self.ties -= usize::from(is_tie);
            if is_tie || bytes_of(part) > self.least_bytes {
                let pattern = format!("{prefix}{text}");
                let children = self.parts(database, &pattern, part);
                listed.push(Prefix::new(database, Some(pattern), &part.totals, children));
            } else {
                rest.add(&part.totals);
            }
        }
        listed.sort_by_key(|prefix| Reverse(prefix.size.bytes));
        if !listed.is_empty() && rest.all.keys > 0.0 {
            listed.push(Prefix::new(database, None, &rest, Vec::new()));
        }
        listed
    }
}

impl Prefix {
    fn new(database: u32, pattern: Option<String>, totals: &Totals, children: Vec<Self>) -> Self {
        let types = rows(totals.by_type.clone().into_iter()).into_iter();
        Self {
            database,
            example: totals.example.clone().filter(|key| {
                children.is_empty() && pattern.as_ref().is_some_and(|pattern| pattern != key)
            }),
            pattern,
            size: totals.all.into(),
            keys_with_deadline: Size::from(totals.by_deadline[1]).keys,
            types: types.map(|row| row.name).collect(),
            saving_bytes: totals.saving.bytes(),
            children,
        }
    }
}

impl From<Estimate> for Size {
    fn from(estimate: Estimate) -> Self {
        Self {
            keys: estimate.keys.round() as u64,
            bytes: estimate.bytes.round() as u64,
            margin_bytes: estimate.margin_bytes(),
        }
    }
}
