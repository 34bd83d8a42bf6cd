//! Point-in-time recovery: the threads that manage a server's old log files, and the subcommands that copy
//! and read them (docs/RECOVERY.md).

mod archiver;
mod change;
mod compress;
mod filter;
mod follow;
mod locate;
mod log;
mod rebuild;
mod remote;
mod restore;
mod source;
mod time;
mod undo;
mod verify;

pub(crate) use archiver::Archiver;
pub(crate) use follow::follow;
pub(crate) use log::Log;
pub(crate) use restore::Restore;
pub(crate) use source::is_backup;
pub(crate) use time::{parse_duration, show};
pub(crate) use undo::Undo;
pub(crate) use verify::verify;

/// A result with a type-erased error, since the subcommands only print their errors.
pub(crate) type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Prints an error of a command.
pub(crate) fn fail(error: &dyn std::error::Error) -> std::process::ExitCode {
    eprintln!("kevy: {error}");
    std::process::ExitCode::FAILURE
}
