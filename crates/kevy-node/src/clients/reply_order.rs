//! Replies of one connection, in the order of its requests, whatever shards ran them.
//!
//! While nothing is outstanding a reply is written straight into the output. A request that runs elsewhere takes a
//! number; replies that come after it wait behind it until it is completed.
//!
//! Output may be *held* until the log is durable up to a position. Only released output is sent.

use super::output::Output;
use bytes::BytesMut;
use kevy_proto::resp::Attachment;
use std::collections::VecDeque;

/// The output of one connection, with its outstanding and held replies.
#[derive(Debug, Default)]
pub struct ReplyOrder {
    output: Output,
    /// Replies from the oldest outstanding one on. Invariant: the front is not ready.
    waiting: VecDeque<Place>,
    /// The request number of the front of `waiting`, or of the next request if `waiting` is empty.
    first: u64,
    /// Bytes in `waiting`.
    waiting_bytes: usize,
    /// One more than the highest request number whose reply is complete.
    completed_end: u64,
    /// The total number of bytes sent so far. The offsets in `free_end` and `held` include them.
    sent: u64,
    /// The offset up to which output may be sent. Invariant: it lies between `sent` and the end of the output.
    free_end: u64,
    /// Pairs of an output offset and the log position that the output up to there waits for. Both ascend.
    held: VecDeque<(u64, u64)>,
    /// The number of fences in `waiting`. A fence holds later replies back until earlier push messages have arrived.
    fences: usize,
}

/// The state of a reply that could not be written straight to the output.
#[derive(Debug)]
enum Place {
    Outstanding,
    /// Outstanding, and the client does not want to see the reply (`CLIENT REPLY OFF`).
    Muted,
    Ready(BytesMut),
    /// Holds later replies until the out-of-band messages that precede them have arrived, and buffers those messages.
    Fence(BytesMut),
}

impl ReplyOrder {
    /// Reserves a position in the reply order, and returns its number. [`ReplyOrder::complete`] supplies the reply later.
    pub(crate) fn begin(&mut self) -> u64 {
        self.begin_as(Place::Outstanding)
    }

    /// As [`ReplyOrder::begin`], for a request whose reply the client does not want to see.
    pub(crate) fn begin_muted(&mut self) -> u64 {
        self.begin_as(Place::Muted)
    }

    /// Whether reply `number` is outstanding, and will be dropped.
    pub(crate) fn is_muted(&self, number: u64) -> bool {
        let index = number.checked_sub(self.first);
        let place = index.and_then(|index| self.waiting.get(usize::try_from(index).ok()?));
        matches!(place, Some(Place::Muted))
    }

    fn begin_as(&mut self, place: Place) -> u64 {
        self.waiting.push_back(place);
        self.first + self.waiting.len() as u64 - 1
    }

    /// Holds later replies back until [`ReplyOrder::lift_fence`], so that push messages still on their way from other shards are sent
    /// first.
    pub(crate) fn begin_fence(&mut self) -> u64 {
        self.fences += 1;
        self.begin_as(Place::Fence(BytesMut::new()))
    }

    pub(crate) fn has_fences(&self) -> bool {
        self.fences > 0
    }

    /// Releases the replies that [`ReplyOrder::begin_fence`] held back for earlier push messages. An unknown `number` is ignored, since
    /// the output may have been discarded.
    pub(crate) fn lift_fence(&mut self, number: u64) {
        let index = number.checked_sub(self.first);
        if let Some(place) = index.and_then(|index| self.waiting.get_mut(index as usize))
            && let Place::Fence(messages) = place
        {
            *place = Place::Ready(std::mem::take(messages));
            self.fences -= 1;
            self.completed_end = self.completed_end.max(number + 1);
            self.advance();
        }
    }

    /// Whether replies can be written to [`ReplyOrder::output_mut`] at once. Each such reply must be followed by
    /// [`ReplyOrder::count_direct`].
    pub(crate) fn is_direct(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The buffer to which a reply can be written straight away. Use it only while no earlier reply is outstanding.
    pub(crate) fn output_mut(&mut self) -> &mut BytesMut {
        debug_assert!(
            self.waiting.is_empty(),
            "a direct reply would overtake an outstanding one"
        );
        self.output.tail_mut()
    }

    /// Splices shared large values into the reply that was just written to [`ReplyOrder::output_mut`].
    #[inline]
    pub(crate) fn attach(&mut self, attachments: &mut Vec<Attachment>) {
        if !attachments.is_empty() {
            self.output.attach(attachments.drain(..));
        }
    }

    /// As [`ReplyOrder::complete`]. For the oldest outstanding request, `write` appends straight to the output.
    pub(crate) fn complete_with(
        &mut self,
        number: u64,
        write: impl FnOnce(&mut BytesMut, &mut Vec<Attachment>),
    ) {
        if number == self.first && !self.waiting.is_empty() {
            let mut attachments = Vec::new();
            write(self.output.tail_mut(), &mut attachments);
            self.attach(&mut attachments);
            self.complete(number, BytesMut::new());
        } else if self.has_fences() {
            let (mut replies, mut attachments) = (Output::default(), Vec::new());
            write(replies.tail_mut(), &mut attachments);
            replies.attach(attachments.into_iter());
            let mut joined = BytesMut::with_capacity(replies.len());
            replies
                .slices()
                .for_each(|slice| joined.extend_from_slice(slice));
            self.complete(number, joined);
        }
    }

    /// The allocated bytes that replies do not use.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.output.spare_bytes()
            + self.waiting.capacity() * size_of::<Place>()
            + self.held.capacity() * size_of::<(u64, u64)>()
    }

