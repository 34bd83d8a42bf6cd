//! Converts a member's data directory when its group gets its first scope, or loses its last one (decision 0024).

use super::healing::{HealingError, replace};
use crate::election::read_ballot;
use crate::exec::Restart;
use crate::scopes::read_scopes;
use kevy_config::Settings;
use kevy_elect::scope::Exit;
use kevy_log::{AsideReason, DirectoryFault, Disk, DiskAction, set_aside};
use kevy_proto::domain::CHANGES_FILE;
use kevy_proto::domain::{MAX_STATE_BYTES, State};
use kevy_proto::election::{BALLOT_FILE, Ballot, Vote};
use kevy_proto::group::{GROUP_FILE, GroupFile, MAX_GROUP_FILE_BYTES};
use kevy_proto::replication::Epoch;
use kevy_proto::scope::{SCOPE_MEMORY_FILE, Term, WRITERS_FILE};
use kevy_proto::slotted::most_bytes;
use std::io::ErrorKind;

/// At startup: if the `scopes` setting was removed, keeps the member in scope mode with no prefixes until one member has all keys.
///
/// # Errors
/// If the disk fails, or a newer version has written the member's state.
pub async fn resume_removed_scopes(
    disk: &mut impl Disk,
    settings: &mut Settings,
) -> Result<(), HealingError> {
    if !settings.elects() {
        return Ok(());
    }
    let has_joined = match read_scopes(disk).await? {
        None => match read_state(disk).await? {
            Some(state) => state.ballots.iter().any(|ballot| !ballot.is_lost()),
            None => return remove(disk, WRITERS_FILE).await,
        },
        Some(old) => !old.memory.forgotten,
    };
    // Release 0.1.0-2 does not remove `SCOPE_MEMORY_FILE` when it stops using scopes, and never
    // writes `WRITERS_FILE`. So if there has been an election and `WRITERS_FILE` is missing, the
    // scope state read above is stale.
    let is_left_behind =
        epoch(disk).await? > Epoch(0) && read(disk, WRITERS_FILE, 1).await?.is_none();
    if has_joined && !is_left_behind {
        tracing::warn!(
            "[cluster] scopes was removed. Once all members run without it, they move all keys to one primary and elect again"
        );
        settings.cluster.scopes = Some(String::new());
        return Ok(());
    }
    // Remove only the scope state, and keep `WRITERS_FILE` for one more run. It tells the election to wait for the last primary, which
    // may still be running with scopes.
    remove(disk, SCOPE_MEMORY_FILE).await
}

/// Prepares the directory for a restart of the shards. A crash during this has the same result as one before it.
///
/// # Errors
/// If the disk fails.
pub async fn prepare_restart(
    disk: &mut impl Disk,
    restart: &Restart,
    unix_ms: i64,
) -> Result<(), HealingError> {
    match restart.exit {
        Some(Exit::Primary(term)) => keep_data(disk, &restart.settings, term).await,
        Some(Exit::Unchanged) => {
            remove(disk, CHANGES_FILE).await?;
            remove(disk, SCOPE_MEMORY_FILE).await
        }
        Some(exit) => {
            // Move the imported Redis files too, or the next start would load them again.
            let mut first = vec![BALLOT_FILE, SCOPE_MEMORY_FILE, WRITERS_FILE, CHANGES_FILE];
            first.extend(
                restart
                    .settings
                    .persistence
                    .redis_files
                    .iter()
                    .map(String::as_str),
            );
            if let Some(aside) = set_aside(disk, AsideReason::Unwanted, &first, unix_ms).await? {
                tracing::warn!(
                    "Moved this member's copy to {aside}; remove that once it has resynced from the primary"
                );
            }
            // Without a ballot the member would first have to relearn the epoch, and could not follow the primary until then.
            if let Exit::Follower(term) = exit {
                let ballot = Ballot::new(Epoch(term.0), Vote::Unknown, true);
                replace(disk, BALLOT_FILE, ballot.encode()).await?;
            }
            Ok(())
        }
        None => Ok(()),
    }
}

/// Makes this member the only voter of its group. The others join once they have synced its data, and cannot be elected before that.
async fn keep_data(
    disk: &mut impl Disk,
    settings: &Settings,
    term: Term,
) -> Result<(), HealingError> {
    let file = read(disk, GROUP_FILE, MAX_GROUP_FILE_BYTES + 1).await?;
    if let Some(mut file) = file.and_then(|bytes| GroupFile::decode(&bytes))
        && let Ok(Some(membership)) = settings.membership()
    {
        file.list.version = file.list.version.saturating_add(1);
        (file.list.members, file.list.next) = (vec![membership.own().id], Vec::new());
        replace(disk, GROUP_FILE, file.encode()).await?;
    }
    // Elections resume now, and must not reuse an epoch number that is in the log. So start at no less than `term`, the last term of a
    // scope's writer, since those terms began above every such epoch.
    let ballot = Ballot::new(epoch(disk).await?.max(Epoch(term.0)), Vote::None, false);
    replace(disk, BALLOT_FILE, ballot.encode()).await?;
    remove(disk, CHANGES_FILE).await?;
    remove(disk, SCOPE_MEMORY_FILE).await?;
    remove(disk, WRITERS_FILE).await
}

async fn epoch(disk: &mut impl Disk) -> Result<Epoch, HealingError> {
    Ok(match read_ballot(disk).await? {
        kevy_elect::Memory::Ballot(ballot) => ballot.epoch,
        kevy_elect::Memory::Lost => Epoch(0),
    })
}

async fn remove(disk: &mut impl Disk, file: &str) -> Result<(), HealingError> {
    let removed = disk.perform(file, DiskAction::Remove).await;
    removed.map_err(|fault| DirectoryFault::Disk(file.into(), fault))?;
    Ok(())
}

/// Reads `scopes.meta`. `None` if it is missing or not in the current format.
pub(super) async fn read_state(disk: &mut impl Disk) -> Result<Option<State>, DirectoryFault> {
    let file = read(disk, SCOPE_MEMORY_FILE, most_bytes(MAX_STATE_BYTES) + 1).await?;
    Ok(file.and_then(|bytes| State::decode(&bytes)))
}

async fn read(
    disk: &mut impl Disk,
    file: &str,
    length: usize,
) -> Result<Option<bytes::Bytes>, DirectoryFault> {
    match disk
        .perform(file, DiskAction::Read { offset: 0, length })
        .await
    {
        Ok(bytes) => Ok(Some(bytes)),
        Err(fault) if fault.kind == ErrorKind::NotFound => Ok(None),
        Err(fault) => Err(DirectoryFault::Disk(file.into(), fault)),
    }
}
