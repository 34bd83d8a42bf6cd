//! Sorted sets: members with scores, in the order of score and then member.
//!
//! A small one is [`packed`]: one allocation. A large one is a table of [`members`] beside a [`ranking`] of their ids:
//! a member is found in constant time, a rank or a bound in logarithmic time. Beyond Redis's thresholds a set reports
//! the large encoding for good, but [`stays_compact`] while it has few members.
//!
//! Positions in the order are *ranks*, counted from 0; all ranges are ranges of ranks. Scores are never NaN.

mod accumulator;
mod additions;
mod capture;
mod chunked;
mod large;
mod members;
mod packed;
mod ranking;
mod score;

pub(crate) use accumulator::Accumulator;
pub(crate) use additions::{emit_additions, emit_removals};

use super::capture::Capturable;
use super::{Collection, EncodingLimits, becomes_compact, stays_compact};
use crate::Effects;
use crate::keyspace::{Encoding, Value};
use crate::mover::Mover;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use large::Large;
use packed::Packed;

/// Members with scores in order.
#[derive(Clone, Debug, Default)]
pub struct SortedSet {
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    Packed(Packed),
    Large(Box<Large>),
}

impl Default for Form {
    fn default() -> Self {
        Self::Packed(Packed::default())
    }
}

/// The position at which a scan continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor(u32);

impl Cursor {
    /// Decodes a client's cursor. Returns `None`, which ends the scan, if it is out of range.
    pub(crate) fn from_external(external: u64) -> Option<Self> {
        u32::try_from(external).ok().map(Self)
    }

    /// The cursor number that clients see; 0 is the start.
    pub(crate) fn external(self) -> u64 {
        u64::from(self.0)
    }
}

impl SortedSet {
    /// Number of members.
    pub(crate) fn len(&self) -> usize {
        match &self.form {
            Form::Packed(packed) => packed.len(),
            Form::Large(large) => large.len(),
        }
    }

