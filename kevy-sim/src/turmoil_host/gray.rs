//! What a node's host does under gray failures, and its keep-alives.

use super::connection::Connection;
use super::{Node, Process};
use crate::mutant::Mutant;
use crate::world::{simulated_time, sleep, timeout};
use kevy_node::host::{KeepAlive, Received, Sent};
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// How often a task that stands still looks whether that has ended early.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);

/// A node that gives up on its log has last tried within this time.
const LAST_RETRY_WITHIN: Duration = Duration::from_secs(2);
const SUPERVISOR_DELAY: Duration = Duration::from_secs(1);

/// What is wrong with a disk as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sickness {
    Full,
    Failing,
    Hung,
}

/// Which shards run a slow command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Slow {
    #[default]
    First,
    Last,
    All,
}

/// The gray failures of a node, beside those of its disk. Times are true ones.
#[derive(Debug, Default)]
pub(crate) struct Gray {
    pub(crate) slow: Cell<(Slow, Duration)>,
    pub(crate) no_dns_until: Cell<Duration>,
    pub(crate) clock_step_millis: Cell<i64>,
    /// The bytes per second that the node receives on each connection from another server, if that is limited. The rest waits in the
    /// network, where its sender cannot see it.
    pub(crate) bandwidth: Cell<Option<u64>>,
}

impl Gray {
    pub(crate) fn end(&self) {
        self.slow.take();
        self.no_dns_until.take();
        self.clock_step_millis.take();
    }
}

impl Node {
    pub(crate) fn gray(&self) -> &Gray {
        &self.upstream.gray
    }

    /// As [`Node::run`], but shards that stop on a full or failing disk may end with the error that says so. If they were to
    /// restart, a supervisor starts the node again.
    pub(crate) async fn run_through_sickness(self) -> io::Result<()> {
        while let Err(error) = self.clone().run().await {
            let is_told =
                (error.to_string()).starts_with("the end of the log could not be written");
            let disk = self.disk.as_ref();
            if !(is_told && disk.is_some_and(|disk| disk.was_sick_within(LAST_RETRY_WITHIN))) {
                return Err(error);
            }
            if timeout(SUPERVISOR_DELAY, self.stop.rung()).await.is_ok() {
                break;
            }
        }
        Ok(())
    }

    /// Until when a slow command or a hung or slow disk keeps it from shutting down.
    pub(crate) fn held_up_until(&self) -> Duration {
        let hung = self.disk.as_ref().map(super::SimulatedDisk::hung_until);
        hung.unwrap_or_default().max(self.gray().slow.get().1)
    }
}

impl Process {
    /// Waits as long as the process is stopped, or `shard` runs a slow command; whether it had to.
    pub(super) async fn stand_still(&self, shard: Option<ShardId>) -> bool {
        let mut has_waited = false;
        loop {
            let (which, slow_until) = self.upstream.gray.slow.get();
            let is_slow = shard.is_some_and(|shard| match which {
                Slow::First => shard.0 == 0,
                Slow::Last => shard.0 + 1 == self.options.shards,
                Slow::All => true,
            });
            let left = |until: Duration| until.saturating_sub(simulated_time());
            let slow = left(slow_until).min(LOOK_EVERY) * u32::from(is_slow);
            let wait = left(self.hooks.stopped_until.get()).max(slow);
            if wait.is_zero() {
                return has_waited;
            }
            if let Some(disk) = self.disk.as_ref().filter(|_| !slow.is_zero()) {
                disk.stalls.note(simulated_time(), slow);
            }
            has_waited = true;
            sleep(wait).await;
        }
    }

    /// Finds `host:port` as a server does.
    pub(super) fn look_up(&self, address: &str) -> io::Result<SocketAddr> {
        let (host, port) = address.split_once(':').unwrap_or_default();
        let port = port.parse().map_err(|_| io::ErrorKind::InvalidInput)?;
        if let Ok(ip) = host.parse() {
            return Ok(SocketAddr::new(ip, port));
        }
        let mut found = Err(io::ErrorKind::NotFound.into());
        if self.upstream.gray.no_dns_until.get() <= simulated_time() {
            let host = self.upstream.resolved(host);
            found = Ok(vec![SocketAddr::new(turmoil::lookup(host), port)]);
        }
        if self.mutant != Some(Mutant::ForgottenAddress) {
            found = self.names.borrow_mut().settle(host, port, found);
        }
        Ok(found?[0])
    }
}

/// Serves a keep-alive connection, as a thread of its own would.
pub(super) async fn keep_alive(
    process: Rc<Process>,
    connection: Rc<Connection>,
    mut link: KeepAlive,
    mut rng: Rng,
) {
    let (mut buffer, mut output) = ([0; 256], Vec::new());
    while process.mutant != Some(Mutant::NoKeepAlives) {
        process.stand_still(None).await;
        connection.news.silence();
        let (received, count) = connection.receive(&mut buffer, &mut rng).outcome;
        let clock = || process.now().monotonic;
        let wait = link.step(&buffer[..count], &mut output, clock);
        let Some(wait) = wait.filter(|_| received != Received::Closed) else {
            break;
        };
        if !output.is_empty() {
            let Sent::Bytes(count) = connection.send(&output, &mut rng).outcome else {
                break;
            };
            output.drain(..count);
        }
        let _ = timeout(wait, connection.news.rung()).await;
    }
    connection.close();
}
