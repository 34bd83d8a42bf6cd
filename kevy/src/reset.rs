//! `kevy reset <dir>` moves a stopped member's data and group state into a subdirectory, so that it starts as a new member.

use crate::glommio_host::clock::HostClock;
use crate::startup::StartError;
use crate::startup::data_directory::{file_names, lock};
use kevy_log::fs::FileDisk;
use kevy_log::{LAYOUT_FILE, at_once, is_shard_file};
use kevy_node::healing::{STATE_FILES, reset};
use kevy_node::host::Clock;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// What to reset.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Reset {
    /// The data directory; no server may be using it
    dir: PathBuf,
}

impl Reset {
    pub(crate) fn run(&self) -> ExitCode {
        let text = match self.reset() {
            Ok(Some(aside)) => format!(
                "Moved the data to {}; remove that once you do not need it. The next start is that of a new member",
                aside.display()
            ),
            Ok(None) => {
                eprintln!(
                    "kevy: {} has no data to reset. Name the member's data directory",
                    self.dir.display()
                );
                return ExitCode::FAILURE;
            }
            Err(error) => {
                eprintln!("kevy: {error}");
                return ExitCode::FAILURE;
            }
        };
        // The reset is complete, so a closed output is not an error.
        let _ = writeln!(io::stdout(), "{text}");
        ExitCode::SUCCESS
    }

    fn reset(&self) -> Result<Option<PathBuf>, StartError> {
        let failed = |error| StartError::Directory {
            path: self.dir.clone(),
            error,
        };
        // Check the directory before locking it, since the lock would leave a file in an unrelated one.
        let is_ours = |name: &String| {
            name == LAYOUT_FILE || is_shard_file(name) || STATE_FILES.contains(&&**name)
        };
        if !file_names(&self.dir).map_err(failed)?.iter().any(is_ours) {
            return Ok(None);
        }
        let _lock = lock(&self.dir)?;
        let unix_ms = HostClock::start().now().unix.0;
        let aside = at_once(reset(&mut FileDisk::new(&self.dir), unix_ms));
        let aside = aside.map_err(|error| failed(io::Error::other(error)))?;
        Ok(aside.map(|name| self.dir.join(name)))
    }
}
