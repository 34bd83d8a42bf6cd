//! Logs on standard error.

use kevy_config::{LogFormat, LogLevel};
use std::io::{self, IsTerminal};
use std::sync::OnceLock;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

/// Changes the level of the running log.
static SET_LEVEL: OnceLock<Box<dyn Fn(LevelFilter) + Send + Sync>> = OnceLock::new();

/// Sends events of `level` and above to standard error, as text (coloured on a terminal) or as JSON, one line each.
/// Does nothing if logging was started before.
pub(crate) fn start(level: LogLevel, format: LogFormat) {
    let (filter, handle) = reload::Layer::new(filter(level));
    let _ = SET_LEVEL.set(Box::new(move |filter| drop(handle.reload(filter))));
    let lines = tracing_subscriber::fmt::layer()
        .with_target(false)
        // Do not report failed writes to standard error, because printing that report would panic.
        .log_internal_errors(false)
        .with_ansi(io::stderr().is_terminal())
        .with_writer(io::stderr);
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
