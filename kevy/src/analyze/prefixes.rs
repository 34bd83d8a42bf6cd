//! Sorts keys into a tree of patterns while they are scanned, and then merges the names that are too many to be prefixes.
//!
//! A name gets a node with its first key or never, so a node has all the keys that match it.

use super::estimate::{Estimate, Stratum};
use super::savings::Saving;
use super::segments::{
    ANY, SEGMENT_BYTES, is_binary, literal_text, pattern_text, printable, split,
};
use std::collections::BTreeMap;

/// Once a node has this many children, further names in that place are taken for ids.
const MOST_CHILDREN: usize = 1024;
/// Once the tree has this many nodes, a new name is taken for an id together with the rest of its key. That adds one child at most to each.
const MOST_NODES: usize = 50_000;
/// More than this many unremarkable names in one place are taken for ids, such as user names.
const MOST_NAMES: usize = 50;
/// A name is remarkable if it has this share of its parent's bytes, or this many times the keys of the median name.
const REMARKABLE_SHARE: f64 = 0.02;
const REMARKABLE_FACTOR: f64 = 20.0;
/// Beside many ids, the name of a single key that is this long is taken for an id that happens to have no digit.
const ID_BYTES: usize = 10;

/// The patterns of all databases.
#[derive(Debug, Default)]
pub(super) struct Tree {
    nodes: Vec<Node>,
    roots: BTreeMap<u32, Pattern>,
    /// The segment that is being looked up, kept to reuse its allocation.
    masked: Vec<u8>,
}

/// A node of a [`Tree`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pattern(usize);

#[derive(Debug, Default)]
struct Node {
    children: BTreeMap<Vec<u8>, Pattern>,
    /// The unmasked segment, if all keys have the same. A name such as `s3` is then shown as it is.
    only: Option<Vec<u8>>,
    /// The start of its first binary key.
    example: Option<String>,
    keys: Stratum,
    saving: Saving,
}

/// The keys with a common prefix.
#[derive(Debug, Default)]
pub(super) struct Group {
    only: Option<Vec<u8>>,
    pub(super) totals: Totals,
    children: BTreeMap<Vec<u8>, Group>,
}

/// What is known about the keys of a [`Group`].
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    pub(super) all: Estimate,
    /// The keys without a deadline, and those with one.
    pub(super) by_deadline: [Estimate; 2],
    pub(super) by_type: BTreeMap<String, Estimate>,
    pub(super) saving: Saving,
    /// The start of a binary key.
    pub(super) example: Option<String>,
}

impl Tree {
    /// Finds or adds the pattern of a key.
    pub(super) fn pattern_of(&mut self, database: u32, key: &[u8]) -> Pattern {
        let nodes = &mut self.nodes;
        let mut at = *(self.roots.entry(database)).or_insert_with(|| push(nodes, None));
        for segment in split(key) {
            segment.mask(&mut self.masked);
            let children = &nodes[at.0].children;
            let is_new = !children.contains_key(&self.masked);
            let takes_rest = is_new && nodes.len() >= MOST_NODES;
            if takes_rest || (is_new && children.len() >= MOST_CHILDREN) {
                self.masked = any_before(segment.separator.filter(|_| !takes_rest));
            }
            at = if let Some(child) = children.get(&self.masked).copied() {
                nodes[child.0].only.take_if(|only| only != segment.bytes);
                child
            } else {
                let only = (segment.bytes.len() <= SEGMENT_BYTES).then(|| segment.bytes.to_vec());
                let child = push(nodes, only);
                nodes[at.0].children.insert(self.masked.clone(), child);
                child
            };
            if takes_rest {
                nodes[at.0].only = None;
                break;
            }
        }
        if nodes[at.0].example.is_none() && is_binary(key) {
            nodes[at.0].example = Some(printable(&key[..key.len().min(SEGMENT_BYTES)]));
        }
        at
    }

    pub(super) fn keys(&mut self, pattern: Pattern) -> &mut Stratum {
        &mut self.nodes[pattern.0].keys
    }

    pub(super) fn saving(&mut self, pattern: Pattern) -> &mut Saving {
        &mut self.nodes[pattern.0].saving
    }

    /// The group of each database.
    pub(super) fn groups(&self) -> BTreeMap<u32, Group> {
        let roots = self.roots.iter().map(|(database, root)| {
            let mut group = self.group(*root);
            group.merge_names();
            (*database, group)
        });
        roots.collect()
    }

