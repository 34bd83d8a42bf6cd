//! Who may read the files that kevy writes. A new one is private to its user, and one that replaces another keeps that file's access.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::Path;

/// The mode of a new file.
pub const PRIVATE_MODE: u32 = 0o600;
const PRIVATE_DIRECTORY_MODE: u32 = 0o700;
const GROUP_BITS: u32 = 0o070;

/// Options for writing a file, which is private if they create it.
pub fn private_options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).mode(PRIVATE_MODE);
    options
}

/// As [`File::create`], but a new file is private.
///
/// # Errors
/// If the file cannot be opened.
pub fn create_private(path: &Path) -> io::Result<File> {
    private_options().create(true).truncate(true).open(path)
}

/// Creates a private directory, unless it exists. Missing ancestors get the usual mode, since they may come to hold other things.
///
/// # Errors
/// If a directory cannot be created.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut builder = DirBuilder::new();
    builder
        .recursive(true)
        .mode(PRIVATE_DIRECTORY_MODE)
        .create(path)
}

/// Gives `new` the mode, the group and the owner of the file `old` that it is about to replace, if there is one.
///
/// Failures are ignored: some file systems have no permissions, and `new` then merely stays private.
pub fn inherit_access(old: &Path, new: &Path) {
    let access = |path| {
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some((file.uid(), file.gid(), file.mode()))
    };
    let Some((owner, group, mut mode)) = access(old) else {
        return;
    };
    if access(new) == Some((owner, group, mode)) {
        return;
    }
    // The rights of the old group must not pass to another one.
    if chown(new, None, Some(group)).is_err() {
        mode &= !GROUP_BITS;
    }
    _ = fs::set_permissions(new, Permissions::from_mode(mode));
    // Only root may give a file away.
    _ = chown(new, Some(owner), None);
}
