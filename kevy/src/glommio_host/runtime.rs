//! What a shard runs on: a glommio executor, or a plain thread where glommio cannot start.

use super::probe;
use futures_lite::future::block_on;
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement};
use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

/// The memory that each executor locks for direct I/O. kevy does not use it, so this is glommio's minimum.
const IO_MEMORY_BYTES: usize = 64 * 1024;
/// Effectively disables preemption, which no task needs. If the preemption timer fired before a shard's task first ran, glommio would
/// never start that task (decision record 0001).
const PREEMPT_AFTER: Duration = Duration::from_hours(1);

/// The runtime of a shard. Both use epoll for sockets. File I/O goes through `io_uring` on glommio, and a helper thread otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Runtime {
    Glommio,
    Threads,
}

/// A shard's thread.
pub(crate) enum Running {
    Executor(ExecutorJoinHandle<io::Result<()>>),
    Thread(JoinHandle<io::Result<()>>),
}

impl Runtime {
    /// Chooses glommio if the system supports it, and plain threads otherwise.
    pub(crate) fn choose() -> Self {
        match probe::check_uring() {
            Ok(()) => Self::Glommio,
            Err(reason) => {
                tracing::warn!("Running on plain threads instead of glommio: {reason}");
                Self::Threads
            }
        }
    }

    /// Starts a thread for `shard`. It is pinned to a core later, after its helper threads have started.
    pub(crate) fn spawn<F: Future<Output = io::Result<()>> + 'static>(
        self,
        name: &str,
        shard: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Running> {
        match self {
            Self::Glommio => LocalExecutorBuilder::new(Placement::Unbound)
                .name(name)
                .io_memory(IO_MEMORY_BYTES)
                .preempt_timer(PREEMPT_AFTER)
                .spawn(shard)
                .map(Running::Executor)
                .map_err(|error| io::Error::other(error.to_string())),
            Self::Threads => std::thread::Builder::new()
                .name(name.into())
                .spawn(move || block_on(shard()))
                .map(Running::Thread),
        }
    }
}

impl Running {
    /// Waits for the shard's thread to exit.
    pub(crate) fn join(self) -> io::Result<()> {
        match self {
            Self::Executor(executor) => executor
                .join()
                .map_err(|error| io::Error::other(error.to_string()))?,
            Self::Thread(thread) => thread
                .join()
                .map_err(|_| io::Error::other("it has panicked"))?,
        }
    }
}
