//! The order of a large sorted set: a B+ tree of `(score, id)` that stores subtree sizes for rank
//! queries.
//!
//! ```text
//! inner: [first element, count, child] ...     up to 32 children
//! leaf:  scores ..., ids ...                   up to 63 elements
//! ```
//!
//! The tree stores no member names, so callers pass a function that compares an element with the
//! target. A range of elements is removed one leaf at a time.

mod inner;
mod leaf;

use crate::heap::allocated;
use crate::mover::Mover;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

/// The most elements of a leaf, which then just fills an allocation of 768 bytes.
const LEAF_ELEMENTS: usize = 63;
/// The most children of an inner node.
const CHILDREN: usize = 32;

/// Scores and ids in order.
#[derive(Clone, Debug)]
pub(super) struct Ranking {
    root: Node,
    leaves: usize,
}

/// An element: a score and the id of its member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Element {
    pub(super) score: f64,
    pub(super) id: u32,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Box<Leaf>),
    Inner(Box<Inner>),
}

#[derive(Clone, Debug)]
struct Leaf {
    scores: [f64; LEAF_ELEMENTS],
    ids: [u32; LEAF_ELEMENTS],
    len: usize,
}

#[derive(Clone, Debug)]
struct Inner {
    children: Vec<Child>,
}

#[derive(Clone, Debug)]
struct Child {
    /// The score and id of the subtree's first element.
    score: f64,
    id: u32,
    /// The number of elements in the subtree.
    count: u32,
    node: Node,
}

impl Ranking {
    pub(super) fn new() -> Self {
        Self {
            root: Node::Leaf(Leaf::new()),
            leaves: 1,
        }
    }

    /// The estimated heap usage. Inner nodes are counted as two child slots per leaf.
    pub(super) fn heap_bytes(&self) -> usize {
        self.leaves * (allocated(size_of::<Leaf>()) + 2 * size_of::<Child>())
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.root.relocate(mover);
    }

    /// Adds an element; `order` says how another one compares with it.
    pub(super) fn insert(&mut self, element: Element, order: &impl Fn(Element) -> Ordering) {
        let Some(right) = self.root.insert(element, order, &mut self.leaves) else {
            return;
        };
        let left = core::mem::replace(&mut self.root, Node::Leaf(Leaf::new()));
        let children = [left, right].into_iter().filter_map(Child::new).collect();
        self.root = Node::Inner(Box::new(Inner { children }));
    }

    /// Removes up to `count` elements from one leaf, starting with the one that `order` finds, and appends their ids to `ids`.
    pub(super) fn remove(
        &mut self,
        count: usize,
        order: &impl Fn(Element) -> Ordering,
        ids: &mut Vec<u32>,
    ) {
        self.root.remove(count, order, ids, &mut self.leaves);
        while let Node::Inner(inner) = &mut self.root
            && inner.children.len() < 2
        {
            self.root = match inner.children.pop() {
                Some(child) => child.node,
                None => Node::Leaf(Leaf::new()),
            };
        }
        self.leaves = self.leaves.max(1);
    }

