//! Truncates a damaged log after its last intact frame, so that a server can start with the earlier data.
//!
//! No data is deleted: the removed bytes are first copied to `<file>.damaged-<unix ms>`. A crash between any two steps
//! is harmless, and running the repair again completes it:
//!
//! 1. Copy and sync the damaged rest of the segment, and all later segments.
//! 2. Replace the manifest with one that ends at the damaged segment.
//! 3. Truncate the segment, or recreate it empty if its header is damaged.
//! 4. Remove the later segments.
//!
//! [`plan_repair`] also truncates the other logs where they depend on the lost entries. Earlier rollback
//! [`decisions`](super::decisions) that the truncation would remove are logged again, atomically with it and before the
//! manifest is replaced. If they cannot be read from any log, the repair is refused.

mod plan;

pub use plan::{RepairPlan, plan_repair};

use super::directory::{DirectoryFault, perform};
use super::file_inspection::{Count, FileInspection, FileState};
use super::inspection::{Inspection, ShardInspection};
use super::loader::PIECE_BYTES;
use super::manifest::{Files, Manifest};
use super::operation::DiskAction;
use crate::Disk;
use crate::old::decisions::{self, Decision};
use bytes::{Bytes, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{FileKind, SEGMENT_HEADER_BYTES, SegmentHeader, encode_frame, push_position};
use kevy_proto::replication::Position;

/// A planned truncation of one shard's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The shard whose log is truncated.
    pub shard: ShardId,
    /// The last segment that stays.
    pub segment: u64,
    /// The length to which that segment is truncated. If it is shorter than a header, the segment is recreated empty.
    pub offset: u64,
    /// The number of bytes that are cut off, without preallocated zeros.
    pub lost_bytes: u64,
    /// The frames and entries that were still readable in the removed bytes.
    pub lost: Count,
    /// Rollbacks that earlier recoveries logged in the removed bytes. They are logged again, since they apply to entries that stay.
    decisions: Vec<Decision>,
    /// The log position of the truncation.
    position: u64,
    /// Whether the log has damage after the truncation point. The segment is then truncated before the manifest is replaced, so
    /// that a crash between the two steps cannot leave a half-repaired log that looks intact.
    is_before_damage: bool,
    /// The files that are removed or truncated, with the names of their backup copies.
    pub copies: Vec<KeptCopy>,
    /// The manifest after the repair.
    manifest: Manifest,
}

/// A backup copy of the bytes that a repair removes from one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptCopy {
    /// The name of the file.
    pub file: String,
    /// The file offset at which the copied bytes begin.
    pub offset: u64,
    /// The name of the copy.
    pub kept_in: String,
}

/// How a shard's files can be repaired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// The files are intact, and need no repair.
    Whole,
    /// The shard's log must be truncated.
    Cut(Cut),
    /// The shard cannot be repaired without guessing. Holds the reason.
    Beyond(String),
}

