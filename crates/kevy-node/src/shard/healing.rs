//! What a host does with the directory of a stopped node whose data cannot be trusted. Nothing is deleted, and the node does not count
//! as a copy until it has resynced.

use super::switching::read_state;
pub use crate::compat::set_damage_aside;
use crate::election::{BallotError, read_ballot};
use crate::scopes::{ScopesError, read_scopes};
use kevy_config::ReplicationRole;
use kevy_config::internal::Settings;
use kevy_elect::Memory;
use kevy_log::{
    ASIDE_PREFIX, AsideReason, DirectoryFault, Disk, DiskAction, MOST_COPIES_ASIDE, is_aside_full,
    is_damaged, set_aside,
};
use kevy_proto::election::{BALLOT_FILE, Ballot};
use kevy_proto::group::GROUP_FILE;
use kevy_proto::replication::{Epoch, UPSTREAM_FILE};
use kevy_proto::scope::{SCOPE_MEMORY_FILE, WRITERS_FILE};
use std::fmt;

/// What a node remembers of its group.
pub const STATE_FILES: [&str; 5] = [
    BALLOT_FILE,
    SCOPE_MEMORY_FILE,
    WRITERS_FILE,
    GROUP_FILE,
    UPSTREAM_FILE,
];

/// Where a node can fetch its data again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DataSource {
    /// From the primary that its group elects.
    ElectedPrimary,
    /// From the writers and followers of its group's scopes.
    ScopeMembers,
    /// From the primary that its settings name.
    Upstream,
}

impl DataSource {
    /// `None` for a node that has nobody to ask.
    #[doc(hidden)]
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

/// Why a directory could not be set aside or reset completely. A retry continues where this attempt stopped.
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

/// After a failed start: if files are damaged and `source` may have the data, sets them aside and returns where they are. The
/// host then starts the node again.
///
/// # Errors
/// If the disk fails, or has damaged too many copies already.
#[doc(hidden)]
pub async fn set_damaged_files_aside(
    disk: &mut impl Disk,
    source: DataSource,
    settings: &Settings,
    unix_ms: i64,
) -> Result<Option<String>, HealingError> {
    if !is_damaged(disk).await {
        return Ok(None);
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

/// Makes the node a new one: sets its data aside, with all that it remembers of its group. Returns where they are.
///
/// # Errors
/// If the disk fails.
pub async fn reset(disk: &mut impl Disk, unix_ms: i64) -> Result<Option<String>, HealingError> {
    let imported = Settings::default().persistence.redis_files;
    // The state goes first, so that a crash cannot leave a member that vouches for data that it lacks.
    let mut first = STATE_FILES.to_vec();
    first.extend(imported.iter().map(String::as_str));
    Ok(set_aside(disk, AsideReason::Unwanted, &first, unix_ms).await?)
}

/// Before data is cut from a directory: records that it is no complete copy. Returns whether it is a member's.
///
/// # Errors
/// If the disk fails, or a newer version has written the member's state.
pub async fn mark_incomplete(disk: &mut impl Disk) -> Result<bool, HealingError> {
    // Both state files are updated, because either may be left from an earlier configuration.
    Ok(withdraw_copies(disk).await? | withdraw_vote(disk).await?)
}

/// Records that no copy of a scope is complete. False if there is no record of copies, so that no other member may have one.
async fn withdraw_copies(disk: &mut impl Disk) -> Result<bool, HealingError> {
    if let Some(mut state) = read_state(disk).await? {
        state
            .ballots
            .iter_mut()
            .for_each(|ballot| ballot.is_trusted = false);
        replace(disk, SCOPE_MEMORY_FILE, state.encode()).await?;
        return Ok(state.ballots.iter().any(|ballot| !ballot.is_lost()));
    }
    let kevy_scope::Memory::Stored(mut state) = read_scopes(disk).await? else {
        return Ok(false);
    };
    state.mark_incomplete();
    replace(disk, SCOPE_MEMORY_FILE, state.encode()).await?;
    Ok(true)
}

/// Records that the member needs a resync. False if it has seen no election, so that no other member may have its data.
///
/// The ballot stays: if all members lost theirs, they would form a new group without data.
async fn withdraw_vote(disk: &mut impl Disk) -> Result<bool, HealingError> {
    match read_ballot(disk).await? {
        Memory::Ballot(ballot) if ballot.epoch > Epoch(0) => {
            let hollow = true;
            replace(disk, BALLOT_FILE, Ballot { hollow, ..ballot }.encode()).await?;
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
