//! An in-memory data directory for tests. Writes are durable immediately, and a power loss can be simulated after any operation.

use super::operation::{ALL_ENTRIES, DiskAction, DiskFault, DiskResult};
use crate::Disk;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Files by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryDisk {
    /// Their contents.
    pub files: BTreeMap<String, Vec<u8>>,
    /// How many more modifying operations succeed before the disk fails. `None` means no limit.
    pub changes_left: Option<usize>,
}

impl MemoryDisk {
    fn change(&mut self) -> Result<(), DiskFault> {
        match &mut self.changes_left {
            Some(0) => Err(io::Error::other("the power is gone").into()),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn existing(&mut self, name: &str) -> Result<&mut Vec<u8>, DiskFault> {
        let file = self.files.get_mut(name);
        file.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound).into())
    }
}

/// The result of reading `directory` on a disk that holds the files `names`: each entry's name, followed by `/`.
pub fn listing<'a>(directory: &str, names: impl Iterator<Item = &'a String>) -> Bytes {
    let prefix = directory.strip_prefix(ALL_ENTRIES).unwrap_or(directory);
    let entries = names.filter_map(|name| name.strip_prefix(prefix)?.split('/').next());
    let entries = entries.collect::<BTreeSet<_>>().into_iter();
    entries
        .flat_map(|name| [name, "/"])
        .collect::<String>()
        .into()
}

impl Disk for MemoryDisk {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        if let DiskAction::Read { offset, length } = action {
            if file.ends_with('/') {
                return Ok(listing(file, self.files.keys()));
            }
            let content = self.existing(file)?;
            return Ok(crate::compressed::read(
                file,
                offset,
                length,
                |offset, length| {
                    let start = content.len().min(offset as usize);
                    let end = content.len().min(start + length);
                    Ok(Bytes::copy_from_slice(&content[start..end]))
                },
            )?);
        }
        self.change()?;
        match action {
            DiskAction::Write { offset, bytes } => {
                let content = self.files.entry(file.to_owned()).or_default();
                let end = offset as usize + bytes.len();
                content.resize(content.len().max(end), 0);
                content[offset as usize..end].copy_from_slice(&bytes);
            }
            DiskAction::Replace(bytes) => {
                self.files.insert(file.to_owned(), bytes.to_vec());
            }
            DiskAction::Cut { length } => self.existing(file)?.truncate(length as usize),
            DiskAction::Remove => {
                self.files.remove(file);
            }
            DiskAction::Rename { to } => {
                let content = std::mem::take(self.existing(file)?);
                self.files.remove(file);
                self.files.insert(to, content);
            }
            DiskAction::Sync | DiskAction::Read { .. } => {}
        }
        Ok(Bytes::new())
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        let names = self.files.keys().filter(|name| !name.contains('/'));
        Ok(names.cloned().collect())
    }
}
