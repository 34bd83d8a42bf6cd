//! Handles the directory of a stopped node whose data is damaged or unwanted. Files are moved to a subdirectory, never
//! deleted, and the group does not rely on the node's data until it has resynced.

use super::switching::read_state;
use crate::election::{BallotError, read_ballot};
use crate::replication::is_promoted;
use crate::scopes::{ScopesError, read_scopes};
use kevy_config::ReplicationRole;
use kevy_config::Settings;
use kevy_elect::Memory;
use kevy_log::{
    ASIDE_PREFIX, AsideReason, DirectoryFault, Disk, DiskAction, MOST_COPIES_ASIDE,
    inspect_directory, is_aside_full, is_damaged, is_partly_aside, set_aside,
};
use kevy_proto::domain::CHANGES_FILE;
use kevy_proto::election::{BALLOT_FILE, Ballot};
use kevy_proto::group::GROUP_FILE;
use kevy_proto::replication::{Epoch, UPSTREAM_FILE};
use kevy_proto::scope::{SCOPE_MEMORY_FILE, WRITERS_FILE};
use std::fmt;

/// The files in which a node stores the state of its group.
pub const STATE_FILES: [&str; 5] = [
    BALLOT_FILE,
    SCOPE_MEMORY_FILE,
    WRITERS_FILE,
    GROUP_FILE,
    UPSTREAM_FILE,
];

/// Where a node can fetch its data again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataSource {
    /// From the primary that its group elects.
    ElectedPrimary,
    /// From the writers and followers of its group's scopes.
    ScopeMembers,
    /// From the primary that its settings name.
    Upstream,
}

impl DataSource {
    /// The source for a node with these settings. `None` if it has no other node to resync from.
    pub fn for_settings(settings: &Settings) -> Option<Self> {
        let has_peers = matches!(settings.membership(), Ok(Some(of)) if of.members().len() > 1);
        if settings.has_scopes() {
            has_peers.then_some(Self::ScopeMembers)
        } else if settings.elects() {
            has_peers.then_some(Self::ElectedPrimary)
        } else {
            let follows = settings.replication.role == ReplicationRole::Replica;
            (follows && settings.persistence.aof).then_some(Self::Upstream)
        }
    }
}

/// Why the data files could not be moved away or reset completely. A retry continues where this attempt stopped.
#[derive(Debug)]
pub struct HealingError(String);

impl fmt::Display for HealingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for HealingError {}

impl From<DirectoryFault> for HealingError {
    fn from(fault: DirectoryFault) -> Self {
        Self(fault.to_string())
    }
}

impl From<BallotError> for HealingError {
    fn from(error: BallotError) -> Self {
        Self(error.to_string())
    }
}

impl From<ScopesError> for HealingError {
    fn from(error: ScopesError) -> Self {
        Self(error.to_string())
    }
}

/// After a failed start: if the files are damaged and `source` may have the data, moves them to a subdirectory and
/// returns its name. The host then starts the node again.
///
/// # Errors
/// If the disk fails, too many directories of damaged files already exist, or the node is a replica that was promoted.
pub async fn set_damaged_files_aside(
    disk: &mut impl Disk,
    source: DataSource,
    settings: &Settings,
    unix_ms: i64,
) -> Result<Option<String>, HealingError> {
    if !is_damaged(disk).await {
        return Ok(None);
    }
    if source == DataSource::Upstream && was_promoted(disk, settings).await {
        return Err(HealingError(
            "this server was promoted, so the primary in its configuration lacks its writes. Remove that primary from the configuration, and see `kevy check`".into(),
        ));
    }
    let reason = AsideReason::Damaged;
    if is_aside_full(disk, reason).await? {
        return Err(HealingError(format!(
            "{MOST_COPIES_ASIDE} directories {ASIDE_PREFIX}* have a file {} already. Check the disk, and remove them",
            reason.marker()
        )));
    }
    let is_marked = match source {
        DataSource::ElectedPrimary => withdraw_vote(disk).await?,
        DataSource::ScopeMembers => withdraw_copies(disk).await?,
        DataSource::Upstream => true,
    };
    if !is_marked {
        // The removal of the last scope, like `kevy reset`, moves the group's state before the log. A crash may have interrupted that.
        if is_partly_aside(disk, AsideReason::Unwanted).await? {
            return Ok(set_aside(disk, AsideReason::Unwanted, &[], unix_ms).await?);
        }
        return Ok(None);
    }
    // Move the imported Redis files too, or the next start would load them again.
    let imported: Vec<_> = settings
        .persistence
        .redis_files
        .iter()
        .map(String::as_str)
        .collect();
    Ok(set_aside(disk, reason, &imported, unix_ms).await?)
}

