//! Lets a shard's event loop, which has its own epoll instance, cooperate with the glommio executor that it runs on.
//!
//! A task that blocks in `epoll_wait` does not drive glommio's rings. So each glommio operation holds a [`Guard`] until it completes.
//! While a guard exists, the shard regularly yields to the executor, and sleeps by awaiting its epoll descriptor *through* glommio.

use futures_lite::future::{or, poll_fn, poll_once, yield_now};
use futures_lite::{AsyncReadExt, pin};
use glommio::net::TcpStream;
use glommio::timer::Timer;
use glommio_socket2::Socket;
use rustix::fd::OwnedFd;
use std::cell::Cell;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// How long a shard that has ended waits for its file operations. A hung disk must not keep the process from exiting.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// Counts the glommio operations of one shard that have not completed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outstanding(Rc<Cell<usize>>);

/// Counts one glommio operation as outstanding until it is dropped.
#[derive(Debug)]
pub(crate) struct Guard(Rc<Cell<usize>>);

impl Outstanding {
    /// To be called before a glommio operation is started, and the guard kept until it has completed.
    pub(crate) fn begin(&self) -> Guard {
        self.0.set(self.0.get() + 1);
        Guard(Rc::clone(&self.0))
    }

    /// Whether any operation is outstanding.
    pub(crate) fn any(&self) -> bool {
        self.0.get() > 0
    }

    /// Waits for the outstanding operations, for at most [`FINISH_TIMEOUT`].
    pub(crate) async fn finish(&self) {
        let began = std::time::Instant::now();
        while self.any() && began.elapsed() < FINISH_TIMEOUT {
            Timer::new(Duration::from_millis(1)).await;
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// Yields to glommio, so that it submits I/O, reaps completions and runs the tasks that wait for them.
///
/// glommio drives its rings only when no task is runnable. A task that yields stays runnable, so this one
/// sleeps on the shortest timer that has not expired by its first poll.
pub(crate) async fn give_way() {
    let mut delay = Duration::from_nanos(500);
    loop {
        let mut timer = Timer::new(delay);
        if poll_once(&mut timer).await.is_none() {
            suspend().await;
            // Yield once more, so that the file I/O tasks that glommio has just woken run before the shard's event loop resumes.
            return yield_now().await;
        }
        delay *= 2;
    }
}

/// Returns `Pending` once, without scheduling a wake-up.
async fn suspend() {
    let mut is_resumed = false;
    poll_fn(|_| {
        if std::mem::replace(&mut is_resumed, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// Sleeps until `readiness` is readable, or `timeout` is over.
pub(crate) async fn sleep_until_readable(readiness: OwnedFd, timeout: Duration) {
    let readable = await_readable(readiness);
    let timer = async {
        Timer::new(timeout).await;
    };
    pin!(readable);
    pin!(timer);
    or(readable, timer).await;
}

/// Waits until the epoll descriptor is readable. glommio has no public API for that, so the descriptor is wrapped in a `TcpStream`, which
/// waits for readability before its first read.
async fn await_readable(readiness: OwnedFd) {
    let socket = Socket::from(std::net::TcpStream::from(readiness));
    let mut stream = TcpStream::from(socket);
    // The read always fails, since this is not a socket, but only after the descriptor has become readable.
    let _ = stream.read(&mut [0]).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use glommio::{LocalExecutorBuilder, Placement};
    use mio::{Poll, Token, Waker};
    use std::time::Instant;

    const PATIENT: Duration = Duration::from_millis(90);

    #[test]
    fn an_epoll_descriptor_can_be_awaited_through_glommio() {
        let poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        let executor = LocalExecutorBuilder::new(Placement::Unbound)
            .make()
            .unwrap();
        executor.run(async move {
            let readiness = || {
                rustix::fd::AsFd::as_fd(poll.registry())
                    .try_clone_to_owned()
                    .unwrap()
            };
            let started = Instant::now();
            sleep_until_readable(readiness(), Duration::from_millis(30)).await;
            assert!(
                started.elapsed() >= Duration::from_millis(30),
                "nothing was ready"
            );

            let rings = std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(10));
                waker.wake().unwrap();
            });
            await_readable(readiness()).await;
            rings.join().unwrap();
            // The poller is still readable, so this returns at once.
            sleep_until_readable(readiness(), PATIENT).await;
        });
    }

    #[test]
    fn yielding_lets_the_reactor_fire_expired_timers() {
        let executor = LocalExecutorBuilder::new(Placement::Unbound).make();
        executor.unwrap().run(async {
            let delay = Duration::from_millis(1);
            let mut task = glommio::spawn_local(Timer::new(delay));
            yield_now().await;
            // Block the thread until the task's timer has expired. Only the reactor can notice the expiry.
            std::thread::sleep(delay);
            give_way().await;
            assert!(poll_once(&mut task).await.is_some());
        });
    }

    #[test]
    fn finishing_waits_for_work_on_the_blocking_thread() {
        let executor = LocalExecutorBuilder::new(Placement::Unbound).make();
        executor.unwrap().run(async {
            let outstanding = Outstanding::default();
            let running = outstanding.begin();
            glommio::spawn_local(async move {
                glommio::executor()
                    .spawn_blocking(|| std::thread::sleep(PATIENT))
                    .await;
                drop(running);
            })
            .detach();
            outstanding.finish().await;
            assert!(!outstanding.any());
        });
    }

    #[test]
    fn work_is_outstanding_until_its_last_guard_is_dropped() {
        let outstanding = Outstanding::default();
        let first = outstanding.begin();
        let second = outstanding.begin();
        drop(first);
        assert!(outstanding.any());
        drop(second);
        assert!(!outstanding.any());
    }
}
