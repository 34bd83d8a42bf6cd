//! Schedules defragmentation (`activedefrag`). It runs while the resident size is much larger than the memory that the shards account for.
//!
//! The difference, the *waste*, may be fragmentation or uncounted buffers, and only a compaction pass can show which.
//! So passes repeat quickly while they make progress or the waste grows, and back off otherwise.

use kevy_engine::keyspace::Compaction;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The fragmentation that is always tolerated: a fraction of the used memory, plus a number of bytes.
const TOLERATED: (u64, u64) = (10, 8 << 20);
/// Once the process exceeds `maxmemory`, the tolerated waste is at most the limit divided by this number.
const LIMIT_PART: u64 = 64;
/// A pass counts as progress if it moved more than the shard's key memory divided by this number, and less than the previous pass.
const PROGRESS_PART: u64 = 64;
/// The shortest and the longest pause between passes. The shortest lets freed pages show in the resident size.
const PAUSES: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(1000));
/// After a step the shard waits this many times as long as it took.
const STEP_PAUSE_FACTOR: u32 = 3;
/// Compaction is urgent once the process exceeds `maxmemory` by a fraction of it, plus a number of bytes.
const URGENT_EXCESS: (u64, u64) = (16, 12 << 20);
/// An urgent step is followed at once by the next if it has moved more than one in this many allocations.
const FRUITFUL_PART: usize = 8;

/// The memory of the process, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heap {
    /// Resident memory beyond what the process began with.
    pub(super) grown: u64,
    /// The memory that all shards account for.
    pub(super) held: u64,
    /// `maxmemory` plus the memory that does not count towards it.
    pub(super) limit: Option<u64>,
}

impl Heap {
    fn waste(self) -> u64 {
        self.grown.saturating_sub(self.held)
    }

    fn is_urgent(self) -> bool {
        self.limit.is_some_and(|limit| {
            self.grown.saturating_sub(limit) > limit / URGENT_EXCESS.0 + URGENT_EXCESS.1
        })
    }

    fn tolerated_waste(self) -> u64 {
        let usual = self.held / TOLERATED.0 + TOLERATED.1;
        let exceeded = self
            .limit
            .filter(|limit| self.grown.saturating_sub(*limit) > limit / LIMIT_PART);
        exceeded.map_or(usual, |limit| usual.min(limit / LIMIT_PART))
    }
}

/// The schedule of one shard's compaction passes.
#[derive(Debug, Default)]
pub(super) struct Compactor {
    /// The pass that is under way, and when its next step is due.
    pass: Option<(Compaction, Instant)>,
    /// The previous pass. It is forgotten when fragmentation grows, which resets the backoff.
    last: Option<LastPass>,
    /// Whether writes open gaps so fast that the process is about to outgrow the memory that was planned for it.
    is_urgent: bool,
}

#[derive(Clone, Copy, Debug)]
struct LastPass {
    ended: Instant,
    moved_bytes: u64,
    pause: Duration,
    /// The lowest fragmentation since the pass ended.
    least_waste: u64,
}

