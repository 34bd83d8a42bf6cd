//! From counts on one core to the time of a request on many. The numbers of cache lines are estimates from the code.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Instant;

use serde::Serialize;

use crate::cores;
use crate::error::Error;

/// A lock, and what it guards.
const LOCK_LINES: f64 = 3.0;
/// A latch, its count of references, and the counters of its store.
const LATCH_LINES: f64 = 4.0;
/// A lane and its buffer, for a commit and again for the shard that collects it.
const LANE_LINES: f64 = 3.0;
/// The queue of a part.
const PART_LINES: f64 = 2.0;
/// A ring, a doorbell, and the head of the part that a message stands for.
const MESSAGE_LINES: f64 = 6.0;
/// A turn waits for half of the write of the log that is under way, and for the next.
const AWAITED_WRITES: f64 = 1.5;

/// What one request costs.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Counts {
    /// Takes of the global lock and of the tickets' lock.
    pub(super) locks: f64,
    pub(super) log_locks: f64,
    pub(super) counter_writes: f64,
    pub(super) foreign_latches: f64,
    pub(super) parts: f64,
    /// Messages between shards. Each wakes its receiver if that sleeps.
    pub(super) wake_ups: f64,
    pub(super) system_calls: f64,
    pub(super) cpu_micros: f64,
}

impl Counts {
    /// The written cache lines that another core has written last.
    pub(super) fn shared_lines(&self, writes: bool) -> f64 {
        let latch_lines = LATCH_LINES + if writes { LANE_LINES } else { 0.0 };
        LOCK_LINES * (self.locks + self.log_locks)
            + self.counter_writes
            + latch_lines * self.foreign_latches
            + PART_LINES * self.parts
            + MESSAGE_LINES * self.wake_ups
    }

    /// How long a request occupies one of so many busy cores. If requests are logged, `logged_turn` is how many a turn has.
    pub(super) fn predicted_micros(
        &self,
        cores: f64,
        logged_turn: Option<f64>,
        line_micros: f64,
    ) -> f64 {
        let log_lines = logged_turn.map_or(0.0, |requests| {
            AWAITED_WRITES * LANE_LINES * (cores - 1.0) / requests
        });
        let parallel =
            self.cpu_micros + line_micros * (self.shared_lines(logged_turn.is_some()) + log_lines);
        // All cores take turns at these. The log's lock is not among them, because the shard that writes collects for the others.
        let serial = line_micros * (LOCK_LINES * self.locks).max(self.counter_writes);
        parallel.max(cores * serial)
    }
}

/// How long a cache line takes between two cores, whose threads increment one counter in turn.
pub(super) fn measure_line(pair: [usize; 2]) -> Result<f64, Error> {
    const MOVES: u32 = 1000;
    const LAPS: u32 = 500;
    let counter = AtomicU32::new(0);
    let play = |side: u32| {
        // The other side waits for this one even if pinning fails.
        let pinned = cores::pin(&[pair[side as usize]]);
        let time_lap = |lap: u32| {
            let began = Instant::now();
            for own in (lap * MOVES + side..(lap + 1) * MOVES).step_by(2) {
                while counter.load(Acquire) != own {
                    std::hint::spin_loop();
                }
                counter.store(own + 1, Release);
            }
            began.elapsed()
        };
        // The median leaves out the laps in which another program had a core.
        let mut laps: Vec<_> = (0..LAPS).map(time_lap).collect();
        laps.sort_unstable();
        pinned.map(|()| laps[laps.len() / 2].as_secs_f64() * 1e6 / f64::from(MOVES))
    };
    std::thread::scope(|scope| {
        let sides = [0, 1].map(|side| scope.spawn(move || play(side)));
        let [one, other] = sides.map(|side| {
            side.join()
                .map_err(|_| Error::Reply("a thread panicked".into()))?
        });
        one.and(other)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_wide_lock_limits_many_cores_and_a_latch_does_not() {
        let work = Counts {
            cpu_micros: 4.0,
            ..Counts::default()
        };
        let predict = |counts: Counts| {
            [2.0, 64.0].map(|cores| counts.predicted_micros(cores, None, 1.0) as u32)
        };
        assert_eq!(predict(Counts { locks: 1.0, ..work }), [7, 192]);
        assert_eq!(
            predict(Counts {
                foreign_latches: 1.0,
                ..work
            }),
            [8, 8]
        );
    }
}
