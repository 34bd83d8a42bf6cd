//! Group commit under `appendfsync always`: the next sync waits for the clients that the last one has answered.
//!
//! A client that waits for each reply sends its next write just after a sync. If the next sync began at once, the clients would split into
//! two groups that alternate, and each write would wait for two syncs. Clients that do not come back at once gain nothing from the wait, so
//! it is then tried less and less often.

use kevy_proto::time::Instant;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// A wait lasts at most as long as the last sync, plus this for each client that it waits for.
const WAIT_PER_CLIENT: Duration = Duration::from_micros(40);
const LONGEST_WAIT: Duration = Duration::from_millis(2);
/// The most syncs that begin without a wait after useless ones.
const MOST_SKIPS: u32 = 511;
/// A useful wait earns one credit, up to this many. Earlier useless waits are then forgotten.
const MOST_CREDIT: u32 = 16;
/// The credit that a useless wait costs. Without enough, the next syncs begin at once.
const PENALTY: u32 = 2;
/// The credit with which waiting is tried again.
const TRIAL_CREDIT: u32 = 2 * PENALTY;
/// While syncs follow each other at once, most clients are on their way and are not counted. So the first wait of a trial expects this
/// many times the counted number, after which all are known.
const TRIAL_FACTOR: u64 = 4;

/// How often clients of any shard have begun and have ceased to wait for the log.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    arrived: AtomicU64,
    left: AtomicU64,
}

/// Decides how long the next sync waits.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    phase: Phase,
    /// The number of arrivals when the last sync began.
    served: u64,
    /// How many more syncs begin without a wait.
    skips: u32,
    /// The value for `skips` when the credit next runs out.
    backoff: u32,
    credit: u32,
    /// The next wait is the first of a trial.
    is_trial: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    /// The next sync waits until the number of arrivals has reached this.
    Waiting(u64),
    /// All expected clients have come, and share the next or the running sync.
    Complete,
}

impl Waiters {
    pub(super) fn add(&self, arrived: u64, left: u64) {
        self.arrived.fetch_add(arrived, SeqCst);
        self.left.fetch_add(left, SeqCst);
    }

    fn arrived(&self) -> u64 {
        self.arrived.load(SeqCst)
    }

    fn count(&self) -> u64 {
        let left = self.left.load(SeqCst);
        self.arrived() - left
    }
}

impl Gathering {
    /// Records that a sync has ended after `took`. Returns until when the next one should wait.
    pub(super) fn handle_synced(
        &mut self,
        waiters: &Waiters,
        took: Duration,
        now: Instant,
    ) -> Option<Instant> {
        if std::mem::take(&mut self.phase) == Phase::Complete {
            // If clients came even during this sync, they write at their own pace, and would have come without the wait too.
            self.judge(waiters.arrived() == self.served);
        }
        let count = waiters.count();
        let wait_for = |clients: u64| WAIT_PER_CLIENT.saturating_mul(clients as u32);
        if wait_for(count) >= took + LONGEST_WAIT {
            // No wait can gather this many clients. But at their rate the CPU time of syncs limits the writes, so fewer syncs are faster.
            (self.skips, self.credit) = (0, MOST_CREDIT);
        }
        if count < 2 || self.skips > 0 {
            self.skips = self.skips.saturating_sub(1);
            return None;
        }
        let is_trial = std::mem::take(&mut self.is_trial);
        let expected = count * if is_trial { TRIAL_FACTOR } else { 1 };
        self.phase = Phase::Waiting(self.served + expected);
        Some(now + (took + wait_for(expected)).min(LONGEST_WAIT))
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting(_))
    }

    /// Whether the wait has just ended, because all clients are back.
    #[inline]
    pub(super) fn poll_complete(&mut self, waiters: &Waiters) -> bool {
        let is_complete =
            matches!(self.phase, Phase::Waiting(target) if waiters.arrived() >= target);
        if is_complete {
            self.phase = Phase::Complete;
        }
        is_complete
    }

    /// Records that a sync begins.
    pub(super) fn handle_sync(&mut self, waiters: &Waiters) {
        self.served = waiters.arrived();
        if self.is_waiting() {
            self.phase = Phase::Idle;
            self.judge(false);
        }
    }

    fn judge(&mut self, was_useful: bool) {
        if was_useful {
            self.credit = (self.credit + 1).min(MOST_CREDIT);
            if self.credit == MOST_CREDIT {
                self.backoff = 0;
            }
        } else if let Some(credit) = self.credit.checked_sub(PENALTY) {
            self.credit = credit;
        } else {
            (self.skips, self.credit, self.is_trial) = (self.backoff, TRIAL_CREDIT, true);
            self.backoff = (8 * self.backoff + 7).min(MOST_SKIPS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 10,000 syncs, and counts those after which the next one waits. `back` of the answered clients return at once, and `late` new
    /// ones come during each sync.
    fn waits(clients: u64, back: impl Fn(u64) -> u64, late: u64) -> usize {
        let (mut gathering, waiters, mut count) = (Gathering::default(), Waiters::default(), 0);
        waiters.add(clients, 0);
        for _ in 0..10_000 {
            let answered = waiters.count();
            gathering.handle_sync(&waiters);
            waiters.add(late, 0);
            let until =
                gathering.handle_synced(&waiters, Duration::from_millis(1), Instant::default());
            count += usize::from(until.is_some());
            waiters.add(0, answered);
            assert!(!gathering.poll_complete(&waiters));
            waiters.add(back(answered), 0);
            gathering.poll_complete(&waiters);
        }
        count
    }

    #[test]
    fn each_sync_waits_for_clients_that_come_back_at_once_but_never_for_a_lone_one() {
        assert_eq!(
            [1, 2, 50].map(|clients| waits(clients, |answered| answered, 0)),
            [0, 10_000, 10_000]
        );
    }

    #[test]
    fn syncs_go_on_waiting_although_a_client_is_late_now_and_then() {
        let (mut gathering, waiters) = (Gathering::default(), Waiters::default());
        waiters.add(50, 0);
        for number in 1..1000 {
            let answered = waiters.count();
            gathering.handle_sync(&waiters);
            waiters.add(50 - answered, 0);
            let took = Duration::from_millis(1);
            assert!((gathering.handle_synced(&waiters, took, Instant::default())).is_some());
            waiters.add(answered - u64::from(number % 5 == 0), answered);
            gathering.poll_complete(&waiters);
        }
    }

    #[test]
    fn each_sync_waits_while_very_many_clients_write() {
        assert_eq!(waits(100, |_| 70, 10), 10_000);
    }

    #[test]
    fn few_syncs_wait_for_clients_that_write_at_their_own_pace() {
        assert!(waits(5, |_| 0, 5) < 100);
        assert!(waits(5, |_| 5, 1) < 100);
    }
}
