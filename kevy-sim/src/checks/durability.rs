//! Which acknowledged writes may be lost: only those that a power loss found unsynced, as far as `appendfsync` allows. A process
//! kill or a graceful restart loses none.

use super::Violation;
use crate::turmoil_host::Node;
use crate::world::simulated_time;
use kevy_config::AppendFsync;
use kevy_proto::scope::StreamPosition;
use std::cell::RefCell;
use std::time::Duration;

/// The acknowledgement of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ack {
    pub(crate) sent: Duration,
    pub(crate) received: Duration,
    /// The member that gave it waits for the syncs of its followers, so that no power loss may undo it.
    pub(crate) is_synced: bool,
    /// With scopes, the position of the write in its scope's log.
    pub(crate) record: Option<StreamPosition>,
}

impl Ack {
    /// One that has just arrived.
    pub(crate) fn since(sent: Duration) -> Self {
        Self {
            sent,
            received: simulated_time(),
            is_synced: false,
            record: None,
        }
    }
}

/// A power loss that may have cost the writes since some moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PowerLoss {
    pub(crate) node: usize,
    pub(crate) since: Duration,
    pub(crate) at: Duration,
    /// The node had no write that was sent after this.
    pub(crate) until: Duration,
}

/// The power losses of one simulation under `everysec` or `no`.
#[derive(Debug, Default)]
pub(crate) struct PowerLosses(RefCell<Vec<PowerLoss>>);

impl PowerLoss {
    /// `None` if it can cost nothing.
    pub(crate) fn of(number: usize, node: &Node, at: Duration) -> Option<Self> {
        let (options, disk) = (node.options.disk?, node.disk.as_ref()?);
        // A follower acknowledges before its sync if its elected primary does not wait for that.
        let acknowledges_early = node.options.scopes.is_none()
            && (node.options.cluster).is_some_and(|cluster| cluster.has_mixed_policies());
        let since = match options.appendfsync {
            AppendFsync::Always if !acknowledges_early => return None,
            AppendFsync::Always | AppendFsync::Everysec => disk.stalls.synced_before(at),
            AppendFsync::No => Duration::ZERO,
        };
        Some(Self {
            node: number,
            since,
            at,
            until: at,
        })
    }
}

impl PowerLosses {
    pub(crate) fn record(&self, losses: impl IntoIterator<Item = PowerLoss>) {
        self.0.borrow_mut().extend(losses);
    }

    pub(crate) fn all(&self) -> Vec<PowerLoss> {
        self.0.borrow().clone()
    }
}

/// What may have cost acknowledged writes.
pub(crate) trait Losses {
    fn may_lose(&self, ack: Ack) -> bool;
}

impl Losses for PowerLosses {
    fn may_lose(&self, ack: Ack) -> bool {
        let covers = |loss: &PowerLoss| ack.sent <= loss.until && loss.since <= ack.received;
        !ack.is_synced && self.0.borrow().iter().any(covers)
    }
}

/// The acknowledged values of a key that only one client increments, in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counter(Vec<(i64, Ack)>);

impl Counter {
    /// `INCR` returned `value`.
    pub(crate) fn count(
        &mut self,
        value: i64,
        ack: Ack,
        losses: &impl Losses,
    ) -> Result<(), Violation> {
        let verdict = self.observe(value - 1, losses);
        self.0.push((value, ack));
        verdict
    }

    /// The key holds `value`: a power loss must explain every higher one.
    pub(crate) fn observe(&mut self, value: i64, losses: &impl Losses) -> Result<(), Violation> {
        while let Some((lost, ack)) = self.0.pop_if(|(counted, _)| *counted > value) {
            if !losses.may_lose(ack) {
                let at = ack.received.as_secs_f64();
                let what = format!(
                    "a counter is back at {value}, but {lost} was acknowledged at {at:.3} s"
                );
                return Err(Violation::new("no_lost_ack", what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node acknowledges `n` at second `n`, up to `last`, and loses power at second 5. Then the key holds `value`.
    fn passes(last: u64, value: i64) -> bool {
        let [since, at] = [3, 5].map(Duration::from_secs);
        let losses = PowerLosses(RefCell::new(vec![PowerLoss {
            node: 0,
            since,
            at,
            until: at,
        }]));
        let mut counter = Counter::default();
        for n in 1..=last {
            let sent = Duration::from_secs(n);
            let ack = Ack {
                sent,
                received: sent,
                is_synced: false,
                record: None,
            };
            counter.count(n as i64, ack, &losses).unwrap();
        }
        counter.observe(value, &losses).is_ok()
    }

    #[test]
    fn a_power_loss_explains_only_its_own_window() {
        assert!(passes(5, 2));
        assert!(!passes(5, 1), "before the window");
        assert!(!passes(6, 5), "after it");
    }
}