/// Decides how to repair `shard`, given the inspections of `all` shards. `unix_ms` is used in the names of backup
/// copies. Unlike [`plan_repair`], it ignores dependencies of other logs on this one.
pub(crate) fn remedy(shard: &ShardInspection, all: &[ShardInspection], unix_ms: i64) -> Remedy {
    let manifest = match &shard.manifest {
        Ok(manifest) => *manifest,
        Err(fault) => return Remedy::Beyond(fault.to_string()),
    };
    let is_bad = |file: &&FileInspection| !file.is_whole();
    let Some(bad) = shard.files.iter().find(is_bad) else {
        return Remedy::Whole;
    };
    if let Some(reason) = beyond_repair(bad) {
        return Remedy::Beyond(reason);
    }
    let (first, _) = manifest.segments;
    let within = match &bad.state {
        FileState::Damaged(fault) if fault.offset >= SEGMENT_HEADER_BYTES as u64 => fault.offset,
        FileState::Damaged(_)
        | FileState::Missing
        | FileState::Whole
        | FileState::Torn { .. }
        | FileState::Unreadable(_) => 0,
    };
    // A segment without a valid header is dropped entirely, so truncate at the end of the previous segment, if any.
    let is_before =
        |file: &&FileInspection| file.kind == FileKind::Log && file.number + 1 == bad.number;
    let before = shard.files.iter().find(is_before).filter(|_| within == 0);
    let (segment, offset) =
        before.map_or((bad.number, within), |before| (before.number, before.bytes));
    let decisions = match decisions::to_be_kept(shard, all, bad, within > 0) {
        Ok(decisions) => decisions,
        Err(run) => return Remedy::Beyond(undecided(&bad.file, run)),
    };
    let mut cut = Cut {
        shard: shard.shard,
        segment,
        offset,
        decisions,
        position: before.unwrap_or(bad).positions.1,
        is_before_damage: false,
        lost_bytes: 0,
        lost: Count::default(),
        copies: Vec::new(),
        manifest: Manifest {
            segments: (first, segment),
            ..manifest
        },
    };
    let logs = shard.files.iter();
    for file in logs.filter(|file| file.kind == FileKind::Log && file.number >= bad.number) {
        cut.add(
            file,
            if file.number == bad.number { within } else { 0 },
            unix_ms,
        );
    }
    Remedy::Cut(cut)
}

/// The error message for a truncation that could bring back a rolled-back transaction.
fn undecided(file: &str, run: u64) -> String {
    format!(
        "{file}: truncating it would remove the only record of the transactions that run {run} rolled back, so part of one \
         could reappear. Restore the directory from a backup"
    )
}

/// Returns the reason if truncation cannot repair `file`.
fn beyond_repair(file: &FileInspection) -> Option<String> {
    let name = &file.file;
    if let FileState::Unreadable(fault) = &file.state {
        return Some(format!("{name}: {fault}"));
    }
    if file.kind == FileKind::Snapshot {
        return Some(format!(
            "{name} is a damaged snapshot, and the log is unusable without it. Restore the directory from a backup"
        ));
    }
    let FileState::Damaged(fault) = &file.state else {
        return None;
    };
    fault
        .is_of_newer_version()
        .then(|| format!("{fault}: a newer kevy wrote it. Use that version"))
}

impl Cut {
    /// Adds the bytes of `file` from `offset` on to the data that the repair removes.
    fn add(&mut self, file: &FileInspection, offset: u64, unix_ms: i64) {
        if file.state == FileState::Missing {
            return;
        }
        self.lost_bytes += file.bytes - offset;
        self.lost.add(file.behind);
        if offset == 0 {
            self.lost.add(file.whole);
        }
        self.copies.push(KeptCopy::of(file, offset, unix_ms));
    }
}

impl KeptCopy {
    fn of(file: &FileInspection, offset: u64, unix_ms: i64) -> Self {
        Self {
            file: file.file.clone(),
            offset,
            kept_in: format!("{}.damaged-{unix_ms}", file.file),
        }
    }
}

/// Truncates a log as planned in `cut`. `run` is an unused run id, for the header of a segment that must be recreated.
///
/// # Errors
/// If a file operation fails. Running the repair again resumes it.
pub async fn cut_log(
    disk: &mut impl Disk,
    inspection: &Inspection,
    cut: &Cut,
    run: u64,
) -> Result<(), DirectoryFault> {
    cut_log_with(disk, inspection, &mut cut.clone(), run, |_| Ok(false)).await
}

