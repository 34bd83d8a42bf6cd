//! A buffer of one shard's writes, with marks at which they must be ordered relative to the writes of other shards.

use super::Client;
use super::senders::{Sender, Senders};
use bytes::BytesMut;
use kevy_proto::log::units::Run;
use kevy_proto::log::{RequestList, Requests, push_request};
use kevy_proto::resp::Args;
use std::ops::Range;

/// The largest buffer that is kept for reuse, unless memory is short.
const KEPT_BYTES: usize = 1024 * 1024;
/// From this size on, the commands of a unit change buffers instead of being copied to an empty one.
const SWAPPED_BYTES: usize = 4096;

/// The encoded write commands (*effects*) of one shard's store, waiting to be logged.
///
/// Effects of different stores have different keys, so a log may have them in any order. The exception is a *barrier*: an effect
/// that concerns several stores, such as `FLUSHALL`. Each of these stores has a mark for it, and the log has it once.
#[derive(Debug)]
pub struct Records {
    bytes: BytesMut,
    /// The number of buffered commands, including those in `long`.
    count: u64,
    /// A large buffer of commands that was taken over whole, to avoid a copy. While it is set, `bytes` and `marks` are empty.
    /// Further commands go into its spare capacity. If they do not fit, its content is first copied to `bytes`.
    long: Option<RequestList>,
    marks: Vec<Mark>,
    senders: Senders,
    /// The largest allocation that [`Records::clear`] keeps.
    kept_bytes: usize,
}

impl Default for Records {
    fn default() -> Self {
        Self {
            bytes: BytesMut::new(),
            count: 0,
            long: None,
            marks: Vec::new(),
            senders: Senders::default(),
            kept_bytes: KEPT_BYTES,
        }
    }
}

/// The position of a barrier (a command on several shards, such as `FLUSHALL`) among the writes of one shard.
#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The sequence number of the cross-shard command. It increases within each shard's buffer.
    number: u64,
    /// The byte range of the barrier's command. It is empty if only another shard's buffer holds that command.
    start: usize,
    end: usize,
    /// How many commands of the buffer precede the barrier.
    before: u64,
}

/// Consecutive commands of one store in a log entry.
struct Slice<'a> {
    /// The number of the barrier that they precede, and whether they are that barrier's own command.
    order: (u64, bool),
    store: &'a Records,
    bytes: Range<usize>,
    commands: Range<u64>,
}

