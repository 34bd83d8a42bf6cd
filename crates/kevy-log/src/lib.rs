//! Persistence for kevy: writes and loads the log and the snapshots in a data directory.
//!
//! **Internal to kevy:** any item may change in any release. To keep data on disk from your own process, use `kevy-embedded`.
//!
//! The types are sans-I/O state machines: they request writes, syncs and reads, and the host performs them without
//! blocking the event loop. Decision record 0008 explains the design, and `kevy_proto::log` documents the byte format.

#![forbid(unsafe_code)]

mod aside;
mod backlog;
mod block;
mod checkpoint;
pub mod clients;
pub mod commit_groups;
pub mod compressed;
mod counting;
#[cfg(test)]
mod damage;
mod directory;
mod directory_fault;
mod directory_writer;
mod disk;
mod expected;
mod file_inspection;
mod frame_buffer;
#[cfg(feature = "fs")]
pub mod fs;
pub mod history;
mod inspection;
mod journal;
mod load_fault;
mod loader;
mod manifest;
pub mod memory_disk;
mod notes;
mod old;
mod operation;
mod piece;
mod pieces;
mod repair;
mod replay;
mod rollback;
pub mod routing;
mod scrub;
mod small_file;
mod snapshot;
mod spill;
mod stamp;
mod streamed;
mod successor;
mod texts;
mod writer;

pub use aside::AsideJob;
pub use aside::{
    ASIDE_PREFIX, AsideReason, MOST_COPIES_ASIDE, is_aside_full, is_partly_aside, set_aside,
};
pub use backlog::{BacklogRange, BacklogReader};
pub use block::{Compressor, compress_entries, compress_unsorted, expand_entries};
pub use checkpoint::{CHECKPOINT_FILE, Checkpoint, ShardImage};
pub use directory::{
    DirectoryFault, Opener, load_directory, load_with_libraries, load_with_scopes, open_directory,
    run_pass,
};
pub use directory_writer::DirectoryWriter;
pub use disk::{Disk, at_once};
pub use file_inspection::{Count, FileInspection, FileState};
pub use inspection::{Inspection, Leftover, ShardInspection, inspect_directory, is_damaged};
pub(crate) use journal::SEGMENT_BYTES;
pub use journal::{Journal, JournalConfig, JournalEvent};
pub use load_fault::{LoadFault, LoadReason};
pub use loader::{Loader, PIECE_BYTES};
pub use manifest::is_shard_file;
pub use manifest::{Files, LAYOUT_FILE, Layout, Manifest, ManifestFault, SnapshotFile};
pub use operation::{
    ALL_ENTRIES, DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask, TEMPORARY_SUFFIX,
};
pub use piece::{LoadProgress, Piece, TornTail};
pub(crate) use pieces::FRAME_BYTES;
pub use repair::cut_log_with;
pub use repair::{Cut, KeptCopy, RepairPlan, cut_log, forget_position, plan_repair};
pub use replay::{COMMANDS, Effect, Replayer, changes_libraries, prefetcher};
pub use replay::{replay, replay_spilling};
pub use rollback::check_rollback;
pub use scrub::{Scrub, ScrubEvent};
pub use small_file::{SmallFile, SmallFileEvent, rewrite_slots};
pub use snapshot::SnapshotWriter;
pub use spill::{Spill, keys_of};
pub use streamed::{SnapshotFrames, SnapshotReader};
pub(crate) use texts::read_layout;
pub use writer::long_frames::LongFrame;
pub use writer::preallocation::FEWEST_ZEROS;
pub use writer::{RETRY_AFTER, SyncPolicy};
