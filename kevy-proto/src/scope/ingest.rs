//! The frames that transfer a scope's keys to another member during a move, and their encoder.
//!
//! ```text
//! frame      version:u8  kind:u8  move:u64  body  crc32c:u32      of all before; little-endian throughout
//!
//! BEGIN  1   term:u64  from  to                  each name after its length in one byte
//! ITEMS  2   number:u32  count:u32  item*        number counts from 0; 1 to MAX_ITEMS_PER_FRAME items
//! SEAL   3   frames:u32  items:u64  bytes:u64    of all ITEMS frames together; then nothing more comes
//! ABORT  4                                       forget what came
//!
//! item       key length:u32  payload length:u32  deadline:i64  key  payload
//! ```
//!
//! A payload is what `DUMP` makes of a value, so every type travels with all that belongs to it; a deadline is Unix time in
//! milliseconds, `i64::MIN` for none. A frame of several items has at most [`MAX_FRAME_OF_ITEMS_BYTES`]; one value that is larger has
//! a frame to itself. Each frame is answered before the next one is sent.

use crate::election::NodeId;
use crate::log::checksum;
use crate::scope::{Items, Term};
use crate::time::UnixMillis;
use alloc::vec::Vec;
use core::fmt;

/// The random id of one attempt to move a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MoveId(pub u64);

/// One frame of the key transfer in a `MOVE-SCOPE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IngestFrame<'a> {
    /// Starts the transfer of a scope's keys.
    Begin {
        /// The scope's current election term, in which the source member is its writer.
        term: Term,
        /// The source.
        from: NodeId,
        /// The target.
        to: NodeId,
    },
    /// A batch of the scope's keys.
    Items {
        /// Counts these frames, from 0.
        number: u32,
        /// The keys and their values.
        items: Items<'a>,
    },
    /// All keys were sent. The totals let the target verify that.
    Seal {
        /// How many frames of items there were.
        frames: u32,
        /// How many keys.
        items: u64,
        /// How many bytes of keys and payloads.
        bytes: u64,
    },
    /// The move is aborted.
    Abort,
}

/// A key and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    /// The key.
    pub key: &'a [u8],
    /// When it expires.
    pub deadline: Option<UnixMillis>,
    /// Its value, as `DUMP` gives it.
    pub payload: &'a [u8],
}

/// The version that is spoken, and the only one that is understood.
pub(super) const INGEST_VERSION: u8 = 1;
/// The size of a frame's header: the version, the kind and the id of the scope move.
pub(super) const HEAD_BYTES: usize = 10;
/// The size of the checksum at the end of a frame.
pub(super) const TAIL_BYTES: usize = 4;
/// The size of an item's header: two lengths and the expiry time.
pub const ITEM_HEAD_BYTES: usize = 16;
/// The value that is encoded in place of the expiry time of a key without a TTL.
pub(super) const NEVER: i64 = i64::MIN;

/// The most items of one frame.
pub const MAX_ITEMS_PER_FRAME: u32 = 16 * 1024;
/// The longest frame of several items.
pub const MAX_FRAME_OF_ITEMS_BYTES: usize = 1024 * 1024;

pub(super) mod kind {
    pub(crate) const BEGIN: u8 = 1;
    pub(crate) const ITEMS: u8 = 2;
    pub(crate) const SEAL: u8 = 3;
    pub(crate) const ABORT: u8 = 4;
}

impl Item<'_> {
    /// The size of the key and the payload, which counts towards the byte total of a move.
    pub fn len_bytes(&self) -> u64 {
        (self.key.len() + self.payload.len()) as u64
    }
}

impl IngestFrame<'_> {
    /// The frame's bytes.
    pub fn encode(&self, id: MoveId) -> Vec<u8> {
        match self {
            Self::Begin { term, from, to } => sealed(kind::BEGIN, id, |out| {
                out.extend_from_slice(&term.0.to_le_bytes());
                for name in [from, to] {
                    out.push(name.as_bytes().len() as u8);
                    out.extend_from_slice(name.as_bytes());
                }
            }),
            Self::Items { number, items } => {
                put_items_frame(id, *number, items.count(), items.bytes())
            }
            Self::Seal {
                frames,
                items,
                bytes,
            } => sealed(kind::SEAL, id, |out| {
                out.extend_from_slice(&frames.to_le_bytes());
                out.extend_from_slice(&items.to_le_bytes());
                out.extend_from_slice(&bytes.to_le_bytes());
            }),
            Self::Abort => sealed(kind::ABORT, id, |_| {}),
        }
    }
}

/// Appends an item, for [`put_items_frame`].
pub fn put_item(out: &mut Vec<u8>, item: &Item<'_>) {
    out.extend_from_slice(&(item.key.len() as u32).to_le_bytes());
    out.extend_from_slice(&(item.payload.len() as u32).to_le_bytes());
    let deadline = item.deadline.map_or(NEVER, |at| at.0);
    out.extend_from_slice(&deadline.to_le_bytes());
    out.extend_from_slice(item.key);
    out.extend_from_slice(item.payload);
}

/// The frame of `count` items that [`put_item`] wrote.
pub fn put_items_frame(id: MoveId, number: u32, count: u32, items: &[u8]) -> Vec<u8> {
    sealed(kind::ITEMS, id, |out| {
        out.reserve_exact(items.len() + 8 + TAIL_BYTES);
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(items);
    })
}

fn sealed(kind: u8, id: MoveId, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::from([INGEST_VERSION, kind]);
    out.extend_from_slice(&id.0.to_le_bytes());
    body(&mut out);
    let sum = checksum(&out);
    out.extend_from_slice(&sum.to_le_bytes());
    out
}

impl fmt::Display for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
