//! Logs on standard error, or into `logfile`.

use super::{StartError, in_data_directory};
use kevy_config::{LogFormat, LogLevel, Settings};
use kevy_log::fs::{create_private_directory, private_options};
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

/// Changes the level of the running log.
static SET_LEVEL: OnceLock<Box<dyn Fn(LevelFilter) + Send + Sync>> = OnceLock::new();

/// The file that the log goes to, once it is known to be writable.
static FILE: OnceLock<PathBuf> = OnceLock::new();

/// Starts the log of a server. Standard error gets it if the file cannot be opened.
pub(crate) fn start_for(settings: &Settings) -> Result<(), StartError> {
    let server = &settings.server;
    let opened = server.logfile.as_deref().map_or(Ok(()), |name| {
        let path = in_data_directory(settings, name);
        if Path::new(name).is_relative() {
            // If that fails, opening the file reports why.
            _ = create_private_directory(Path::new(&server.dir));
        }
        match open(&path) {
            Ok(_) => _ = FILE.set(path),
            Err(error) => return Err(StartError::LogFile { path, error }),
        }
        Ok(())
    });
    start(server.loglevel, server.logformat);
    opened
}

/// Whether standard error does not show the log.
pub(crate) fn has_file() -> bool {
    FILE.get().is_some()
}

fn open(path: &Path) -> io::Result<File> {
    private_options().create(true).append(true).open(path)
}

/// Where the next line goes. The file is opened for each line, as in Redis, so that it can be rotated without a signal.
fn destination() -> Box<dyn Write> {
    match FILE.get().and_then(|path| open(path).ok()) {
        Some(file) => Box::new(file),
        None => Box::new(io::stderr()),
    }
}

/// Logs events of `level` and above, as text (coloured on a terminal) or as JSON, one line each.
/// Does nothing if logging was started before.
pub(crate) fn start(level: LogLevel, format: LogFormat) {
    let (filter, handle) = reload::Layer::new(filter(level));
    let _ = SET_LEVEL.set(Box::new(move |filter| drop(handle.reload(filter))));
    let lines = tracing_subscriber::fmt::layer()
        .with_target(false)
        // Do not report failed writes to standard error, because printing that report would panic.
        .log_internal_errors(false)
        .with_ansi(!has_file() && io::stderr().is_terminal())
        .with_writer(destination);
    // Ignore the error, which only means that logging has already been started.
    let _ = match format {
        LogFormat::Text => tracing_subscriber::registry()
            .with(filter)
            .with(lines)
            .try_init(),
        LogFormat::Json => tracing_subscriber::registry()
            .with(filter)
            .with(lines.json())
            .try_init(),
    };
}

/// Logs events of `level` and above from now on (`CONFIG SET loglevel`).
pub(crate) fn set_level(level: LogLevel) {
    if let Some(set) = SET_LEVEL.get() {
        set(filter(level));
    }
}

fn filter(level: LogLevel) -> LevelFilter {
    LevelFilter::from_level(level.as_tracing())
}
