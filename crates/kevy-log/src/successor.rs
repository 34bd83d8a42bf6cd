//! Recovers the segment that the manifest announces but does not list.
//!
//! A server writes to that segment before the previous one is durable. After a crash it belongs to the log if the previous one is whole.
//! Otherwise it is the rest of a torn tail.

use crate::directory::{DirectoryFault, files, perform};
use crate::manifest::{Files, Layout, Manifest};
use crate::texts::read_stored_manifest;
use crate::{Disk, DiskAction, PIECE_BYTES};
use bytes::{Buf, Bytes, BytesMut};
use kevy_proto::log::{FrameFault, SEGMENT_HEADER_BYTES, SegmentHeader, decode_frame};
use kevy_proto::time::Now;
use std::io::ErrorKind;

/// What the intact frames at the start of a segment say.
struct Frames {
    /// The position at which they end.
    end: u64,
    /// The highest position that one of them records as durable.
    synced: u64,
}

/// Whether the log goes on in the segment after those that `manifest` lists.
pub(super) async fn continues_log(
    disk: &mut impl Disk,
    files: Files,
    manifest: &Manifest,
) -> Result<bool, DirectoryFault> {
    let [last, next] = [0, 1].map(|more| files.segment(manifest.shard, manifest.segments.1 + more));
    let header = read(disk, &next, 0, SEGMENT_HEADER_BYTES).await?;
    if header.is_empty() {
        return Ok(false);
    }
    // The loader reports a damaged header of the last listed segment. The next one must then stay for a repair.
    let Some(start) = read_start(disk, &last).await? else {
        return Ok(true);
    };
    let end = scan(disk, &last, start).await?.end;
    let next_start = SegmentHeader::decode(&header).map(|header| header.position);
    if next_start.is_ok_and(|start| start == end) {
        return Ok(true);
    }
    // A frame that records the gap as durable proves damage. The loader finds and reports it if both segments count.
    Ok(scan(disk, &next, next_start.unwrap_or(end)).await?.synced > end)
}

/// Before a start: makes an announced segment safe to list if `manifest` includes it, and otherwise saves it as a torn tail.
pub(super) async fn recover(
    disk: &mut impl Disk,
    layout: Layout,
    manifest: &Manifest,
    now: Now,
) -> Result<(), DirectoryFault> {
    let (stored, true) = read_stored_manifest(disk, layout, manifest.shard).await? else {
        return Ok(());
    };
    let name = |more| files(layout).segment(stored.shard, stored.segments.1 + more);
    let (last, next) = (name(0), name(1));
    let header = read(disk, &next, 0, SEGMENT_HEADER_BYTES).await?;
    if *manifest == stored {
        if !header.is_empty() {
            let to = format!("{next}.torn-{}", now.unix.0);
            tracing::warn!("{next} follows a torn write, and is moved to {to}");
            perform(disk, &next, DiskAction::Rename { to }).await?;
        }
        return Ok(());
    }
    // After a failed sync the kernel may never write what a read returns, so all that is not known to be durable is written again.
    if let Some(start) = read_start(disk, &last).await? {
        let frames = scan(disk, &last, start).await?;
        for position in (frames.synced.max(start)..frames.end).step_by(PIECE_BYTES) {
            let offset = SEGMENT_HEADER_BYTES as u64 + position - start;
            let bytes = read(disk, &last, offset, PIECE_BYTES).await?;
            rewrite(disk, &last, offset, bytes).await?;
        }
        perform(disk, &last, DiskAction::Sync).await?;
    }
    // The loader rewrites the frames of the new last segment, and syncs it.
    rewrite(disk, &next, 0, header).await
}

async fn rewrite(
    disk: &mut impl Disk,
    name: &str,
    offset: u64,
    bytes: Bytes,
) -> Result<(), DirectoryFault> {
    match disk
        .perform(name, DiskAction::Write { offset, bytes })
        .await
    {
        // Overwriting needs free space on a copy-on-write file system, and a full disk must not prevent a start.
        Err(fault) if !fault.is_lack_of_room() => Err(DirectoryFault::Disk(name.into(), fault)),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The position at which a segment begins, unless its header is damaged.
async fn read_start(disk: &mut impl Disk, name: &str) -> Result<Option<u64>, DirectoryFault> {
    let header = SegmentHeader::decode(&read(disk, name, 0, SEGMENT_HEADER_BYTES).await?);
    Ok(header.ok().map(|header| header.position))
}

/// Verifies the frames of a segment that begins at position `start`, up to the first invalid one.
async fn scan(disk: &mut impl Disk, name: &str, start: u64) -> Result<Frames, DirectoryFault> {
    let mut frames = Frames {
        end: start,
        synced: 0,
    };
    let (mut rest, mut offset) = (BytesMut::new(), SEGMENT_HEADER_BYTES as u64);
    loop {
        match decode_frame(&rest, frames.end) {
            Ok(frame) => {
                let length = frame.len_bytes();
                frames.synced = frames.synced.max(frame.synced);
                frames.end += length as u64;
                rest.advance(length);
            }
            Err(FrameFault::Short) => {
                let piece = read(disk, name, offset, PIECE_BYTES).await?;
                if piece.is_empty() {
                    return Ok(frames);
                }
                offset += piece.len() as u64;
                rest.extend_from_slice(&piece);
            }
            Err(FrameFault::Misplaced | FrameFault::Checksum) => return Ok(frames),
        }
    }
}

/// Reads a range of a file. A missing file reads as an empty one.
async fn read(
    disk: &mut impl Disk,
    name: &str,
    offset: u64,
    length: usize,
) -> Result<Bytes, DirectoryFault> {
    match disk
        .perform(name, DiskAction::Read { offset, length })
        .await
    {
        Ok(bytes) => Ok(bytes),
        Err(fault) if fault.kind == ErrorKind::NotFound => Ok(Bytes::new()),
        Err(fault) => Err(DirectoryFault::of_read(name, fault)),
    }
}
