//! The file format of a compressed segment: a header, an index, and one Zstandard frame for each block of the original file.
//!
//! Every [`Disk`](crate::Disk) reads through [`read`], so the loader, the backlog and the repair see the original bytes at their original
//! offsets. The header and the index form a skippable frame, so `zstd -d` expands the file too.

use crate::history::{Form, Name};
use bytes::{Buf, BufMut, Bytes};
use kevy_proto::log::checksum;
use std::io::{self, ErrorKind, Seek, Write};

const MAGIC: u32 = 0x184d_2a5b;
/// The length of the magic number, the size of the skippable frame, the original length and their checksum.
pub const HEADER_BYTES: usize = 20;
/// The original bytes in one block. Larger blocks hardly compress better, and every read expands whole blocks.
const BLOCK_BYTES: u64 = 512 * 1024;
/// The size of one entry in a compressed segment's index, which holds the file offset of each block and of the end of the last
/// one.
const OFFSET_BYTES: u64 = 8;
/// The minimum length at which a log segment that recovery still needs is compressed. Shorter segments are few, so compressing
/// them would save little.
pub(crate) const LEAST_LIVE_BYTES: u64 = crate::SEGMENT_BYTES / 4;

fn index_bytes(length: u64) -> u64 {
    (length.div_ceil(BLOCK_BYTES) + 1) * OFFSET_BYTES
}

fn header(length: u64) -> Vec<u8> {
    let mut header = Vec::new();
    header.put_u32_le(MAGIC);
    // The header and the index form a Zstandard skippable frame, whose size excludes the 8 bytes of the magic number and this
    // field.
    header.put_u32_le((HEADER_BYTES as u64 - 8 + index_bytes(length)) as u32);
    header.put_u64_le(length);
    header.put_u32_le(checksum(&header));
    header
}

/// The length of the original segment, if a file that begins with `start` is compressed.
pub fn original_length(start: &[u8]) -> Option<u64> {
    let length = start.get(8..HEADER_BYTES)?.get_u64_le();
    start.starts_with(&header(length)).then_some(length)
}

fn segment_name(file: &str) -> Option<Name> {
    Name::parse(file.rsplit('/').next()?).filter(|name| name.is_segment)
}

/// Whether a file of this name is a segment, and so may be compressed.
pub fn applies_to(file: &str) -> bool {
    segment_name(file).is_some()
}

/// Compresses a segment of `length` bytes into the empty file `out`. `fill` supplies the next bytes of the segment.
///
/// # Errors
/// If `fill` or a write fails.
pub fn write(
    length: u64,
    mut fill: impl FnMut(&mut [u8]) -> io::Result<()>,
    out: &mut (impl Write + Seek),
) -> io::Result<()> {
    let mut compressor = zstd::bulk::Compressor::new(crate::block::LEVEL)?;
    compressor.include_checksum(true)?;
    let (mut head, mut block) = (header(length), Vec::new());
    let mut end = out.seek(io::SeekFrom::Start(
        HEADER_BYTES as u64 + index_bytes(length),
    ))?;
    head.put_u64_le(end);
    for start in (0..length).step_by(BLOCK_BYTES as usize) {
        block.resize(BLOCK_BYTES.min(length - start) as usize, 0);
        fill(&mut block)?;
        let frame = compressor.compress(&block)?;
        out.write_all(&frame)?;
        end += frame.len() as u64;
        head.put_u64_le(end);
    }
    out.rewind()?;
    out.write_all(&head)
}

/// Reads up to `length` original bytes at `offset` of any file. `stored` reads the bytes that are on disk, all from one open file.
///
/// A damaged block of a live segment reads as zeros. The log's checksums then report it at its offset, where a repair can truncate.
///
/// # Errors
/// If `stored` fails, or a `*.zst` file is damaged.
pub fn read(
    file: &str,
    offset: u64,
    length: usize,
    mut stored: impl FnMut(u64, usize) -> io::Result<Bytes>,
) -> io::Result<Bytes> {
    let Some(name) = segment_name(file) else {
        return stored(offset, length);
    };
    let damage = || io::Error::new(ErrorKind::InvalidData, "its compressed data is damaged");
    let total = match original_length(&stored(0, HEADER_BYTES)?) {
        Some(total) => total,
        None if name.form == Form::Compressed => return Err(damage()),
        None => return stored(offset, length),
    };
    let end = offset.saturating_add(length as u64).min(total);
    if end <= offset {
        return Ok(Bytes::new());
    }
    let first = offset - offset % BLOCK_BYTES;
    let last = end
        .div_ceil(BLOCK_BYTES)
        .saturating_mul(BLOCK_BYTES)
        .min(total);
    let (mut blocks, mut decompressor) = (
        vec![0; (last - first) as usize],
        zstd::bulk::Decompressor::new()?,
    );
    for (number, block) in (first / BLOCK_BYTES..).zip(blocks.chunks_mut(BLOCK_BYTES as usize)) {
        let frame = read_frame(number, &mut stored)?;
        if decompressor.decompress_to_buffer(&frame, block).ok() != Some(block.len()) {
            if name.form == Form::Compressed {
                return Err(damage());
            }
            block.fill(0);
        }
    }
    Ok(Bytes::from(blocks).slice((offset - first) as usize..(end - first) as usize))
}

