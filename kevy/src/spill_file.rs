//! The temporary files in which keys wait that do not fit into `maxmemory`.

use kevy_engine::spill::{SpillDirectory, SpillFile};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The directory of the temporary files.
#[derive(Debug)]
pub(crate) struct TemporaryFiles(pub(crate) PathBuf);

/// A private file without a name, which is created at its first write.
#[derive(Debug)]
struct Unnamed {
    directory: PathBuf,
    file: Option<File>,
}

impl SpillDirectory for TemporaryFiles {
    fn create(&self) -> Box<dyn SpillFile> {
        Box::new(Unnamed {
            directory: self.0.clone(),
            file: None,
        })
    }
}

impl Unnamed {
    fn file(&mut self) -> io::Result<&File> {
        match &mut self.file {
            Some(file) => Ok(file),
            none => Ok(none.insert(tempfile::tempfile_in(&self.directory)?)),
        }
    }
}

impl SpillFile for Unnamed {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let written = (self.file()).and_then(|file| file.write_all_at(bytes, offset));
        written.map_err(|error| {
            tracing::warn!(
                "Memory may exceed maxmemory, because a temporary file in the data directory cannot be written: {error}"
            );
            error.to_string()
        })
    }

    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), String> {
        let read = (self.file()).and_then(|file| file.read_exact_at(bytes, offset));
        read.map_err(|error| error.to_string())
    }
}
