//! What a shard runs on: a glommio executor, or a plain thread where glommio cannot start.

use super::executor::Outstanding;
use super::probe::{self, Unfit};
use futures_lite::future::block_on;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use kevy_node::SCRIPT_STACK_BYTES;
use std::io;
use std::sync::Once;
use std::thread::JoinHandle;
use std::time::Duration;

/// The memory that each executor locks for direct I/O. kevy does not use it, so this is glommio's minimum.
const IO_MEMORY_BYTES: usize = 64 * 1024;
/// The entries of each ring. A shard has few file operations in flight, and glommio queues any more.
const RING_DEPTH: usize = 32;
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
pub(crate) struct Running(JoinHandle<io::Result<()>>);

impl Runtime {
    /// Chooses glommio if the system supports it, and plain threads otherwise.
    pub(crate) fn choose() -> Self {
        match probe::check_uring() {
            Ok(()) => Self::Glommio,
            Err(reason) => Self::fall_back(&reason),
        }
    }

    /// Logs the reason, unless an earlier one is logged already.
    fn fall_back(reason: &Unfit) -> Self {
        static LOGGED: Once = Once::new();
        LOGGED
            .call_once(|| tracing::warn!("Running on plain threads instead of glommio: {reason}"));
        Self::Threads
    }

    /// Starts a thread for `shard`. It is pinned to a core later, after its helper threads have started.
    ///
    /// The shard is told its runtime, which is a plain thread if it gets no rings. It returns its result, and the count of the file operations that it leaves running.
    pub(crate) fn spawn<F: Future<Output = (io::Result<()>, Outstanding)>>(
        self,
        name: &str,
        shard: impl FnOnce(Self) -> F + Send + 'static,
    ) -> io::Result<Running> {
        let thread = std::thread::Builder::new().name(name.into());
        let thread = thread.stack_size(SCRIPT_STACK_BYTES);
        let run = move || match (self == Self::Glommio).then(new_executor) {
            Some(Ok(executor)) => run_on_glommio(executor, shard(Self::Glommio)),
            Some(Err(reason)) => block_on(shard(Self::fall_back(&reason))).0,
            None => block_on(shard(Self::Threads)).0,
        };
        thread.spawn(run).map(Running)
    }
}

/// This can fail after the probe has passed, because the rings of all shards and of the user's other processes share one allowance.
fn new_executor() -> Result<LocalExecutor, Unfit> {
    LocalExecutorBuilder::new(Placement::Unbound)
        .io_memory(IO_MEMORY_BYTES)
        .ring_depth(RING_DEPTH)
        .preempt_timer(PREEMPT_AFTER)
        .make()
        .map_err(|error| Unfit::of_rings(&error))
}

fn run_on_glommio(
    executor: LocalExecutor,
    shard: impl Future<Output = (io::Result<()>, Outstanding)>,
) -> io::Result<()> {
    let (result, outstanding) = executor.run(shard);
    // glommio's blocking thread panics if it completes an operation after its executor is gone.
    if outstanding.any() {
        std::mem::forget(executor);
    }
    result
}

impl Running {
    /// Waits for the shard's thread to exit.
    pub(crate) fn join(self) -> io::Result<()> {
        self.0
            .join()
            .map_err(|_| io::Error::other("it has panicked"))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::poll_once;
    use std::sync::mpsc::channel;

    #[test]
    fn the_blocking_thread_survives_an_operation_that_outlasts_its_shard() {
        let ((release, hung), (report, reported)) = (channel(), channel());
        let shard = Runtime::Glommio.spawn("shard", move |_| async move {
            let outstanding = Outstanding::default();
            let executor = glommio::executor();
            let mut first = Box::pin(executor.spawn_blocking(move || hung.recv()));
            let mut second = Box::pin(executor.spawn_blocking(move || report.send(())));
            assert!(poll_once(&mut first).await.is_none());
            assert!(poll_once(&mut second).await.is_none());
            std::mem::forget((outstanding.begin(), first, second));
            (Ok(()), outstanding)
        });
        shard.unwrap().join().unwrap();
        release.send(()).unwrap();
        assert_eq!(reported.recv_timeout(Duration::from_mins(1)), Ok(()));
    }
}
