//! Blocking file I/O on the data directory, and the lock that gives one process exclusive use of it.

mod access;

pub use access::{
    PRIVATE_MODE, create_private, create_private_directory, inherit_access, private_options,
};

use crate::{Disk, DiskAction, DiskFault, DiskResult, PIECE_BYTES, TEMPORARY_SUFFIX, compressed};
use bytes::Bytes;
use std::collections::VecDeque;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The name of the lock file. It contains the owner's pid, for information only.
pub const LOCK_FILE: &str = "kevy.lock";
/// An upper bound on the digits of a pid.
const LONGEST_PID: u64 = 20;

/// How many durable names a [`FileDisk`] remembers.
const NAMED_FILES: usize = 8;

/// The Linux error numbers with which a read reports lost data: `EIO` and `ENODATA` for a bad sector, and `EBADMSG` and `EUCLEAN`
/// for a mismatch in the file system's own checksums.
const LOST_DATA: [i32; 4] = [5, 61, 74, 117];

/// A [`Disk`] that accesses one directory with blocking system calls.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    /// The handles of the files with unsynced writes, followed by that of the last used file. Linux reports a failed write-back only to
    /// descriptors that were open at the time, so a file must stay open until its sync.
    open: Vec<OpenFile>,
    /// The files whose names this value has made durable most recently. For these, `fdatasync` suffices.
    named: VecDeque<String>,
}

#[derive(Debug)]
struct OpenFile {
    name: String,
    file: File,
    is_dirty: bool,
}

impl FileDisk {
    /// Creates a disk for `directory`, which must exist.
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            open: Vec::new(),
            named: VecDeque::new(),
        }
    }

    /// The file that was written or synced last, while it is open.
    pub fn open_file(&self) -> Option<&File> {
        self.open.last().map(|open| &open.file)
    }

    /// Closes the files that are synced, or that somebody else has removed or renamed, so that removed ones free their space.
    pub fn close(&mut self) {
        let inode =
            |metadata: io::Result<fs::Metadata>| metadata.ok().map(|metadata| metadata.ino());
        self.open.retain(|open| {
            open.is_dirty
                && inode(fs::metadata(self.directory.join(&open.name)))
                    == inode(open.file.metadata())
        });
    }

    /// Performs `action` on the file `name`.
    ///
    /// # Errors
    /// If the file operation fails.
    pub fn act(&mut self, name: &str, action: DiskAction) -> DiskResult {
        let is_read = matches!(action, DiskAction::Read { .. });
        let fault = if is_read { read_fault } else { DiskFault::from };
        self.do_act(name, action).map_err(fault)
    }

    fn do_act(&mut self, name: &str, action: DiskAction) -> io::Result<Bytes> {
        match &action {
            DiskAction::Replace(_) | DiskAction::Remove | DiskAction::Rename { .. } => {
                // This operation may point the name at another file, so a cached handle for it must be dropped.
                let target =
                    |open: &str| matches!(&action, DiskAction::Rename { to } if **to == *open);
                self.open
                    .retain(|open| open.name != name && !target(&open.name));
                self.named.retain(|named| named != name && !target(named));
            }
            DiskAction::Write { .. }
            | DiskAction::Sync
            | DiskAction::Cut { .. }
            | DiskAction::Read { .. } => {}
        }
        let path = || self.directory.join(name);
        match action {
            DiskAction::Write { offset, bytes } => {
                let open = self.opened(name, true)?;
                open.is_dirty = true;
                open.file.write_all_at(&bytes, offset)?;
            }
            DiskAction::Sync => self.sync(name)?,
            DiskAction::Replace(bytes) => {
                self.create_parent(name)?;
                let temporary = self.directory.join(format!("{name}{TEMPORARY_SUFFIX}"));
                let mut file = create_private(&temporary)?;
                file.write_all(&bytes)?;
                inherit_access(&path(), &temporary);
                file.sync_all()?;
                fs::rename(temporary, path())?;
                self.sync_parent(name)?;
                self.note_named(name);
            }
            DiskAction::Cut { length } => {
                let open = self.opened(name, false)?;
                open.file.set_len(length)?;
                open.is_dirty = false;
                open.file.sync_all()?;
            }
            DiskAction::Remove if name.ends_with('/') => fs::remove_dir(path())?,
            DiskAction::Remove => match fs::remove_file(path()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            },
            DiskAction::Rename { to } => {
                self.create_parent(&to)?;
                let target = self.directory.join(&to);
                inherit_access(&target, &path());
                fs::rename(path(), target)?;
                if to.contains('/') {
                    self.sync_parent(&to)?;
                }
                self.sync_directory()?;
            }
            DiskAction::Read { .. } if name.ends_with('/') => {
                let mut listing = Vec::new();
                for entry in fs::read_dir(path())? {
                    listing.extend(entry?.file_name().as_encoded_bytes());
                    listing.push(b'/');
                }
                return Ok(listing.into());
            }
            DiskAction::Read { offset, length } => {
                return read_open(&File::open(path())?, name, offset, length);
            }
        }
        Ok(Bytes::new())
    }

    fn opened(&mut self, name: &str, creates: bool) -> io::Result<&mut OpenFile> {
        if let Some(at) = self.open.iter().position(|open| open.name == name) {
            let open = self.open.remove(at);
            return Ok(self.open.push_mut(open));
        }
        self.close();
        expand_in_place(&self.directory, name)?;
        if !self.directory.join(name).exists() {
            self.named.retain(|named| named != name);
        }
        let open = OpenFile {
            name: name.to_owned(),
            file: private_options()
                .create(creates)
                .truncate(false)
                .open(self.directory.join(name))?,
            is_dirty: false,
        };
        Ok(self.open.push_mut(open))
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        let is_named = self.named.iter().any(|named| named == name);
        let open = self.opened(name, false)?;
        open.is_dirty = false;
        if is_named {
            return open.file.sync_data();
        }
        open.file.sync_all()?;
        self.sync_directory()?;
        self.note_named(name);
        Ok(())
    }

    fn note_named(&mut self, name: &str) {
        self.named.push_front(name.to_owned());
        self.named.truncate(NAMED_FILES);
    }

    fn sync_directory(&self) -> io::Result<()> {
        sync_directory(&self.directory)
    }

    fn create_parent(&self, name: &str) -> io::Result<()> {
        let parent = name.rsplit_once('/');
        parent.map_or(Ok(()), |(parent, _)| {
            create_durably(&self.directory.join(parent))
        })
    }

    fn sync_parent(&self, name: &str) -> io::Result<()> {
        let parent = name.rsplit_once('/').map_or("", |(parent, _)| parent);
        sync_directory(&self.directory.join(parent))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }
}

