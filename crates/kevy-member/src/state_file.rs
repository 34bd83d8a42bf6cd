//! Checks `scopes.meta` before a member starts.

use crate::old::{ScopeMemoryFault, ScopeState};
use kevy_log::{Disk, DiskAction, DiskFault};
use kevy_proto::domain::{MAX_STATE_BYTES, State};
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use kevy_proto::slotted;
use std::{fmt, io};

/// The name to which a file that cannot be parsed is renamed.
const DAMAGED_FILE: &str = "scopes.meta.damaged";

/// Why a node must not start.
#[derive(Debug)]
pub enum ScopesError {
    /// A newer kevy wrote the file.
    Newer(u32),
    /// The disk does not work.
    Disk(DiskFault),
}

impl fmt::Display for ScopesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newer(version) => write!(
                f,
                "{SCOPE_MEMORY_FILE} is of format {version}, which a newer kevy has written: start that one"
            ),
            Self::Disk(fault) => write!(f, "{SCOPE_MEMORY_FILE}: {fault}"),
        }
    }
}

impl std::error::Error for ScopesError {}

/// Checks `scopes.meta`, and returns its contents if it has an old format. A file that cannot be parsed is renamed to
/// `scopes.meta.damaged` for later inspection.
///
/// # Errors
/// If a newer kevy wrote the file, or a file operation fails. The node must not start then.
pub async fn read_scopes(disk: &mut impl Disk) -> Result<Option<ScopeState>, ScopesError> {
    let read = DiskAction::Read {
        offset: 0,
        length: slotted::most_bytes(MAX_STATE_BYTES) + 1,
    };
    let bytes = match disk.perform(SCOPE_MEMORY_FILE, read).await {
        Ok(bytes) => bytes,
        Err(fault) if fault.kind == io::ErrorKind::NotFound => return Ok(None),
        Err(fault) => return Err(ScopesError::Disk(fault)),
    };
    match ScopeState::decode(slotted::content(&bytes)) {
        Ok(state) => Ok(Some(state)),
        // A file of the current format stays in place, and `group::Member` reads it later.
        Err(_) if State::decode(&bytes).is_some() => Ok(None),
        Err(ScopeMemoryFault::Version(version)) => Err(ScopesError::Newer(version)),
        Err(_) => {
            tracing::error!(
                "{SCOPE_MEMORY_FILE} is damaged: it is kept as {DAMAGED_FILE}, and this member learns from the others who writes each scope"
            );
            let to = DAMAGED_FILE.into();
            let renamed = disk
                .perform(SCOPE_MEMORY_FILE, DiskAction::Rename { to })
                .await;
            renamed.map_err(ScopesError::Disk)?;
            Ok(None)
        }
    }
}