    /// Sets the id of the element for which `order` returns `Equal`.
    pub(super) fn rename(&mut self, id: u32, order: &impl Fn(Element) -> Ordering) {
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Inner(inner) => {
                    let at = inner.child_of(order);
                    let child = &mut inner.children[at];
                    if order(child.first()) == Ordering::Equal {
                        child.id = id;
                    }
                    node = &mut child.node;
                }
                Node::Leaf(leaf) => {
                    let at = leaf.partition_point(|e| order(e) == Ordering::Less);
                    if at < leaf.len {
                        leaf.ids[at] = id;
                    }
                    return;
                }
            }
        }
    }

    /// Replaces each id with what `new` gives for it, in the order of the elements.
    pub(super) fn renumber(&mut self, new: &mut impl FnMut(u32) -> u32) {
        self.root.renumber(new);
    }

    /// The number of leading elements that satisfy `before`, which must hold for a prefix of the
    /// order.
    pub(super) fn position(&self, before: &impl Fn(Element) -> bool) -> usize {
        let (mut node, mut rank) = (&self.root, 0);
        loop {
            match node {
                Node::Inner(inner) => {
                    let children = &inner.children;
                    let at = children.partition_point(|child| before(child.first()));
                    let at = at.saturating_sub(1);
                    rank += children[..at]
                        .iter()
                        .map(|c| c.count as usize)
                        .sum::<usize>();
                    node = &children[at].node;
                }
                Node::Leaf(leaf) => return rank + leaf.partition_point(before),
            }
        }
    }

    /// The element at `rank`, if there is one.
    pub(super) fn at(&self, rank: usize) -> Option<Element> {
        let (leaf, at) = self.leaf_at(rank);
        (at < leaf.len).then(|| leaf.element(at))
    }

    /// A double-ended iterator over the elements in `ranks`, which must be in bounds.
    pub(super) fn range(&self, ranks: Range<usize>) -> Elements<'_> {
        Elements {
            ranking: self,
            front: self.leaf_at(ranks.start),
            back: None,
            ranks,
        }
    }

    /// Builds a tree from sorted `elements`, level by level.
    pub(super) fn of_sorted(elements: impl ExactSizeIterator<Item = Element>) -> Self {
        let mut level = group(elements, LEAF_ELEMENTS, |elements| {
            let mut leaf = Leaf::new();
            elements.for_each(|element| leaf.push(element));
            Node::Leaf(leaf)
        });
        let leaves = level.len().max(1);
        while level.len() > 1 {
            level = group(level.into_iter(), CHILDREN, |nodes| {
                let children = nodes.filter_map(Child::new).collect();
                Node::Inner(Box::new(Inner { children }))
            });
        }
        let root = level.pop().unwrap_or_else(|| Node::Leaf(Leaf::new()));
        Self { root, leaves }
    }

    fn leaf_at(&self, rank: usize) -> (&Leaf, usize) {
        let (mut node, mut rank) = (&self.root, rank);
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, rank),
                Node::Inner(inner) => {
                    let last = inner.children.len() - 1;
                    let mut at = 0;
                    while at < last && rank >= inner.children[at].count as usize {
                        rank -= inner.children[at].count as usize;
                        at += 1;
                    }
                    node = &inner.children[at].node;
                }
            }
        }
    }
}

/// Divides `items` evenly among the fewest nodes that hold at most `capacity` each.
fn group<I: ExactSizeIterator>(
    mut items: I,
    capacity: usize,
    node: impl Fn(core::iter::Take<&mut I>) -> Node,
) -> Vec<Node> {
    let nodes_left = (1..=items.len().div_ceil(capacity)).rev();
    let next = |left: usize| {
        let count = items.len().div_ceil(left);
        node(items.by_ref().take(count))
    };
    nodes_left.map(next).collect()
}

