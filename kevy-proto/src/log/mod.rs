//! The file format of the write log, which is replayed after a restart or a crash.
//!
//! A shard's log is one sequence of bytes, stored in files called *segments*. A *position* is a byte offset from the log's very beginning,
//! and is never reset. A segment is a [`SegmentHeader`] followed by *frames*, one for each write to the file:
//!
//! ```text
//! segment   | header, 64 bytes | frame | frame | ...
//! frame     | crc32c u32 | length u32 | position u64 | synced u64 | time u64 | entries: length bytes |
//! entry     | kind u8 | for transactions: who and with whom | number of requests | requests |
//! request   | number of arguments | for each: its length, its bytes |
//! ```
//!
//! Numbers in headers are little-endian; those within entries are LEB128. A checksum covers the rest of its frame. An entry holds the
//! effects of one command, or of one shard's part of a transaction, as canonical requests. A frame is replayed entirely or not at all, so
//! a write torn by a crash is never half applied. Entries that are too long for one frame are split over several, and are valid only if
//! the last fragment is present.
//!
//! A *snapshot* has the same format. Its entries rebuild every key as of one position of the log. Its first entry summarizes the
//! transactions of the preceding log, and its last entry holds the number of keys.
//!
//! Each frame records the position up to which the log was durable when it was written (`synced`). This distinguishes a tail torn by a
//! crash, which is truncated, from corruption of synced bytes, which needs an operator: see [`judge_fault`].

mod derived;
mod effect;
mod entry;
mod frame;
#[cfg(test)]
mod frames;
mod label;
mod scoped;
mod segment;

pub use derived::{DERIVE, derived_request, needs_other_keys};
pub use effect::{DATABASE_TAG, MAX_DATABASES, key_of_effect, split_effect};
pub use effect::{GRAPH, changes_indexes};
pub(crate) use entry::push_encoded_part;
pub use entry::{
    Entries, Entry, EntryFault, Piece, RequestList, Requests, SurveyedRun, TransactionPart,
    push_dropped, push_earlier_runs_settled, push_effects, push_encoded_effects, push_part,
    push_piece, push_piece_head, push_position, push_reached, push_request, push_selected_effects,
    push_skipped, push_snapshot_begin, push_snapshot_end,
};
pub use entry::{Item, push_note, units};
pub use frame::{
    FRAME_HEADER_BYTES, Frame, FrameCheck, FrameFault, Verdict, decode_frame, encode_frame,
    encode_frame_of, is_preallocated, judge_fault, time_of_frame,
};
pub use label::{CAUSE_LABELS, LOAD_LABELS};
pub use label::{LABEL, is_label, without_labels};
pub use scoped::{SCOPED, Scoped};
pub use segment::{FileKind, SEGMENT_HEADER_BYTES, SegmentFault, SegmentHeader};

/// The checksum of everything kevy writes: CRC-32C (Castagnoli), as iSCSI and ext4 use it.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}
