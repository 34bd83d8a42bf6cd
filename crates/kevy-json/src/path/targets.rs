//! The values that a command is about to change.

use super::walk::{Location, walk};
use super::{Path, push_step};
use crate::limits::TOO_DEEP;
use crate::{Budget, MAX_DEPTH, Value};
use alloc::vec::Vec;
use kevy_proto::resp::ErrorReply;
use smallvec::SmallVec;

/// The matches of a path that a command applies to.
#[derive(Debug)]
pub struct Targets {
    /// Invariant: later and inner values come first, so changing one target moves none of those after it.
    list: SmallVec<[Target; 1]>,
    matches: usize,
    overlaps: bool,
    filters_non_array: bool,
}

/// One value to change.
#[derive(Debug)]
pub struct Target {
    location: Location,
    rank: usize,
    memory_bytes: usize,
}

impl Target {
    #[inline]
    pub fn location(&self) -> &[u32] {
        &self.location
    }

    /// The number of matches before this one, which is its place in the reply.
    #[inline]
    pub fn rank(&self) -> usize {
        self.rank
    }

    /// The value, in the document that it was found in.
    pub fn value<'v>(&self, root: Value<'v>) -> Value<'v> {
        let step = |parent: Value<'v>, position: &u32| {
            parent
                .item(*position as usize)
                .expect("the document is unchanged")
                .1
        };
        self.location.iter().fold(root, step)
    }
}

impl Targets {
    /// Finds the matches of `path` that `accepts` accepts.
    pub fn find(
        path: &Path<'_>,
        root: Value<'_>,
        budget: &mut Budget,
        accepts: fn(Value<'_>) -> bool,
    ) -> Result<Self, ErrorReply> {
        let (mut list, mut matches) = (SmallVec::<[Target; 1]>::new(), 0);
        let filters_non_array = walk(&path.selectors, root, budget, &mut |value, location| {
            if accepts(value) {
                list.push(Target {
                    location: Location::from_slice(location),
                    rank: matches,
                    memory_bytes: value.memory_bytes(),
                });
            }
            matches += 1;
        })?;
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
            filters_non_array,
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

    /// Whether the path applied a filter to an object or a scalar.
    #[inline]
    pub fn filters_non_array(&self) -> bool {
        self.filters_non_array
    }

    /// Whether the names and indexes that lead to one target, joined as text, are a prefix of another's, as with `a1` and `a10`.
    pub fn has_textual_prefix(&self, root: Value<'_>) -> bool {
        let text = |target: &Target| {
            let (mut text, mut value) = (Vec::new(), root);
            for position in &target.location {
                value = push_step(&mut text, value, *position as usize);
            }
            text.retain(u8::is_ascii_alphanumeric);
            text
        };
        let mut texts: Vec<_> = self.list.iter().map(text).collect();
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
        self.list.iter().map(|target| target.memory_bytes).sum()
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
