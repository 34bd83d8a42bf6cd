//! A large sorted set: a hash table of members, and a B+ tree that orders them.

use super::capture::SortedSetCapture;
use super::members::{Members, Slot};
use super::ranking::{self, Element, Ranking};
use super::score::compare;
use crate::Effects;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::value::capture::{AnyCapture, Capturable, Capture, Piece, Reader, elements_in};
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

/// Removing one element by itself takes about as long as passing over this many ids in the tree.
const REMOVAL_COST: usize = 200;
/// Unlinking one member from the hash table takes about as long as linking this many anew, in the order of their slots.
const UNLINKING_COST: usize = 8;
/// Fewer elements than this are always removed one by one.
const LEAST_DETACHED: usize = 256;

/// A large sorted set. Every member is stored once; the B+ tree (`ranking`) holds its id.
#[derive(Clone, Debug)]
pub(super) struct Large {
    members: Members,
    ranking: Ranking,
    capture: Capture<SortedSetCapture>,
}

/// Elements that have left a set, and are only fit to be freed.
#[derive(Debug)]
pub(crate) struct Removed {
    _slots: Vec<Vec<Slot>>,
    _ranking: Option<Ranking>,
    /// About how much memory they hold.
    pub(crate) bytes: usize,
}

impl Large {
    /// Creates an empty sorted set, with `seed` for its hash function.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            members: Members::new(seed),
            ranking: Ranking::new(),
            capture: Capture::default(),
        }
    }

    /// Builds a sorted set by sorting `members`.
    pub(super) fn from_members(members: Members) -> Self {
        Self {
            ranking: Ranking::of_sorted(ordered(&members).into_iter()),
            members,
            capture: Capture::default(),
        }
    }

    /// Number of elements.
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Bytes on the heap, those of this struct included.
    pub(super) fn heap_bytes(&self) -> usize {
        allocated(size_of::<Self>()) + self.members.heap_bytes() + self.ranking.heap_bytes()
    }

    pub(super) fn is_captured(&mut self) -> bool {
        self.capture.is_active()
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.members.relocate(mover);
        self.ranking.relocate(mover);
    }

    /// The members, in no order.
    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    /// The score of a member.
    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        self.members.find(member).map(|id| self.members.score(id))
    }

    /// The rank and the score of a member.
    pub(super) fn find(&self, member: &[u8]) -> Option<(usize, f64)> {
        let id = self.members.find(member)?;
        let order = order(&self.members, id);
        let rank = self.ranking.position(&|e| order(e) == Ordering::Less);
        Some((rank, self.members.score(id)))
    }

    /// The number of leading elements whose scores satisfy `before`.
    pub(super) fn position_by_score(&self, before: impl Fn(f64) -> bool) -> usize {
        self.ranking.position(&|e| before(e.score))
    }

    /// The number of leading elements whose members satisfy `before`.
    pub(super) fn position_by_member(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        self.ranking
            .position(&|e| before(self.members.member(e.id)))
    }

    /// The element at `rank`.
    pub(super) fn at(&self, rank: usize) -> Option<(&[u8], f64)> {
        let element = self.ranking.at(rank)?;
        Some((self.members.member(element.id), element.score))
    }

    /// Iterates over the elements in `ranks`, which must be in bounds.
    pub(super) fn range(&self, ranks: Range<usize>) -> Elements<'_> {
        Elements {
            members: &self.members,
            elements: self.ranking.range(ranks),
        }
    }

    /// Adds a member, which must not exist yet.
    pub(super) fn insert(&mut self, member: &[u8], score: f64) {
        for capture in self.capture.all() {
            capture.preserve(member, None, Some(score));
        }
        let id = self.members.insert(member, score);
        self.rank(id);
    }

    /// Calls `decide` with the member's score, or with `None` if it is absent, and sets the score returned. If that is
    /// `None`, nothing changes.
    pub(super) fn update(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) {
        let found = self.members.find(member);
        let new = decide(found.map(|id| self.members.score(id)));
        match (found, new) {
            (_, None) => {}
            (None, Some(score)) => self.insert(member, score),
            (Some(id), Some(score)) => {
                self.preserve(id, new);
                self.unrank(id);
                self.members.set_score(id, score);
                self.rank(id);
            }
        }
    }

    /// Takes out a member; gives its score if it was there.
    pub(super) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let id = self.members.find(member)?;
        let score = self.members.score(id);
        self.unrank(id);
        self.forget(id);
        Some(score)
    }

    /// Removes the elements in `ranks`, which must be in bounds. If they are many, they are returned for the caller to free.
    pub(super) fn remove_range(&mut self, ranks: &Range<usize>) -> Option<Removed> {
        let kept = self.len() - ranks.len();
        if ranks.len() >= LEAST_DETACHED.max(kept / REMOVAL_COST) && !self.is_captured() {
            let before = self.heap_bytes();
            let (slots, ranking) = if ranks.len() > kept / UNLINKING_COST {
                self.keep_outside(ranks)
            } else {
                (self.detach(ranks), None)
            };
            return Some(Removed {
                _slots: slots,
                _ranking: ranking,
                bytes: before.saturating_sub(self.heap_bytes()),
            });
        }
        // Each removal from the hash table gives the freed id to the member with the highest id. So the highest id goes first, since
        // another order could invalidate ids that are still in the list.
        let mut ids = self.unrank_range(ranks);
        ids.sort_unstable_by(|a, b| b.cmp(a));
        ids.into_iter().for_each(|id| self.forget(id));
        None
    }

    /// Removes the elements in `ranks`, and corrects the ids that this changes in one pass over the tree.
    fn detach(&mut self, ranks: &Range<usize>) -> Vec<Vec<Slot>> {
        let ids = self.unrank_range(ranks);
        let (slots, new_ids) = self.members.remove_all(&ids);
        let kept = self.len();
        self.ranking
            .renumber(&mut |id| ((id as usize).checked_sub(kept)).map_or(id, |at| new_ids[at]));
        slots
    }

    /// Rebuilds the hash table from the elements outside of `ranks`. Returns the slots of the others, and the old tree if it was rebuilt too.
    fn keep_outside(&mut self, ranks: &Range<usize>) -> (Vec<Vec<Slot>>, Option<Ranking>) {
        let (len, kept) = (self.len(), self.len() - ranks.len());
        let old = if ranks.len() > kept {
            let mut outside =
                (self.ranking.range(0..ranks.start)).chain(self.ranking.range(ranks.end..len));
            let outside = (0..kept).map(|_| outside.next().expect("that many stay"));
            let new = Ranking::of_sorted(outside);
            Some(core::mem::replace(&mut self.ranking, new))
        } else {
            self.unrank_range(ranks);
            None
        };
        // The members that stay must have the lowest ids. Each with a higher one trades slots with a removed member.
        let mut is_taken = alloc::vec![false; kept];
        self.ranking.renumber(&mut |id| {
            if let Some(is_taken) = is_taken.get_mut(id as usize) {
                *is_taken = true;
            }
            id
        });
        let mut vacant = (0..kept as u32).filter(|id| !is_taken[*id as usize]);
        self.ranking.renumber(&mut |id| {
            if (id as usize) < kept {
                return id;
            }
            let new = vacant.next().expect("as many low ids were removed");
            self.members.swap(id, new);
            new
        });
        (self.members.split_off(kept), old)
    }

    /// Takes the elements in `ranks` out of the tree, a leaf at a time, and returns their ids.
    fn unrank_range(&mut self, ranks: &Range<usize>) -> Vec<u32> {
        let mut ids = Vec::with_capacity(ranks.len());
        while let Some(first) = self.ranking.at(ranks.start)
            && ids.len() < ranks.len()
        {
            let left = ranks.len() - ids.len();
            let order = order(&self.members, first.id);
            self.ranking.remove(left, &order, &mut ids);
        }
        ids
    }

    /// Saves the old score of member `id` for running snapshots and transfers. Must be called
    /// before it is rescored or removed.
    #[inline]
    fn preserve(&mut self, id: u32, new: Option<f64>) {
        for capture in self.capture.all() {
            capture.preserve(self.members.member(id), Some(self.members.score(id)), new);
        }
    }

    fn rank(&mut self, id: u32) {
        let score = self.members.score(id);
        let order = order(&self.members, id);
        self.ranking.insert(Element { score, id }, &order);
    }

    fn unrank(&mut self, id: u32) {
        let order = order(&self.members, id);
        self.ranking.remove(1, &order, &mut Vec::new());
    }

    /// Removes a member from the hash table, after it has left the ranking tree. The member with
    /// the highest id takes over the freed id.
    fn forget(&mut self, id: u32) {
        self.preserve(id, None);
        let last = self.members.len() as u32 - 1;
        if id != last {
            self.ranking.rename(id, &order(&self.members, last));
        }
        self.members.remove(id);
    }
}