    /// Counts a request whose reply was written straight to [`ReplyOrder::output_mut`].
    pub(crate) fn count_direct(&mut self) {
        debug_assert!(
            self.waiting.is_empty(),
            "a direct reply would overtake an outstanding one"
        );
        self.first += 1;
    }

    /// Adds the reply of the next request, after all outstanding replies.
    pub(crate) fn push(&mut self, reply: BytesMut) {
        if self.is_direct() {
            self.output.append(reply);
            return self.count_direct();
        }
        let number = self.begin();
        self.complete(number, reply);
    }

    /// Fills in the reply of request `number` (empty: it has none). Unknown numbers are ignored.
    pub(crate) fn complete(&mut self, number: u64, reply: BytesMut) {
        let index = number
            .checked_sub(self.first)
            .and_then(|index| usize::try_from(index).ok());
        let Some(place) = index.and_then(|index| self.waiting.get_mut(index)) else {
            return;
        };
        let reply = match place {
            Place::Ready(_) | Place::Fence(_) => return,
            Place::Muted => BytesMut::new(),
            Place::Outstanding => reply,
        };
        self.waiting_bytes += reply.len();
        *place = Place::Ready(reply);
        self.completed_end = self.completed_end.max(number + 1);
        self.advance();
    }

    fn advance(&mut self) {
        while let Some(Place::Ready(reply)) = self.waiting.front_mut() {
            let reply = std::mem::take(reply);
            self.waiting.pop_front();
            self.first += 1;
            self.waiting_bytes -= reply.len();
            self.output.append(reply);
        }
    }

    /// Adds an out-of-band message. It follows all completed replies, such as the confirmation of its subscription, and
    /// precedes any later outstanding replies.
    pub(crate) fn push_out_of_band(&mut self, message: &[u8]) {
        let is_fence = |place: &&mut Place| matches!(place, Place::Fence(_));
        if self.has_fences()
            && let Some(Place::Fence(messages)) = self.waiting.iter_mut().find(is_fence)
        {
            self.waiting_bytes += message.len();
            return messages.extend_from_slice(message);
        }
        let newest = self.completed_end.checked_sub(self.first + 1);
        let index = newest.and_then(|index| usize::try_from(index).ok());
        match index.and_then(|index| self.waiting.get_mut(index)) {
            Some(Place::Ready(reply)) => {
                reply.extend_from_slice(message);
                self.waiting_bytes += message.len();
            }
            Some(Place::Outstanding | Place::Muted | Place::Fence(_)) | None => {
                self.output.tail_mut().extend_from_slice(message);
            }
        }
    }

    /// As [`ReplyOrder::push_out_of_band`], for bytes that many clients get. Long ones are not copied.
    pub(crate) fn share_out_of_band(&mut self, message: &bytes::Bytes) {
        const SHARED_BYTES: usize = 16 * 1024;
        if message.len() < SHARED_BYTES || !self.is_direct() {
            return self.push_out_of_band(message);
        }
        let (offset, bytes) = (self.output.tail_mut().len(), message.clone());
        self.output
            .attach(std::iter::once(Attachment { offset, bytes }));
    }

    /// The number of replies that are outstanding or queued after an outstanding one.
    pub(crate) fn outstanding(&self) -> usize {
        self.waiting.len()
    }

    /// The replies that are complete and in order. Under [`drive`](crate::drive) this may be only a prefix,
    /// since large values are separate chunks.
    pub(crate) fn output(&self) -> &[u8] {
        self.output.front()
    }

    /// The length of all output.
    #[inline]
    pub(crate) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// The leading bytes of the output that can be sent now.
    pub(crate) fn sendable(&self) -> &[u8] {
        let front = self.output.front();
        &front[..self.sendable_bytes().min(front.len())]
    }

    #[inline]
    pub(crate) fn sendable_bytes(&self) -> usize {
        (self.free_end - self.sent) as usize
    }

    /// All chunks that can be sent now, starting with [`ReplyOrder::sendable`].
    pub(crate) fn sendable_slices(&self) -> impl Iterator<Item = &[u8]> {
        let mut left = self.sendable_bytes();
        self.output.slices().map_while(move |slice| {
            let length = slice.len().min(left);
            left -= length;
            (length > 0).then(|| &slice[..length])
        })
    }

    /// Makes all output sendable, unless earlier output is still held.
    #[inline]
    pub(crate) fn release_unheld(&mut self) {
        if self.held.is_empty() {
            self.free_end = self.end();
        }
    }

