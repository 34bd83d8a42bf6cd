//! The nodes that `CLUSTER` shows. Each shard of the primary is a master, and the followers' shards with the same slots are its replicas.

use super::super::{Answered, Outcome};
use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::group::MemberView;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_config::MAX_SHARDS;
use kevy_lua::sha1_digits;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::slot::SLOTS;
use std::ops::RangeInclusive;

/// One shard of one process.
struct Node {
    id: String,
    host: String,
    port: u16,
    health: Health,
    first_slot: u16,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Online,
    /// The node is a follower that is up, but not ready for reads.
    Loading,
    Failed,
}

impl Health {
    fn of(is_up: bool, is_ready: bool) -> Self {
        match (is_up, is_ready) {
            (false, _) => Self::Failed,
            (true, false) => Self::Loading,
            (true, true) => Self::Online,
        }
    }
}

/// The nodes that hold one range of slots.
struct Range {
    slots: RangeInclusive<u16>,
    /// Grows with each election, so that the newer of two claims to the slots wins.
    config_epoch: u64,
    master: Node,
    /// All shards of followers that own some of the slots. Clients expect a failover to promote one of these.
    replicas: Vec<Node>,
}

struct Topology {
    /// The slot ranges, indexed by the master's shard.
    ranges: Vec<Range>,
    /// The slot range of the node that the client talks to: the shard of its per-shard port, or else the shard that serves it.
    own_range: ShardId,
    own_id: String,
}

/// Returns a cluster node id of 40 hex digits that is stable across restarts.
fn node_id(member: Option<&str>, shard: ShardId) -> String {
    let Some(member) = member else {
        return numbered_id(0x6b65_7679_0000_0000_0000_0000, shard);
    };
    let digits = sha1_digits(format!("{member} {shard}").as_bytes());
    String::from_utf8_lossy(&digits).into_owned()
}

fn numbered_id(base: u128, shard: ShardId) -> String {
    format!("{:040x}", base + u128::from(shard.0))
}

impl Topology {
    fn new(shard: &Shard, session: &Session) -> Result<Self, ErrorReply> {
        shard.require_cluster()?;
        let (view, name) = (
            shard.cluster_view(),
            shard.env.settings().cluster.node_id.as_deref(),
        );
        let first_epoch = view.as_ref().map_or(0, |view| view.epoch());
        // Multiply by `MAX_SHARDS`, not the shard count, so that a new primary gets higher config epochs even with fewer shards.
        let first_epoch = first_epoch.saturating_mul(MAX_SHARDS.into());
        let map = view
            .as_ref()
            .map_or(shard.env.map(), |view| view.master().map);
        let range = |id: ShardId| {
            let slots = map.range(id);
            let node = |member: &MemberView, id, health| Node {
                id: node_id(Some(member.id.as_str()), id),
                host: member.host.clone(),
                port: member.shard_port(id),
                first_slot: *member.map.range(id).start(),
                health,
            };
            let (master, replicas) = if let Some(view) = &view {
                let replicas = view
                    .replicas()
                    .filter(|member| member.is_in_cluster)
                    .flat_map(|member| {
                        let shards =
                            member.map.owner(*slots.start()).0..=member.map.owner(*slots.end()).0;
                        let health = Health::of(member.is_up, member.is_ready);
                        shards.map(move |shard| node(member, ShardId(shard), health))
                    });
                (
                    node(
                        view.master(),
                        id,
                        Health::of(view.primary().is_some(), true),
                    ),
                    replicas.collect(),
                )
            } else {
                let (host, port) = shard.own_endpoint(id, session);
                (
                    Node {
                        id: node_id(name, id),
                        host,
                        port,
                        first_slot: *slots.start(),
                        health: Health::Online,
                    },
                    Vec::new(),
                )
            };
            Range {
                slots,
                config_epoch: first_epoch.saturating_add(u64::from(id.0) + 1),
                master,
                replicas,
            }
        };
        let own_shard = if let ConnectionKind::Shard(own) = session.peer.door {
            own
        } else {
            shard.id()
        };
        Ok(Self {
            ranges: (0..map.shards()).map(ShardId).map(range).collect(),
            own_range: map.owner(*shard.env.map().range(own_shard).start()),
            own_id: node_id(name, own_shard),
        })
    }

    /// `<id> <ip:port@cport> <flags> <master> <ping-sent> <pong-recv> <config-epoch> <link-state> <slots>`. There is no bus; its
    /// port is given as 0.
    fn line(&self, range: &Range, node: &Node) -> String {
        let Node { id, host, port, .. } = node;
        let myself = if *id == self.own_id { "myself," } else { "" };
        let (fail, link) = match node.health {
            Health::Online => ("", "connected"),
            Health::Loading => (",fail?", "connected"),
            Health::Failed => (",fail", "disconnected"),
        };
        let (role, master, slots) = if *id == range.master.id {
            (
                "master",
                "-",
                format!(" {}-{}", range.slots.start(), range.slots.end()),
            )
        } else {
            ("slave", range.master.id.as_str(), String::new())
        };
        let epoch = range.config_epoch;
        format!("{id} {host}:{port}@0 {myself}{role}{fail} {master} 0 0 {epoch} {link}{slots}")
    }
}