impl Compactor {
    /// When the next step is due, if a pass is under way.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.pass.map(|(_, due)| due)
    }

    /// Begins a pass if one is due.
    pub(super) fn plan(&mut self, heap: Heap, now: Instant) {
        let (waste, tolerated) = (heap.waste(), heap.tolerated_waste());
        self.is_urgent = heap.is_urgent();
        let is_recent = self.last.is_some_and(|last| now < last.ended + PAUSES.0);
        if self.pass.is_some() || (is_recent && !self.is_urgent) {
            return;
        }
        self.last.take_if(|last| {
            last.least_waste = last.least_waste.min(waste);
            waste - last.least_waste > tolerated / 2
        });
        if waste > tolerated && self.last.is_none_or(|last| now >= last.ended + last.pause) {
            self.pass = Some((Compaction::default(), now));
        }
    }

    /// The pass, if its next step is due.
    pub(super) fn due_pass(&self, now: Instant) -> Option<Compaction> {
        let (pass, due) = self.pass?;
        (now >= due).then_some(pass)
    }

    /// Stores the progress of a step that began at `now`, and schedules the next step.
    pub(super) fn note_step(&mut self, pass: Compaction, now: Instant, took: Duration) {
        let factor = self.pause_factor(pass.step_counts());
        self.pass = Some((pass, now + took * (1 + factor)));
    }

    fn pause_factor(&self, (moved, stayed): (usize, usize)) -> u32 {
        if self.is_urgent && moved > (moved + stayed) / FRUITFUL_PART {
            0
        } else {
            STEP_PAUSE_FACTOR
        }
    }

    /// Ends the pass, and chooses the pause before the next one from how many bytes it moved.
    pub(super) fn note_end(&mut self, now: Instant, moved_bytes: u64, keyspace_bytes: u64) {
        let is_converging = self
            .last
            .is_none_or(|last| moved_bytes < last.moved_bytes - last.moved_bytes / 8);
        let pause = if is_converging && moved_bytes > keyspace_bytes / PROGRESS_PART {
            PAUSES.0
        } else {
            (4 * self.last.map_or(PAUSES.0, |last| last.pause)).min(PAUSES.1)
        };
        self.pass = None;
        self.last = Some(LastPass {
            ended: now,
            moved_bytes,
            pause,
            least_waste: u64::MAX,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a minute with 100 MB in use, and returns the start of each pass in tenths of a second. The callbacks use MB.
    fn passes(
        limit: Option<u64>,
        grown: impl Fn(u64) -> u64,
        moved: impl Fn(usize) -> u64,
    ) -> Vec<u64> {
        let (mut compactor, mut begun) = (Compactor::default(), Vec::new());
        for tenth in 0..600 {
            let (now, held) = (Instant::from_nanos(tenth * 100_000_000), 100 << 20);
            let (grown, limit) = (grown(tenth) << 20, limit.map(|limit| limit << 20));
            compactor.plan(Heap { grown, held, limit }, now);
            if compactor.due_pass(now).is_some() {
                compactor.note_end(now, moved(begun.len()) << 20, held);
                begun.push(tenth);
            }
        }
        begun
    }

    #[test]
    fn slight_fragmentation_is_tolerated_unless_the_process_exceeds_maxmemory() {
        assert_eq!(passes(None, |_| 118, |_| 0), []);
        assert_eq!(passes(Some(117), |_| 118, |_| 0), []);
        assert_ne!(passes(None, |_| 119, |_| 0), []);
        assert_ne!(passes(Some(105), |_| 107, |_| 0), []);
    }

    #[test]
    fn defragmentation_backs_off_while_passes_make_no_progress() {
        assert_eq!(passes(None, |_| 200, |_| 0), [0, 16, 80, 336]);
        assert_eq!(passes(None, |_| 200, |_| 50), [0, 4, 20, 84, 340]);
        assert_eq!(
            passes(None, |_| 200, |pass| 64 >> (2 * pass))[..5],
            [0, 4, 8, 12, 28]
        );
    }

    #[test]
    fn new_fragmentation_ends_the_defragmentation_backoff() {
        let grown = |tenth| if tenth < 200 { 200 } else { 210 };
        assert_eq!(passes(None, grown, |_| 0)[..5], [0, 16, 80, 200, 216]);
    }

    #[test]
    fn far_above_maxmemory_passes_follow_at_once_but_only_while_the_waste_grows() {
        let growing = |tenth| 150 + 2 * tenth;
        assert_eq!(passes(None, growing, |_| 50)[..3], [0, 4, 13]);
        assert_eq!(passes(Some(105), growing, |_| 50)[..3], [0, 2, 4]);
        assert_eq!(passes(Some(105), |_| 200, |_| 50), [0, 4, 20, 84, 340]);
    }

    #[test]
    fn far_above_maxmemory_a_step_that_moves_much_needs_no_pause() {
        let factor = |grown: u64, counts| {
            let (mut compactor, held, limit) = (Compactor::default(), 60 << 20, Some(64 << 20));
            let grown = grown << 20;
            compactor.plan(Heap { grown, held, limit }, Instant::default());
            compactor.pause_factor(counts)
        };
        assert_eq!([factor(80, (500, 500)), factor(81, (500, 500))], [3, 0]);
        assert_eq!(factor(81, (100, 900)), 3);
    }

    #[test]
    fn a_running_defragmentation_pass_uses_a_quarter_of_the_time() {
        let (mut compactor, now) = (Compactor::default(), Instant::default());
        let (grown, held, limit) = (1 << 30, 0, None);
        compactor.plan(Heap { grown, held, limit }, now);
        compactor.note_step(Compaction::default(), now, Duration::from_millis(1));
        assert!(compactor.due_pass(now + Duration::from_millis(3)).is_none());
        assert!(compactor.due_pass(now + Duration::from_millis(4)).is_some());
    }
}
