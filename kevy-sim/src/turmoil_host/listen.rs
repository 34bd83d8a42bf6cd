//! The doors of a simulated node: the main port, whose connections go to one of the accepting shards as the seed says, and two
//! ports for each shard: one for clients, one for replicas.

use super::Process;
use super::connection::Arrival;
use crate::world::spawn;
use kevy_node::host::{ConnectionKind, Peer};
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use turmoil::net::{TcpListener, TcpStream};

/// The port that serves every key.
pub(crate) const MAIN_PORT: u16 = 6004;

/// The port of one shard in cluster mode.
pub(crate) fn shard_port(shard: ShardId) -> u16 {
    MAIN_PORT + 1 + shard.0
}

/// What [`replication_port`] is for shard 0: the default for [`MAIN_PORT`].
const REPLICATION_PORT_BASE: u16 = MAIN_PORT + 10_000;

/// The port at which a shard waits for replicas.
pub fn replication_port(shard: ShardId) -> u16 {
    REPLICATION_PORT_BASE + shard.0
}

/// The port of a member's election.
pub(crate) const ELECTION_PORT: u16 = MAIN_PORT + 200;

/// Opens all doors of a node.
pub(crate) async fn open(process: &Rc<Process>) -> io::Result<()> {
    accept_at(process, MAIN_PORT, ConnectionKind::Main, None).await?;
    if process.options.cluster.is_some() {
        let first = Some(ShardId(0));
        accept_at(process, ELECTION_PORT, ConnectionKind::Election, first).await?;
    }
    for shard in (0..process.options.shards).map(ShardId) {
        accept_at(
            process,
            shard_port(shard),
            ConnectionKind::Shard(shard),
            Some(shard),
        )
        .await?;
        let port = replication_port(shard);
        accept_at(process, port, ConnectionKind::Replication, Some(ShardId(0))).await?;
    }
    Ok(())
}

/// Accepts for `shard`, or else for the shards that accept.
async fn accept_at(
    process: &Rc<Process>,
    port: u16,
    door: ConnectionKind,
    shard: Option<ShardId>,
) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    let rng = Rng::from_seed(process.options.seed ^ u64::from(port) << 40);
    let acceptor = spawn(accept(Rc::clone(process), listener, door, shard, rng));
    process.acceptors.borrow_mut().push(acceptor);
    Ok(())
}

async fn accept(
    process: Rc<Process>,
    listener: TcpListener,
    door: ConnectionKind,
    shard: Option<ShardId>,
    mut rng: Rng,
) {
    while let Ok((stream, address)) = listener.accept().await {
        let any = || ShardId(rng.below(process.options.accept_shards.into()) as u16);
        let shard = shard.unwrap_or_else(any);
        if door.is_for_clients() {
            process.connected.set(process.connected.get() + 1);
        }
        let peer = peer(&process, &stream, address, door);
        process.inboxes[shard.index()].arrive(Arrival { stream, peer });
    }
}

fn peer(process: &Process, stream: &TcpStream, address: SocketAddr, door: ConnectionKind) -> Peer {
    let local = stream.local_addr().ok();
    Peer {
        door,
        address: address.to_string(),
        local_address: local.map(|local| local.to_string()).unwrap_or_default(),
        local_ip: local.map(|local| local.ip()),
        connected_total: if door.is_for_clients() {
            process.connected.get()
        } else {
            0
        },
    }
}
