//! The process-wide registry of slow scripts. While a script is slow, other clients get `-BUSY` and may kill it.
//!
//! A shard that is running a script receives no messages from other shards, so this state is in shared memory.

use kevy_proto::ids::ShardId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A script that has exceeded its time limit and is still running.
#[derive(Clone, Debug)]
pub(crate) struct SlowScript {
    /// The function's name, or the digest.
    pub name: String,
    /// Whether the script is a function.
    pub is_function: bool,
    /// The request that runs it.
    pub request: Vec<Vec<u8>>,
    /// For how long it has run.
    pub elapsed: Duration,
    /// Whether the script has run a write command, after which it cannot be killed.
    pub has_written: bool,
    /// Whether the script was asked to stop.
    pub is_killed: bool,
}

/// The slow scripts of a process.
#[derive(Debug, Default)]
pub struct ScriptSignals {
    /// The number of slow scripts.
    slow: AtomicUsize,
    /// The process is shutting down.
    is_stopping: AtomicBool,
    by_shard: Mutex<BTreeMap<ShardId, SlowScript>>,
}

/// The outcome of `SCRIPT KILL` or `FUNCTION KILL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kill {
    /// The slow scripts will stop.
    Done,
    /// No script is slow.
    NotBusy,
    /// A slow script has written, so it cannot be killed.
    Unkillable,
    /// The request was for scripts and a function is running, or the reverse.
    OtherKind,
}

impl ScriptSignals {
    fn scripts(&self) -> MutexGuard<'_, BTreeMap<ShardId, SlowScript>> {
        // A panic cannot leave the map inconsistent, so poisoning is ignored.
        self.by_shard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any shard is running a slow script.
    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        self.slow.load(Ordering::Relaxed) > 0
    }

    /// Publishes the state of `shard`'s slow script. Returns whether the script must stop.
    pub(crate) fn report(&self, shard: ShardId, mut script: SlowScript) -> bool {
        let mut scripts = self.scripts();
        let is_killed = scripts.get(&shard).is_some_and(|known| known.is_killed);
        // `SCRIPT KILL` on another shard may have acted on an outdated report. If the script has written since, it must keep running.
        let is_killed =
            is_killed && (!script.has_written || self.is_stopping.load(Ordering::Relaxed));
        script.is_killed = is_killed;
        scripts.insert(shard, script);
        self.slow.store(scripts.len(), Ordering::Relaxed);
        is_killed
    }

    /// Removes the entry of `shard`, whose script has ended.
    pub(crate) fn forget(&self, shard: ShardId) {
        let mut scripts = self.scripts();
        scripts.remove(&shard);
        self.slow.store(scripts.len(), Ordering::Relaxed);
    }

    /// Returns one of the slow scripts, if there are any.
    pub(crate) fn first(&self) -> Option<SlowScript> {
        self.scripts().values().next().cloned()
    }

    /// Kills the first slow script that has not written. With `functions` it kills a function instead.
    pub(crate) fn kill(&self, functions: bool) -> Kill {
        let mut scripts = self.scripts();
        let mut outcome = Kill::NotBusy;
        for script in scripts.values_mut() {
            if script.is_function != functions {
                if outcome == Kill::NotBusy {
                    outcome = Kill::OtherKind;
                }
            } else if script.has_written {
                outcome = Kill::Unkillable;
            } else {
                script.is_killed = true;
                return Kill::Done;
            }
        }
        outcome
    }

    /// Kills all slow scripts for a shutdown, even those that have written.
    pub(crate) fn kill_all(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        for script in self.scripts().values_mut() {
            script.is_killed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_has_written_cannot_be_killed() {
        let signals = ScriptSignals::default();
        let script = SlowScript {
            name: "f".to_owned(),
            is_function: false,
            request: Vec::new(),
            elapsed: Duration::ZERO,
            has_written: false,
            is_killed: false,
        };
        assert_eq!(signals.kill(false), Kill::NotBusy);
        assert!(!signals.report(ShardId(0), script.clone()));
        assert!(signals.is_busy());
        assert_eq!(signals.kill(true), Kill::OtherKind);
        assert_eq!(signals.kill(false), Kill::Done);
        assert!(signals.report(ShardId(0), script.clone()));
        signals.forget(ShardId(0));
        let has_written = true;
        signals.report(
            ShardId(1),
            SlowScript {
                has_written,
                ..script
            },
        );
        assert_eq!(signals.kill(false), Kill::Unkillable);
        signals.forget(ShardId(1));
        assert!(!signals.is_busy());
    }
}
