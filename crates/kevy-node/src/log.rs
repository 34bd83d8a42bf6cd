//! The crate `kevy-log`, under the path that it had in release 0.1.0.

use crate::command_table::CommandTable;
use kevy_engine::Keyspace;
pub use kevy_log::*;
use kevy_proto::log::Requests;
use kevy_proto::time::Now;

/// As [`kevy_log::replay`], which needs no table of commands.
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
