//! Handles SIGTERM and SIGINT. The first signal starts a clean shutdown, and the second exits at once. Before
//! the shards have started, the first exits at once too.

use super::service_manager::{State, notify};
use crate::glommio_host::mesh::Doorbell;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, Once, PoisonError};

/// Exit code after the second signal.
const EXIT_INTERRUPTED: i32 = 1;

/// The wake-up handles of the current shards. They are replaced when the shards restart.
static CURRENT: Mutex<Option<Arc<[Doorbell]>>> = Mutex::new(None);

/// Whether SIGTERM and SIGINT should still terminate the process if it is PID 1. It is cleared once real handlers are installed.
static HAS_DEFAULT_ACTION: LazyLock<Arc<AtomicBool>> =
    LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// The number of the last SIGTERM or SIGINT.
static LAST: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

/// Whether the last signal was SIGINT.
pub(crate) fn is_interrupted() -> bool {
    LAST.load(Ordering::SeqCst) == SIGINT as usize
}

/// Lets SIGTERM and SIGINT end the process also if it is PID 1, for which Linux drops the signals that have no handler.
pub(crate) fn emulate_default_action() {
    for signal in [SIGTERM, SIGINT]
        .into_iter()
        .filter(|_| std::process::id() == 1)
    {
        let condition = Arc::clone(&HAS_DEFAULT_ACTION);
        // Registering fails only for signals that cannot be caught.
        _ = signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, condition);
    }
}

/// Turns off [`emulate_default_action`], once the caller has registered its own handlers for SIGTERM and SIGINT.
pub(crate) fn end_default_action() {
    HAS_DEFAULT_ACTION.store(false, Ordering::SeqCst);
}

/// Handles a server's signals from now on. Ignores SIGHUP, as Redis does, and SIGXFSZ, so that a write beyond `RLIMIT_FSIZE` only fails.
///
/// # Errors
/// If the operating system refuses to set up the handlers.
pub(crate) fn start() -> io::Result<()> {
    for signal in [SIGHUP, SIGXFSZ] {
        signal_hook::flag::register(signal, Arc::new(AtomicBool::new(false)))?;
    }
    start_thread().inspect(|()| end_default_action())
}

/// Forwards signals to these shards from now on, including one that arrived before the shards were restarted.
pub(crate) fn listen(doorbells: Arc<[Doorbell]>) {
    let mut current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    if current.as_deref().is_some_and(is_signalled) {
        doorbells.iter().for_each(Doorbell::signal);
    }
    *current = Some(doorbells);
}

fn start_thread() -> io::Result<()> {
    let (mut signals, sender) = UnixStream::pair()?;
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register_usize(signal, Arc::clone(&LAST), signal as usize)?;
        signal_hook::low_level::pipe::register(signal, sender.try_clone()?)?;
    }
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            // The signal handlers write one byte to this socket for each SIGTERM or SIGINT.
            let mut byte = [0];
            while signals.read_exact(&mut byte).is_ok() {
                let current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
                let Some(doorbells) = current.as_deref() else {
                    // Exiting is safe: no write has been accepted yet, and the next start repeats an interrupted import.
                    tracing::info!("Signal received during the start: exiting");
                    std::process::exit(0);
                };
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

/// Whether a shutdown started by a signal is in progress. Only shard 0 is checked, because `SHUTDOWN ABORT` clears only its flag.
fn is_signalled(doorbells: &[Doorbell]) -> bool {
    doorbells.first().is_some_and(Doorbell::is_signalled)
}

/// Makes every shard shut down without waiting for replicas. Called by each shard that ends.
pub(crate) fn stop_all(doorbells: &[Doorbell]) {
    static TOLD: Once = Once::new();
    // Send `STOPPING=1` to systemd only if a signal caused this stop. Otherwise the shards may be restarted within this process,
    // and systemd kills a service that keeps running after that message.
    if is_signalled(doorbells) {
        TOLD.call_once(|| notify(State::Stopping));
    }
    for doorbell in doorbells {
        if let Err(error) = doorbell.request_stop() {
            tracing::warn!("Waking a shard: {error}");
        }
    }
}
