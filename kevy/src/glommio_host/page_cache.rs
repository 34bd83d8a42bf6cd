//! Keeps files that are only written from filling the page cache, for which a container is charged.

use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::num::NonZeroU64;

/// How much of a file that is being written stays in the page cache, and how much is released at once.
pub(super) const KEPT_BYTES: u64 = 4 * 1024 * 1024;

/// Drops the clean pages of `file` before `end`, and starts to write the dirty ones. This is only advice, so errors are ignored.
pub(super) fn release_before(file: &File, end: u64) {
    if let Some(length) = NonZeroU64::new(end) {
        _ = fadvise(file, 0, Some(length), Advice::DontNeed);
    }
}

/// As [`release_before`], for the whole file.
pub(crate) fn release(file: &File) {
    _ = fadvise(file, 0, None, Advice::DontNeed);
}
