//! The data directory of a running server. One that writes nothing leaves it alone, and takes it at its first save.

use super::{StartError, data_directory};
use kevy_log::fs::DirectoryLock;
use kevy_log::{CHECKPOINT_FILE, LAYOUT_FILE, Layout, is_shard_file};
use kevy_node::durability::{DataDirectory, Listing, UNFINISHED_FILE};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

/// The directory, and whether it is this process's.
#[derive(Debug)]
pub(crate) struct ServerDirectory {
    path: PathBuf,
    dump_file: String,
    lock: Mutex<Option<DirectoryLock>>,
    /// The server has loaded or written whatever log is in it.
    knows_log: AtomicBool,
}

impl ServerDirectory {
    pub(crate) fn new(path: &Path, dump_file: &str) -> Self {
        Self {
            path: path.to_owned(),
            dump_file: dump_file.to_owned(),
            lock: Mutex::default(),
            knows_log: AtomicBool::default(),
        }
    }

    /// Makes and locks the directory, unless that was done.
    pub(crate) fn lock(&self) -> Result<(), StartError> {
        let mut lock = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        if lock.is_none() {
            *lock = Some(data_directory::lock(&self.path)?);
        }
        Ok(())
    }

    /// The log in the directory is loaded, so a later save may remove it.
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
        let names = self.names()?;
        Ok(Listing { names, generation })
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let entries = self.path.read_dir()?;
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    /// Moves a log that this server has not loaded into a directory of its own: a save must not destroy it.
    fn set_log_aside(&self) -> io::Result<()> {
        let mut names = self.names()?;
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        if has(UNFINISHED_FILE) && !has(LAYOUT_FILE) {
            return Ok(());
        }
        names.retain(|name| {
            is_shard_file(name) || [LAYOUT_FILE, CHECKPOINT_FILE].contains(&&**name)
        });
        if names.is_empty() {
            return Ok(());
        }
        let unix_ms = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_millis();
        let aside = self.path.join(format!("kevy.replaced.{unix_ms}"));
        tracing::warn!(
            "Moving a log that this server has not loaded to {}; remove that once you do not need it",
            aside.display()
        );
        fs::create_dir(&aside)?;
        // The layout last: until then a crash leaves a log that is known to lack files.
        names.sort_by_key(|name| name == LAYOUT_FILE);
        for name in names {
            fs::rename(self.path.join(&name), aside.join(name))?;
        }
        File::open(aside)?.sync_all()?;
        File::open(&self.path)?.sync_all()
    }
}

impl DataDirectory for ServerDirectory {
    fn dump_file(&self) -> &str {
        &self.dump_file
    }

    fn claim(&self) -> Result<Listing, String> {
        self.lock().map_err(|error| error.to_string())?;
        let listing = self.list();
        listing.map_err(|error| format!("data directory {}: {error}", self.path.display()))
    }
}
