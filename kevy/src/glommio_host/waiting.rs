//! How a shard waits for events: it busy-polls, pauses or sleeps, and keeps its file I/O progressing meanwhile.

use super::disk_thread::DiskThreads;
use super::moderation::Moderation;
use super::spin::Spin;
use super::syncer::Syncer;
use super::{GlommioHost, LONGEST_PARK, executor, moderation};
use futures_lite::future::or;
use kevy_node::host::{Event, Storage, WaitLimit};
use std::io;
use std::time::{Duration, Instant};

/// The minimum interval at which a busy shard lets glommio submit and reap file I/O, which costs system calls.
const DISK_INTERVAL: Duration = Duration::from_micros(200);
/// After a long loop iteration, a shard waits for file I/O for up to 1/N of that iteration's duration.
const DISK_SHARE: u32 = 16;
/// The longest time for which a busy shard pauses between two loop iterations to let pending file I/O finish.
const LONGEST_DISK_WAIT: Duration = Duration::from_millis(5);
/// A wait shorter than this is assumed to have found work without sleeping.
const SHORTEST_SLEEP: Duration = Duration::from_micros(15);
/// While busy-polling, the queues from other shards are checked this many times per `epoll_wait`, which is much more expensive.
const MESH_LOOKS_PER_SPIN: u32 = 8;

/// What a shard without work is waiting for. Each has a polling budget of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Clients,
    /// The answers of other shards.
    Answers,
    /// The end of a sync of the log, or clients that come before it.
    Sync,
}

impl GlommioHost {
    /// Collects network, disk and shutdown events, waiting for up to `timeout`. Returns whether there is work to do.
    pub(super) fn collect(
        &mut self,
        timeout: Duration,
        events: &mut Vec<Event>,
    ) -> io::Result<bool> {
        self.network.collect(timeout, events)?;
        self.poll_ended(events);
        if !self.has_reported_stop && self.mesh.doorbell().stop_requested() {
            self.has_reported_stop = true;
            events.push(Event::ShutdownRequested);
        }
        if self.mesh.doorbell().take_signal() {
            events.push(Event::ShutdownRequested);
        }
        let has_result = self.mesh.doorbell().take_ended_task();
        Ok(has_result || !events.is_empty() || self.mesh.has_messages())
    }

    /// Advances operations on files, which a shard that never sleeps would starve.
    pub(super) async fn drive_disk(&mut self) {
        let begin = Instant::now();
        if begin - self.disk_driven < DISK_INTERVAL {
            return;
        }
        let turn = self.clock.monotonic() - self.turn_began;
        self.wakeups.arm();
        executor::give_way().await;
        // A file operation needs several `io_uring` round trips, and advances by only one per event-loop iteration. If iterations
        // are slow, wait briefly here, so that the operation can finish sooner.
        let share = (turn / DISK_SHARE).min(LONGEST_DISK_WAIT);
        if share >= DISK_INTERVAL
            && self.outstanding.any()
            && let Some(disk) = &self.disk
        {
            or(disk.next_end(), glommio::timer::sleep(share)).await;
        }
        self.disk_driven = Instant::now();
    }

    pub(super) async fn wait_for_events(
        &mut self,
        patience: WaitLimit,
        events: &mut Vec<Event>,
    ) -> io::Result<()> {
        if let Some(now) = self.sleeps_at_once(patience) {
            self.end_work(now);
            self.park(patience.deadline - now, events).await?;
            self.begin_work(self.clock.monotonic());
            self.has_slept = self.turn_began - now >= SHORTEST_SLEEP;
            return Ok(());
        }
        let has_work = self.collect(Duration::ZERO, events)? || patience.none;
        let mut now = self.clock.monotonic();
        self.end_work(now);
        if !has_work {
            self.idle(patience, events).await?;
            now = self.clock.monotonic();
        }
        self.begin_work(now);
        self.has_slept = !has_work;
        Ok(())
    }

    /// The current time if the shard should sleep right away, without polling or pausing. Checking the poller first
    /// would add a system call to every wake-up on a contended core.
    #[inline]
    fn sleeps_at_once(&mut self, patience: WaitLimit) -> Option<kevy_proto::time::Instant> {
        if !self.has_slept || patience.none || !self.contention.was_contended(self.turn_began.nanos)
        {
            return None;
        }
        let now = self.clock.monotonic();
        let sleeps = patience.deadline > now
            && !self.outstanding.any()
            && self.contention.is_contended(now.nanos)
            && (self.moderation_for(self.awaited(patience))).is_none_or(Moderation::skips_pause);
        sleeps.then_some(now)
    }

    /// Polls, pauses or sleeps until there is something to do.
    async fn idle(&mut self, patience: WaitLimit, events: &mut Vec<Event>) -> io::Result<()> {
        let awaited = self.awaited(patience);
        if self.pause(awaited, patience, events)? {
            return Ok(());
        }
        let begin = Instant::now();
        let (found, spun) = self.spin(awaited, events)?;
        if found {
            return Ok(());
        }
        loop {
            let left = patience.deadline - self.clock.monotonic();
            if left.is_zero() || self.park(left, events).await? {
                break;
            }
        }
        let waited = begin.elapsed();
        self.spin_for(awaited).slept(spun, waited);
        Ok(())
    }

