//! The file with the commands that bring back what an undo has replaced. A value is durable there before it is replaced.

use crate::history::Outcome;
use bytes::BytesMut;
use kevy_log::fs::private_options;
use kevy_proto::resp::encode_request;
use std::collections::HashSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// What a command brings back: a key with its database, or a definition.
type Name = (Option<u32>, Vec<u8>);

pub(super) struct Saved {
    path: PathBuf,
    file: Option<File>,
    length: u64,
    unwritten: BytesMut,
    /// The keys and definitions that it has. If one is saved again, the later command wins.
    names: HashSet<Name>,
    /// The length of the file when it was last [kept](Saved::keep), and the names that were added since.
    kept: (u64, Vec<Name>),
}

impl Saved {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            length: 0,
            unwritten: BytesMut::new(),
            names: HashSet::new(),
            kept: (0, Vec::new()),
        }
    }

    /// Creates the file, unless that is done.
    pub(super) fn open(&mut self) -> Outcome<&File> {
        let explain = |error| {
            format!(
                "cannot create {}: {error}. Name another file with --save",
                self.path.display()
            )
        };
        let file = match self.file.take() {
            Some(file) => file,
            None => private_options()
                .create_new(true)
                .open(&self.path)
                .map_err(explain)?,
        };
        Ok(self.file.insert(file))
    }

    /// Adds the command that brings back a key of `database`, or with `None` a definition.
    pub(super) fn push(&mut self, database: Option<u32>, name: &[u8], words: &[&[u8]]) {
        encode_request(
            [b"SELECT", database.unwrap_or(0).to_string().as_bytes()],
            &mut self.unwritten,
        );
        encode_request(words.iter().copied(), &mut self.unwritten);
        if self.names.insert((database, name.into())) {
            self.kept.1.push((database, name.into()));
        }
    }

    /// Makes all that was pushed durable.
    pub(super) fn sync(&mut self) -> Outcome<()> {
        if self.unwritten.is_empty() {
            return Ok(());
        }
        let (bytes, offset) = (self.unwritten.split(), self.length);
        let file = self.open()?;
        let written = file
            .write_all_at(&bytes, offset)
            .and_then(|()| file.sync_data());
        written.map_err(|error| {
            format!(
                "cannot write {}: {error}. Name another file with --save",
                self.path.display()
            )
        })?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Notes that what was saved so far may have been replaced.
    pub(super) fn keep(&mut self) {
        self.kept = (self.length, Vec::new());
    }

    /// Takes back what was saved since the last [`Saved::keep`], because it was not replaced.
    pub(super) fn take_back(&mut self) -> Outcome<()> {
        for name in self.kept.1.drain(..) {
            self.names.remove(&name);
        }
        self.length = self.kept.0;
        Ok(self
            .file
            .as_ref()
            .map_or(Ok(()), |file| file.set_len(self.length))?)
    }

    /// The file and the number of things in it, unless it is empty.
    pub(super) fn summary(&self) -> Option<(&Path, u64)> {
        (self.length > 0).then_some((&self.path, self.names.len() as u64))
    }
}

impl Drop for Saved {
    fn drop(&mut self) {
        if self.file.is_some() && self.length == 0 {
            _ = std::fs::remove_file(&self.path);
        }
    }
}
