//! The file of `--cursor-file`. Its first line is the cursor, and each further one the address of a member.

use crate::endpoint::Endpoint;
use kevy_proto::changes::Cursor;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

/// No more of the file is read, in case the path names something else.
const MOST_BYTES: u64 = 64 * 1024;
/// How many other servers are remembered.
const MOST_MEMBERS: usize = 64;

/// Where a reader is, and whom it can ask besides the server on the command line.
pub(super) struct Place {
    pub(super) cursor: String,
    pub(super) members: Vec<Endpoint>,
}

pub(super) fn parse_cursor(text: &str) -> Result<String, &'static str> {
    let cursor = Cursor::parse(text.as_bytes()).map(|cursor| cursor.to_string());
    cursor.ok_or("give $, 0 or the cursor of an earlier event")
}

impl Place {
    pub(super) fn new(cursor: String) -> Self {
        Self {
            cursor,
            members: Vec::new(),
        }
    }

    /// Reads the file. Returns `None` if it is missing. Fails if the file could not be written later.
    pub(super) fn load(path: &Path) -> Result<Option<Self>, String> {
        let (name, mut bytes) = (path.display(), Vec::new());
        temporary_beside(path).map_err(|error| unwritable(path, &error))?;
        match File::open(path).and_then(|file| file.take(MOST_BYTES).read_to_end(&mut bytes)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| format!("cannot read {name}: {error}"))?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let mut lines = text.trim_start_matches('\u{feff}').split_whitespace();
        let cursor = parse_cursor(lines.next().unwrap_or_default()).map_err(|_| {
            format!(
                "{name} does not begin with a cursor. Name another file, or remove it to begin anew"
            )
        })?;
        let members = lines.flat_map(Endpoint::parse).take(MOST_MEMBERS).collect();
        Ok(Some(Self { cursor, members }))
    }

    /// Adds the `addresses` that are new. The known ones keep their order, since the reader may be using one.
    pub(super) fn learn(&mut self, addresses: &[String], named: &Endpoint) {
        for member in addresses
            .iter()
            .flat_map(|address| Endpoint::parse(address))
        {
            if member != *named
                && !self.members.contains(&member)
                && self.members.len() < MOST_MEMBERS
            {
                self.members.push(member);
            }
        }
    }

    /// Replaces the file atomically.
    pub(super) fn store(&self, path: &Path) -> Result<(), String> {
        let members = self.members.iter().map(Endpoint::to_string);
        let lines: Vec<_> = [self.cursor.clone()].into_iter().chain(members).collect();
        let stored = temporary_beside(path).and_then(|mut file| {
            file.write_all((lines.join("\n") + "\n").as_bytes())?;
            file.as_file().sync_data()?;
            Ok(file.persist(path)?)
        });
        stored.map(drop).map_err(|error| unwritable(path, &error))
    }
}

fn temporary_beside(path: &Path) -> io::Result<tempfile::NamedTempFile> {
    tempfile::NamedTempFile::new_in(std::path::absolute(path)?.with_file_name(""))
}

fn unwritable(path: &Path, error: &io::Error) -> String {
    format!(
        "cannot write {}: {error}. Name a file in a directory that you may write to",
        path.display()
    )
}