impl Range {
    /// The master of this range, followed by the replicas whose first slot lies in it. A replica can name only one master.
    fn nodes(&self) -> impl Iterator<Item = &Node> {
        let all = [&self.master].into_iter().chain(&self.replicas);
        all.filter(|node| self.slots.contains(&node.first_slot))
    }
}

pub(super) fn slots(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let topology = Topology::new(shard, session)?;
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(topology.ranges.len());
    for range in &topology.ranges {
        let replicas = || {
            range
                .replicas
                .iter()
                .filter(|node| node.health == Health::Online)
        };
        reply.array(3 + replicas().count());
        reply.integer(i64::from(*range.slots.start()));
        reply.integer(i64::from(*range.slots.end()));
        for node in [&range.master].into_iter().chain(replicas()) {
            reply.array(4);
            reply.bulk(node.host.as_bytes());
            reply.integer(i64::from(node.port));
            reply.bulk(node.id.as_bytes());
            reply.array(0);
        }
    }
    Ok(Outcome::Replied)
}

pub(super) fn shards(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let topology = Topology::new(shard, session)?;
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(topology.ranges.len());
    for range in &topology.ranges {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2);
        reply.integer(i64::from(*range.slots.start()));
        reply.integer(i64::from(*range.slots.end()));
        reply.bulk(b"nodes");
        reply.array(range.nodes().count());
        for (at, node) in range.nodes().enumerate() {
            reply.map(7);
            reply.bulk(b"id");
            reply.bulk(node.id.as_bytes());
            reply.bulk(b"port");
            reply.integer(i64::from(node.port));
            reply.bulk(b"ip");
            reply.bulk(node.host.as_bytes());
            reply.bulk(b"endpoint");
            reply.bulk(node.host.as_bytes());
            reply.bulk(b"role");
            reply.bulk(if at == 0 { b"master" } else { b"replica" });
            reply.bulk(b"replication-offset");
            reply.integer(0);
            reply.bulk(b"health");
            reply.bulk(match node.health {
                Health::Online => b"online",
                Health::Loading => b"loading",
                Health::Failed => b"fail",
            });
        }
    }
    Ok(Outcome::Replied)
}

pub(super) fn nodes(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let (topology, mut lines) = (Topology::new(shard, session)?, String::new());
    for range in &topology.ranges {
        lines.extend(range.nodes().map(|node| topology.line(range, node) + "\n"));
    }
    Encoder::new(reply, session.client.version).verbatim(b"txt", lines.as_bytes());
    Ok(Outcome::Replied)
}

pub(super) fn replicas(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let (topology, id) = (Topology::new(shard, session)?, args.at(2));
    let mut ranges = topology.ranges.iter();
    let range = ranges.find(|range| range.nodes().any(|node| node.id.as_bytes() == id));
    let range = range.ok_or_else(|| ErrorReply::quoting("ERR Unknown node ", id, ""))?;
    if range.master.id.as_bytes() != id {
        return Err(ErrorReply::text("ERR The specified node is not a master"));
    }
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(range.nodes().count() - 1);
    for node in range.nodes().skip(1) {
        reply.bulk(topology.line(range, node).as_bytes());
    }
    Ok(Outcome::Replied)
}

pub(super) fn info(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let Topology {
        ranges, own_range, ..
    } = Topology::new(shard, session)?;
    let (own, size) = (&ranges[own_range.index()], ranges.len());
    let (state, ok, failed) = if own.master.health == Health::Online {
        ("ok", SLOTS, 0)
    } else {
        ("fail", 0, SLOTS)
    };
    let (known, current, mine) = (
        ranges.iter().flat_map(Range::nodes).count(),
        ranges[size - 1].config_epoch,
        own.config_epoch,
    );
    let text = format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{known}\r\ncluster_size:{size}\r\n\
         cluster_current_epoch:{current}\r\ncluster_my_epoch:{mine}\r\ncluster_stats_messages_sent:0\r\n\
         cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n"
    );
    Encoder::new(reply, session.client.version).verbatim(b"txt", text.as_bytes());
    Ok(Outcome::Replied)
}

pub(super) fn my_id(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let id = Topology::new(shard, session)?.own_id;
    Encoder::new(reply, session.client.version).bulk(id.as_bytes());
    Ok(Outcome::Replied)
}

/// `CLUSTER MYSHARDID`. The id names the range of slots, so it is the same on all members.
pub(super) fn my_shard_id(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let own = Topology::new(shard, session)?.own_range;
    let id = numbered_id(0x7368_6172_6400_0000_0000_0000, own);
    Encoder::new(reply, session.client.version).bulk(id.as_bytes());
    Ok(Outcome::Replied)
}