/// An iterator over a range of ranks.
#[derive(Clone, Debug)]
pub(super) struct Elements<'a> {
    ranking: &'a Ranking,
    ranks: Range<usize>,
    /// The leaf of the next element from the front, and where in it.
    front: (&'a Leaf, usize),
    /// The leaf and the index just past the next element from the back. It is looked up on first use.
    back: Option<(&'a Leaf, usize)>,
}

impl Iterator for Elements<'_> {
    type Item = Element;

    #[inline]
    fn next(&mut self) -> Option<Element> {
        let rank = self.ranks.next()?;
        if self.front.1 >= self.front.0.len {
            self.front = self.ranking.leaf_at(rank);
        }
        let (leaf, at) = self.front;
        self.front.1 += 1;
        Some(leaf.element(at))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Elements<'_> {
    fn next_back(&mut self) -> Option<Element> {
        let rank = self.ranks.next_back()?;
        let (leaf, after) = match self.back {
            Some((leaf, after)) if after > 0 => (leaf, after),
            Some(_) | None => {
                let (leaf, at) = self.ranking.leaf_at(rank);
                (leaf, at + 1)
            }
        };
        self.back = Some((leaf, after - 1));
        Some(leaf.element(after - 1))
    }
}

impl ExactSizeIterator for Elements<'_> {}

impl Node {
    /// Defragments the tree by moving its allocations off sparsely used pages, one parent of leaves at a time.
    fn relocate(&mut self, mover: &mut Mover<'_>) {
        let inner = match self {
            Self::Leaf(leaf) => return mover.move_box(leaf),
            Self::Inner(inner) => inner,
        };
        let has_leaves = matches!(inner.children[0].node, Self::Leaf(_));
        let mut visit = |mover: &mut Mover<'_>| {
            mover.move_box(inner);
            mover.move_vec(&mut inner.children);
            inner
                .children
                .iter_mut()
                .for_each(|child| child.node.relocate(mover));
        };
        if has_leaves {
            mover.part(visit);
        } else {
            visit(mover);
        }
    }

    fn renumber(&mut self, new: &mut impl FnMut(u32) -> u32) {
        match self {
            Self::Leaf(leaf) => (leaf.ids[..leaf.len].iter_mut()).for_each(|id| *id = new(*id)),
            Self::Inner(inner) => inner.children.iter_mut().for_each(|child| {
                child.node.renumber(new);
                child.refresh();
            }),
        }
    }

    /// The number of elements in a leaf, or of children in an inner node.
    fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len,
            Self::Inner(inner) => inner.children.len(),
        }
    }

    fn capacity(&self) -> usize {
        match self {
            Self::Leaf(_) => LEAF_ELEMENTS,
            Self::Inner(_) => CHILDREN,
        }
    }

    fn first(&self) -> Option<Element> {
        match self {
            Self::Leaf(leaf) => (leaf.len > 0).then(|| leaf.element(0)),
            Self::Inner(inner) => inner.children.first().map(Child::first),
        }
    }

    /// The number of elements in the subtree.
    fn count(&self) -> u32 {
        match self {
            Self::Leaf(leaf) => leaf.len as u32,
            Self::Inner(inner) => inner.children.iter().map(|child| child.count).sum(),
        }
    }

    /// Adds an element. If the node splits, returns the new right sibling.
    fn insert(
        &mut self,
        element: Element,
        order: &impl Fn(Element) -> Ordering,
        leaves: &mut usize,
    ) -> Option<Self> {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.partition_point(|e| order(e) == Ordering::Less);
                let right = leaf.insert(at, element)?;
                *leaves += 1;
                Some(Self::Leaf(right))
            }
            Self::Inner(inner) => {
                let mut at = inner.child_of(order);
                if inner.relieve_full_leaf(at) {
                    at = inner.child_of(order);
                }
                let right = inner.children[at].node.insert(element, order, leaves);
                inner.children[at].refresh();
                let right = inner.insert(at + 1, Child::new(right?)?)?;
                Some(Self::Inner(Box::new(right)))
            }
        }
    }

    fn remove(
        &mut self,
        count: usize,
        order: &impl Fn(Element) -> Ordering,
        ids: &mut Vec<u32>,
        leaves: &mut usize,
    ) {
        match self {
            Self::Leaf(leaf) => {
                let start = leaf.partition_point(|e| order(e) == Ordering::Less);
                let end = leaf.len.min(start + count);
                ids.extend_from_slice(&leaf.ids[start..end]);
                leaf.remove(start..end);
            }
            Self::Inner(inner) => {
                let at = inner.child_of(order);
                inner.children[at].node.remove(count, order, ids, leaves);
                if inner.children[at].node.len() == 0 {
                    let gone = inner.children.remove(at).node;
                    *leaves -= usize::from(matches!(gone, Self::Leaf(_)));
                    return;
                }
                inner.children[at].refresh();
                inner.balance(at, leaves);
            }
        }
    }

    /// Appends the contents of `right`, which must be a node of the same kind and must fit.
    fn append(&mut self, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.append(&right),
            (Self::Inner(left), Self::Inner(right)) => left.children.extend(right.children),
            (Self::Leaf(_), Self::Inner(_)) | (Self::Inner(_), Self::Leaf(_)) => {}
        }
    }

    /// Splits off everything from `at` on.
    fn split(&mut self, at: usize) -> Self {
        match self {
            Self::Leaf(leaf) => Self::Leaf(leaf.split(at)),
            Self::Inner(inner) => Self::Inner(Box::new(inner.split(at))),
        }
    }
}

impl Child {
    fn new(node: Node) -> Option<Self> {
        let Element { score, id } = node.first()?;
        Some(Self {
            score,
            id,
            count: node.count(),
            node,
        })
    }

    fn first(&self) -> Element {
        Element {
            score: self.score,
            id: self.id,
        }
    }

