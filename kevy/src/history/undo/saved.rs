//! The file with the commands that bring back what an undo has replaced.

use crate::history::Outcome;
use bytes::BytesMut;
use kevy_log::fs::private_options;
use kevy_proto::resp::encode_request;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

pub(super) struct Saved {
    path: PathBuf,
    file: Option<File>,
    unwritten: BytesMut,
    /// How many keys and definitions it has.
    count: u64,
}

impl Saved {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            unwritten: BytesMut::new(),
            count: 0,
        }
    }

    /// Creates the file, unless that is done. It must be called before something is replaced.
    pub(super) fn open(&mut self) -> Outcome<()> {
        if self.file.is_none() {
            let explain = |error| {
                format!(
                    "cannot create {}: {error}. Name another file with --save",
                    self.path.display()
                )
            };
            let file = private_options().create_new(true).open(&self.path);
            self.file = Some(file.map_err(explain)?);
        }
        Ok(())
    }

    pub(super) fn push(&mut self, database: u32, words: &[&[u8]]) {
        encode_request(
            [b"SELECT", database.to_string().as_bytes()],
            &mut self.unwritten,
        );
        encode_request(words.iter().copied(), &mut self.unwritten);
        self.count += 1;
    }

    /// Makes all that was pushed durable.
    pub(super) fn sync(&mut self) -> Outcome<()> {
        let Some(file) = self.file.as_mut().filter(|_| !self.unwritten.is_empty()) else {
            return Ok(());
        };
        let written = file
            .write_all(&self.unwritten.split())
            .and_then(|()| file.sync_data());
        Ok(written.map_err(|error| {
            format!(
                "cannot write {}: {error}. The server's history has the values that it lacks",
                self.path.display()
            )
        })?)
    }

    /// The file and the number of things in it, unless it is empty.
    pub(super) fn summary(&self) -> Option<(&Path, u64)> {
        (self.count > 0).then_some((&self.path, self.count))
    }
}

impl Drop for Saved {
    fn drop(&mut self) {
        if self.file.is_some() && self.count == 0 {
            _ = std::fs::remove_file(&self.path);
        }
    }
}
