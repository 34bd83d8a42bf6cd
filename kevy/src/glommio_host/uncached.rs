//! Reads for the background checksum scrub. They bypass the page cache, which would hide corruption on disk and evict useful pages.

use bytes::Bytes;
use kevy_log::fs::{FileDisk, read_fault};
use kevy_log::{DiskAction, DiskResult};
use rustix::param::page_size;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// Performs a file operation with blocking calls. Reads use `O_DIRECT` if the file system supports it.
pub(super) fn perform(directory: &Path, name: &str, action: DiskAction) -> DiskResult {
    let DiskAction::Read { offset, length } = action else {
        return FileDisk::new(directory).act(name, action);
    };
    let read = |flags| {
        let file = File::options()
            .read(true)
            .custom_flags(flags)
            .open(directory.join(name))?;
        kevy_log::compressed::read(name, offset, length, |offset, length| {
            read_unaligned(&file, offset, length)
        })
    };
    let result = read(libc::O_DIRECT).or_else(|error| match error.raw_os_error() {
        // The file system does not support `O_DIRECT`, so retry through the page cache.
        Some(libc::EINVAL) => read(0),
        _ => Err(error),
    });
    result.map_err(read_fault)
}

/// `O_DIRECT` needs whole blocks of the file system, which can be as large as a page.
fn read_unaligned(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let skipped = offset as usize % page_size();
    let blocks = read(
        file,
        offset - skipped as u64,
        (skipped + length).next_multiple_of(page_size()),
    )?;
    Ok(blocks.slice(skipped.min(blocks.len())..(skipped + length).min(blocks.len())))
}

fn read(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let mut buffer = vec![0; length + page_size()];
    let start = buffer.as_ptr().addr().wrapping_neg() % page_size();
    let mut filled = 0;
    while filled < length {
        let room = &mut buffer[start + filled..start + length];
        let count = file.read_at(room, offset + filled as u64)?;
        filled += count;
        // A partial block means the end of the file.
        if count == 0 || !count.is_multiple_of(page_size()) {
            break;
        }
    }
    Ok(Bytes::from(buffer).slice(start..start + filled))
}
