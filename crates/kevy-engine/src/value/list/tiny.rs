//! A list of a few short elements, in an allocation of just their size. Every change writes it anew.
//!
//! If all elements have the same length, as ids often do, they are stored without length prefixes.
//! Otherwise the layout is that of [`packed`](super::packed).

use super::End;
use super::packed::{Iter, write_element};
use crate::heap::allocated;
use crate::raw::{ShortBytes, Thin};
use crate::varint::varint_len;

/// The maximum number of elements in a tiny list, and their maximum total size.
const MOST_ELEMENTS: usize = 16;
const MOST_BYTES: usize = 896;
/// A flag in the tag that is stored with a tiny list's pointer: all elements have the same length. The lower five bits
/// of the tag hold the number of elements.
const ONE_LENGTH: u8 = 32;

/// A borrowed view of a tiny list.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tiny<'a>(pub(super) ShortBytes<'a>);

impl<'a> Tiny<'a> {
    /// Packs `elements`, which must be few and short. Returns `None` if the allocation's address
    /// does not fit in a [`Thin`].
    pub(super) fn of<T>(elements: impl Iterator<Item = &'a [u8]> + Clone) -> Option<Thin<T>> {
        // `width` is the common length of the elements, and becomes 0 as soon as two differ.
        let mut width = elements.clone().next().map_or(0, <[u8]>::len);
        let (mut count, mut framed_bytes) = (0, 0);
        for element in elements.clone() {
            width *= usize::from(element.len() == width);
            framed_bytes += element.len() + 2 * varint_len(element.len());
            count += 1;
        }
        debug_assert!(count <= MOST_ELEMENTS && width <= MOST_BYTES);
        let length = if width > 0 {
            count * width
        } else {
            framed_bytes
        };
        let tag = count as u8 | if width > 0 { ONE_LENGTH } else { 0 };
        Thin::bytes(tag, length, |mut rest| {
            for element in elements {
                let head = usize::from(width == 0) * varint_len(element.len());
                let place = rest.split_off_mut(..element.len() + 2 * head);
                write_element(place.expect("it was counted"), element, head);
            }
        })
    }

    #[inline]
    pub(super) fn len(self) -> usize {
        usize::from(self.0.tag % ONE_LENGTH)
    }

    pub(super) fn heap_bytes(self) -> usize {
        allocated(self.0.bytes.len())
    }

    #[inline]
    pub(super) fn iter(self) -> Iter<'a> {
        let width = match self.0.tag & ONE_LENGTH {
            0 => 0,
            _ => (self.0.bytes.len() as u32 / self.len() as u32) as usize,
        };
        Iter::new(self.0.bytes, self.len(), width)
    }

    /// Copies the list with `elements` pushed at `end`. Returns `None` if that exceeds `most`
    /// elements or the limits of a tiny list.
    pub(super) fn with<'b, T>(
        self,
        end: End,
        elements: impl Iterator<Item = &'b [u8]>,
        most: usize,
    ) -> Option<Thin<T>> {
        let mut all = [&[][..]; MOST_ELEMENTS];
        let (mut count, mut bytes) = (self.len(), self.0.bytes.len());
        for element in elements {
            bytes += element.len();
            if count >= most.min(MOST_ELEMENTS) || bytes > MOST_BYTES {
                return None;
            }
            all[count] = element;
            count += 1;
        }
        for (place, element) in all.iter_mut().zip(self.iter()) {
            *place = element;
        }
        if end == End::Left {
            all[self.len()..count].reverse();
            all[..count].rotate_left(self.len());
        }
        Tiny::of(all[..count].iter().copied())
    }
}
