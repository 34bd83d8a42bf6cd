//! A member whose files are damaged gets its data from the others, and does not count as a copy until it has.

use crate::startup::data_directory::{ASIDE_PREFIX, file_names, set_aside};
use futures_lite::future::block_on;
use kevy_elect::Memory;
use kevy_log::fs::FileDisk;
use kevy_log::{DiskAction, is_damaged};
use kevy_node::election::read_ballot;
use kevy_node::scopes::read_scopes;
use kevy_node::settings::Settings;
use kevy_proto::election::{BALLOT_FILE, Ballot};
use kevy_proto::replication::Epoch;
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use std::io;
use std::path::{Path, PathBuf};

/// With so many copies set aside, a disk that goes on damaging files needs an operator.
const MOST_COPIES_ASIDE: usize = 3;

/// After a failed start: if this member of an electing group has damaged files, moves its data aside and returns where it is.
pub(crate) fn set_damage_aside(settings: &Settings) -> io::Result<Option<PathBuf>> {
    let directory = Path::new(&settings.server.dir);
    let has_peers = matches!(settings.membership(), Ok(Some(of)) if of.members().len() > 1);
    if !(settings.elects() && has_peers && block_on(is_damaged(&mut FileDisk::new(directory)))) {
        return Ok(None);
    }
    let names = file_names(directory)?;
    if names
        .iter()
        .filter(|name| name.starts_with(ASIDE_PREFIX))
        .count()
        >= MOST_COPIES_ASIDE
    {
        return Err(io::Error::other(format!(
            "there are {MOST_COPIES_ASIDE} directories {ASIDE_PREFIX}* already. Check the disk, and remove them"
        )));
    }
    if !withdraw_vote(directory)? {
        return Ok(None);
    }
    set_aside(directory, &[])
}

/// Before data is cut from a directory: records that it is no complete copy. Returns whether it is a member's.
pub(crate) fn mark_incomplete(directory: &Path) -> io::Result<bool> {
    let mut disk = FileDisk::new(directory);
    let change = match block_on(read_scopes(&mut disk)).map_err(io::Error::other)? {
        kevy_scope::Memory::Stored(mut state) => {
            state.mark_incomplete();
            DiskAction::Replace(state.encode().into())
        }
        // Under format 1 a scope has no other copy.
        kevy_scope::Memory::Known(_) | kevy_scope::Memory::Lost => return withdraw_vote(directory),
    };
    disk.act(SCOPE_MEMORY_FILE, change)
        .map_err(io::Error::other)?;
    // Either file may be left from an earlier configuration.
    withdraw_vote(directory).and(Ok(true))
}

/// Records that the member needs a resync. False if it has seen no election, so that no other member may have its data.
///
/// The ballot stays: if all members lost theirs, they would form a new group without data.
fn withdraw_vote(directory: &Path) -> io::Result<bool> {
    let mut disk = FileDisk::new(directory);
    match block_on(read_ballot(&mut disk)).map_err(io::Error::other)? {
        Memory::Ballot(ballot) if ballot.epoch > Epoch(0) => {
            let text = Ballot {
                hollow: true,
                ..ballot
            }
            .encode();
            disk.act(BALLOT_FILE, DiskAction::Replace(text.into()))
                .map_err(io::Error::other)?;
            Ok(true)
        }
        Memory::Ballot(_) | Memory::Lost => Ok(false),
    }
}