impl Disk for FileDisk {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        self.act(file, action)
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        self.names().map_err(DiskFault::from)
    }
}

/// Reads up to `length` bytes at `offset` of the open file `name`, and expands them if it is a compressed segment.
///
/// # Errors
/// If the file cannot be read or expanded.
pub fn read_open(file: &File, name: &str, offset: u64, length: usize) -> io::Result<Bytes> {
    compressed::read(name, offset, length, |offset, length| {
        read_stored(file, offset, length)
    })
}

fn read_stored(mut file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let mut content = Vec::new();
    // Return no bytes for an offset beyond the end of the file, without seeking: a seek past the largest possible file size would
    // fail.
    if let Some(rest @ 1..) = file.metadata()?.len().checked_sub(offset) {
        content.reserve(rest.min(length as u64) as usize);
        file.seek(SeekFrom::Start(offset))?;
        file.take(length as u64).read_to_end(&mut content)?;
    }
    Ok(content.into())
}

/// The length of the original segment, if `file` is a compressed one.
///
/// # Errors
/// If the file cannot be read.
pub fn original_length(file: &File) -> io::Result<Option<u64>> {
    Ok(compressed::original_length(&read_stored(
        file,
        0,
        compressed::HEADER_BYTES,
    )?))
}

/// Atomically replaces a compressed segment with its original bytes, and leaves any other file alone. Call it before changing a file:
/// a repair can make any segment the last one again.
///
/// # Errors
/// If a file operation fails.
pub fn expand_in_place(directory: &Path, name: &str) -> io::Result<()> {
    let path = directory.join(name);
    if !compressed::applies_to(name) || !path.try_exists()? {
        return Ok(());
    }
    let source = File::open(&path)?;
    let Some(length) = original_length(&source)? else {
        return Ok(());
    };
    let temporary = directory.join(format!("{name}{TEMPORARY_SUFFIX}"));
    let mut target = create_private(&temporary)?;
    for offset in (0..length).step_by(PIECE_BYTES) {
        target.write_all(&read_open(&source, name, offset, PIECE_BYTES)?)?;
    }
    inherit_access(&path, &temporary);
    target.sync_all()?;
    fs::rename(temporary, &path)?;
    sync_directory(path.parent().unwrap_or(directory))
}

/// Converts a read error. The result has the kind [`io::ErrorKind::InvalidData`] if the disk has lost the data.
pub fn read_fault(error: io::Error) -> DiskFault {
    let is_lost = error
        .raw_os_error()
        .is_some_and(|code| LOST_DATA.contains(&code));
    let mut fault = DiskFault::from(error);
    if is_lost {
        fault.kind = io::ErrorKind::InvalidData;
    }
    fault
}

/// Why a directory cannot be locked.
#[derive(Debug)]
pub enum LockFault {
    /// Another server or embedded store holds the lock. Contains its pid, or "unknown".
    Taken(String),
    /// A file operation failed.
    Io(io::Error),
}