    fn group(&self, pattern: Pattern) -> Group {
        let node = &self.nodes[pattern.0];
        let mut group = Group {
            only: node.only.clone(),
            totals: Totals {
                example: node.example.clone(),
                ..Totals::of(&node.keys, node.saving)
            },
            children: BTreeMap::new(),
        };
        for (segment, child) in &node.children {
            let child = self.group(*child);
            if child.totals.all.keys > 0.0 {
                group.totals.add(&child.totals);
                group.children.insert(segment.clone(), child);
            }
        }
        group
    }
}

fn push(nodes: &mut Vec<Node>, only: Option<Vec<u8>>) -> Pattern {
    nodes.push(Node {
        only,
        ..Node::default()
    });
    Pattern(nodes.len() - 1)
}

/// The masked segment that stands for any name.
fn any_before(separator: Option<u8>) -> Vec<u8> {
    std::iter::once(ANY).chain(separator).collect()
}

impl Group {
    /// The groups within this one, each with the text that it adds to the prefix. A group with one child takes the place of that child.
    pub(super) fn parts(&self) -> impl Iterator<Item = (String, &Self)> {
        self.children.iter().map(|(segment, child)| {
            let (mut text, mut group) = (child.text(segment), child);
            while let Some((segment, only)) = group.children.first_key_value()
                && group.children.len() == 1
            {
                text += &only.text(segment);
                group = only;
            }
            (text, group)
        })
    }

    fn text(&self, segment: &[u8]) -> String {
        (self.only.as_deref()).map_or_else(|| pattern_text(segment), literal_text)
    }

    fn merge_names(&mut self) {
        let mut counts: Vec<_> = self
            .children
            .values()
            .map(|of| of.totals.all.keys)
            .collect();
        counts.sort_by(f64::total_cmp);
        let most_keys = counts.get(counts.len() / 2).unwrap_or(&0.0) * REMARKABLE_FACTOR;
        let most_bytes = self.totals.all.bytes * REMARKABLE_SHARE;
        let is_unremarkable =
            |of: &Self| of.totals.all.keys < most_keys && of.totals.all.bytes < most_bytes;
        let has_many_names = self
            .children
            .values()
            .filter(|of| is_unremarkable(of))
            .count()
            > MOST_NAMES;
        let ids = (self.children.iter()).filter(|(segment, _)| segment.first() == Some(&ANY));
        let has_many_ids = ids.map(|(_, of)| of.totals.all.keys).sum::<f64>() > MOST_NAMES as f64;
        let merged = self.children.extract_if(.., |segment, of| {
            let is_like_id = has_many_ids && segment.len() >= ID_BYTES && of.totals.all.keys < 1.5;
            is_unremarkable(of) && (has_many_names || is_like_id)
        });
        for (segment, child) in merged.collect::<Vec<_>>() {
            let separator = segment.last().filter(|_| !child.children.is_empty());
            self.adopt(any_before(separator.copied()), child);
        }
        if self.has_split_tokens() {
            let is_id = |segment: &[u8]| matches!(segment, [ANY | b'-' | b'_'] | [ANY, _]);
            let pieces =
                (self.children).extract_if(.., |segment, of| is_id(segment) || is_unremarkable(of));
            let mut tokens = Self::default();
            pieces.for_each(|(_, piece)| tokens.totals.add(&piece.totals));
            self.children.insert(any_before(None), tokens);
        }
        self.children.values_mut().for_each(Self::merge_names);
    }

    /// Whether about as many ids here end with `-` as with `_`. They are then pieces of tokens in base64url, which has both characters.
    fn has_split_tokens(&self) -> bool {
        let keys = |separator| {
            Some(
                self.children
                    .get(&any_before(Some(separator)))?
                    .totals
                    .all
                    .keys,
            )
        };
        (keys(b'-').zip(keys(b'_')))
            .is_some_and(|(one, other)| one.max(other) <= 2.0 * one.min(other))
    }

    /// Adds a child whose keys are among the totals already, or merges it into the child of the same segment.
    fn adopt(&mut self, segment: Vec<u8>, child: Self) {
        let Some(own) = self.children.get_mut(&segment) else {
            self.children.insert(segment, child);
            return;
        };
        own.only.take_if(|only| Some(&*only) != child.only.as_ref());
        own.totals.add(&child.totals);
        for (segment, grandchild) in child.children {
            own.adopt(segment, grandchild);
        }
    }
}