/// Whether a compressed segment lacks its end, as while it is being copied. `stored` is as for [`read`].
///
/// # Errors
/// If `stored` fails.
pub fn is_cut_short(mut stored: impl FnMut(u64, usize) -> io::Result<Bytes>) -> io::Result<bool> {
    let start = stored(0, HEADER_BYTES)?;
    let Some(length) = original_length(&start) else {
        return Ok(start.len() < HEADER_BYTES);
    };
    let last_entry = HEADER_BYTES as u64 + index_bytes(length) - OFFSET_BYTES;
    match stored(last_entry, OFFSET_BYTES as usize)?.try_get_u64_le() {
        Ok(end) if (1..u64::MAX / 4).contains(&end) => Ok(stored(end - 1, 1)?.is_empty()),
        Ok(_) => Ok(false),
        Err(_) => Ok(true),
    }
}

/// The compressed bytes of a block, or none if its entry in the index is missing or implausible.
fn read_frame(
    number: u64,
    stored: &mut impl FnMut(u64, usize) -> io::Result<Bytes>,
) -> io::Result<Bytes> {
    let mut entry = stored(
        HEADER_BYTES as u64 + number * OFFSET_BYTES,
        2 * OFFSET_BYTES as usize,
    )?;
    match (entry.try_get_u64_le(), entry.try_get_u64_le()) {
        // Reject implausible offsets from a damaged index without reading. A read near 2^63 would fail in the kernel, and the
        // damage would look like a failing disk.
        (Ok(start), Ok(end))
            if start < end && end - start <= 2 * BLOCK_BYTES && end < u64::MAX / 4 =>
        {
            stored(start, (end - start) as usize)
        }
        _ => Ok(Bytes::new()),
    }
}

/// Compresses a segment in memory, for tests.
///
/// # Panics
/// If the compressor fails.
pub fn from_slice(mut segment: &[u8]) -> Vec<u8> {
    let mut out = io::Cursor::new(Vec::new());
    write(
        segment.len() as u64,
        |block| io::Read::read_exact(&mut segment, block),
        &mut out,
    )
    .expect("both are in memory");
    out.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_disk::MemoryDisk;
    use crate::{Disk, DiskAction, DiskResult, at_once};

    const BLOCK: usize = BLOCK_BYTES as usize;
    const LIVE: &str = "1.shard-0.2.log";

    fn segment(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at % 251 + 1) as u8).collect()
    }

    fn read_from(name: &str, stored: &[u8], offset: usize, length: usize) -> DiskResult {
        let (mut disk, offset) = (MemoryDisk::default(), offset as u64);
        disk.files.insert(name.into(), stored.into());
        at_once(disk.perform(name, DiskAction::Read { offset, length }))
    }

    #[test]
    fn any_range_reads_as_in_the_original_file() {
        let edges = [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 2 * BLOCK + 7];
        for plain in edges.map(segment) {
            let stored = from_slice(&plain);
            assert!(zstd::decode_all(&stored[..]).unwrap() == plain);
            for (offset, length) in edges
                .into_iter()
                .flat_map(|offset| edges.map(|length| (offset, length)))
            {
                assert!(
                    read_from(LIVE, &stored, offset, length)
                        == read_from(LIVE, &plain, offset, length),
                    "{offset} {length}"
                );
            }
        }
    }

    #[test]
    fn a_corrupt_compressed_block_reads_as_zeros_in_a_current_log_segment_and_fails_in_an_archived_one()
     {
        let plain = segment(BLOCK + 100);
        let (stored, zeros) = (from_slice(&plain), vec![0; BLOCK]);
        for at in HEADER_BYTES..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 0x80;
            for damaged in [&flipped, &stored[..at]] {
                let found = read_from(LIVE, damaged, 0, 2 * BLOCK).unwrap();
                assert_eq!(found.len(), plain.len());
                let mut blocks = found.chunks(BLOCK).zip(plain.chunks(BLOCK));
                assert!(
                    blocks.all(|(found, plain)| found == plain || zeros.starts_with(found)),
                    "{at}"
                );
                assert_eq!(
                    read_from("1.shard-0.2.log.zst", damaged, 0, 2 * BLOCK).is_ok(),
                    found == plain,
                    "{at}"
                );
            }
        }
    }
}
