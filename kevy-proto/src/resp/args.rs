//! The arguments of one request, as views into the bytes they arrived in.

use alloc::vec::Vec;
use bytes::BytesMut;

/// Where one argument lies in its buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Span {
    /// Index of the first byte.
    pub start: usize,
    /// Number of bytes.
    pub length: usize,
}

/// The arguments of one request, the command's name first. Copying it copies two references.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    bytes: &'a [u8],
    /// Invariant: every span lies within `bytes`.
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Views `spans` of `bytes`. Every span must lie within `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8], spans: &'a [Span]) -> Self {
        debug_assert!(
            spans
                .iter()
                .all(|span| span.start + span.length <= bytes.len()),
            "span outside of its buffer"
        );
        Self { bytes, spans }
    }

    /// Number of arguments, names included.
    #[inline]
    pub fn len(self) -> usize {
        self.spans.len()
    }

    /// Whether there is no argument at all.
    pub fn is_empty(self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `position`, if there is one.
    #[inline]
    pub fn get(self, position: usize) -> Option<&'a [u8]> {
        let span = self.spans.get(position)?;
        self.bytes.get(span.start..span.start + span.length)
    }

    /// The argument at `position`; empty if there is none. For positions that the arity guarantees.
    #[inline]
    pub fn at(self, position: usize) -> &'a [u8] {
        self.get(position).unwrap_or_default()
    }

    /// All arguments in order.
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + Clone {
        let bytes = self.bytes;
        self.spans
            .iter()
            .map(move |span| &bytes[span.start..span.start + span.length])
    }

    /// The arguments from `position` on.
    #[must_use]
    pub fn skip(self, position: usize) -> Self {
        Self {
            bytes: self.bytes,
            spans: self.spans.get(position..).unwrap_or_default(),
        }
    }

    /// The arguments at `positions`, without copying them. `spans` is overwritten.
    #[inline]
    pub fn select<'b>(
        self,
        positions: impl Iterator<Item = usize>,
        spans: &'b mut Vec<Span>,
    ) -> Args<'b>
    where
        'a: 'b,
    {
        spans.clear();
        positions.for_each(|position| spans.extend(self.spans.get(position)));
        Args {
            bytes: self.bytes,
            spans,
        }
    }

    /// The first `count` arguments; all if there are no more.
    #[must_use]
    pub fn first(self, count: usize) -> Self {
        Self {
            bytes: self.bytes,
            spans: &self.spans[..count.min(self.spans.len())],
        }
    }
}

/// A request that owns its bytes: for requests that wait, or travel to another shard.
#[derive(Clone, Debug, Default)]
pub struct RequestBuffer {
    bytes: BytesMut,
    /// Invariant: every span lies within `bytes`.
    spans: Vec<Span>,
}

impl RequestBuffer {
    /// A request without arguments.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty request with room for `arguments` arguments of `bytes` bytes in total.
    pub fn with_capacity(arguments: usize, bytes: usize) -> Self {
        Self {
            bytes: BytesMut::with_capacity(bytes),
            spans: Vec::with_capacity(arguments),
        }
    }

    /// Copies `args` into a buffer of its own.
    pub fn from_args(args: Args<'_>) -> Self {
        let mut request = Self::with_capacity(args.len(), args.iter().map(<[u8]>::len).sum());
        args.iter().for_each(|arg| request.push(arg));
        request
    }

    /// Builds a request from its arguments.
    pub fn from_slices<'a>(args: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut request = Self::new();
        args.into_iter().for_each(|arg| request.push(arg));
        request
    }

    /// Appends one argument.
    pub fn push(&mut self, arg: &[u8]) {
        self.spans.push(Span {
            start: self.bytes.len(),
            length: arg.len(),
        });
        self.bytes.extend_from_slice(arg);
    }

    /// Removes all arguments, and keeps the allocated capacity.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    /// The arguments.
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    /// Bytes allocated.
    pub fn capacity_bytes(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * size_of::<Span>()
    }

    /// The bytes in use, for enforcing buffer limits.
    pub fn len_bytes(&self) -> usize {
        self.bytes.len() + self.spans.len() * size_of::<Span>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_round_trip_in_order() {
        let request = RequestBuffer::from_slices([&b"set"[..], b"", b"value"]);
        let args = request.args();
        assert_eq!(args.len(), 3);
        assert_eq!(
            args.iter().collect::<Vec<_>>(),
            [&b"set"[..], b"", b"value"]
        );
        assert_eq!(args.get(3), None);
        assert_eq!(args.skip(2).at(0), b"value");
        assert!(args.skip(9).is_empty());
    }
}
