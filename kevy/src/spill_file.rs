//! The temporary files in which a start sets keys aside.

use kevy_log::SpillFile;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// A private file without a name, which is created at its first write.
#[derive(Debug)]
struct Unnamed {
    directory: PathBuf,
    file: Option<File>,
}

pub(crate) fn spill_file_in(directory: impl Into<PathBuf>) -> Box<dyn SpillFile> {
    Box::new(Unnamed {
        directory: directory.into(),
        file: None,
    })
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
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file()?.write_all_at(bytes, offset)
    }

    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file()?.read_exact_at(bytes, offset)
    }
}
