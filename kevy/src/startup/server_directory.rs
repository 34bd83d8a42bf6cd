//! The data directory of a running server. Without persistence, the server neither creates nor locks it until the first save.

use super::StartError;
use super::data_directory::{self, file_names};
use crate::glommio_host::clock::HostClock;
use kevy_config::Settings;
use kevy_log::fs::{DirectoryLock, FileDisk};
use kevy_log::{AsideReason, Disk, DiskAction, LAYOUT_FILE, Layout, at_once, set_aside};
use kevy_node::durability::{DataDirectory, Listing, SWITCHED_FILE, UNFINISHED_FILE};
use kevy_node::host::Clock;
use kevy_node::replication::{SENDING_FILE, SPOOL_FILE};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

/// The data directory, and its lock once this process holds it.
#[derive(Debug)]
pub(crate) struct ServerDirectory {
    path: PathBuf,
    dump_file: String,
    creates_dump: bool,
    relies_on_saves: bool,
    lock: Mutex<Option<DirectoryLock>>,
    /// Any log in the directory was loaded or written by this server, so a save may delete it.
    knows_log: AtomicBool,
}

impl ServerDirectory {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            path: settings.server.dir.clone().into(),
            dump_file: settings.persistence.dbfilename.clone(),
            creates_dump: settings.creates_dump(),
            relies_on_saves: settings.launch.relies_on_saves,
            lock: Mutex::default(),
            knows_log: AtomicBool::default(),
        }
    }

    /// Creates and locks the directory, unless this process already holds the lock.
    pub(crate) fn lock(&self) -> Result<(), StartError> {
        let mut lock = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        if lock.is_none() {
            *lock = Some(data_directory::lock(&self.path)?);
            // Remove the temporary files of full syncs that a crash may have left. If that fails, the next use of each removes it.
            for name in [SPOOL_FILE, SENDING_FILE] {
                let _ = fs::remove_file(self.path.join(name));
            }
        }
        Ok(())
    }

    /// Records that the directory's log was loaded, so that a later save may delete it.
    pub(crate) fn note_log_loaded(&self) {
        self.knows_log.store(true, SeqCst);
    }

    fn list(&self) -> io::Result<Listing> {
        if !self.knows_log.load(SeqCst) {
            self.set_log_aside()?;
            self.note_log_loaded();
        }
        let generation = match fs::read_to_string(self.path.join(LAYOUT_FILE)) {
            Ok(text) => Some(text.parse::<Layout>().map_err(io::Error::other)?.generation),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let names = file_names(&self.path)?;
        Ok(Listing { names, generation })
    }

    /// Moves a log that this server has not loaded into a subdirectory, so that a save does not destroy it.
    fn set_log_aside(&self) -> io::Result<()> {
        let has = |name| self.path.join(name).try_exists();
        if !has(LAYOUT_FILE)? && has(UNFINISHED_FILE)? {
            return Ok(());
        }
        let (mut disk, now) = (FileDisk::new(&self.path), HostClock::start().now());
        let moved = at_once(set_aside(&mut disk, AsideReason::Unwanted, &[], now.unix.0));
        if let Some(aside) = moved.map_err(io::Error::other)? {
            tracing::warn!(
                "Moving a log that this server has not loaded to {}; remove that once you do not need it",
                self.path.join(aside).display()
            );
        }
        Ok(())
    }
}

impl DataDirectory for ServerDirectory {
    fn dump_file(&self) -> &str {
        &self.dump_file
    }

    fn wants_dump(&self) -> bool {
        self.creates_dump || self.path.join(&self.dump_file).exists()
    }

    fn absolute_path(&self) -> String {
        let path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        path.components().as_path().display().to_string()
    }

    fn note_replication(&self) {
        if !self.relies_on_saves {
            return;
        }
        let mark = DiskAction::Replace("replication\n".into());
        if let Err(error) = at_once(FileDisk::new(&self.path).perform(SWITCHED_FILE, mark)) {
            tracing::warn!(
                "Replicas will not follow this server by themselves after its restart: {error}"
            );
        }
    }

    fn mark_log_as_newest(&self) -> Result<(), String> {
        // A start compares the times of modification. Unlike a write, this cannot undo a concurrent change of the layout.
        let path = self.path.join(LAYOUT_FILE);
        let marked = fs::File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        marked.map_err(|error| format!("{}: {error}", path.display()))
    }

    fn claim(&self) -> Result<Listing, String> {
        self.lock().map_err(|error| error.to_string())?;
        let listing = self.list();
        listing.map_err(|error| format!("data directory {}: {error}", self.path.display()))
    }
}
