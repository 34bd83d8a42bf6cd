//! What `ZUNION` and its relatives read: sorted sets, and sets as if every member had the score 1.

use crate::keyspace::{Entry, ValueRef};
use crate::value::{Set, SortedSet};
use kevy_proto::resp::ErrorReply;

/// One input key of `ZUNION`, `ZINTER` or `ZDIFF`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source<'a> {
    Missing,
    SortedSet(&'a SortedSet),
    Set(&'a Set),
}

impl<'a> Source<'a> {
    /// Interprets a key's entry as an input set.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if it is neither a sorted set nor a set.
    pub(super) fn of(entry: Option<&'a Entry>) -> Result<Self, ErrorReply> {
        let Some(entry) = entry else {
            return Ok(Self::Missing);
        };
        let Entry::Object(object) = entry else {
            return Err(ErrorReply::WrongType);
        };
        match object.contents() {
            ValueRef::SortedSet(set) => Ok(Self::SortedSet(set)),
            ValueRef::Set(set) => Ok(Self::Set(set)),
            ValueRef::String(_)
            | ValueRef::List(_)
            | ValueRef::Hash(_)
            | ValueRef::Stream(_)
            | ValueRef::Module(_) => Err(ErrorReply::WrongType),
        }
    }
}

impl Source<'_> {
    /// Number of members.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Missing => 0,
            Self::SortedSet(set) => set.len(),
            Self::Set(set) => set.len(),
        }
    }

    /// The score of a member.
    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::SortedSet(set) => set.score(member),
            Self::Set(set) => set.contains(member).then_some(1.0),
        }
    }

    /// Gives every member and its score to `visit`, until that says false.
    pub(super) fn each(&self, mut visit: impl FnMut(&[u8], f64) -> bool) {
        match self {
            Self::Missing => {}
            Self::SortedSet(set) => {
                let _all = set.elements().all(|(member, score)| visit(member, score));
            }
            Self::Set(set) => {
                let _all = set.iter().all(|member| visit(&member, 1.0));
            }
        }
    }
}
