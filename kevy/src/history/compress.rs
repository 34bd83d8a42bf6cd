//! Turns a complete segment into a Zstandard file, which `zstd -d` reads too.

use kevy_log::history::{Form, Name};
use kevy_log::{PIECE_BYTES, TEMPORARY_SUFFIX, fs::sync_directory};
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::Path;

const LEVEL: i32 = 1;

/// Replaces a log segment with its compressed form. The original stays if that fails, or if `is_wanted` turns false.
pub(super) fn compress(
    directory: &Path,
    name: Name,
    is_wanted: impl Fn() -> bool,
) -> io::Result<()> {
    let (source, target) = (
        directory.join(name.to_string()),
        name.with(Form::Compressed).to_string(),
    );
    let (temporary, target) = (
        directory.join(format!("{target}{TEMPORARY_SUFFIX}")),
        directory.join(target),
    );
    let written = write(&source, &temporary, || is_wanted() && source.exists());
    written
        .and_then(|()| fs::rename(&temporary, &target))
        .inspect_err(|_| _ = fs::remove_file(&temporary))?;
    sync_directory(directory)?;
    // If the original was deleted or moved away meanwhile, delete the compressed file too, so that the segment does not reappear.
    fs::remove_file(source).or_else(|_| fs::remove_file(target))
}

fn write(source: &Path, target: &Path, is_wanted: impl Fn() -> bool) -> io::Result<()> {
    let (mut source, mut piece) = (File::open(source)?, vec![0; PIECE_BYTES / 8]);
    let mut encoder = zstd::Encoder::new(
        BufWriter::with_capacity(piece.len(), File::create(target)?),
        LEVEL,
    )?;
    encoder.include_checksum(true)?;
    while is_wanted() {
        match source.read(&mut piece)? {
            0 => return encoder.finish()?.into_inner()?.sync_all(),
            count => encoder.write_all(&piece[..count])?,
        }
    }
    Err(ErrorKind::NotFound.into())
}
