//! Compresses the files of closed segments.

use crate::glommio_host::page_cache;
use kevy_log::fs::{create_private, original_length, sync_directory};
use kevy_log::history::{Form, Name};
use kevy_log::{TEMPORARY_SUFFIX, compressed};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Replaces a segment with a `*.zst` file. The original stays if that fails, or if `is_wanted` turns false.
pub(super) fn compress(
    directory: &Path,
    name: Name,
    is_wanted: impl Fn() -> bool,
) -> io::Result<()> {
    let target = name.with(Form::Compressed);
    let copy = format!("{target}{TEMPORARY_SUFFIX}");
    if write_copy(directory, name, &copy, is_wanted)? {
        replace(directory, name, &copy)
    } else {
        fs::rename(
            directory.join(name.to_string()),
            directory.join(target.to_string()),
        )
    }
}

/// Renames the compressed `copy` of a segment to `*.zst`, and removes the segment.
pub(super) fn replace(directory: &Path, name: Name, copy: &str) -> io::Result<()> {
    let (copy, target) = (
        directory.join(copy),
        directory.join(name.with(Form::Compressed).to_string()),
    );
    fs::rename(&copy, &target).inspect_err(|_| _ = fs::remove_file(&copy))?;
    sync_directory(directory)?;
    // If the original was deleted or moved away meanwhile, delete the compressed file too, so that the segment does not reappear.
    fs::remove_file(directory.join(name.to_string())).or_else(|_| fs::remove_file(target))
}

/// Writes and syncs a compressed copy of a segment. Returns false if the segment is compressed already. Fails with `NotFound` if the
/// segment is deleted meanwhile, or `is_wanted` turns false.
pub(super) fn write_copy(
    directory: &Path,
    name: Name,
    copy: &str,
    is_wanted: impl Fn() -> bool,
) -> io::Result<bool> {
    let (mut source, copy) = (
        File::open(directory.join(name.to_string()))?,
        directory.join(copy),
    );
    if original_length(&source)?.is_some() {
        return Ok(false);
    }
    source.rewind()?;
    let (length, mut target) = (source.metadata()?.len(), create_private(&copy)?);
    let fill = |block: &mut [u8]| {
        if is_wanted() && source.metadata()?.nlink() > 0 {
            source.read_exact(block)
        } else {
            Err(ErrorKind::NotFound.into())
        }
    };
    let written = compressed::write(length, fill, &mut target).and_then(|()| target.sync_all());
    [&source, &target].into_iter().for_each(page_cache::release);
    written
        .map(|()| true)
        .inspect_err(|_| _ = fs::remove_file(&copy))
}
