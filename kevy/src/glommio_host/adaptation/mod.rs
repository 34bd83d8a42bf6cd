//! Concentrates client connections on as few (*active*) shards as the load needs (decision 0028).
//!
//! Each shard publishes its load through a [`Gauge`]. The [`controller`] thread samples the gauges, asks the [`policy`], and
//! publishes the answer. Each shard then moves its own connections.

mod controller;
mod policy;

use super::mesh::Bell;
pub(crate) use controller::Controller;
use crossbeam_utils::CachePadded;
use kevy_node::host::Load;
use kevy_proto::time::Instant;
use policy::{Policy, Reason, Sample, ShardSample, Transfer};
use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

/// After this much busy time, a shard checks whether its load is high enough to wake the thread that activates more shards.
const CALL_AFTER: Duration = Duration::from_millis(5);
/// How long a shard counts as loaded after a check has found high load.
const LOADED_FOR: Duration = Duration::from_millis(200);
/// The fixed-point denominator for the share of a shard's traffic that a [`Transfer`] moves to another shard.
const SHARE_PARTS: f64 = 1024.0;

/// The state shared between the shards and the controller thread.
struct Shared {
    /// The number of active shards in the upper half, and the [`Reason`] in the lower.
    decision: CachePadded<AtomicU32>,
    shards: Box<[CachePadded<Published>]>,
    /// The settings keep all shards active, regardless of load.
    is_fixed: AtomicBool,
    is_asleep: AtomicBool,
    is_stopped: AtomicBool,
    controller: OnceLock<Thread>,
}

struct Published {
    /// The lowest bit says whether the shard is busy. The other bits hold its total busy nanoseconds while it is idle, and its total idle
    /// nanoseconds while it is busy. A reader can thus compute the busy time in the middle of a long command.
    time: AtomicU64,
    commands: AtomicU64,
    has_clients: AtomicBool,
    /// Until when, in nanoseconds, the shard counts as loaded.
    loaded_until: AtomicU64,
    /// A pending order to move connections: the target shard in the upper 16 bits, and the share of traffic in the lower. 0 means none.
    transfer: AtomicU32,
    bell: Bell,
}

/// A shard's handle for publishing its load and reading the controller's decisions.
pub(crate) struct Gauge {
    shared: Arc<Shared>,
    own: usize,
    busy_nanos: u64,
    working_since: Instant,
    /// When the load was last checked, and `busy_nanos` then.
    checked: (Instant, u64),
    /// The shard's last command count, and a running total that ignores `CONFIG RESETSTAT`.
    commands: (u64, u64),
    fixed_by: Option<&'static str>,
}

/// Creates a load gauge for each shard, whose wake-up handles are `bells`, and starts the controller thread if more than one shard can be
/// active. The process may use `cores`, and `parallelism` of them at once.
///
/// # Errors
/// As `pthread_create(3)`.
pub(crate) fn start(
    bells: impl Iterator<Item = Bell>,
    accepting: usize,
    (cores, parallelism): (&[usize], usize),
) -> io::Result<(Vec<Gauge>, Option<Controller>)> {
    let published = |bell| Published {
        time: AtomicU64::new(0),
        commands: AtomicU64::new(0),
        has_clients: AtomicBool::new(false),
        loaded_until: AtomicU64::new(0),
        transfer: AtomicU32::new(0),
        bell,
    };
    let shards: Box<[_]> = bells.map(published).map(CachePadded::new).collect();
    let limit = shards.len().min(parallelism);
    let reason = if limit == 1 && shards.len() > 1 {
        Reason::CoresBusy
    } else {
        Reason::LightLoad
    };
    let shared = Arc::new(Shared {
        decision: AtomicU32::new(1 << 16 | reason as u32).into(),
        shards,
        is_fixed: AtomicBool::new(false),
        is_asleep: AtomicBool::new(false),
        is_stopped: AtomicBool::new(false),
        controller: OnceLock::new(),
    });
    let gauge = |own| Gauge {
        shared: Arc::clone(&shared),
        own,
        busy_nanos: 0,
        working_since: super::clock::HostClock::read_now(),
        checked: (Instant::default(), 0),
        commands: (0, 0),
        fixed_by: None,
    };
    let gauges = (0..shared.shards.len()).map(gauge).collect();
    let controller =
        (limit > 1).then(|| Controller::start(shared, cores.to_vec(), (limit, accepting)));
    Ok((gauges, controller.transpose()?))
}

