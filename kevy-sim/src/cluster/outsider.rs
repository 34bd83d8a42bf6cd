//! A replica that is not in the table. It is pointed at one member, whatever that is, and has to follow every primary by itself.
//! Its links stay good, so it also sees a primary that the others have lost.

use crate::client::Context;
use crate::members::{OUTSIDER, name_of};
use crate::simulation::Run;
use crate::swarm::{DiskOptions, Options};
use crate::turmoil_host::{DiskFaults, Node, Seat, replication_port};
use kevy_node::settings::ReplicationRole;
use kevy_proto::ids::ShardId;
use std::rc::Rc;

/// How rarely a cluster has one.
const OUTSIDER_ONE_IN: u64 = 4;

pub(super) fn is_present(options: &Options) -> bool {
    options.seed % OUTSIDER_ONE_IN == 1
}

pub(super) fn node(context: &Context, run: &Run) -> Option<Node> {
    let mut options = (*context.options).clone();
    let cluster = options.cluster.take().filter(|_| is_present(&options))?;
    options.seed = options.seed_of_node(OUTSIDER);
    options.disk = Some(DiskOptions {
        faults: DiskFaults::default(),
        ..cluster.disks[0]
    });
    let make_shard = Rc::new(move |seat: Seat| {
        let mut settings = seat.options.settings();
        let upstream = format!("{}:{}", name_of(0), replication_port(ShardId(0)));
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
    Some(Node::new(context, options, trace, run.sabotage, make_shard))
}
