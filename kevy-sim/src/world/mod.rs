//! The hosts of one simulation, the network between them, and true time.
//!
//! turmoil is the network: connections, latency, partitions, and the crash of a host. It moves segments only between two steps, so
//! what a host does within a step is nobody else's business: there its tasks and timers are those of `scheduler.rs`, and tokio
//! sees one task a host. A step in which nothing is due and nothing is under way only moves the clock. Decision 0016 says why.

mod scheduler;
mod waiting;

pub(crate) use scheduler::{Task, current_host, rest_of_step, simulated_time, spawn};
pub use waiting::{Bell, sleep};
pub(crate) use waiting::{TaskSet, timeout, yield_now};

use crate::swarm::Options;
use std::io;
use std::time::Duration;

/// What a kind of simulation decides about its world.
#[derive(Clone, Copy, Debug)]
pub struct WorldConfig {
    /// How long a step is, in whole milliseconds. Hosts take turns, each for so long.
    pub tick: Duration,
    /// Simulated time after which a run that is not over has failed.
    pub duration_max: Duration,
    /// How many segments of a connection may be unread before its sender waits.
    pub window_segments: usize,
}

/// Hosts and their network. A thread has one at a time.
pub struct World {
    network: turmoil::Sim<'static>,
    config: WorldConfig,
    elapsed: Duration,
    /// Some segments take no time. turmoil does not show those among what is under way.
    has_instant_segments: bool,
    /// The next step is needed although nothing shows it: a host was started or crashed, or may have sent a segment that takes no time.
    is_stirred: bool,
    /// All clients have ended.
    is_over: bool,
}

impl World {
    /// A world without hosts at time 0, with the seed and the latency of `options`.
    pub fn new(options: &Options, config: WorldConfig) -> Self {
        scheduler::reset();
        let network = turmoil::Builder::new()
            .rng_seed(options.seed)
            .min_message_latency(*options.latency.start())
            .max_message_latency(*options.latency.end())
            .simulation_duration(Duration::MAX)
            .tick_duration(config.tick)
            .tcp_capacity(config.window_segments)
            .enable_random_order()
            .build();
        Self {
            network,
            config,
            elapsed: Duration::ZERO,
            has_instant_segments: options.latency.start().is_zero(),
            is_stirred: false,
            is_over: false,
        }
    }

    /// Adds a host that runs what `start` makes, anew after each [`restart`](Self::restart).
    pub(crate) fn host<F>(&mut self, name: &'static str, start: impl Fn() -> F + 'static)
    where
        F: Future<Output = io::Result<()>> + 'static,
    {
        let host = scheduler::add_host(name);
        self.is_stirred = true;
        self.network.host(name, move || {
            let main = start();
            async move { Ok(scheduler::run(host, main).await?) }
        });
    }

    /// Adds a host that runs `main` once. The simulation is over when all of these have ended.
    pub fn client(&mut self, name: &'static str, main: impl Future<Output = ()> + 'static) {
        let host = scheduler::add_host(name);
        self.is_stirred = true;
        self.network.client(name, async move {
            scheduler::run(host, main).await;
            Ok(())
        });
    }

    /// Lets one tick go by; whether all clients have ended.
    ///
    /// # Errors
    /// The error or the panic of a host, or that `duration_max` is over.
    pub(crate) fn step(&mut self) -> turmoil::Result<bool> {
        let end = self.elapsed + self.config.tick;
        let is_due = scheduler::begin_step(self.elapsed..end);
        if is_due || self.is_stirred || self.has_segments_under_way() {
            self.is_over = self.network.step()?;
        }
        self.is_stirred = scheduler::end_step() && self.has_instant_segments;
        self.elapsed = end;
        if end > self.config.duration_max && !self.is_over {
            return Err(format!("not over after {:?}", self.config.duration_max).into());
        }
        Ok(self.is_over)
    }

    /// Steps until all clients have ended.
    ///
    /// # Errors
    /// As [`step`](Self::step).
    pub fn run(&mut self) -> turmoil::Result {
        while !self.step()? {}
        Ok(())
    }

    /// True time at the end of the last step.
    pub(crate) fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// Ends all tasks of a host, wherever they are.
    pub(crate) fn crash(&mut self, name: &str) {
        self.is_stirred = true;
        self.network.crash(name);
    }

    /// Starts a host anew.
    pub(crate) fn restart(&mut self, name: &str) {
        self.is_stirred = true;
        self.network.bounce(name);
    }

    /// Whether a host has neither ended nor crashed.
    pub(crate) fn is_host_running(&mut self, name: &str) -> bool {
        self.network.is_host_running(name)
    }

    /// Where links are cut, held, slowed and mended. Its own clock leaves out idle steps: ask [`elapsed`](Self::elapsed).
    pub fn network(&self) -> &turmoil::Sim<'static> {
        &self.network
    }

    fn has_segments_under_way(&self) -> bool {
        let mut any = false;
        self.network
            .links(|links| any = links.flatten().next().is_some());
        any
    }
}

#[cfg(test)]
mod tests;
