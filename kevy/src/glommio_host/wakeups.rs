//! Keeps glommio from sleeping for ever with a runnable task (decision record 0001).
//!
//! It sleeps until its next timer. The timer that has woken the task is gone by then, and a stalled thread finds any single one
//! expired too. So there is a series of them, each twice as far away as the one before.

use futures_lite::FutureExt;
use glommio::timer::Timer;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

/// The first timer is one to two of these away.
const SHORTEST_SPAN: Duration = Duration::from_millis(10);
/// The last one outlasts a stall of a day.
const TIMERS: usize = 24;

/// Timers that wake no task, only the executor.
#[derive(Debug, Default)]
pub(super) struct Wakeups([Option<(Instant, Timer)>; TIMERS]);

impl Wakeups {
    /// To be called before the task awaits anything of glommio's.
    pub(super) fn arm(&mut self) {
        let (now, mut span) = (Instant::now(), SHORTEST_SPAN);
        for slot in &mut self.0 {
            if slot.as_ref().is_none_or(|(due, _)| *due < now + span) {
                let mut timer = Timer::new(2 * span);
                // A timer counts from its first poll. One that has expired already is replaced next time.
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

    /// Reports its first turn and its last. With so short a timer glommio forgets the task within a few hundred turns.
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
        // Before its first turn a task cannot arm anything, so it may never start.
        let mut attempts = std::iter::repeat_with(start_turning).take(20);
        let started = attempts.find(|reports| reports.recv_timeout(Duration::from_secs(2)).is_ok());
        let finished = started.unwrap().recv_timeout(Duration::from_mins(2));
        assert_eq!(finished, Ok(()));
    }
}
