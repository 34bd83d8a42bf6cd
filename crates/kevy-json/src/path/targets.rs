//! The values that a command is about to change.

use super::walk::{Location, Walk};
use super::{Path, push_step};
use crate::limits::TOO_DEEP;
use crate::{Budget, MAX_DEPTH, Value};
use alloc::vec::Vec;
use kevy_proto::resp::ErrorReply;
use smallvec::SmallVec;

/// The memory of the result that a command computes for each match.
const RESULT_BYTES: usize = 16;
/// [`Targets::has_textual_prefix`] builds this much text for each target, plus the size of the document.
const TEXT_BYTES_PER_TARGET: usize = 64;

/// The matches of a path that a command applies to.
#[derive(Debug)]
pub struct Targets {
    /// Invariant: later and inner values come first, so changing one target moves none of those after it.
    list: SmallVec<[Target; 1]>,
    matches: usize,
    overlaps: bool,
    has_unportable_filter: bool,
}

/// One value to change.
#[derive(Debug)]
pub struct Target {
    location: Location,
    rank: u32,
    memory_bytes: u32,
}

impl Target {
    #[inline]
    pub fn location(&self) -> &[u32] {
        &self.location
    }

    /// The number of matches before this one, which is its place in the reply.
    #[inline]
    pub fn rank(&self) -> usize {
        self.rank as usize
    }

    /// The value, in the document that it was found in.
    pub fn value<'v>(&self, root: Value<'v>) -> Value<'v> {
        value_at(root, &self.location)
    }
}

fn value_at<'v>(root: Value<'v>, location: &[u32]) -> Value<'v> {
    location.iter().fold(root, |parent, position| {
        let item = parent.item(*position as usize);
        item.expect("the document is unchanged").1
    })
}

impl Targets {
    /// Finds the matches of `path` that `accepts` accepts.
    pub fn find(
        path: &Path<'_>,
        root: Value<'_>,
        budget: &mut Budget,
        accepts: fn(Value<'_>) -> bool,
    ) -> Result<Self, ErrorReply> {
        let mut walk = Walk::new(root, budget, &|| Ok(()));
        let bytes = |location: &[u32]| {
            let is_spilled = location.len() > Location::new().inline_size();
            size_of::<Target>() + RESULT_BYTES + usize::from(is_spilled) * size_of_val(location)
        };
        let (mut list, matches) =
            walk.collect(&path.selectors, bytes, |value, location, rank| {
                accepts(value).then(|| Target {
                    location: Location::from_slice(location),
                    rank: rank as u32,
                    memory_bytes: u32::try_from(value.memory_bytes()).unwrap_or(u32::MAX),
                })
            })?;
        let has_unportable_filter = walk.has_unportable_filter();
        let mut overlaps = false;
        if list.len() > 1 {
            // Each edit descends from the root.
            budget.spend(list.iter().map(|target| 2 * target.location.len()).sum())?;
            list.sort_unstable_by(|left, right| {
                right
                    .location
                    .cmp(&left.location)
                    .then(left.rank.cmp(&right.rank))
            });
            overlaps = list
                .windows(2)
                .any(|pair| pair[0].location.starts_with(&pair[1].location));
        }
        Ok(Self {
            list,
            matches,
            overlaps,
            has_unportable_filter,
        })
    }

    /// The targets, in the order in which they must be changed. Repeated ones are adjacent.
    #[inline]
    pub fn list(&self) -> &[Target] {
        &self.list
    }

    /// The number of matches, including those that were not accepted.
    #[inline]
    pub fn matches(&self) -> usize {
        self.matches
    }

    /// Whether the path matched a target twice, or one within another.
    #[inline]
    pub fn overlaps(&self) -> bool {
        self.overlaps
    }

    /// Whether the path applied a filter to an object or a scalar, or to a path with several matches.
    #[inline]
    pub fn has_unportable_filter(&self) -> bool {
        self.has_unportable_filter
    }

    /// Whether the names and indexes that lead to one target, joined as text, may be a prefix of another's, as with `a1` and `a10`.
    /// It assumes so if those texts are very long, so that a replay costs about what the request did.
    pub fn has_textual_prefix(&self, root: Value<'_>) -> bool {
        let [first, .., last] = &self.list[..] else {
            return false;
        };
        // The targets are sorted, so all share the steps that the first and the last do. Those make no difference.
        let pairs = first.location.iter().zip(&last.location);
        let shared = pairs.take_while(|(left, right)| left == right).count();
        let start = value_at(root, &first.location[..shared]);
        let mut left_bytes = TEXT_BYTES_PER_TARGET * self.list.len() + root.memory_bytes();
        let text = |target: &Target| {
            let (mut text, mut value) = (Vec::new(), start);
            for position in &target.location[shared..] {
                value = push_step(&mut text, value, *position as usize);
            }
            left_bytes = left_bytes.checked_sub(text.len())?;
            text.retain(u8::is_ascii_alphanumeric);
            Some(text)
        };
        let Some(mut texts) = self.list.iter().map(text).collect::<Option<Vec<_>>>() else {
            return true;
        };
        texts.sort_unstable();
        texts.windows(2).any(|pair| pair[1].starts_with(&pair[0]))
    }

    /// Drops the targets that repeat another or lie within another.
    pub fn keep_outermost(&mut self) {
        if self.overlaps {
            self.list.reverse();
            self.list
                .dedup_by(|later, kept| later.location.starts_with(&kept.location));
            self.list.reverse();
        }
    }

    /// The memory of all targets.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.list
            .iter()
            .map(|target| target.memory_bytes as usize)
            .sum()
    }

    /// Checks that each target may become a value with `depth` levels of nesting.
    #[inline]
    pub fn check_depth(&self, depth: usize) -> Result<(), ErrorReply> {
        if self
            .list
            .iter()
            .any(|target| target.location.len() + depth > MAX_DEPTH)
        {
            return Err(TOO_DEEP);
        }
        Ok(())
    }
}