impl Totals {
    fn of(keys: &Stratum, saving: Saving) -> Self {
        let of_type = |name: &String| keys.estimate(|class| class.type_name == *name);
        let names = keys.classes().map(|class| &class.type_name);
        Self {
            all: keys.estimate(|_| true),
            by_deadline: [false, true].map(|has| keys.estimate(|of| of.has_deadline == has)),
            by_type: names.map(|name| (name.clone(), of_type(name))).collect(),
            saving: saving.scaled(keys.scale()),
            example: None,
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.all.add(other.all);
        for (own, other) in self.by_deadline.iter_mut().zip(other.by_deadline) {
            own.add(other);
        }
        for (name, estimate) in &other.by_type {
            self.by_type.entry(name.clone()).or_default().add(*estimate);
        }
        self.saving.add(other.saving);
        if self.example.is_none() {
            self.example.clone_from(&other.example);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analyze::estimate::Class;
    use kevy_proto::rng::Rng;

    fn tree(keys: impl Iterator<Item = (String, u64)>) -> Tree {
        let mut tree = Tree::default();
        for (key, bytes) in keys {
            let pattern = tree.pattern_of(0, key.as_bytes());
            let class = Class {
                type_name: "string".into(),
                has_deadline: false,
            };
            tree.keys(pattern).count(1.0);
            tree.keys(pattern).add(class, bytes, 1.0);
        }
        tree
    }

    fn leaves(group: &Group, prefix: &str) -> Vec<String> {
        if group.children.is_empty() {
            return vec![format!("{prefix} {}", group.totals.all.keys)];
        }
        let parts = group.parts();
        (parts.flat_map(|(text, part)| leaves(part, &format!("{prefix}{text}")))).collect()
    }

    fn word(rng: &mut Rng, alphabet: &[u8], length: usize) -> String {
        let mut letter = || char::from(alphabet[rng.below(alphabet.len() as u64) as usize]);
        (0..length).map(|_| letter()).collect()
    }

    #[test]
    fn many_names_in_one_place_are_merged_except_for_remarkable_ones() {
        let rng = &mut Rng::from_seed(1);
        let names = (0..3000).map(|_| word(rng, b"ghijklmnopqrstuvwxyz", 9));
        let ordinary =
            names.flat_map(|name| ["cart", "name"].map(|of| format!("user:{name}:{of}")));
        let special = [
            ("user:admin:log", 100_000),
            ("s3:bucket", 1),
            ("v1:a", 1),
            ("v2:a", 1),
        ];
        let special = special.map(|(key, bytes)| (key.to_owned(), bytes));
        let tree = tree(special.into_iter().chain(ordinary.map(|key| (key, 10))));
        let expected = [
            "s3:bucket 1",
            "user:admin:log 1",
            "user:*:cart 3000",
            "user:*:name 3000",
            "v*:a 2",
        ];
        assert_eq!(leaves(&tree.groups()[&0], ""), expected);
    }

    #[test]
    fn random_ids_without_a_digit_join_the_others() {
        let rng = &mut Rng::from_seed(1);
        let ids = (0..20_000).map(|_| word(rng, b"abcdefghijklmnopqrstuv0123456789", 20));
        let names = ids.chain(["count".into()]);
        let tree = tree(names.map(|id| (format!("session:{id}"), 10)));
        assert_eq!(
            leaves(&tree.groups()[&0], ""),
            ["session:count 1", "session:* 20000"]
        );
    }

    #[test]
    fn tokens_that_contain_separators_form_one_group() {
        let rng = &mut Rng::from_seed(1);
        let alphabet: Vec<u8> = (b'a'..=b'z')
            .chain(b'A'..=b'Z')
            .chain(*b"0123456789-_")
            .collect();
        let tree = tree((0..5000).map(|_| (format!("sess:{}", word(rng, &alphabet, 32)), 10)));
        assert_eq!(leaves(&tree.groups()[&0], ""), ["sess:* 5000"]);
    }

    #[test]
    fn keys_without_any_structure_take_bounded_memory_and_are_all_counted() {
        let rng = &mut Rng::from_seed(1);
        let tree = tree((0..150_000).map(|_| (word(rng, b"ghij:/|#.-_ =@,;", 20), 1)));
        assert!(tree.nodes.len() <= 2 * MOST_NODES, "{}", tree.nodes.len());
        assert_eq!(tree.groups()[&0].totals.all.keys as u64, 150_000);
    }
}
