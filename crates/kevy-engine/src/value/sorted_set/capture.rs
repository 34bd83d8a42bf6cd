//! A copy-on-write scan of a large sorted set, in rank order.

use super::emit_additions;
use super::score::compare;
use crate::Effects;
use crate::value::capture::CaptureState;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// A member and its score.
type Element<'a> = (&'a [u8], f64);

/// Tracks changes to a sorted set while a snapshot or transfer reads it.
#[derive(Debug)]
pub(super) struct SortedSetCapture {
    key: Box<[u8]>,
    /// The last element that the serializing scan has visited.
    passed: Option<(Box<[u8]>, f64)>,
    /// The set's last element when serialization began. The scan ends there.
    last: Option<(Box<[u8]>, f64)>,
    /// Members that the scan has not reached and must skip, because they were added or rescored
    /// after it began.
    left_out: BTreeSet<Box<[u8]>>,
    /// The commands that rebuild the old versions of changed elements.
    replaced: Effects,
}

impl CaptureState for SortedSetCapture {
    fn replaced(&mut self) -> Option<&mut Effects> {
        Some(&mut self.replaced)
    }
}

impl SortedSetCapture {
    pub(super) fn new(key: &[u8], last: Option<Element<'_>>) -> Self {
        Self {
            key: key.into(),
            passed: None,
            last: last.map(|(member, score)| (member.into(), score)),
            left_out: BTreeSet::new(),
            replaced: Effects::on(),
        }
    }

    /// Call this before the score of `member` changes from `old` to `new`. `None` stands for an absent member.
    #[cold]
    pub(super) fn preserve(&mut self, member: &[u8], old: Option<f64>, new: Option<f64>) {
        if let Some(score) = old
            && self.is_ahead((member, score))
            && !self.left_out.remove(member)
        {
            let element = core::iter::once((member, score));
            emit_additions(&self.key, element, &mut self.replaced);
        }
        if new.is_some_and(|score| self.is_ahead((member, score))) {
            self.left_out.insert(member.into());
        }
    }

    pub(super) fn has_passed(&self, element: Element<'_>) -> bool {
        is_up_to(element, self.passed.as_ref())
    }

    /// Emits the saved old elements, then the unchanged ones among the next `count` of `elements`.
    /// Returns whether the scan is finished.
    pub(super) fn emit<'a>(
        &mut self,
        elements: impl Iterator<Item = Element<'a>>,
        count: usize,
        effects: &mut Effects,
    ) -> bool {
        effects.append(&mut self.replaced);
        let ahead = elements.take_while(|element| is_up_to(*element, self.last.as_ref()));
        let mut piece: Vec<Element<'_>> = ahead.take(count).collect();
        let is_last = piece.len() < count;
        if let Some(&(member, score)) = piece.last() {
            self.passed = Some((member.into(), score));
        }
        piece.retain(|(member, _)| !self.left_out.remove(*member));
        emit_additions(&self.key, piece.into_iter(), effects);
        is_last
    }

    fn is_ahead(&self, element: Element<'_>) -> bool {
        !self.has_passed(element) && is_up_to(element, self.last.as_ref())
    }
}

/// Whether an element is `bound` or comes before it.
fn is_up_to((member, score): Element<'_>, bound: Option<&(Box<[u8]>, f64)>) -> bool {
    bound.is_some_and(|bound| {
        let order = compare(score, bound.1).then_with(|| member.cmp(&bound.0));
        order.is_le()
    })
}
