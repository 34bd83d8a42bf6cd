//! What an operator does to the disks of members.

use super::Members;
use crate::process::Signal;
use std::fs;
use tempfile::TempDir;

impl Members {
    /// Takes all files from a member that is down.
    pub fn wipe(&mut self, index: usize) {
        assert!(self.all[index].process.is_none(), "it is running");
        self.all[index].directory = TempDir::new().expect("a temporary directory");
    }

    /// Gives two members that are down each other's directory.
    pub fn swap_directories(&mut self, indexes: [usize; 2]) {
        let [one, other] = self.all.get_disjoint_mut(indexes).expect("two members");
        assert!(
            one.process.is_none() && other.process.is_none(),
            "one is running"
        );
        std::mem::swap(&mut one.directory, &mut other.directory);
    }

    /// Copies the files of a member, as a snapshot of its machine does.
    pub fn take_image(&self, index: usize) -> TempDir {
        let image = TempDir::new().expect("a temporary directory");
        let is_running = self.all[index].process.is_some();
        if is_running {
            self.signal(index, Signal::STOP);
        }
        for file in fs::read_dir(self.directory(index))
            .expect("a directory")
            .flatten()
            .filter(|file| !file.path().is_dir())
        {
            // The kernel may still complete the renaming of a temporary file.
            if let Err(error) = fs::copy(file.path(), image.path().join(file.file_name())) {
                assert!(!file.path().exists(), "{error}");
            }
        }
        if is_running {
            self.signal(index, Signal::CONT);
        }
        image
    }

    /// Replaces the directory of a member that is down.
    pub fn restore_image(&mut self, index: usize, image: TempDir) {
        assert!(self.all[index].process.is_none(), "it is running");
        self.all[index].directory = image;
    }
}
