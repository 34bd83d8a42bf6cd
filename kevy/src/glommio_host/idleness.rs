//! Lets one shard find out that another has no unread input, without waking it.
//!
//! `epoll_wait` dequeues events before the shard can publish that it is awake. So an idle shard uses `poll` to wait until its epoll
//! descriptor is readable, and clears its idle flag before it dequeues anything. An observer that sees an empty epoll queue and then a set
//! flag knows that the shard has read all earlier input. This costs an idle shard one more system call per wake-up.

use crossbeam_utils::CachePadded;
use kevy_proto::ids::ShardId;
use mio::Poll;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// A shard counts as idle after this many consecutive polls of its sockets returned no event.
const EMPTY_WAITS: u32 = 2;

/// One shard's view of the epoll descriptors and idle flags of all shards. The default value has none, and never reports idleness.
#[derive(Debug, Default)]
pub(crate) struct Idleness {
    own: usize,
    /// Each shard's epoll descriptor, and whether that shard is idle.
    pollers: Arc<[CachePadded<(OwnedFd, AtomicBool)>]>,
    empty_waits: u32,
    /// Whether this shard advertises itself as idle during the current wait.
    is_idle: bool,
}

impl Idleness {
    /// Creates each shard's handle, given the epoll instances of all shards.
    ///
    /// # Errors
    /// As `dup(2)`.
    pub(crate) fn for_shards(polls: &[Poll]) -> io::Result<Vec<Self>> {
        let share = |poll: &Poll| {
            Ok(CachePadded::new((
                poll.registry().as_fd().try_clone_to_owned()?,
                AtomicBool::new(false),
            )))
        };
        let shared = polls.iter().filter(|_| polls.len() > 1).map(share);
        let pollers: Arc<[_]> = shared.collect::<io::Result<_>>()?;
        let view = |own| Self {
            own,
            pollers: Arc::clone(&pollers),
            empty_waits: 0,
            is_idle: false,
        };
        Ok((0..polls.len()).map(view).collect())
    }

    pub(super) fn begin_wait(&mut self, has_work: bool) {
        self.is_idle = !has_work && self.empty_waits >= EMPTY_WAITS && !self.pollers.is_empty();
    }

    pub(super) fn end_wait(&mut self, has_events: bool) {
        self.empty_waits = if has_events {
            0
        } else {
            self.empty_waits.saturating_add(1)
        };
        if std::mem::take(&mut self.is_idle) {
            self.pollers[self.own].1.store(false, SeqCst);
        }
    }

    /// Call this before `epoll_wait`; an idle shard sleeps here instead. Returns the timeout for `epoll_wait`, or `None` to skip it.
    pub(super) fn await_events(&self, timeout: Duration, has_events: bool) -> Option<Duration> {
        if !self.is_idle {
            return Some(timeout);
        }
        let (poller, is_idle) = &*self.pollers[self.own];
        if !has_events {
            is_idle.store(true, SeqCst);
            if !await_readable(poller, timeout) {
                return None;
            }
        }
        is_idle.store(false, SeqCst);
        Some(Duration::ZERO)
    }

    /// Removes the shards that are idle and have no unread input. Implements [`Mesh::retain_busy`](kevy_node::host::Mesh::retain_busy).
    pub(super) fn retain_busy(&self, shards: &mut Vec<ShardId>) {
        let is_idle = |id: ShardId| {
            self.pollers
                .get(id.index())
                .is_some_and(|poller| poller.1.load(SeqCst))
        };
        let idle: Vec<_> = shards.extract_if(.., |id| is_idle(*id)).collect();
        let poller = |id: &ShardId| PollFd::new(&self.pollers[id.index()].0, PollFlags::IN);
        let mut pollers: Vec<_> = idle.iter().map(poller).collect();
        let has_failed =
            !idle.is_empty() && poll(&mut pollers, Some(&Timespec::default())).is_err();
        for (id, poller) in idle.into_iter().zip(pollers) {
            if has_failed || !poller.revents().is_empty() || !is_idle(id) {
                shards.push(id);
            }
        }
    }
}

/// Sleeps until `poller` has events if `timeout` is short, since `epoll_wait` would round it up to a millisecond. Returns the timeout
/// that is left for `epoll_wait`, or `None` if there are no events.
pub(super) fn await_briefly(poller: &Poll, timeout: Duration) -> Option<Duration> {
    if timeout.is_zero() || timeout >= Duration::from_millis(1) {
        return Some(timeout);
    }
    await_readable(poller.registry(), timeout).then_some(Duration::ZERO)
}

/// Sleeps until the epoll descriptor `poller` has events. Returns false if `timeout` has passed without any.
fn await_readable(poller: &impl AsFd, timeout: Duration) -> bool {
    let timeout = Timespec::try_from(timeout).unwrap_or_default();
    poll(&mut [PollFd::new(poller, PollFlags::IN)], Some(&timeout)) != Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mio::{Events, Token, Waker};

    #[test]
    fn a_shard_is_busy_from_the_arrival_of_an_event_until_it_waits_again() {
        let mut polls = [(); 2].map(|()| Poll::new().unwrap());
        let waker = Waker::new(polls[1].registry(), Token(0)).unwrap();
        let [asker, mut sleeper] = Idleness::for_shards(&polls).unwrap().try_into().unwrap();
        let is_busy = || {
            let mut shards = vec![ShardId(1)];
            asker.retain_busy(&mut shards);
            !shards.is_empty()
        };
        (0..EMPTY_WAITS).for_each(|_| sleeper.end_wait(false));
        assert!(is_busy());
        sleeper.begin_wait(false);
        assert_eq!(sleeper.await_events(Duration::ZERO, false), None);
        assert!(!is_busy());

        waker.wake().unwrap();
        assert!(is_busy());
        let (timeout, mut events) = (
            sleeper.await_events(Duration::ZERO, false),
            Events::with_capacity(1),
        );
        polls[1].poll(&mut events, Some(timeout.unwrap())).unwrap();
        assert!(!events.is_empty() && is_busy());
    }
}