    /// Whether there is no member.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The score of a member.
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.form {
            Form::Packed(packed) => packed.find(member).map(|(_, score)| score),
            Form::Large(large) => large.score(member),
        }
    }

    /// The rank and the score of a member.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match &self.form {
            Form::Packed(packed) => packed.find(member),
            Form::Large(large) => large.find(member),
        }
    }

    /// The number of leading elements whose scores satisfy `before`, which must hold for a prefix
    /// of the order.
    pub(crate) fn position_by_score(&self, before: impl Fn(f64) -> bool) -> usize {
        match &self.form {
            Form::Packed(packed) => packed
                .iter()
                .take_while(|(_, score)| before(*score))
                .count(),
            Form::Large(large) => large.position_by_score(before),
        }
    }

    /// The number of leading elements whose members satisfy `before`. Meaningful only if all scores
    /// are equal.
    pub(crate) fn position_by_member(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        match &self.form {
            Form::Packed(packed) => packed
                .iter()
                .take_while(|(member, _)| before(member))
                .count(),
            Form::Large(large) => large.position_by_member(before),
        }
    }

    /// The element at `rank`, if there is one.
    pub(crate) fn at(&self, rank: usize) -> Option<(&[u8], f64)> {
        match &self.form {
            Form::Packed(packed) => packed.iter().nth(rank),
            Form::Large(large) => large.at(rank),
        }
    }

    /// The elements of these ranks, the highest first if `reverse`.
    pub(crate) fn range(&self, ranks: Range<usize>, reverse: bool) -> Elements<'_> {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        match &self.form {
            Form::Packed(packed) => {
                let found = packed.iter().skip(ranks.start).take(ranks.len());
                if reverse {
                    let mut listed: Vec<(&[u8], f64)> = found.collect();
                    listed.reverse();
                    Elements(Walk::Listed(listed.into_iter()))
                } else {
                    Elements(Walk::Packed(found))
                }
            }
            Form::Large(large) if reverse => Elements(Walk::Backwards(large.range(ranks).rev())),
            Form::Large(large) => Elements(Walk::Large(large.range(ranks))),
        }
    }

    /// All elements in order.
    pub(crate) fn elements(&self) -> Elements<'_> {
        self.range(0..self.len(), false)
    }

    /// Calls `decide` with the member's score, or with `None` if it is absent, and sets the score returned. Nothing
    /// changes if that is `None` or equals the old score.
    pub(crate) fn update(
        &mut self,
        member: &[u8],
        limits: &EncodingLimits,
        decide: impl FnOnce(Option<f64>) -> Option<f64>,
    ) {
        match &mut self.form {
            Form::Packed(packed) => {
                let old = packed.find(member).map(|(_, score)| score);
                let Some(new) = decide(old).and_then(|new| to_store(old, new)) else {
                    return;
                };
                let (len, most_len) = (packed.len() + 1, limits.zset_max_listpack_entries);
                let is_outgrown = packed.is_outgrown()
                    || len > most_len
                    || member.len() > limits.zset_max_listpack_value;
                if old.is_some() || !is_outgrown {
                    packed.set(member, new);
                } else if stays_compact(len, packed.len_bytes() + member.len(), most_len) {
                    // The set exceeds Redis's limits and reports the large encoding, but is small enough to stay packed.
                    packed.set(member, new);
                    *packed = core::mem::take(packed).outgrown_if(true);
                } else {
                    let mut large = enlarged(packed, limits);
                    large.insert(member, new);
                    self.form = Form::Large(Box::new(large));
                }
            }
            Form::Large(large) => {
                large.update(member, |old| decide(old).and_then(|new| to_store(old, new)));
            }
        }
    }

    /// Packs a small set in one step, because each [`SortedSet::update`] would rewrite it. Returns `None` if the elements exceed the
    /// limits of the compact form, or name a member twice.
    pub(crate) fn pack(elements: &[(&[u8], f64)], limits: &EncodingLimits) -> Option<Self> {
        let is_long = |(member, _): &(&[u8], f64)| member.len() > limits.zset_max_listpack_value;
        if elements.len() > limits.zset_max_listpack_entries
            || elements.iter().any(is_long)
            || !super::are_distinct(elements, |(member, _)| member)
        {
            return None;
        }
        let mut sorted: Vec<_> = elements
            .iter()
            .map(|&(member, score)| (member, score::stored(score)))
            .collect();
        sorted.sort_unstable_by(|a, b| score::compare(a.1, b.1).then_with(|| a.0.cmp(b.0)));
        Some(Self {
            form: Form::Packed(Packed::from_ordered(&sorted)),
        })
    }

    /// The encoded bytes of a small sorted set, or `None` for a large one.
    pub(crate) fn packed_bytes(&self) -> Option<&[u8]> {
        let Form::Packed(packed) = &self.form else {
            return None;
        };
        Some(packed.bytes())
    }

    /// Gives a member a score, adding it if it is missing.
    #[cfg(test)]
    pub(crate) fn set(&mut self, member: &[u8], score: f64, limits: &EncodingLimits) {
        self.update(member, limits, |_| Some(score));
    }

    /// Takes out a member; gives its score if it was there.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.form {
            Form::Packed(packed) => {
                let (_, score) = packed.find(member)?;
                packed.remove(member);
                Some(score)
            }
            Form::Large(large) => large.remove(member),
        }
    }

    pub(super) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        match &mut self.form {
            Form::Packed(_) => None,
            Form::Large(large) => Some(&mut **large),
        }
    }

    pub(crate) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match &mut self.form {
            Form::Packed(packed) => packed.relocate(mover),
            Form::Large(large) => {
                mover.move_box(large);
                large.relocate(mover);
            }
        }
    }

    /// Takes out the elements of these ranks. If they are a large part, they are returned for the caller to free.
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) -> Option<large::Removed> {
        let end = ranks.end.min(self.len());
        let ranks = ranks.start.min(end)..end;
        match &mut self.form {
            Form::Packed(packed) => packed.remove_range(&ranks),
            Form::Large(large) => return large.remove_range(&ranks),
        }
        None
    }

    /// Calls `visit` for about `count` elements, and returns the next cursor (`None` at the end).
    /// An element that exists throughout the scan is visited at least once. A small set is visited
    /// in one step.
    pub(crate) fn scan<'a>(
        &'a self,
        from: Cursor,
        count: usize,
        mut visit: impl FnMut(&'a [u8], f64),
    ) -> Option<Cursor> {
        match &self.form {
            Form::Packed(packed) => {
                packed
                    .iter()
                    .for_each(|(member, score)| visit(member, score));
                None
            }
            Form::Large(large) => large.members().scan(from.0, count, visit).map(Cursor),
        }
    }
}

fn enlarged(packed: &Packed, limits: &EncodingLimits) -> Large {
    let mut large = Large::new(limits.hash_seed);
    for (member, score) in packed.iter() {
        large.insert(member, score);
    }
    large
}

/// Whether two scores differ. As in Redis, -0 equals 0.
pub(crate) fn is_change(old: f64, new: f64) -> bool {
    score::compare(old, new).is_ne()
}

/// The normalized score to store, or `None` if it equals the old score.
fn to_store(old: Option<f64>, new: f64) -> Option<f64> {
    let is_new = old.is_none_or(|old| is_change(old, new));
    is_new.then_some(score::stored(new))
}

/// An iterator over a range of ranks.
#[derive(Clone, Debug)]
pub(crate) struct Elements<'a>(Walk<'a>);