/// As [`cut_log`], but first offers each backup copy to `make_copy`, which returns whether it has made the copy durable itself.
///
/// # Errors
/// If `make_copy` or a file operation fails.
pub async fn cut_log_with(
    disk: &mut impl Disk,
    inspection: &Inspection,
    cut: &mut Cut,
    run: u64,
    make_copy: impl Fn(&mut KeptCopy) -> Result<bool, DirectoryFault>,
) -> Result<(), DirectoryFault> {
    for copy in &mut cut.copies {
        if !make_copy(copy)? {
            copy_aside(disk, copy).await?;
        }
    }
    let files = Files {
        generation: inspection.layout.generation,
    };
    let manifest = cut.manifest;
    if !cut.decisions.is_empty() {
        cut_and_decide(disk, &files.segment(cut.shard, cut.segment), cut).await?;
    } else if cut.is_before_damage {
        let name = files.segment(cut.shard, cut.segment);
        perform(disk, &name, DiskAction::Cut { length: cut.offset }).await?;
    }
    let text = Bytes::from(manifest.to_string());
    let name = files.manifest(cut.shard);
    perform(disk, &name, DiskAction::Replace(text)).await?;
    let name = files.segment(cut.shard, cut.segment);
    let last = if cut.offset < SEGMENT_HEADER_BYTES as u64 {
        DiskAction::Replace(empty_segment(&manifest, run))
    } else {
        DiskAction::Cut { length: cut.offset }
    };
    if cut.decisions.is_empty() {
        perform(disk, &name, last).await?;
    }
    for copy in cut.copies.iter().filter(|copy| copy.file != name) {
        perform(disk, &copy.file, DiskAction::Remove).await?;
    }
    Ok(())
}

/// Marks the replication position of a repaired log as unknown, to force a full sync: its keys may match no state of the primary.
///
/// # Errors
/// If a file operation fails.
pub async fn forget_position(
    disk: &mut impl Disk,
    shard: &ShardInspection,
) -> Result<(), DirectoryFault> {
    let Some(last) = shard
        .files
        .last()
        .filter(|last| last.state == FileState::Whole)
    else {
        return Ok(());
    };
    let mut entries = BytesMut::new();
    push_position(&mut entries, &Position::doubtful());
    let bytes = [
        &encode_frame(last.positions.1, 0, 0, &entries)[..],
        &entries,
    ]
    .concat();
    let (offset, bytes) = (last.bytes, bytes.into());
    perform(disk, &last.file, DiskAction::Write { offset, bytes }).await?;
    perform(disk, &last.file, DiskAction::Sync).await?;
    Ok(())
}

/// Atomically truncates a segment and appends the rollback decisions that still apply to the remaining entries.
async fn cut_and_decide(disk: &mut impl Disk, name: &str, cut: &Cut) -> Result<(), DirectoryFault> {
    let mut kept = BytesMut::new();
    while (kept.len() as u64) < cut.offset {
        let piece = DiskAction::Read {
            offset: kept.len() as u64,
            length: PIECE_BYTES.min((cut.offset - kept.len() as u64) as usize),
        };
        let bytes = perform(disk, name, piece).await?;
        if bytes.is_empty() {
            break;
        }
        kept.extend_from_slice(&bytes);
    }
    kept.extend_from_slice(&decisions::frame_of(&cut.decisions, cut.position));
    perform(disk, name, DiskAction::Replace(kept.freeze())).await?;
    Ok(())
}

/// The content of an empty first segment, which is only a header.
fn empty_segment(manifest: &Manifest, run: u64) -> Bytes {
    let header = SegmentHeader {
        kind: FileKind::Log,
        shard: manifest.shard,
        shards: manifest.shards,
        segment: manifest.segments.0,
        position: manifest.snapshot.map_or(0, |snapshot| snapshot.position),
        run,
    };
    Bytes::copy_from_slice(&header.encode())
}

/// Makes one backup copy, durably.
async fn copy_aside(disk: &mut impl Disk, copy: &KeptCopy) -> Result<(), DirectoryFault> {
    let mut done = 0;
    loop {
        let piece = DiskAction::Read {
            offset: copy.offset + done,
            length: PIECE_BYTES,
        };
        let bytes = perform(disk, &copy.file, piece).await?;
        let length = bytes.len();
        let offset = done;
        perform(disk, &copy.kept_in, DiskAction::Write { offset, bytes }).await?;
        done += length as u64;
        if length < PIECE_BYTES {
            break;
        }
    }
    perform(disk, &copy.kept_in, DiskAction::Sync).await?;
    Ok(())
}