impl Shared {
    fn sample(&self, now: Instant) -> Sample {
        let of_shard = |shard: &CachePadded<Published>| {
            let time = shard.time.load(Relaxed);
            let busy_nanos = match time & 1 {
                0 => time >> 1,
                _ => now.nanos.saturating_sub(time >> 1),
            };
            ShardSample {
                busy: Duration::from_nanos(busy_nanos),
                has_clients: shard.has_clients.load(Relaxed),
            }
        };
        Sample {
            at: Duration::from_nanos(now.nanos),
            shards: self.shards.iter().map(of_shard).collect(),
            commands: self
                .shards
                .iter()
                .map(|shard| shard.commands.load(Relaxed))
                .sum(),
            ..Sample::default()
        }
    }

    /// Publishes the number of active shards and the connections to move. With `wakes_all`, sleeping shards are woken to apply it at once.
    fn publish(&self, policy: &Policy, transfers: &[Transfer], wakes_all: bool) {
        let decision = (policy.active() as u32) << 16 | policy.reason() as u32;
        // Every shard reads this in each loop iteration, so skip redundant writes, which would invalidate the cache line.
        if self.decision.load(Relaxed) != decision {
            self.decision.store(decision, SeqCst);
        }
        for transfer in transfers {
            let order = (transfer.to as u32) << 16 | (transfer.share * SHARE_PARTS) as u32;
            self.shards[transfer.from].transfer.store(order, SeqCst);
        }
        if wakes_all {
            self.shards.iter().for_each(|shard| shard.bell.ring());
        }
    }
}

impl Gauge {
    /// Marks the shard as busy from `now`.
    #[inline]
    pub(crate) fn begin_work(&mut self, now: Instant) {
        self.working_since = now;
        let idle_nanos = now.nanos.saturating_sub(self.busy_nanos);
        self.published().time.store(idle_nanos << 1 | 1, Relaxed);
    }

    /// Marks the shard as idle from `now`. Polling for work counts as idle time.
    #[inline]
    pub(crate) fn end_work(&mut self, now: Instant) {
        self.busy_nanos += now.nanos.saturating_sub(self.working_since.nanos);
        self.published().time.store(self.busy_nanos << 1, Relaxed);
    }

    /// Whether the shard has worked enough since the last [`Gauge::check_load`] for another.
    #[inline]
    pub(crate) fn is_check_due(&self) -> bool {
        self.busy_nanos - self.checked.1 >= CALL_AFTER.as_nanos() as u64
    }

    /// Wakes the thread that adjusts the number of active shards, if this shard's load since the last check is high.
    pub(crate) fn check_load(&mut self, now: Instant) {
        let (then, busy_then) = std::mem::replace(&mut self.checked, (now, self.busy_nanos));
        let busy = Duration::from_nanos(self.busy_nanos - busy_then);
        let shared = &self.shared;
        if busy < now.saturating_since(then).mul_f64(policy::WATCHED) {
            return;
        }
        (self.published().loaded_until).store((now + LOADED_FOR).nanos, Relaxed);
        if self.fixed_by.is_none()
            && self.published().has_clients.load(Relaxed)
            && shared.is_asleep.swap(false, SeqCst)
            && let Some(controller) = shared.controller.get()
        {
            controller.unpark();
        }
    }

    /// The number of shards that were recently under high load, from any kind of connection.
    pub(crate) fn loaded_shards(&self, now: Instant) -> usize {
        let all = self.shared.shards.iter();
        all.filter(|shard| shard.loaded_until.load(Relaxed) > now.nanos)
            .count()
    }

    /// Publishes a shard's load. Returns the number of active shards, and the reason for it.
    #[inline]
    pub(crate) fn report(&mut self, load: Load, has_clients: bool) -> (u16, &'static str) {
        let (last, total) = self.commands;
        self.commands = (load.commands, total + load.commands.saturating_sub(last));
        self.published().commands.store(self.commands.1, Relaxed);
        self.published().has_clients.store(has_clients, Relaxed);
        if self.fixed_by.is_some() != load.fixed_by.is_some() {
            self.shared.is_fixed.store(load.fixed_by.is_some(), SeqCst);
        }
        self.fixed_by = load.fixed_by;
        if let Some(reason) = load.fixed_by {
            return (self.shared.shards.len() as u16, reason);
        }
        let decision = self.shared.decision.load(SeqCst);
        (
            (decision >> 16) as u16,
            Reason::NAMES[decision as u16 as usize],
        )
    }

    /// Takes the pending order to move connections, if any: the target shard, and the share of this shard's traffic to move.
    #[inline]
    pub(crate) fn take_transfer(&self) -> Option<(usize, f64)> {
        let transfer = &self.published().transfer;
        if transfer.load(Relaxed) == 0 {
            return None;
        }
        let order = transfer.swap(0, SeqCst);
        Some((
            (order >> 16) as usize,
            f64::from(order as u16) / SHARE_PARTS,
        ))
    }

    fn published(&self) -> &Published {
        &self.shared.shards[self.own]
    }
}
