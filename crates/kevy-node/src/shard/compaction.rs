//! Schedules defragmentation (`activedefrag`). It runs while the resident size is much larger than the memory that the shards account for.
//!
//! The difference, the *waste*, may be fragmentation or uncounted buffers, and only a compaction pass can show which.
//! So passes repeat quickly while they make progress or the waste grows, and back off otherwise.
//!
//! Pages become free only near the end of a pass, and writes open new gaps meanwhile. So once the process has outgrown `maxmemory`,
//! compaction is *urgent* and takes no pauses. If the process grows even so, it may do so only in step with the pass. Whenever it is
//! ahead of that, writes are slowed down.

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
const URGENT_EXCESS: (u64, u64) = (16, 6 << 20);
/// An urgent pass follows the last one at once when the waste has grown by a fraction of the limit, plus a number of bytes.
const URGENT_GROWTH: (u64, u64) = (64, 1 << 20);
/// Passes are *fruitful* while they move more than the bytes that they inspect divided by this number. Otherwise the waste is not gaps.
const FRUITFUL_PART: u64 = 1024;
/// Above this excess, in the form of `URGENT_EXCESS`, the growth of the process is paced.
const PACED_EXCESS: (u64, u64) = (10, 6 << 20);
/// A paced process may grow by the bytes that the pass inspects divided by this number. Some growth must be allowed, because buffers may
/// be its cause, and then no pass would take it back.
const PACED_GROWTH_PART: u64 = 256;
/// A paced process may be ahead of the pass by a fraction of the limit, and at least by a number of bytes. The resident size varies by
/// about so much without any new gaps, and that must not begin one pass after another.
const PACED_SLACK: (u64, u64) = (256, 1 << 20);
/// How long a step is put off while writes wait for a snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(2);
/// All fractions of a smaller limit are taken of this one, because the buffers of a busy server do not shrink with the limit.
const SMALL_LIMIT: u64 = 64 << 20;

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

    fn part_of_limit(self, part: u64) -> u64 {
        self.limit.unwrap_or(0).max(SMALL_LIMIT) / part
    }

    /// Whether the process exceeds the limit by more than a fraction of it, plus a number of bytes.
    fn exceeds(self, (part, bytes): (u64, u64)) -> bool {
        self.limit.is_some_and(|limit| {
            self.grown.saturating_sub(limit) > self.part_of_limit(part) + bytes
        })
    }

    fn tolerated_waste(self) -> u64 {
        let usual = self.held / TOLERATED.0 + TOLERATED.1;
        if self.exceeds((LIMIT_PART, 0)) {
            usual.min(self.part_of_limit(LIMIT_PART))
        } else {
            usual
        }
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
    /// Whether the previous pass was fruitful, or the current one has been.
    is_fruitful: bool,
    /// `Heap::grown` at the last call of `plan`.
    grown: u64,
    /// The size up to which the process may grow without slowing writes down.
    ceiling: u64,
    /// How far `ceiling` may be above `grown`.
    slack: u64,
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

    /// Whether the process has grown faster than the pass goes on, so that writes must be slowed down.
    pub(super) fn is_behind(&self) -> bool {
        self.is_fruitful && self.grown > self.ceiling
    }

    /// Begins a pass if one is due. Returns whether an urgent pass has begun for new waste.
    pub(super) fn plan(&mut self, heap: Heap, now: Instant) -> bool {
        (self.grown, self.is_urgent) = (heap.grown, heap.exceeds(URGENT_EXCESS));
        // If what the shards hold is too much by itself, the cause is not gaps, but for example the output of a slow client.
        let without_gaps = Heap {
            grown: heap.held,
            ..heap
        };
        let is_paced =
            self.is_fruitful && heap.exceeds(PACED_EXCESS) && !without_gaps.exceeds(URGENT_EXCESS);
        let before = if is_paced { self.ceiling } else { u64::MAX };
        self.slack = heap.part_of_limit(PACED_SLACK.0).max(PACED_SLACK.1);
        self.ceiling = before.min(heap.grown + self.slack);
        if self.pass.is_some() {
            return false;
        }
        let is_behind = self.is_behind();
        let (waste, tolerated) = (heap.waste(), heap.tolerated_waste());
        let urgent_growth = heap.part_of_limit(URGENT_GROWTH.0) + URGENT_GROWTH.1;
        self.last.take_if(|last| {
            last.least_waste = last.least_waste.min(waste);
            let growth = waste - last.least_waste;
            is_behind
                || (self.is_urgent && growth > urgent_growth)
                || (now >= last.ended + PAUSES.0 && growth > tolerated / 2)
        });
        let is_due = self.last.is_none_or(|last| now >= last.ended + last.pause);
        if is_behind || (waste > tolerated && is_due) {
            self.pass = Some((Compaction::default(), now));
        }
        self.is_urgent && self.pass.is_some() && self.last.is_none()
    }

    /// Begins a pass because another shard has begun an urgent one, unless one is under way.
    pub(super) fn join(&mut self, now: Instant) {
        if self.pass.is_none() {
            (self.pass, self.last) = (Some((Compaction::default(), now)), None);
        }
    }

    /// The pass, if its next step is due.
    pub(super) fn due_pass(&self, now: Instant) -> Option<Compaction> {
        let (pass, due) = self.pass?;
        (now >= due).then_some(pass)
    }

    /// Puts the next step off, because writes wait for a snapshot. They open no gaps meanwhile, and the snapshot needs the processor.
    pub(super) fn yield_to_snapshot(&mut self, now: Instant) {
        if let Some((_, due)) = &mut self.pass {
            *due = now + SNAPSHOT_PAUSE;
        }
    }

    /// Stores the progress of a step that began at `now`, and schedules the next step.
    pub(super) fn note_step(&mut self, pass: Compaction, now: Instant, took: Duration) {
        let factor = if self.is_urgent && self.is_fruitful {
            0
        } else {
            STEP_PAUSE_FACTOR
        };
        self.pass = Some((pass, now + took * (1 + factor)));
    }

    /// Lets the process grow, now that all shards together have inspected about this many more bytes.
    pub(super) fn note_progress(&mut self, inspected_bytes: u64) {
        let raised = self.ceiling + inspected_bytes / PACED_GROWTH_PART;
        self.ceiling = raised.min(self.grown + self.slack);
    }

    /// Takes note of how many bytes the pass has moved and inspected so far. Only a whole pass can show that there are no gaps, since
    /// they may all be in one database or one large value.
    pub(super) fn note_yield(&mut self, moved_bytes: u64, inspected_bytes: u64, has_more: bool) {
        self.is_fruitful =
            moved_bytes > inspected_bytes / FRUITFUL_PART || (has_more && self.is_fruitful);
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
        assert_eq!(passes(None, |_| 118, |_| 0), [0_u64; 0]);
        assert_eq!(passes(Some(117), |_| 118, |_| 0), [0_u64; 0]);
        assert_ne!(passes(None, |_| 119, |_| 0), [0_u64; 0]);
        assert_ne!(passes(Some(105), |_| 107, |_| 0), [0_u64; 0]);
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
        assert_eq!(passes(None, growing, |_| 50)[..3], [0, 4, 10]);
        assert_eq!(passes(Some(105), growing, |_| 50)[..3], [0, 3, 6]);
        assert_eq!(passes(Some(105), |_| 200, |_| 50), [0, 4, 20, 84, 340]);
    }

    fn heap(grown_mib: u64) -> Heap {
        let (grown, held, limit) = (grown_mib << 20, 60 << 20, Some(64 << 20));
        Heap { grown, held, limit }
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn far_above_maxmemory_steps_need_no_pause_until_a_whole_pass_moves_little() {
        let next_step = |grown, yields: &[(u64, bool)]| {
            let mut compactor = Compactor::default();
            compactor.plan(heap(grown), at(0));
            for (moved, has_more) in yields {
                compactor.note_yield(*moved, 10_000, *has_more);
            }
            compactor.note_step(Compaction::default(), at(0), Duration::from_millis(1));
            compactor.deadline().unwrap()
        };
        assert_eq!(next_step(74, &[(500, true)]), at(4));
        assert_eq!(next_step(75, &[(500, true)]), at(1));
        assert_eq!(next_step(75, &[(500, false), (2, true)]), at(1));
        assert_eq!(next_step(75, &[(500, true), (2, false)]), at(4));
    }

    /// A compactor in the middle of a pass that has moved this many of 10,000 bytes, and began at this size.
    fn in_pass(moved: u64, grown_mib: u64) -> Compactor {
        let mut compactor = Compactor::default();
        compactor.plan(heap(grown_mib), at(0));
        compactor.note_yield(moved, 10_000, true);
        compactor
    }

    #[test]
    fn compaction_is_behind_only_while_gaps_make_the_process_grow_far_beyond_maxmemory() {
        let is_behind = |moved, before, after| {
            let mut compactor = in_pass(moved, before);
            compactor.plan(after, at(1));
            compactor.is_behind()
        };
        assert!(is_behind(500, 90, heap(92)));
        assert!(!is_behind(2, 90, heap(92)));
        assert!(!is_behind(500, 500, heap(500)));
        assert!(!is_behind(500, 70, heap(76)));
        let held = 90 << 20;
        assert!(!is_behind(500, 90, Heap { held, ..heap(120) }));
    }

    #[test]
    fn a_small_limit_may_be_exceeded_by_as_much_as_one_of_64_mib() {
        let is_paced = |limit_mib: u64, excess_mib: u64| {
            let limit = Some(limit_mib << 20);
            let heap = heap(limit_mib + excess_mib);
            Heap { limit, ..heap }.exceeds(PACED_EXCESS)
        };
        for (limit_mib, most_mib) in [(8, 12), (24, 12), (64, 12), (256, 31)] {
            assert!(!is_paced(limit_mib, most_mib) && is_paced(limit_mib, most_mib + 1));
        }
    }

    #[test]
    fn the_progress_of_a_pass_makes_up_for_growth_but_cannot_be_saved_up() {
        let mut compactor = in_pass(500, 90);
        compactor.note_progress(1 << 30);
        compactor.plan(heap(93), at(1));
        compactor.note_progress(511 << 20);
        assert!(compactor.is_behind());
        compactor.note_progress(1 << 20);
        assert!(!compactor.is_behind());
    }

    #[test]
    fn small_changes_in_the_resident_size_of_a_large_cache_begin_no_pass() {
        let heap = |grown_mib: u64| Heap {
            grown: grown_mib << 20,
            held: 1024 << 20,
            limit: Some(1024 << 20),
        };
        let mut compactor = Compactor::default();
        assert!(compactor.plan(heap(1140), at(0)));
        compactor.note_yield(500, 10_000, false);
        compactor.note_end(at(1), 500, 10_000);
        for grown_mib in [1143, 1139, 1143] {
            assert!(!compactor.plan(heap(grown_mib), at(2)) && !compactor.is_behind());
        }
        assert!(compactor.plan(heap(1144), at(2)) && compactor.is_behind());
    }

    #[test]
    fn while_compaction_is_behind_passes_follow_at_once_until_one_moves_little() {
        let mut compactor = in_pass(500, 90);
        compactor.plan(heap(99), at(1));
        for (moved, is_behind) in [(500, true), (2, false)] {
            compactor.note_yield(moved, 10_000, false);
            compactor.note_end(at(1), moved, 1000);
            compactor.plan(heap(99), at(2));
            let has_pass = compactor.deadline().is_some();
            assert_eq!((compactor.is_behind(), has_pass), (is_behind, is_behind));
        }
    }

    #[test]
    fn other_shards_are_called_only_to_an_urgent_pass_for_new_waste() {
        assert!(!Compactor::default().plan(heap(70), at(0)));
        let mut compactor = Compactor::default();
        assert!(compactor.plan(heap(80), at(0)));
        assert!(!compactor.plan(heap(90), at(0)));
        compactor.note_end(at(0), 0, 60 << 20);
        assert!(!compactor.plan(heap(80), at(10_000)));
        assert!(compactor.deadline().is_some());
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
