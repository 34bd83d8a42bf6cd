//! What happened in a simulation, in order, as one number: two runs of one seed are the same run if their hashes are equal.
//!
//! Every event is folded into a hash at once; its text is kept only when a dump was asked for.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

/// One thing that happened. Numbers are as small as they are so that an event is one line in a dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event<'a> {
    /// A shard accepted a connection at a slot.
    Connected {
        /// The shard.
        shard: u16,
        /// The slot.
        slot: u32,
    },
    /// The node read these bytes from a connection.
    Received {
        /// The shard.
        shard: u16,
        /// The slot.
        slot: u32,
        /// What it read.
        bytes: &'a [u8],
    },
    /// The node gave these bytes to a connection.
    Sent {
        /// The shard.
        shard: u16,
        /// The slot.
        slot: u32,
        /// What was taken of it.
        bytes: &'a [u8],
    },
    /// The node saw the end of a connection.
    Ended {
        /// The shard.
        shard: u16,
        /// The slot.
        slot: u32,
    },
    /// The node closed a connection.
    Closed {
        /// The shard.
        shard: u16,
        /// The slot.
        slot: u32,
    },
    /// A message was queued between two shards.
    Queued {
        /// The sender.
        from: u16,
        /// The receiver.
        to: u16,
        /// The kind of message.
        kind: &'static str,
    },
    /// A message found its queue full.
    Full {
        /// The sender.
        from: u16,
        /// The receiver.
        to: u16,
    },
    /// A message was taken out of its queue.
    Delivered {
        /// The sender.
        from: u16,
        /// The receiver.
        to: u16,
        /// The kind of message.
        kind: &'static str,
    },
    /// A shard began a turn.
    Turn {
        /// The shard.
        shard: u16,
    },
    /// A shard began an operation on a file.
    Disk {
        /// The shard.
        shard: u16,
        /// What it does.
        what: &'static str,
    },
    /// The node crashed.
    Crashed,
    /// Something was done to a node or to its link with another.
    Fault {
        /// What, in a word.
        what: &'static str,
        /// The node.
        node: u16,
    },
    /// It is over.
    Remedy {
        /// What was done about it, in a word.
        what: &'static str,
        /// The node.
        node: u16,
    },
    /// A shard stood still for a while.
    Paused {
        /// The shard.
        shard: u16,
        /// For how long, in milliseconds.
        millis: u64,
    },
    /// A client did or saw something.
    Client {
        /// Its number.
        client: u32,
        /// What, in a word.
        what: &'static str,
        /// The request's number, or 0.
        number: u64,
    },
}

/// The trace of one simulation, or what one node of several adds to it.
#[derive(Debug)]
pub struct Trace {
    inner: Rc<RefCell<Inner>>,
    /// 0 is the first node, and whatever is no node.
    node: u8,
}

#[derive(Debug)]
struct Inner {
    hash: Digest,
    events: u64,
    faults: u64,
    text: Option<String>,
}

impl Trace {
    /// An empty trace; with `keep_text` every event is kept as a line.
    pub fn new(keep_text: bool) -> Self {
        let text = keep_text.then(String::new);
        let inner = Inner {
            hash: Digest::default(),
            events: 0,
            faults: 0,
            text,
        };
        Self {
            inner: Rc::new(RefCell::new(inner)),
            node: 0,
        }
    }

    /// The same trace, for events of a node.
    #[must_use]
    pub(crate) fn of_node(&self, node: u8) -> Self {
        Self {
            inner: Rc::clone(&self.inner),
            node,
        }
    }

    /// Records that `event` happened at `at` of simulated time.
    pub(crate) fn record(&self, at: Duration, event: Event<'_>) {
        let mut inner = self.inner.borrow_mut();
        inner.events += 1;
        inner.faults += u64::from(matches!(
            event,
            Event::Fault { .. } | Event::Crashed | Event::Paused { .. }
        ));
        inner.hash.event(self.node, at, event);
        if let Some(text) = &mut inner.text {
            let (at, line) = (at.as_nanos(), line(event));
            // Writing to a string cannot fail.
            let _ = match self.node {
                0 => writeln!(text, "{at:>12} {line}"),
                node => writeln!(text, "{at:>12} node {node} {line}"),
            };
        }
    }

    /// Writes down what a node says of itself. It is no event.
    pub(crate) fn say(&self, at: Duration, who: &str, text: &str) {
        if let Some(dump) = &mut self.inner.borrow_mut().text {
            // Writing to a string cannot fail.
            let _ = writeln!(dump, "{:>12} {who} says: {text}", at.as_nanos());
        }
    }

    /// The hash of everything so far.
    pub fn hash(&self) -> u64 {
        self.inner.borrow().hash.0
    }

    /// How many events there were.
    pub(crate) fn events(&self) -> u64 {
        self.inner.borrow().events
    }

    /// How often something went wrong on purpose: crashes, shards and processes that stood still, links, disks.
    pub(crate) fn faults(&self) -> u64 {
        self.inner.borrow().faults
    }

    /// The dump, if it was asked for: one line an event, nanoseconds of simulated time first.
    pub(crate) fn take_text(&self) -> Option<String> {
        self.inner.borrow_mut().text.take()
    }
}

