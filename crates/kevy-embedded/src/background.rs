//! The thread that removes expired keys and builds search indexes. It runs from when the store is opened until its last handle is dropped.

use crate::core::{Core, lock};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The pause between the steps of building an index, in which callers get the locks.
const BUILD_PAUSE: Duration = Duration::from_micros(50);

/// A signal that tells background threads to stop.
#[derive(Debug, Default)]
pub(crate) struct Stop {
    is_told: Mutex<bool>,
    told: Condvar,
}

impl Stop {
    pub(crate) fn tell(&self) {
        *lock(&self.is_told) = true;
        self.told.notify_all();
    }

    /// Waits up to `time` for the stop signal, and returns whether it was given.
    pub(crate) fn wait(&self, time: Duration) -> bool {
        let is_told = lock(&self.is_told);
        let waited = self
            .told
            .wait_timeout_while(is_told, time, |is_told| !*is_told);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Starts the thread that removes keys that have expired.
///
/// # Errors
/// If the thread cannot be spawned.
pub(crate) fn reaper(
    core: Arc<Core>,
    stop: Arc<Stop>,
    interval: Duration,
) -> std::io::Result<JoinHandle<()>> {
    Builder::new()
        .name("kevy-reaper".to_owned())
        .spawn(move || {
            while !stop.wait(interval) {
                // Work in small steps, so that no caller waits long for a lock.
                loop {
                    let (has_expired, has_built) = (
                        core.expire(core.config.reaper_samples),
                        core.continue_indexing(),
                    );
                    if !(has_expired || has_built) || stop.wait(BUILD_PAUSE * u32::from(has_built))
                    {
                        break;
                    }
                }
            }
        })
}