impl Records {
    /// Whether the buffer has no commands, and no placeholder for a cross-shard command that another shard's buffer holds.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count == 0 && self.marks.is_empty()
    }

    /// Whether one of the commands concerns several stores.
    #[inline]
    pub fn has_barriers(&self) -> bool {
        !self.marks.is_empty()
    }

    /// All buffered write commands.
    #[inline]
    pub fn requests(&self) -> Requests<'_> {
        match &self.long {
            Some(long) => long.requests(),
            None => Requests::encoded(self.count, &self.bytes),
        }
    }

    /// Calls `visit` with each command in order, and with its number if it is a barrier. A barrier that another store holds has no
    /// command.
    pub fn for_each(&self, mut visit: impl FnMut(Option<u64>, Option<Args<'_>>)) {
        let (mut marks, mut at) = (self.marks.iter().peekable(), 0);
        self.requests().walk(|effect, encoded| {
            while let Some(mark) = marks.next_if(|mark| mark.end == at) {
                visit(Some(mark.number), None);
            }
            let mark = marks.next_if(|mark| mark.start == at);
            visit(mark.map(|mark| mark.number), Some(effect));
            at += encoded.len();
        });
        marks.for_each(|mark| visit(Some(mark.number), None));
    }

    /// The length of the encoded commands.
    #[inline]
    pub fn len_bytes(&self) -> usize {
        self.requests().bytes().len()
    }

    /// Appends one write command.
    #[inline]
    pub fn push(&mut self, effect: Args<'_>) {
        push_request(self.buffer(), effect);
        self.count += 1;
    }

    /// Appends write commands that are already encoded.
    #[inline]
    pub fn extend(&mut self, effects: Requests<'_>) {
        match &mut self.long {
            Some(long) if effects.bytes().len() <= long.spare_bytes() => long.append(effects),
            Some(_) | None => self.buffer().extend_from_slice(effects.bytes()),
        }
        self.count += effects.len();
    }

    /// Takes ownership of a large buffer of commands without copying it. `self` must be empty.
    ///
    /// # Panics
    /// If `self` is not empty.
    pub fn push_long(&mut self, effects: RequestList) {
        assert!(self.is_empty());
        self.count = effects.requests().len();
        self.long = Some(effects);
    }

    /// Marks a barrier, which is a command on several stores, such as `FLUSHALL`. `number` counts from 0 within one command, `EXEC` or
    /// script. At least one of the affected stores must pass the `effect`.
    ///
    /// # Panics
    /// If `number` is not above the previous barrier's.
    pub fn push_barrier(&mut self, number: u64, effect: Option<Args<'_>>) {
        assert!(self.marks.last().is_none_or(|last| last.number < number));
        let (start, before) = (self.buffer().len(), self.count);
        if let Some(effect) = effect {
            self.push(effect);
        }
        let end = self.bytes.len();
        self.marks.push(Mark {
            number,
            start,
            end,
            before,
        });
    }

    /// Whether some commands have no sender yet. `pending` more are about to be appended.
    #[inline]
    pub fn lacks_sender(&self, pending: u64) -> bool {
        self.count + pending > self.senders.count()
    }

    /// Names the sender of the commands that have none yet, and of `pending` more that will be appended before the next commit.
    #[inline]
    pub fn set_sender(&mut self, sender: Sender<'_>, pending: u64) {
        if self.lacks_sender(pending) {
            self.senders.push(sender, self.count + pending);
        }
    }

    /// Lowers the size of the allocations that [`Records::clear`] keeps.
    pub fn keep_at_most(&mut self, bytes: usize) {
        self.kept_bytes = bytes.min(KEPT_BYTES);
    }

    /// Empties the buffer, and keeps its allocation unless that is large.
    #[inline]
    pub fn clear(&mut self) {
        if self.bytes.capacity() > self.kept_bytes {
            (self.bytes, self.marks) = Default::default();
        }
        self.bytes.clear();
        self.marks.clear();
        self.senders.clear(self.kept_bytes);
        (self.count, self.long) = (0, None);
    }

    /// Moves the writes of one command, `EXEC` or script from `unit` to the end of this buffer. Adds `first_barrier` to the numbers of its
    /// cross-shard ordering marks, to make them unique in the process.
    #[inline]
    pub(super) fn append(&mut self, unit: &mut Self, first_barrier: u64) {
        debug_assert!(unit.senders.count() <= unit.count, "no command is pending");
        self.senders.append(&mut unit.senders, self.count);
        let has_room = |long: &mut RequestList| self.fits_into(long.spare_bytes());
        if let Some(mut long) = unit.long.take_if(has_room) {
            if !self.is_empty() {
                long.prepend(self.requests());
                self.bytes.clear();
            }
            (self.count, self.long) = (self.count + unit.count, Some(long));
        } else if unit.marks.is_empty() && unit.bytes.len() >= SWAPPED_BYTES && self.is_empty() {
            std::mem::swap(&mut self.bytes, &mut unit.bytes);
            self.count = unit.count;
        } else if unit.marks.is_empty() {
            self.extend(unit.requests());
        } else {
            let (offset, before) = (self.buffer().len(), self.count);
            self.extend(unit.requests());
            for mark in &unit.marks {
                self.marks.push(Mark {
                    number: first_barrier + mark.number,
                    start: offset + mark.start,
                    end: offset + mark.end,
                    before: before + mark.before,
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

    /// Whether the commands can join a large buffer that has `spare_bytes` left. Barriers cannot, since they need merging.
    fn fits_into(&self, spare_bytes: usize) -> bool {
        self.marks.is_empty() && self.len_bytes() <= spare_bytes
    }

    /// The index of a large buffer among `stores` that has room for the commands of all others.
    pub(super) fn find_long(stores: &[Self]) -> Option<usize> {
        let at = stores.iter().position(|store| store.long.is_some())?;
        let all_bytes: usize = stores.iter().map(Self::len_bytes).sum();
        let room_bytes = stores[at].len_bytes() + stores[at].long.as_ref()?.spare_bytes();
        let has_barriers = stores.iter().any(Self::has_barriers);
        (all_bytes <= room_bytes && !has_barriers).then_some(at)
    }

    /// Removes the commands of all `stores` and returns them in one large buffer, if [`Records::find_long`] finds one.
    pub(super) fn take_long(stores: &mut [Self]) -> Option<RequestList> {
        let at = Self::find_long(stores)?;
        let mut long = stores[at].long.take()?;
        stores[at].clear();
        for store in stores {
            long.append(store.requests());
            store.clear();
        }
        Some(long)
    }

    /// Whether a client has caused any of the commands.
    #[inline]
    pub(super) fn has_senders(&self) -> bool {
        self.senders.count() > 0
    }

    /// Passes the senders of all `stores` to `visit`, in the order that [`Records::take_long`] or else [`Records::push_entry`] gives to
    /// their commands.
    #[inline]
    pub(super) fn for_each_sender(
        stores: &[Self],
        visit: &mut dyn FnMut(Option<&Client>, Run<'static>),
    ) {
        if stores.iter().any(Self::has_barriers) {
            for slice in Self::merge(stores) {
                slice.store.senders.for_each(slice.commands, visit);
            }
            return;
        }
        let first = Self::find_long(stores).unwrap_or(0);
        let (before, after) = stores.split_at(first);
        for store in after[..1].iter().chain(before).chain(&after[1..]) {
            store.senders.for_each(0..store.count, visit);
        }
    }

    /// Appends `label` and the writes of all `stores` as one log entry, in an order in which a single thread could have made them.
    pub(super) fn push_entry(stores: &[Self], label: Requests<'_>, out: &mut BytesMut) {
        let mut begin = |count: u64| {
            let head = Requests::encoded(label.len() + count, label.bytes());
            kevy_proto::log::push_encoded_effects(out, &head);
        };
        if stores.iter().any(Self::has_barriers) {
            let slices = Self::merge(stores);
            begin(
                slices
                    .iter()
                    .map(|it| it.commands.end - it.commands.start)
                    .sum(),
            );
            for slice in slices {
                out.extend_from_slice(&slice.store.requests().bytes()[slice.bytes]);
            }
        } else {
            begin(stores.iter().map(|store| store.count).sum());
            for store in stores {
                out.extend_from_slice(store.requests().bytes());
            }
        }
    }

    /// Splits each shard's writes at its barriers (cross-shard commands), and sorts the slices by the barrier that ends them. A barrier's
    /// own command comes after all of those slices.
    #[cold]
    fn merge(stores: &[Self]) -> Vec<Slice<'_>> {
        let mut slices = Vec::new();
        for store in stores {
            let mut at = (0, 0);
            let mut cut = |order, end: (usize, u64)| {
                let (bytes, commands) = (at.0..end.0, at.1..end.1);
                at = end;
                slices.push(Slice {
                    order,
                    store,
                    bytes,
                    commands,
                });
            };
            for mark in &store.marks {
                let after = mark.before + u64::from(mark.end > mark.start);
                cut((mark.number, false), (mark.start, mark.before));
                cut((mark.number, true), (mark.end, after));
            }
            cut((u64::MAX, false), (store.len_bytes(), store.count));
        }
        slices.retain(|slice| !slice.bytes.is_empty());
        slices.sort_by_key(|slice| slice.order);
        // Several shards may have recorded the same cross-shard command. Keep only one copy.
        slices.dedup_by(|slice, before| slice.order.1 && slice.order == before.order);
        slices
    }
}
