//! Keeps glommio from sleeping for ever with a runnable task (decision record 0001).
//!
//! In that state glommio sleeps until its next timer. The timer that woke the task is gone by then, and a single backup timer may also
//! have expired while the thread was stalled. So this keeps a series of timers, each twice as far away as the previous one.

use futures_lite::FutureExt;
use glommio::timer::Timer;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

/// The nearest timer expires after one to two times this duration.
const SHORTEST_SPAN: Duration = Duration::from_millis(10);
/// The number of timers. With this many doublings, the last one outlasts a stall of a day.
const TIMERS: usize = 24;

/// Timers that wake no task, only the executor.
#[derive(Debug, Default)]
pub(super) struct Wakeups([Option<(Instant, Timer)>; TIMERS]);

impl Wakeups {
    /// Renews the timers that are close to expiry. Call this before awaiting any glommio future.
    pub(super) fn arm(&mut self) {
        let (now, mut span) = (Instant::now(), SHORTEST_SPAN);
        for slot in &mut self.0 {
            if slot.as_ref().is_none_or(|(due, _)| *due < now + span) {
                let mut timer = Timer::new(2 * span);
                // Poll once to register the timer with the reactor. If it has already expired, the next call replaces it.
                _ = timer.poll(&mut Context::from_waker(Waker::noop()));
                *slot = Some((now + 2 * span, timer));
            }
            span *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::glommio_host::executor::give_way;
    use glommio::LocalExecutorBuilder;
    use std::sync::mpsc::{Receiver, channel};

    /// Spawns a task that yields repeatedly, and sends a message when it starts and when it finishes. Without `Wakeups`, so short a
    /// preemption timer makes glommio lose the task within a few hundred iterations.
    fn start_turning() -> Receiver<()> {
        let (report, reports) = channel();
        LocalExecutorBuilder::default()
            .preempt_timer(Duration::from_micros(20))
            .spawn(|| async move {
                let mut wakeups = Wakeups::default();
                _ = report.send(());
                for _ in 0..2000 {
                    wakeups.arm();
                    give_way().await;
                }
                _ = report.send(());
            })
            .unwrap();
        reports
    }

    #[test]
    fn a_runnable_task_is_not_forgotten_when_the_preemption_timer_fires() {
        // A task cannot arm the timers before it first runs, so it may never start. Retry until one does.
        let mut attempts = std::iter::repeat_with(start_turning).take(20);
        let started = attempts.find(|reports| reports.recv_timeout(Duration::from_secs(2)).is_ok());
        let finished = started.unwrap().recv_timeout(Duration::from_mins(2));
        assert_eq!(finished, Ok(()));
    }
}