impl From<io::Error> for LockFault {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Keeps the directory locked until dropped. The kernel also releases the lock if the process dies.
#[derive(Debug)]
pub struct DirectoryLock {
    file: File,
    /// The process that acquired the lock.
    pid: u32,
}

impl DirectoryLock {
    /// Makes `directory` if need be and locks it.
    ///
    /// # Errors
    /// If another process holds the lock, or a file operation fails.
    pub fn take(directory: &Path) -> Result<Self, LockFault> {
        create_durably(directory)?;
        let mut file = private_options()
            .read(true)
            .create(true)
            .truncate(false)
            .open(directory.join(LOCK_FILE))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(LockFault::Taken(owner(&file))),
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        // The pid is only informational, so errors are ignored: a full disk must not prevent startup.
        let pid = std::process::id();
        let _ = file.set_len(0).and_then(|()| writeln!(file, "{pid}"));
        Ok(Self { file, pid })
    }
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly, because closing the file leaves it locked while a forked child still has the descriptor. A child that
    /// drops this value must not unlock, since that would release the parent's lock.
    fn drop(&mut self) {
        if self.pid == std::process::id() {
            let _ = self.file.unlock();
        }
    }
}

/// Creates `directory` and its missing ancestors. Each new name is synced in its parent, or a power loss could take the whole
/// directory with it.
fn create_durably(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing = directory
        .ancestors()
        .take_while(|path| !path.exists())
        .count();
    create_private_directory(&directory)?;
    let mut parents = directory.ancestors().skip(1).take(missing);
    parents.try_for_each(sync_directory)
}

/// Makes the names in a directory durable.
///
/// # Errors
/// Any I/O error, except that the file system [does not support the sync](unless_unsupported).
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    unless_unsupported(File::open(directory)?.sync_all())
}

/// Ignores `EINVAL` from syncing a directory, which some network and FUSE file systems do not support.
///
/// # Errors
/// Any other error.
pub fn unless_unsupported(synced: io::Result<()>) -> io::Result<()> {
    match synced {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

fn owner(file: &File) -> String {
    let mut pid = String::new();
    match file.take(LONGEST_PID).read_to_string(&mut pid) {
        Ok(count) if count > 0 => pid.trim().into(),
        Ok(_) | Err(_) => "unknown".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_error_counts_as_file_corruption_for_eio_but_not_for_emfile() {
        for (code, is_damage) in [(5, true), (24, false)] {
            let fault = read_fault(io::Error::from_raw_os_error(code));
            assert_eq!(
                crate::DirectoryFault::Disk(String::new(), fault).is_damage(),
                is_damage
            );
        }
    }

    #[test]
    fn a_file_stays_open_until_it_is_synced_or_removed() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = FileDisk::new(directory.path());
        for name in ["synced", "removed", "dirty"] {
            let bytes = Bytes::from_static(b"x");
            disk.act(name, DiskAction::Write { offset: 0, bytes })
                .unwrap();
        }
        assert_eq!(disk.open.len(), 3);
        disk.act("synced", DiskAction::Sync).unwrap();
        fs::remove_file(directory.path().join("removed")).unwrap();
        disk.close();
        assert!(matches!(&disk.open[..], [open] if open.name == "dirty"));
    }

    #[test]
    fn a_compressed_segment_is_expanded_before_it_is_changed() {
        let (directory, name) = (tempfile::tempdir().unwrap(), "1.shard-0.2.log");
        let (path, bytes) = (directory.path().join(name), Bytes::from_static(b"xy"));
        for (action, expected) in [
            (DiskAction::Cut { length: 2 }, "ab"),
            (DiskAction::Write { offset: 3, bytes }, "abcxy"),
        ] {
            fs::write(&path, compressed::from_slice(b"abcd")).unwrap();
            FileDisk::new(directory.path()).act(name, action).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), expected);
        }
    }

    #[test]
    fn a_write_after_a_file_is_replaced_goes_to_the_new_file() {
        let write = |text| DiskAction::Write {
            offset: 0,
            bytes: Bytes::from_static(text),
        };
        let rename = |to: &str| DiskAction::Rename { to: to.into() };
        for (file, action) in [
            ("a", DiskAction::Remove),
            ("a", DiskAction::Replace(Bytes::new())),
            ("a", rename("c")),
            ("b", rename("a")),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let mut disk = FileDisk::new(directory.path());
            disk.act("b", write(b"b")).unwrap();
            disk.act("a", write(b"old")).unwrap();
            disk.act(file, action).unwrap();
            disk.act("a", write(b"new")).unwrap();
            assert_eq!(fs::read(directory.path().join("a")).unwrap(), b"new");
            let missing = disk.act("missing", DiskAction::Sync).unwrap_err();
            assert_eq!(missing.kind, io::ErrorKind::NotFound);
        }
    }
}