    /// Whether file I/O other than a sync of the log is in flight.
    fn awaits_disk(&self) -> bool {
        self.outstanding.any() || self.disk_threads.as_ref().is_some_and(DiskThreads::is_busy)
    }

    #[inline]
    fn awaited(&self, patience: WaitLimit) -> Awaited {
        if patience.expects_messages {
            Awaited::Answers
        } else if self.syncer.as_ref().is_some_and(Syncer::is_busy) {
            Awaited::Sync
        } else {
            Awaited::Clients
        }
    }

    fn spin_for(&mut self, awaited: Awaited) -> &mut Spin {
        match awaited {
            Awaited::Clients => &mut self.client_spin,
            Awaited::Answers => &mut self.answer_spin,
            Awaited::Sync => &mut self.sync_spin,
        }
    }

    #[inline]
    fn moderation_for(&mut self, awaited: Awaited) -> Option<&mut Moderation> {
        match awaited {
            Awaited::Clients | Awaited::Answers => self.moderation.as_mut(),
            Awaited::Sync => self.sync_moderation.as_mut(),
        }
    }

    /// Busy-polls within the adaptive budget. Returns whether work was found, and the time spent.
    fn spin(&mut self, awaited: Awaited, events: &mut Vec<Event>) -> io::Result<(bool, Duration)> {
        let begin = self.clock.monotonic();
        let budget = self.spin_for(awaited).begin();
        // Do not spin during file I/O: glommio's operations progress only when this task yields, and a disk thread may need this core.
        if self.awaits_disk() {
            return Ok((false, Duration::ZERO));
        }
        if budget.is_zero() || self.contention.is_contended(begin.nanos) {
            return Ok((false, Duration::ZERO));
        }
        let mut now = begin;
        while now - begin < budget {
            if self.mesh_speaks() || self.collect(Duration::ZERO, events)? {
                self.spin_for(awaited).found();
                return Ok((true, now - begin));
            }
            now = self.clock.monotonic();
        }
        Ok((false, now - begin))
    }

    /// Sleeps briefly to let requests accumulate, if recent pauses have batched enough of them. Returns whether there is work to do.
    fn pause(
        &mut self,
        awaited: Awaited,
        patience: WaitLimit,
        events: &mut Vec<Event>,
    ) -> io::Result<bool> {
        if self.moderation.is_none() || awaited == Awaited::Answers || self.awaits_disk() {
            return Ok(false);
        }
        let now = self.clock.monotonic();
        let pauses = patience.deadline > now
            && self.contention.is_contended(now.nanos)
            && self.moderation_for(awaited).is_some_and(Moderation::begin);
        if !pauses {
            return Ok(false);
        }
        std::thread::sleep(moderation::PAUSE);
        // Polling consumes the wake-up of a sync that has ended meanwhile, so its result must be collected too.
        let has_work = self.collect(Duration::ZERO, events)?;
        if let Some(moderation) = self.moderation_for(awaited) {
            moderation.gathered(events.len());
        }
        Ok(has_work)
    }

    fn mesh_speaks(&self) -> bool {
        (0..MESH_LOOKS_PER_SPIN).any(|_| {
            std::hint::spin_loop();
            self.mesh.has_messages()
        })
    }

    /// Sleeps until an event arrives or `timeout` expires. Returns whether there is work to do.
    async fn park(&mut self, timeout: Duration, events: &mut Vec<Event>) -> io::Result<bool> {
        let timeout = timeout.min(LONGEST_PARK);
        self.mesh.doorbell().flag().announce();
        let woken = if self.mesh.has_messages() || self.mesh.doorbell().has_ended_task() {
            // A message or a result has arrived, so do not sleep. Still poll the sockets, since the caller expects every wait
            // to report their events.
            self.collect(Duration::ZERO, events)
        } else if self.outstanding.any() {
            self.park_in_glommio(timeout, events).await
        } else {
            self.collect(timeout, events)
        };
        self.mesh.doorbell().flag().withdraw();
        woken
    }

    async fn park_in_glommio(
        &mut self,
        timeout: Duration,
        events: &mut Vec<Event>,
    ) -> io::Result<bool> {
        self.wakeups.arm();
        let readiness = self.network.readiness();
        let sleep = async {
            match readiness {
                Ok(readiness) => executor::sleep_until_readable(readiness, timeout).await,
                // Duplicating the epoll descriptor failed, so sleep briefly and poll it afterwards.
                Err(_) => glommio::timer::sleep(timeout.min(DISK_INTERVAL)).await,
            }
        };
        match &self.disk {
            Some(disk) => or(disk.ended(), sleep).await,
            None => sleep.await,
        }
        self.collect(Duration::ZERO, events)
    }
}
