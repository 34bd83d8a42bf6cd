//! A buffer of one store's effects, with marks at which they must be ordered relative to the effects of other stores.

use bytes::BytesMut;
use kevy_proto::log::{RequestList, Requests, push_request};
use kevy_proto::resp::Args;

/// The largest buffer that is kept for reuse.
const KEPT_BYTES: usize = 1024 * 1024;

/// Encoded effects of one store.
///
/// Effects of different stores have different keys, so a log may have them in any order. The exception is a *barrier*: an effect
/// that concerns several stores, such as `FLUSHALL`. Each of these stores has a mark for it, and the log has it once.
#[derive(Debug, Default)]
pub struct Records {
    bytes: BytesMut,
    /// How many effects there are, including those of `long`.
    count: u64,
    /// Effects that arrived in their own large buffer. They are copied to `bytes` only if more follow; until then `bytes` is empty.
    long: Option<RequestList>,
    marks: Vec<Mark>,
}

/// The position of a barrier (an effect on several stores) among the effects of one store.
#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The barrier's sequence number. It increases within each store.
    number: u64,
    /// The byte range of the barrier's effect. It is empty if only another store has the effect.
    start: usize,
    end: usize,
}

impl Records {
    /// Whether there are neither effects nor marks.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count == 0 && self.marks.is_empty()
    }

    /// All effects.
    #[inline]
    pub fn requests(&self) -> Requests<'_> {
        match &self.long {
            Some(long) => long.requests(),
            None => Requests::encoded(self.count, &self.bytes),
        }
    }

    /// The length of the encoded effects.
    #[inline]
    pub fn len_bytes(&self) -> usize {
        self.requests().bytes().len()
    }

    /// Adds one effect.
    #[inline]
    pub fn push(&mut self, effect: Args<'_>) {
        push_request(self.buffer(), effect);
        self.count += 1;
    }

    /// Adds encoded effects.
    #[inline]
    pub fn extend(&mut self, effects: Requests<'_>) {
        self.buffer().extend_from_slice(effects.bytes());
        self.count += effects.len();
    }

    /// Takes ownership of a large buffer of effects without copying it. `self` must be empty.
    pub fn push_long(&mut self, effects: RequestList) {
        assert!(self.is_empty());
        self.count = effects.requests().len();
        self.long = Some(effects);
    }

    /// Marks a barrier, which is an effect on several stores. `number` counts from 0 within one command, `EXEC` or
    /// script. At least one of the affected stores must pass the `effect`.
    pub fn push_barrier(&mut self, number: u64, effect: Option<Args<'_>>) {
        assert!(self.marks.last().is_none_or(|last| last.number < number));
        let start = self.buffer().len();
        if let Some(effect) = effect {
            self.push(effect);
        }
        let end = self.bytes.len();
        self.marks.push(Mark { number, start, end });
    }

    /// Forgets everything, and keeps a buffer of moderate size.
    #[inline]
    pub fn clear(&mut self) {
        if self.bytes.capacity() > KEPT_BYTES {
            (self.bytes, self.marks) = Default::default();
        }
        self.bytes.clear();
        self.marks.clear();
        (self.count, self.long) = (0, None);
    }

    /// Moves the effects of `unit` to the end of this buffer, and adds `first_barrier` to its barrier numbers to make them process-wide.
    #[inline]
    pub(super) fn append(&mut self, unit: &mut Self, first_barrier: u64) {
        if unit.long.is_some() && self.is_empty() {
            (self.count, self.long) = (unit.count, unit.long.take());
        } else {
            let offset = self.buffer().len();
            self.extend(unit.requests());
            for mark in &unit.marks {
                self.marks.push(Mark {
                    number: first_barrier + mark.number,
                    start: offset + mark.start,
                    end: offset + mark.end,
                });
            }
        }
        unit.clear();
    }

    #[inline]
    fn buffer(&mut self) -> &mut BytesMut {
        if self.long.is_some() {
            self.copy_long();
        }
        &mut self.bytes
    }

    #[cold]
    fn copy_long(&mut self) {
        if let Some(long) = self.long.take() {
            debug_assert!(self.bytes.is_empty(), "no effect precedes a long buffer");
            self.bytes.extend_from_slice(long.requests().bytes());
        }
    }

    pub(super) fn is_long(&self) -> bool {
        self.long.is_some()
    }

    /// Removes and returns the effects if they are in one large buffer, which can become a log frame without copying.
    pub(super) fn take_long(&mut self) -> Option<RequestList> {
        let long = self.long.take()?;
        self.count = 0;
        Some(long)
    }

    /// Appends the effects of `stores` as one entry, in an order in which a single thread could have made them.
    pub(super) fn push_entry(stores: &[Self], out: &mut BytesMut) {
        let count = stores.iter().map(|store| store.count).sum();
        if stores.iter().any(|store| !store.marks.is_empty()) {
            return Self::push_merged(stores, count, out);
        }
        kevy_proto::log::push_encoded_effects(out, &Requests::encoded(count, &[]));
        for store in stores {
            out.extend_from_slice(store.requests().bytes());
        }
    }

    #[cold]
    fn push_merged(stores: &[Self], mut count: u64, out: &mut BytesMut) {
        // Each slice of effects is sorted by the barrier that ends it. The barrier's own effect comes after all of those slices.
        let mut slices: Vec<((u64, bool), &[u8])> = Vec::new();
        for store in stores {
            let (bytes, mut at) = (store.requests().bytes(), 0);
            for mark in &store.marks {
                slices.push(((mark.number, false), &bytes[at..mark.start]));
                slices.push(((mark.number, true), &bytes[mark.start..mark.end]));
                at = mark.end;
            }
            slices.push(((u64::MAX, false), &bytes[at..]));
        }
        slices.retain(|(_, bytes)| !bytes.is_empty());
        slices.sort_by_key(|(order, _)| *order);
        // Several stores may have recorded the same barrier's effect. Keep only one copy.
        slices.dedup_by(|(order, _), (before, _)| {
            let is_copy = order.1 && order == before;
            count -= u64::from(is_copy);
            is_copy
        });
        kevy_proto::log::push_encoded_effects(out, &Requests::encoded(count, &[]));
        for (_, bytes) in slices {
            out.extend_from_slice(bytes);
        }
    }
}
