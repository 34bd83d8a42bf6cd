//! SIGTERM and SIGINT: the first asks every shard to shut down, the second ends the process at once.

use super::service_manager::{State, notify};
use crate::glommio_host::mesh::Doorbell;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Once, PoisonError};

/// Exit code after the second signal.
const EXIT_INTERRUPTED: i32 = 1;

/// The doorbells of the shards that were started last.
static CURRENT: Mutex<Option<Arc<[Doorbell]>>> = Mutex::new(None);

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

/// Passes signals to these shards from now on. A signal that their predecessors got carries over.
///
/// # Errors
/// As the system says.
pub(crate) fn listen(doorbells: Arc<[Doorbell]>) -> io::Result<()> {
    let mut current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    match current.as_deref() {
        None => start_thread()?,
        Some(old) if is_signalled(old) => doorbells.iter().for_each(Doorbell::signal),
        Some(_) => {}
    }
    *current = Some(doorbells);
    Ok(())
}

fn start_thread() -> io::Result<()> {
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
                let current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
                let doorbells = current.as_deref().unwrap_or_default();
                if is_signalled(doorbells) {
                    tracing::warn!("Second signal: exiting at once");
                    std::process::exit(EXIT_INTERRUPTED);
                }
                tracing::info!("Signal received, shutting down");
                doorbells.iter().for_each(Doorbell::signal);
            }
        })?;
    Ok(())
}

/// Shard 0 is the one that learns of a `SHUTDOWN ABORT`.
fn is_signalled(doorbells: &[Doorbell]) -> bool {
    doorbells.first().is_some_and(Doorbell::is_signalled)
}

/// Makes every shard shut down without waiting for replicas. Called by each shard that ends.
pub(crate) fn stop_all(doorbells: &[Doorbell]) {
    static TOLD: Once = Once::new();
    // Without a signal the shards may be started again, and systemd kills a service that stays after it said this.
    if is_signalled(doorbells) {
        TOLD.call_once(|| notify(State::Stopping));
    }
    for doorbell in doorbells {
        if let Err(error) = doorbell.request_stop() {
            tracing::warn!("Waking a shard: {error}");
        }
    }
}