#[derive(Clone, Debug)]
enum Walk<'a> {
    Packed(core::iter::Take<core::iter::Skip<packed::Elements<'a>>>),
    Listed(vec::IntoIter<(&'a [u8], f64)>),
    Large(large::Elements<'a>),
    Backwards(core::iter::Rev<large::Elements<'a>>),
}

impl<'a> Iterator for Elements<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Walk::Packed(elements) => elements.next(),
            Walk::Listed(elements) => elements.next(),
            Walk::Large(elements) => elements.next(),
            Walk::Backwards(elements) => elements.next(),
        }
    }
}

impl Collection for SortedSet {
    fn view(value: &Value) -> Option<&Self> {
        if let Value::SortedSet(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn view_mut(value: &mut Value) -> Option<&mut Self> {
        if let Value::SortedSet(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn into_value(self) -> Value {
        Value::SortedSet(self)
    }

    fn is_vacant(&self) -> bool {
        self.is_empty()
    }

    fn encoding(&self) -> Encoding {
        match &self.form {
            Form::Packed(packed) if !packed.is_outgrown() => Encoding::Listpack,
            Form::Packed(_) | Form::Large(_) => Encoding::Skiplist,
        }
    }

    #[inline]
    fn shrink_to_fit(&mut self, limits: &EncodingLimits) {
        if let Form::Large(large) = &mut self.form
            && becomes_compact(
                large.len(),
                || large.members().member_bytes(),
                limits.zset_max_listpack_entries,
            )
            && !large.is_captured()
        {
            let elements: Vec<_> = large.range(0..large.len()).collect();
            self.form = Form::Packed(Packed::from_ordered(&elements).outgrown_if(true));
        }
    }

    fn heap_bytes(&self) -> usize {
        match &self.form {
            Form::Packed(packed) => packed.heap_bytes(),
            Form::Large(large) => large.heap_bytes(),
        }
    }

    fn emit_rebuild(&self, key: &[u8], effects: &mut Effects) {
        emit_additions(key, self.elements(), effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn limits() -> EncodingLimits {
        EncodingLimits {
            zset_max_listpack_entries: 20,
            zset_max_listpack_value: 8,
            ..EncodingLimits::default()
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Set(Vec<u8>, i8),
        Remove(Vec<u8>),
        RemoveRange(usize, usize),
    }

    fn member() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            proptest::collection::vec(b'a'..b'd', 0..4),
            proptest::collection::vec(b'a'..b'c', 8..10),
        ]
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (member(), any::<i8>()).prop_map(|(member, score)| Step::Set(member, score)),
            2 => member().prop_map(Step::Remove),
            1 => (0..50_usize, 0..5_usize).prop_map(|(at, count)| Step::RemoveRange(at, count)),
        ]
    }

    /// All members by rank.
    fn ranked(model: &BTreeMap<Vec<u8>, i8>) -> Vec<(Vec<u8>, f64)> {
        let mut all: Vec<(i8, Vec<u8>)> = model.iter().map(|(m, &s)| (s, m.clone())).collect();
        all.sort();
        all.into_iter()
            .map(|(s, m)| (m, f64::from(s) / 4.0))
            .collect()
    }

    fn listed(set: &SortedSet, ranks: Range<usize>, reverse: bool) -> Vec<(Vec<u8>, f64)> {
        set.range(ranks, reverse)
            .map(|(m, s)| (m.to_vec(), s))
            .collect()
    }

    fn apply(set: &mut SortedSet, model: &mut BTreeMap<Vec<u8>, i8>, step: Step) {
        match step {
            Step::Set(member, score) => {
                set.set(&member, f64::from(score) / 4.0, &limits());
                model.insert(member, score);
            }
            Step::Remove(member) => {
                let old = model.remove(&member).map(|score| f64::from(score) / 4.0);
                assert_eq!(set.remove(&member), old);
            }
            Step::RemoveRange(start, count) => {
                let ranked = ranked(model);
                for (member, _) in ranked.iter().skip(start).take(count) {
                    model.remove(member);
                }
                set.remove_range(start..start + count);
            }
        }
    }

    proptest! {
        #[test]
        fn a_sorted_set_behaves_like_a_sorted_list(steps in proptest::collection::vec(step(), 0..300)) {
            let (mut set, mut model) = (SortedSet::default(), BTreeMap::new());
            for step in steps {
                apply(&mut set, &mut model, step);
                prop_assert_eq!(set.len(), model.len());
            }
            let ranked = ranked(&model);
            prop_assert_eq!(&listed(&set, 0..usize::MAX, false), &ranked);
            let mut part: Vec<_> = ranked.iter().skip(3).take(9).cloned().collect();
            prop_assert_eq!(&listed(&set, 3..12, false), &part);
            part.reverse();
            prop_assert_eq!(&listed(&set, 3..12, true), &part);
            for (rank, (member, score)) in ranked.iter().enumerate() {
                prop_assert_eq!(set.rank(member), Some((rank, *score)));
                prop_assert_eq!(set.score(member), Some(*score));
                prop_assert_eq!(set.at(rank), Some((&member[..], *score)));
            }
            let below = ranked.iter().filter(|(_, score)| *score < 3.0).count();
            prop_assert_eq!(set.position_by_score(|score| score < 3.0), below);
            let mut met = BTreeMap::new();
            let mut next = Some(Cursor(0));
            while let Some(from) = next {
                next = set.scan(from, 3, |member, score| {
                    met.insert(member.to_vec(), score);
                });
            }
            prop_assert_eq!(met, ranked.into_iter().collect::<BTreeMap<_, _>>());
        }

        #[test]
        fn a_bulk_built_sorted_set_matches_single_insertions(members in proptest::collection::vec((member(), any::<i8>()), 0..60)) {
            let (mut all, mut set) = (Accumulator::new(&limits()), SortedSet::default());
            for (member, score) in &members {
                let score = f64::from(*score);
                all.add(member, score, |a, b| a + b);
                set.update(member, &limits(), |old| Some(old.unwrap_or(0.0) + score));
            }
            let result = all.into_set();
            prop_assert_eq!(listed(&result, 0..99, false), listed(&set, 0..99, false));
            prop_assert_eq!(result.encoding(), set.encoding());
        }
    }

    #[test]
    fn a_set_switches_to_the_large_encoding_at_the_limits() {
        let mut set = SortedSet::default();
        (0..20_u8).for_each(|number| set.set(&[number], 1.0, &limits()));
        assert_eq!(set.encoding(), Encoding::Listpack);
        set.set(&[0], 2.0, &limits());
        assert_eq!(set.encoding(), Encoding::Listpack);
        set.set(&[20], 1.0, &limits());
        assert_eq!(set.encoding(), Encoding::Skiplist);
        set.remove_range(1..21);
        assert_eq!((set.len(), set.encoding()), (1, Encoding::Skiplist));

        let mut set = SortedSet::default();
        set.set(b"12345678", 1.0, &limits());
        assert_eq!(set.encoding(), Encoding::Listpack);
        set.set(b"123456789", 1.0, &limits());
        assert_eq!(set.encoding(), Encoding::Skiplist);
    }

    #[test]
    fn ten_members_take_one_small_allocation() {
        let mut set = SortedSet::default();
        for number in 0..10_u8 {
            set.set(
                &[b'm', b'0' + number],
                f64::from(number),
                &EncodingLimits::default(),
            );
        }
        assert_eq!(size_of::<SortedSet>(), 16);
        assert_eq!(set.heap_bytes(), crate::heap::allocated(3 + 5 + 10 * 2));
    }

    #[test]
    fn removals_give_the_memory_back() {
        let mut set = SortedSet::default();
        for number in 0..50_000_u32 {
            set.set(&number.to_be_bytes(), f64::from(number % 977), &limits());
        }
        let full = set.heap_bytes();
        assert!(full < 50_000 * 90, "{full}");
        set.remove_range(10..49_990);
        assert!(set.heap_bytes() < 20_000, "{}", set.heap_bytes());
        assert_eq!(set.len(), 20);
    }

    #[test]
    fn removing_a_large_part_keeps_the_rest_searchable_and_changeable() {
        let limits = EncodingLimits::default();
        let name = |number: usize| alloc::format!("{number:>width$}", width = number % 30);
        let most = [0..4000, 100..4900, 1000..5000, 0..5000];
        for ranks in most
            .into_iter()
            .chain([2000..3000, 0..500, 4500..5000, 300..800])
        {
            let mut set = SortedSet::default();
            (0..5000)
                .rev()
                .for_each(|at| set.set(name(at).as_bytes(), at as f64, &limits));
            assert!(set.remove_range(ranks.clone()).is_some());
            let kept: Vec<_> = (0..5000).filter(|at| !ranks.contains(at)).collect();
            assert_eq!(set.len(), kept.len());
            for (rank, at) in kept.iter().enumerate() {
                assert_eq!(set.rank(name(*at).as_bytes()), Some((rank, *at as f64)));
            }
            (ranks.clone()).for_each(|at| set.set(name(at).as_bytes(), at as f64, &limits));
            for at in kept {
                assert_eq!(set.remove(name(at).as_bytes()), Some(at as f64));
            }
            assert!((set.elements().map(|(_, score)| score as usize)).eq(ranks));
        }
    }
}
