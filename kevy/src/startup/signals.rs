//! SIGTERM and SIGINT: the first asks every shard to shut down, the second ends the process at once.

use super::service_manager::{State, notify};
use crate::glommio_host::mesh::Doorbell;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};

/// Exit code after the second signal.
const EXIT_INTERRUPTED: i32 = 1;

/// Ignores SIGHUP, as Redis does, and SIGXFSZ, so that a write beyond `RLIMIT_FSIZE` only fails.
///
/// # Errors
/// As the system says.
pub(crate) fn ignore_harmless() -> io::Result<()> {
    for signal in [SIGHUP, SIGXFSZ] {
        signal_hook::flag::register(signal, Arc::new(AtomicBool::new(false)))?;
    }
    Ok(())
}

/// Listens for signals in a thread of its own, for as long as the process lives.
///
/// # Errors
/// As the system says.
pub(crate) fn listen(doorbells: Arc<[Doorbell]>) -> io::Result<()> {
    let (mut signals, sender) = UnixStream::pair()?;
    for signal in [SIGTERM, SIGINT] {
        signal_hook::low_level::pipe::register(signal, sender.try_clone()?)?;
    }
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            // Each signal is one byte.
            let mut byte = [0];
            while signals.read_exact(&mut byte).is_ok() {
                if doorbells[0].is_signalled() {
                    tracing::warn!("Second signal: exiting at once");
                    std::process::exit(EXIT_INTERRUPTED);
                }
                tracing::info!("Signal received, shutting down");
                doorbells.iter().for_each(Doorbell::signal);
            }
        })?;
    Ok(())
}

/// Makes every shard shut down without waiting for replicas. Called by each shard that ends.
pub(crate) fn stop_all(doorbells: &[Doorbell]) {
    static TOLD: Once = Once::new();
    TOLD.call_once(|| notify(State::Stopping));
    for doorbell in doorbells {
        if let Err(error) = doorbell.request_stop() {
            tracing::warn!("Waking a shard: {error}");
        }
    }
}