fn line(event: Event<'_>) -> String {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    match event {
        Event::Connected { shard, slot } => format!("shard {shard} connected {slot}"),
        Event::Received { shard, slot, bytes } => {
            format!("shard {shard} received {slot} {}", text(bytes))
        }
        Event::Sent { shard, slot, bytes } => format!("shard {shard} sent {slot} {}", text(bytes)),
        Event::Ended { shard, slot } => format!("shard {shard} ended {slot}"),
        Event::Closed { shard, slot } => format!("shard {shard} closed {slot}"),
        Event::Queued { from, to, kind } => format!("mesh {from}->{to} queued {kind}"),
        Event::Full { from, to } => format!("mesh {from}->{to} full"),
        Event::Delivered { from, to, kind } => format!("mesh {from}->{to} delivered {kind}"),
        Event::Turn { shard } => format!("shard {shard} turn"),
        Event::Paused { shard, millis } => format!("shard {shard} paused {millis} ms"),
        Event::Disk { shard, what } => format!("shard {shard} disk {what}"),
        Event::Crashed => "node crashed".to_owned(),
        Event::Fault { what, node } => format!("fault {what} {node}"),
        Event::Remedy { what, node } => format!("remedy {what} {node}"),
        Event::Client {
            client,
            what,
            number,
        } => format!("client {client} {what} {number}"),
    }
}

/// A hash by folded multiplication, 16 bytes at a time: the same on every machine and in every version, which `std`'s hashers do not promise.
#[derive(Clone, Copy, Debug)]
struct Digest(u64);

impl Default for Digest {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Digest {
    fn pair(&mut self, one: u64, other: u64) {
        // The constants keep zeros, which most of what is hashed is, from wiping out what came before.
        let product = u128::from(self.0 ^ one) * u128::from(other ^ 0x9e37_79b9_7f4a_7c15);
        self.0 = (product as u64 ^ (product >> 64) as u64).wrapping_add(0x2545_f491_4f6c_dd1d);
    }

    /// Their length has to be hashed, too: the last block overlaps the one before, or is filled up with zeros.
    fn bytes(&mut self, bytes: &[u8]) {
        let (blocks, rest) = bytes.as_chunks();
        let last = bytes.last_chunk().map_or_else(
            || {
                rest.iter()
                    .fold(0, |block, byte| block << 8 | u128::from(*byte))
            },
            |block| u128::from_le_bytes(*block),
        );
        for block in blocks
            .iter()
            .copied()
            .map(u128::from_le_bytes)
            .chain([last])
        {
            self.pair(block as u64, (block >> 64) as u64);
        }
    }

    #[inline]
    fn event(&mut self, node: u8, at: Duration, event: Event<'_>) {
        let (tag, a, b, bytes): (u8, u64, u64, &[u8]) = match event {
            Event::Connected { shard, slot } => (1, shard.into(), slot.into(), b""),
            Event::Received { shard, slot, bytes } => (2, shard.into(), slot.into(), bytes),
            Event::Sent { shard, slot, bytes } => (3, shard.into(), slot.into(), bytes),
            Event::Ended { shard, slot } => (4, shard.into(), slot.into(), b""),
            Event::Closed { shard, slot } => (5, shard.into(), slot.into(), b""),
            Event::Queued { from, to, kind } => (6, from.into(), to.into(), kind.as_bytes()),
            Event::Full { from, to } => (7, from.into(), to.into(), b""),
            Event::Delivered { from, to, kind } => (8, from.into(), to.into(), kind.as_bytes()),
            Event::Turn { shard } => (9, shard.into(), 0, b""),
            Event::Paused { shard, millis } => (10, shard.into(), millis, b""),
            Event::Disk { shard, what } => (12, shard.into(), 0, what.as_bytes()),
            Event::Crashed => (13, 0, 0, b""),
            Event::Fault { what, node } => (14, node.into(), 0, what.as_bytes()),
            Event::Remedy { what, node } => (15, node.into(), 0, what.as_bytes()),
            Event::Client {
                client,
                what,
                number,
            } => (11, client.into(), number, what.as_bytes()),
        };
        self.pair(
            at.as_nanos() as u64,
            (bytes.len() as u64) << 16 | u64::from(u16::from_le_bytes([tag, node])),
        );
        self.pair(a, b);
        self.bytes(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Duration = Duration::from_millis(3);

    fn hash_of(events: &[Event<'_>]) -> u64 {
        let trace = Trace::new(false);
        for event in events {
            trace.record(AT, *event);
        }
        trace.hash()
    }

    #[test]
    fn equal_events_give_equal_hashes_and_order_counts() {
        let first = Event::Turn { shard: 1 };
        let second = Event::Full { from: 0, to: 1 };
        assert_eq!(hash_of(&[first, second]), hash_of(&[first, second]));
        assert_ne!(hash_of(&[first, second]), hash_of(&[second, first]));
    }

    #[test]
    fn every_field_counts() {
        let bytes = |bytes, slot| Event::Received {
            shard: 0,
            slot,
            bytes,
        };
        let hashes = [
            hash_of(&[bytes(b"a", 0)]),
            hash_of(&[bytes(b"b", 0)]),
            hash_of(&[bytes(b"a", 1)]),
            hash_of(&[bytes(b"a", 0), bytes(b"", 0)]),
        ];
        for (index, hash) in hashes.iter().enumerate() {
            assert!(!hashes[..index].contains(hash), "event {index}");
        }
    }

    #[test]
    fn the_dump_shows_what_was_hashed() {
        let trace = Trace::new(true);
        trace.record(
            AT,
            Event::Sent {
                shard: 2,
                slot: 7,
                bytes: b"+OK\r\n",
            },
        );
        let text = trace.take_text().unwrap();
        assert_eq!(text.trim(), r"3000000 shard 2 sent 7 +OK\r\n");
        assert_eq!(trace.events(), 1);
    }
}
