//! `--replication`: the sweep with servers that are primaries of so many replicas, kevy beside redis-server with as many.
//!
//! Replicas are of the primary's own kind, each a process of its own. Where cores are shared out they run on those of the
//! generator: what the primary's core does for them is measured, what they do themselves is not. On a machine with few cores
//! they take the generator's time, from both servers alike.

use std::time::{Duration, Instant};

use crate::control::Control;
use crate::cores::Cores;
use crate::error::Error;
use crate::interrupt;
use crate::launch::{self, Role, Running, Target};
use crate::workload::Cell;

/// How long a replica may take until it has what the primary has.
const ATTACH_TIMEOUT: Duration = Duration::from_mins(1);
/// Between two looks whether it has.
const LOOK_PERIOD: Duration = Duration::from_millis(5);
/// How many replicas are measured if it is not told.
const COUNTS: [u8; 3] = [0, 1, 2];

/// The options of `--replication`.
#[derive(Clone, Debug, clap::Args)]
pub struct ReplicationOptions {
    /// Sweep with servers that are primaries
    #[arg(id = "replication", long = "replication", group = "mode")]
    pub is_on: bool,
    /// Numbers of replicas to sweep with --replication [default: 0,1,2]
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "LIST",
        requires = "replication"
    )]
    pub replicas: Vec<u8>,
}

impl ReplicationOptions {
    /// How many replicas the servers of a cell have; none: they stand alone.
    pub fn counts(&self) -> Vec<Option<u8>> {
        match (&self.replicas[..], self.is_on) {
            (_, false) => vec![None],
            ([], true) => COUNTS.map(Some).to_vec(),
            (given, true) => given.iter().copied().map(Some).collect(),
        }
    }
}

/// The replicas of a server. Dropping this ends them.
#[derive(Debug)]
pub struct Attached(Vec<Running>);

/// Starts as many replicas as the cell wants, and waits until each has what the primary has.
///
/// # Errors
/// When one cannot be started, or does not come as far.
pub fn attach(
    target: &Target,
    primary: &Running,
    cell: &Cell,
    cores: Option<&Cores>,
) -> Result<Attached, Error> {
    let replica = target.standing(Role::ReplicaOf(primary.addr));
    let mut all = Vec::new();
    for _ in 0..cell.replicas.unwrap_or(0) {
        let running = launch::start(&replica, cores)?;
        await_link(&running)?;
        all.push(running);
    }
    Ok(Attached(all))
}

pub(crate) fn await_link(replica: &Running) -> Result<(), Error> {
    let begun = Instant::now();
    let mut control = Control::connect(replica.addr)?;
    while begun.elapsed() < ATTACH_TIMEOUT {
        let info = control.info("replication")?;
        let field = |name: &str| info.get(name).map_or("", String::as_str);
        if field("master_link_status") == "up" && field("master_sync_in_progress") == "0" {
            return Ok(());
        }
        interrupt::pause(LOOK_PERIOD)?;
    }
    Err(Error::Reply(format!(
        "a replica has no link to its primary in {ATTACH_TIMEOUT:?}"
    )))
}

impl Attached {
    /// Sees that all replicas are still there: else less was measured than is said.
    ///
    /// # Errors
    /// [`Error::Reply`] when some are gone.
    pub fn check(&self, primary: &Running) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        let info = Control::connect(primary.addr)?.info("replication")?;
        match info.get("connected_slaves") {
            Some(count) if *count == self.0.len().to_string() => Ok(()),
            other => Err(Error::Reply(format!(
                "{} of {} replicas are left at the end",
                other.map_or("none", String::as_str),
                self.0.len()
            ))),
        }
    }
}
