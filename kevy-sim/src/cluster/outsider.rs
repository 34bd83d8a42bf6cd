//! A replica that is not in the table. It is pointed at one member, whatever that is, and has to follow every primary by itself.
//! Its links stay good, so it also sees a primary that the others have lost. At the end it loses power, and starts again cut off
//! from its upstream.

use crate::client::Context;
use crate::members::{OUTSIDER, name_of};
use crate::simulation::Run;
use crate::swarm::{DiskOptions, Options};
use crate::turmoil_host::{Crash, DiskFaults, Node, Seat, SimulatedDisk, replication_port};
use crate::world::{World, sleep};
use kevy_config::ReplicationRole;
use kevy_proto::ids::ShardId;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

/// How rarely a cluster has one.
const OUTSIDER_ONE_IN: u64 = 4;
/// The member that it is pointed at.
const UPSTREAM: usize = 0;

pub(super) fn is_present(options: &Options) -> bool {
    options.seed % OUTSIDER_ONE_IN == 1
}

#[derive(Default)]
pub(super) struct Outsider {
    disk: OnceCell<SimulatedDisk>,
    wants_restart: Cell<bool>,
}

impl Outsider {
    pub(super) fn node(&self, context: &Context, run: &Run) -> Option<Node> {
        let node = node(context, run)?;
        self.disk.set(node.disk.clone()?).ok()?;
        Some(node)
    }

    /// Lets it crash, unless its upstream is the primary. Returns whether it has.
    pub(super) async fn lose_upstream(&self, primary: usize) -> bool {
        if self.disk.get().is_none() || primary == UPSTREAM {
            return false;
        }
        // What it has learned last gets to its disk.
        sleep(Duration::from_secs(1)).await;
        self.wants_restart.set(true);
        while self.wants_restart.get() {
            sleep(Duration::from_millis(10)).await;
        }
        true
    }

    pub(super) fn restart_if_asked(&self, sim: &mut World) {
        if let Some(disk) = self.disk.get().filter(|_| self.wants_restart.take()) {
            sim.crash(name_of(OUTSIDER));
            disk.crash(Crash::Power);
            sim.network()
                .partition(name_of(OUTSIDER), name_of(UPSTREAM));
            sim.restart(name_of(OUTSIDER));
        }
    }
}

fn node(context: &Context, run: &Run) -> Option<Node> {
    let mut options = (*context.options).clone();
    let cluster = options.cluster.take().filter(|_| is_present(&options))?;
    options.become_node(OUTSIDER);
    options.disk = Some(DiskOptions {
        faults: DiskFaults::default(),
        ..cluster.disks[0]
    });
    let make_shard = Rc::new(move |seat: Seat| {
        let mut settings = seat.options.settings();
        let upstream = format!("{}:{}", name_of(UPSTREAM), replication_port(ShardId(0)));
        settings.replication.role = ReplicationRole::Replica;
        settings.replication.upstream = Some(upstream);
        settings.server.hz = cluster.hz;
        seat.run(settings, |config| {
            config.replication.replica_id = name_of(OUTSIDER).into();
            config.replication.held_bytes = cluster.held_bytes;
        })
    });
    let trace = Rc::new(context.trace.of_node(OUTSIDER as u8 + 1));
    let options = Rc::new(options);
    Some(Node::new(context, options, trace, run.mutant, make_shard))
}