    /// Holds new output until the log is durable up to `position`. Returns whether no other output is waiting for the log.
    pub(crate) fn hold_until(&mut self, position: u64) -> bool {
        let end = self.end();
        let last = self.held.back().map_or(self.free_end, |(end, _)| *end);
        if end == last {
            return false;
        }
        self.held.push_back((end, position));
        self.held.len() == 1
    }

    /// Forgets which log positions the output waits for, without making it sendable, so that they can be computed again.
    pub(crate) fn forget_holds(&mut self) {
        self.held.clear();
    }

    /// Releases the output that waited for the log up to `synced`. Returns whether any is still
    /// held.
    pub(crate) fn release(&mut self, synced: u64) -> bool {
        while let Some((end, position)) = self.held.front()
            && *position <= synced
        {
            self.free_end = *end;
            self.held.pop_front();
        }
        !self.held.is_empty()
    }

    fn end(&self) -> u64 {
        self.sent + self.output.len() as u64
    }

    /// Bytes held for this connection.
    pub(crate) fn len_bytes(&self) -> usize {
        self.output.len() + self.waiting_bytes
    }

    /// Frees the buffer if it is empty. Its allocation may far exceed its capacity, which excludes the bytes already sent.
    pub(crate) fn release_buffer(&mut self) {
        self.waiting.shrink_to_fit();
        self.held.shrink_to_fit();
        if self.output.len() == 0 {
            self.output = Output::default();
        }
    }

    /// Drops the first `count` bytes of the output, after they were sent.
    pub(crate) fn consume(&mut self, count: usize) {
        let count = count.min(self.output.len());
        self.output.consume(count);
        self.sent += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::rng::Rng;

    #[test]
    fn a_finished_reply_is_not_sent_before_the_replies_to_earlier_requests() {
        let mut order = ReplyOrder::default();
        order.output_mut().extend_from_slice(b"0");
        order.count_direct();
        let one = order.begin();
        let two = order.begin();
        order.push(BytesMut::from("3"));
        order.complete(two, BytesMut::from("2"));
        assert_eq!(order.output(), b"0");
        assert_eq!(order.outstanding(), 3);
        order.complete(one, BytesMut::from("1"));
        assert_eq!(order.output(), b"0123");
        assert!(order.is_direct());
        order.complete(one, BytesMut::from("again"));
        order.consume(2);
        assert_eq!(order.output(), b"23");
    }

    #[test]
    fn a_push_message_is_sent_after_all_completed_replies_without_waiting_for_later_pending_ones() {
        let mut order = ReplyOrder::default();
        order.push_out_of_band(b"a");
        let zero = order.begin();
        order.push_out_of_band(b"b");
        order.push(BytesMut::from("1"));
        let two = order.begin();
        order.push_out_of_band(b"c");
        assert_eq!(order.output(), b"ab");
        assert_eq!(order.len_bytes(), 4);
        order.complete(zero, BytesMut::from("0"));
        assert_eq!(order.output(), b"ab01c");
        order.push_out_of_band(b"d");
        order.complete(two, BytesMut::from("2"));
        order.push_out_of_band(b"e");
        assert_eq!(order.output(), b"ab01cd2e");
        assert_eq!(order.len_bytes(), 8);
    }

    #[test]
    fn held_output_is_released_in_order_as_the_log_becomes_durable() {
        let mut order = ReplyOrder::default();
        order.push(BytesMut::from("a"));
        assert_eq!(order.sendable(), b"", "its turn is not over");
        order.release_unheld();
        order.push(BytesMut::from("b"));
        assert_eq!(order.sendable(), b"a");
        assert!(order.hold_until(10));
        order.push(BytesMut::from("c"));
        assert!(!order.hold_until(20));
        assert!(!order.hold_until(30), "nothing came since");
        order.consume(1);
        assert_eq!(order.sendable(), b"");
        order.push(BytesMut::from("d"));
        order.release_unheld();
        assert_eq!(order.sendable(), b"", "it does not overtake");
        assert!(order.release(19));
        assert_eq!(order.sendable(), b"b");
        assert!(!order.release(20));
        assert_eq!(order.sendable(), b"bc");
        order.release_unheld();
        assert_eq!(order.sendable(), b"bcd");
    }

    #[test]
    fn replies_are_sent_in_request_order_whatever_the_completion_order() {
        for seed in 0..100 {
            let mut rng = Rng::from_seed(seed);
            let mut order = ReplyOrder::default();
            let mut open = Vec::new();
            let mut expected = Vec::new();
            for byte in 0..200_u8 {
                expected.push(byte);
                if order.is_direct() && rng.below(3) == 0 {
                    order.output_mut().extend_from_slice(&[byte]);
                    order.count_direct();
                } else {
                    open.push((order.begin(), byte));
                }
                while !open.is_empty() && rng.below(2) == 0 {
                    let (number, byte) = open.swap_remove(rng.below(open.len() as u64) as usize);
                    order.complete(number, BytesMut::from(&[byte][..]));
                }
            }
            for (number, byte) in open {
                order.complete(number, BytesMut::from(&[byte][..]));
            }
            assert_eq!(order.output(), expected, "seed {seed}");
            assert_eq!(order.len_bytes(), expected.len());
        }
    }
}