impl Capturable for Large {
    fn begin_capture(&mut self, reader: &Reader, _: &mut Effects, _: &mut Effects) {
        let last = self.len().checked_sub(1).and_then(|rank| self.at(rank));
        self.capture
            .begin(reader, SortedSetCapture::new(reader.key(), last));
    }

    fn emit_piece(
        &mut self,
        reader: &Reader,
        bytes: usize,
        effects: &mut Effects,
    ) -> Option<Piece> {
        let count = elements_in(bytes, self.len(), self.heap_bytes());
        let (capture, members) = (self.capture.get(reader)?, &self.members);
        let has_passed = |e: Element| capture.has_passed((members.member(e.id), e.score));
        let ranks = self.ranking.position(&has_passed)..members.len();
        let elements = self.ranking.range(ranks);
        let is_last = capture.emit(Elements { members, elements }, count, effects);
        Some(self.capture.after_piece(reader, is_last))
    }

    fn capture(&mut self) -> &mut dyn AnyCapture {
        &mut self.capture
    }
}

/// Returns a function that compares an element with member `id`, by score and then by name.
fn order(members: &Members, id: u32) -> impl Fn(Element) -> Ordering {
    let (member, score) = (members.member(id), members.score(id));
    move |e| {
        if e.id == id {
            return Ordering::Equal;
        }
        compare(e.score, score).then_with(|| members.member(e.id).cmp(member))
    }
}

/// All elements in order.
pub(super) fn ordered(members: &Members) -> Vec<Element> {
    let mut elements: Vec<Element> = members
        .iter()
        .zip(0..)
        .map(|((_, score), id)| Element { score, id })
        .collect();
    elements.sort_unstable_by(|a, b| {
        compare(a.score, b.score).then_with(|| members.member(a.id).cmp(members.member(b.id)))
    });
    elements
}

/// A double-ended iterator over a range of ranks.
#[derive(Clone, Debug)]
pub(super) struct Elements<'a> {
    members: &'a Members,
    elements: ranking::Elements<'a>,
}

impl<'a> Elements<'a> {
    fn resolve(&self, element: Element) -> (&'a [u8], f64) {
        (self.members.member(element.id), element.score)
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        let element = self.elements.next()?;
        Some(self.resolve(element))
    }
}

impl DoubleEndedIterator for Elements<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let element = self.elements.next_back()?;
        Some(self.resolve(element))
    }
}
