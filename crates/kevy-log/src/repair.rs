//! Cuts a damaged log where it is still whole, so that a server starts with everything before that.
//!
//! Nothing is thrown away: what is cut is copied aside first (`<file>.damaged-<unix ms>`). The order of the steps makes a
//! crash between any two of them harmless, and repairing again finishes what is left:
//!
//! 1. the damaged rest of the segment and the segments behind it are copied and synced;
//! 2. the manifest is replaced by one that ends with the segment to be cut; from then on the others do not count;
//! 3. the segment is cut, or begun anew if not even its header is whole;
//! 4. the segments that do not count any more are removed.
//!
//! [`plan_repair`] also cuts from the other logs whatever depends on the lost entries. What earlier
//! starts decided about what is left stays: if the cut would take it ([`decisions`](super::decisions)) it is written anew, in
//! one step with the cut, before the manifest is replaced. Where nobody can know it, nothing is cut.

mod plan;

pub use plan::{RepairPlan, plan_repair};

use super::decisions::{self, Decision};
use super::directory::{DirectoryFault, perform};
use super::file_inspection::{Count, FileInspection, FileState};
use super::inspection::{Inspection, ShardInspection};
use super::loader::PIECE_BYTES;
use super::manifest::{Files, Manifest};
use super::operation::DiskAction;
use crate::Disk;
use bytes::{Bytes, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{FileKind, SEGMENT_HEADER_BYTES, SegmentHeader, encode_frame, push_position};
use kevy_proto::replication::Position;

/// What is to be cut of a shard's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Whose log.
    pub shard: ShardId,
    /// The last segment that stays.
    pub segment: u64,
    /// The length to which that segment is truncated. If it is shorter than a header, the segment is recreated empty.
    pub offset: u64,
    /// The number of bytes that are cut off.
    pub lost_bytes: u64,
    /// The frames and entries that were still readable in the removed bytes.
    pub lost: Count,
    /// Earlier rollback decisions that concern the remaining entries.
    decisions: Vec<Decision>,
    /// Where in the log the cut is.
    position: u64,
    /// The log is damaged further on. It must not look whole until it is cut, so the manifest is replaced last.
    is_before_damage: bool,
    /// Files that go wholly or from an offset on, with what their copies are called.
    pub copies: Vec<KeptCopy>,
    /// The manifest from then on.
    manifest: Manifest,
}

/// A copy of what is cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptCopy {
    /// The name of the file.
    pub file: String,
    /// From which byte on.
    pub offset: u64,
    /// Where it is kept.
    pub kept_in: String,
}

/// What can be done about a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Nothing has to be done.
    Whole,
    /// Its log is cut.
    Cut(Cut),
    /// The shard cannot be repaired without guessing. Holds the reason.
    Beyond(String),
}

/// Says what can be done about a shard of a directory with `all` these. `unix_ms` goes into the names of copies.
/// It ignores what other logs need of this one: see [`plan_repair`].
pub fn remedy(shard: &ShardInspection, all: &[ShardInspection], unix_ms: i64) -> Remedy {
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
    // A segment without a valid header is dropped entirely, so the cut moves to the end of the previous one, if any.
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

/// The message for a cut that could bring back a rolled-back transaction.
fn undecided(file: &str, run: u64) -> String {
    format!(
        "{file}: truncating it would remove the only record of the transactions that run {run} rolled back, so part of one \
         could reappear. Restore the directory from a backup"
    )
}

/// Why a fault is not one that a cut mends.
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
    /// Adds the part of `file` from `offset` on to what is cut.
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

/// Cuts a log. `run` is a number that no run of a server has: it stands in the header of a segment that begins anew.
///
/// # Errors
/// As the file system says. Repairing again goes on where this has stopped.
pub async fn cut_log(
    disk: &mut impl Disk,
    inspection: &Inspection,
    cut: &Cut,
    run: u64,
) -> Result<(), DirectoryFault> {
    let files = Files {
        generation: inspection.layout.generation,
    };
    for copy in &cut.copies {
        copy_aside(disk, copy).await?;
    }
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

/// Records in the log of a repaired shard that its keys are no state that a primary had, so that a replica gets a full sync.
///
/// # Errors
/// As the file system says.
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

/// Cuts a segment, which keeps some frames, and lets it end with what was decided about them.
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

/// The first segment, without anything in it.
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