    /// Recomputes the child's count and first element.
    fn refresh(&mut self) {
        self.count = self.node.count();
        if let Some(Element { score, id }) = self.node.first() {
            (self.score, self.id) = (score, id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn element(number: u32) -> Element {
        Element {
            score: f64::from(number / 4),
            id: number,
        }
    }

    /// Elements are ordered by score and id here.
    fn order_of(number: u32) -> impl Fn(Element) -> Ordering {
        move |e| e.id.cmp(&number)
    }

    fn numbers(ranking: &Ranking, count: usize) -> Vec<u32> {
        ranking.range(0..count).map(|e| e.id).collect()
    }

    /// Checks a subtree's counts, first elements and node sizes. Returns its number of leaves.
    fn check(node: &Node, is_root: bool) -> usize {
        match node {
            Node::Leaf(leaf) => {
                assert!(is_root || leaf.len > 0);
                1
            }
            Node::Inner(inner) => {
                assert!(!inner.children.is_empty() && inner.children.len() <= CHILDREN);
                assert!(!is_root || inner.children.len() > 1);
                for child in &inner.children {
                    assert_eq!(child.node.first(), Some(child.first()));
                    assert_eq!(child.node.count(), child.count);
                }
                inner.children.iter().map(|c| check(&c.node, false)).sum()
            }
        }
    }

    fn check_all(ranking: &Ranking) {
        assert_eq!(check(&ranking.root, true), ranking.leaves);
    }

    #[test]
    fn ascending_insertions_fill_every_leaf() {
        let mut ranking = Ranking::new();
        (0..100_000).for_each(|number| ranking.insert(element(number), &order_of(number)));
        check_all(&ranking);
        assert_eq!(ranking.leaves, 100_000_usize.div_ceil(LEAF_ELEMENTS));
        assert!(numbers(&ranking, 100_000).into_iter().eq(0..100_000));
        assert!(
            ranking
                .range(99..777)
                .rev()
                .map(|e| e.id)
                .eq((99..777).rev())
        );
        assert_eq!(ranking.position(&|e| e.id < 70_001), 70_001);
        assert_eq!(ranking.at(70_001), Some(element(70_001)));
        assert_eq!(ranking.at(100_000), None);
    }

    #[test]
    fn a_ranking_built_from_sorted_elements_is_valid_at_every_size() {
        for count in (0..300).chain((300..70_000).step_by(997)) {
            let ranking = Ranking::of_sorted((0..count).map(element));
            check_all(&ranking);
            assert!(numbers(&ranking, count as usize).into_iter().eq(0..count));
        }
    }

    #[test]
    fn scattered_and_descending_insertions_fill_leaves_to_three_quarters() {
        const COUNT: u32 = 5000;
        for step in [7919, 1237, COUNT - 1] {
            let mut ranking = Ranking::new();
            for number in (0..COUNT).map(|at| at * step % COUNT) {
                ranking.insert(element(number), &order_of(number));
            }
            check_all(&ranking);
            assert!(numbers(&ranking, COUNT as usize).into_iter().eq(0..COUNT));
            let room = ranking.leaves * LEAF_ELEMENTS;
            assert!(
                3 * room <= 4 * COUNT as usize,
                "{room} with the step {step}"
            );
        }
    }

    #[test]
    fn iterating_from_both_ends_yields_each_element_once() {
        let ranking = Ranking::of_sorted((0..300).map(element));
        let mut walk = ranking.range(10..290);
        let mut count = 0;
        while let (Some(low), Some(high)) = (walk.next(), walk.next_back()) {
            assert_eq!(low.id + high.id, 299);
            count += 2;
        }
        assert_eq!(count, 280);
    }

    #[test]
    fn ranges_are_removed_one_leaf_at_a_time() {
        let mut ranking = Ranking::of_sorted((0..10_000).map(element));
        let mut ids = Vec::new();
        while ids.len() < 9000 {
            let next = 500 + ids.len() as u32;
            let left = 9000 - ids.len();
            ranking.remove(left, &order_of(next), &mut ids);
            check_all(&ranking);
        }
        assert!(ids.into_iter().eq(500..9500));
        assert!(
            numbers(&ranking, 1000)
                .into_iter()
                .eq((0..500).chain(9500..10_000))
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn the_rank_tree_matches_a_btreeset_under_random_insertions_and_range_removals(
            adds in proptest::collection::vec(0..3000_u32, 0..3000),
            takes in proptest::collection::vec((0..3000_u32, 1..100_usize), 0..300),
        ) {
            let mut ranking = Ranking::new();
            let mut model = alloc::collections::BTreeSet::new();
            for number in adds {
                if model.insert(number) {
                    ranking.insert(element(number), &order_of(number));
                }
            }
            check_all(&ranking);
            for (number, count) in takes {
                let Some(&first) = model.range(number..).next() else { continue };
                let mut ids = Vec::new();
                ranking.remove(count, &order_of(first), &mut ids);
                prop_assert!(!ids.is_empty() && ids.len() <= count);
                let expected: Vec<u32> = model.range(first..).copied().take(ids.len()).collect();
                prop_assert_eq!(&ids, &expected);
                for id in ids {
                    model.remove(&id);
                }
                check_all(&ranking);
                prop_assert_eq!(ranking.position(&|e| e.id < number), model.range(..number).count());
            }
            prop_assert!(numbers(&ranking, model.len()).into_iter().eq(model));
        }
    }
}