async fn was_promoted(disk: &mut impl Disk, settings: &Settings) -> bool {
    let shards = inspect_directory(disk, &mut |_| {})
        .await
        .map(|found| found.shards);
    let mut positions = shards
        .into_iter()
        .flatten()
        .filter_map(|shard| shard.last_position);
    positions.any(|position| is_promoted(position, settings))
}

/// Resets the node by moving its data and its group state to a subdirectory. Returns the name of that directory.
///
/// # Errors
/// If the disk fails.
pub async fn reset(disk: &mut impl Disk, unix_ms: i64) -> Result<Option<String>, HealingError> {
    let imported = Settings::default().persistence.redis_files;
    // The group state is moved first, so that a crash cannot leave a member that votes without its data.
    let mut first = STATE_FILES.to_vec();
    first.push(CHANGES_FILE);
    first.extend(imported.iter().map(String::as_str));
    Ok(set_aside(disk, AsideReason::Unwanted, &first, unix_ms).await?)
}

/// Marks the directory's data as incomplete, before some of it is removed. Returns whether the directory belongs to a group member.
///
/// # Errors
/// If the disk fails, or a newer version has written the member's state.
pub async fn mark_incomplete(disk: &mut impl Disk) -> Result<bool, HealingError> {
    // Both state files are updated, because either may be left from an earlier configuration.
    Ok(withdraw_copies(disk).await? | withdraw_vote(disk).await?)
}

/// Marks the local copies of all scopes as incomplete. Returns false if none is recorded, in which case the other
/// members may not have the data.
async fn withdraw_copies(disk: &mut impl Disk) -> Result<bool, HealingError> {
    if let Some(mut state) = read_state(disk).await? {
        state
            .ballots
            .iter_mut()
            .for_each(|ballot| ballot.is_trusted = false);
        replace(disk, SCOPE_MEMORY_FILE, state.encode()).await?;
        return Ok(state.ballots.iter().any(|ballot| !ballot.is_lost()));
    }
    let old = read_scopes(disk).await?;
    let Some(mut state) = old.filter(|old| !old.copies.is_empty()) else {
        return Ok(false);
    };
    state.mark_incomplete();
    replace(disk, SCOPE_MEMORY_FILE, state.encode()).await?;
    Ok(true)
}

/// Records that the member needs a resync. Returns false if it has seen no election, in which case the other members
/// may not have its data.
///
/// The stored election epoch and vote are kept: if all members lost theirs, they would form a new group without data.
async fn withdraw_vote(disk: &mut impl Disk) -> Result<bool, HealingError> {
    match read_ballot(disk).await? {
        Memory::Ballot(ballot) if ballot.epoch > Epoch(0) => {
            let untrusted = Ballot::new(ballot.epoch, ballot.vote, true);
            replace(disk, BALLOT_FILE, untrusted.encode()).await?;
            Ok(true)
        }
        Memory::Ballot(_) | Memory::Lost => Ok(false),
    }
}

pub(super) async fn replace(
    disk: &mut impl Disk,
    file: &str,
    text: String,
) -> Result<(), DirectoryFault> {
    let result = disk.perform(file, DiskAction::Replace(text.into())).await;
    result
        .map(drop)
        .map_err(|fault| DirectoryFault::Disk(file.into(), fault))
}
