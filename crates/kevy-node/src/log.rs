//! The crate `kevy-log`, under the path that it had in release 0.1.0.

use crate::command_table::CommandTable;
use kevy_engine::Keyspace;
pub use kevy_log::*;
use kevy_proto::log::Requests;
use kevy_proto::time::Now;

/// Calls [`kevy_log::replay`]. The command table is unused.
///
/// # Errors
/// The first request that cannot be carried out.
pub fn replay(
    keyspace: &mut Keyspace,
    _commands: &mut CommandTable,
    now: Now,
    requests: &Requests<'_>,
) -> Result<(), String> {
    kevy_log::replay(keyspace, now, requests)
}

/// Opens the directory of a node with `opener.shards` shards. They share one log, so each gets the same configuration.
///
/// # Errors
/// As [`kevy_log::open_directory`].
pub async fn open_directory(
    disk: &mut impl Disk,
    opener: &Opener,
) -> Result<Vec<JournalConfig>, DirectoryFault> {
    let one_log = Opener {
        shards: 1,
        ..*opener
    };
    let configs = kevy_log::open_directory(disk, &one_log).await?;
    Ok(configs
        .into_iter()
        .cycle()
        .take(opener.shards.into())
        .collect())
}
