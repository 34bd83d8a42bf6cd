//! Builds a sorted set from members that arrive in any order.

use super::large::{self, Large};
use super::members::Members;
use super::packed::Packed;
use super::{Form, SortedSet, score};
use crate::value::{EncodingLimits, stays_compact};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Unsorted members with scores. Sorting them once at the end is cheaper than inserting each in
/// order.
#[derive(Debug)]
pub(crate) struct Accumulator {
    members: Members,
    limits: EncodingLimits,
}

impl Accumulator {
    /// Creates an empty accumulator. `limits` determine the result's encoding.
    pub(crate) fn new(limits: &EncodingLimits) -> Self {
        Self {
            members: Members::new(limits.hash_seed),
            limits: *limits,
        }
    }

    /// Number of members.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there is no member.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a member. If it already exists, its score becomes `combine(old, new)`.
    pub(crate) fn add(&mut self, member: &[u8], score: f64, combine: impl FnOnce(f64, f64) -> f64) {
        match self.members.find(member) {
            Some(id) => {
                let combined = combine(self.members.score(id), score);
                self.members.set_score(id, combined);
            }
            None => {
                self.members.insert(member, score);
            }
        }
    }

    /// Takes out a member, if it is there.
    pub(crate) fn remove(&mut self, member: &[u8]) {
        if let Some(id) = self.members.find(member) {
            self.members.remove(id);
        }
    }

    /// Sorts the members into a temporary set for a reply. It always uses the large representation,
    /// which preserves a score of -0.
    pub(crate) fn into_large(self) -> SortedSet {
        SortedSet {
            form: Form::Large(Box::new(Large::from_members(self.members))),
        }
    }

    /// Ranks the members; the set is stored compactly if it is small enough.
    pub(crate) fn into_set(mut self) -> SortedSet {
        let (members, limits) = (&self.members, &self.limits);
        let fits = members.len() <= limits.zset_max_listpack_entries
            && members
                .iter()
                .all(|(member, _)| member.len() <= limits.zset_max_listpack_value);
        if !fits
            && !stays_compact(
                members.len(),
                members.member_bytes(),
                limits.zset_max_listpack_entries,
            )
        {
            for id in 0..self.members.len() as u32 {
                let score = score::stored(self.members.score(id));
                self.members.set_score(id, score);
            }
            return self.into_large();
        }
        let ordered = large::ordered(members).into_iter();
        let elements: Vec<(&[u8], f64)> = ordered
            .map(|e| (members.member(e.id), score::stored(e.score)))
            .collect();
        SortedSet {
            form: Form::Packed(Packed::from_ordered(&elements).outgrown_if(!fits)),
        }
    }
}
