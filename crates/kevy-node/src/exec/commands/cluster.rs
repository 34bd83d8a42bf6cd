//! `CLUSTER ...`: shards as the nodes of a Redis cluster.

mod topology;

use super::{ALWAYS, Answered, NodeCommand, Outcome, ROW, help, integer, ok, text};
use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Kind, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::slot::{SLOTS, slot_of};
use topology::{info, my_id, my_shard_id, nodes, replicas, shards, slots};

const STALE: Flags = Flags::STALE;
const ADMIN: Flags = Flags::STALE.with(Flags::ADMIN);
const CHANGES: Flags = ADMIN.with(Flags::NO_ASYNC_LOADING);

const fn sub(
    name: &'static str,
    arity: i32,
    run: super::Run,
    summary: &'static str,
) -> NodeCommand {
    NodeCommand {
        name,
        arity,
        flags: STALE,
        group: "cluster",
        since: "3.0.0",
        summary,
        run,
        ..ROW
    }
}

const fn refused(name: &'static str, arity: i32, flags: Flags) -> NodeCommand {
    let summary = "Refused: the shards of a process are its cluster, by design.";
    NodeCommand {
        name,
        arity,
        flags,
        group: "cluster",
        since: "3.0.0",
        summary,
        run: fixed_by_design,
        ..ROW
    }
}

/// The command table entries for `CLUSTER`, `READONLY`, `READWRITE` and `ASKING`.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "cluster",
        group: "cluster",
        since: "3.0.0",
        summary: "Shows the shards as a Redis Cluster.",
        subcommands: SUBCOMMANDS,
        ..ROW
    },
    NodeCommand {
        name: "readonly",
        arity: 1,
        flags: ALWAYS.with(Flags::FAST),
        group: "cluster",
        since: "3.0.0",
        summary: "Accepts stale reads: on a follower's shard port, from a primary without its lease, and from local copies of scopes.",
        run: |shard, session, _, reply| set_read_only(shard, session, reply, true),
        ..ROW
    }.of(Kind::Connection),
    NodeCommand {
        name: "readwrite",
        arity: 1,
        flags: ALWAYS.with(Flags::FAST),
        group: "cluster",
        since: "3.0.0",
        summary: "Ends READONLY.",
        run: |shard, session, _, reply| set_read_only(shard, session, reply, false),
        ..ROW
    }.of(Kind::Connection),
    NodeCommand {
        name: "asking",
        arity: 1,
        flags: Flags::FAST,
        group: "cluster",
        since: "3.0.0",
        summary: "Precedes a request redirected by ASK; kevy never sends one.",
        run: asking,
        ..ROW
    }.of(Kind::Connection),
];

const SUBCOMMANDS: &[NodeCommand] = &[
    sub(
        "slots",
        2,
        slots,
        "Returns the slot ranges and who serves them.",
    )
    .tips(&[Tip::RandomOutput]),
    sub(
        "shards",
        2,
        shards,
        "Returns the shards, their slots and nodes.",
    )
    .tips(&[Tip::RandomOutput]),
    sub("nodes", 2, nodes, "Returns the nodes, a line each.").tips(&[Tip::RandomOutput]),
    sub("info", 2, info, "Returns the state of the cluster.").tips(&[Tip::RandomOutput]),
    sub(
        "myid",
        2,
        my_id,
        "Tells under which ID this port appears in the cluster.",
    ),
    sub(
        "myshardid",
        2,
        my_shard_id,
        "Returns the id of this node's shard.",
    )
    .tips(&[Tip::RandomOutput]),
    sub(
        "links",
        2,
        links,
        "Returns the links to other nodes: none, they are threads.",
    )
    .tips(&[Tip::RandomOutput]),
    sub(
        "keyslot",
        3,
        key_slot,
        "Computes which slot a key belongs to.",
    )
    .syntax("key"),
    sub(
        "countkeysinslot",
        3,
        count_keys_in_slot,
        "Counts the keys of a slot.",
    )
    .syntax("#slot"),
    sub(
        "getkeysinslot",
        4,
        get_keys_in_slot,
        "Returns keys of a slot.",
    )
    .syntax("#slot #count")
    .tips(&[Tip::RandomOutput]),
    NodeCommand {
        flags: ADMIN,
        syntax: "node-id",
        tips: &[Tip::RandomOutput],
        ..sub(
            "count-failure-reports",
            3,
            count_failure_reports,
            "Always 0: threads of a process fail together.",
        )
    },
    NodeCommand {
        flags: ADMIN,
        syntax: "node-id",
        tips: &[Tip::RandomOutput],
        ..sub("replicas", 3, replicas, "Returns the replicas of a node.")
    },
    NodeCommand {
        flags: ADMIN,
        syntax: "node-id",
        tips: &[Tip::RandomOutput],
        ..sub("slaves", 3, replicas, "Returns the replicas of a node.")
    },
    NodeCommand {
        flags: ALWAYS,
        ..sub(
            "help",
            2,
            |_, session, _, reply| help(session, reply, CLUSTER_HELP),
            "Lists the subcommands.",
        )
    },
    refused("addslots", -3, CHANGES).syntax("#slot+"),
    refused("addslotsrange", -4, CHANGES).syntax("(#start-slot #end-slot)+"),
    refused("bumpepoch", 2, CHANGES).tips(&[Tip::RandomOutput]),
    refused("delslots", -3, CHANGES).syntax("#slot+"),
    refused("delslotsrange", -4, CHANGES).syntax("(#start-slot #end-slot)+"),
    refused("failover", -2, CHANGES).syntax("[FORCE | TAKEOVER]"),
    refused("flushslots", 2, CHANGES),
    refused("forget", 3, CHANGES).syntax("node-id"),
    refused("meet", -4, CHANGES).syntax("ip #port [#cluster-bus-port]"),
    refused("replicate", 3, CHANGES).syntax("node-id"),
    refused("reset", -2, ADMIN.with(Flags::NOSCRIPT)).syntax("[HARD | SOFT]"),
    refused("saveconfig", 2, CHANGES),
    refused("set-config-epoch", 3, CHANGES).syntax("#config-epoch"),
    refused("setslot", -4, CHANGES)
        .syntax("#slot (IMPORTING=node-id | MIGRATING=node-id | NODE=node-id | STABLE)"),
];

const DISABLED: ErrorReply = ErrorReply::text("ERR This instance has cluster support disabled");

fn fixed_by_design(
    shard: &mut Shard,
    _: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    shard.require_cluster()?;
    let name = text(args.at(1)).to_ascii_uppercase();
    let advice = if name == "FAILOVER" && shard.env.elects() {
        ". Send FAILOVER to the primary"
    } else {
        ""
    };
    let error = format!(
        "ERR CLUSTER {name} is not supported: the shards of this process are its cluster, and their slots are fixed{advice}"
    );
    Err(ErrorReply::Other(error.into()))
}

fn set_read_only(shard: &Shard, session: &mut Session, reply: &mut BytesMut, to: bool) -> Answered {
    if shard.shared.group.is_none() {
        shard.require_cluster()?;
    }
    session.client.readonly = to;
    ok(session, reply)
}

fn asking(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    shard.require_cluster()?;
    ok(session, reply)
}

impl Shard {
    fn require_cluster(&self) -> Result<(), ErrorReply> {
        if self.env.settings().cluster.enabled {
            Ok(())
        } else {
            Err(DISABLED)
        }
    }

    /// Whether the session's port represents a cluster node that does not own the slot. Such a node must report no keys
    /// there, or cluster tools treat it as the owner.
    fn is_foreign_slot(&self, session: &Session, slot: u16) -> bool {
        self.is_node_local(session)
            && session.peer.door != ConnectionKind::Shard(self.env.map().owner(slot))
    }

    /// The server mode that `HELLO` and `INFO` report.
    pub(super) fn mode(&self, is_sentinel: bool) -> &'static str {
        if is_sentinel {
            "sentinel"
        } else if self.env.settings().cluster.enabled {
            "cluster"
        } else {
            "standalone"
        }
    }
}

fn links(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    shard.require_cluster()?;
    Encoder::new(reply, session.client.version).array(0);
    Ok(Outcome::Replied)
}

fn key_slot(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.require_cluster()?;
    Encoder::new(reply, session.client.version).integer(i64::from(slot_of(args.at(2))));
    Ok(Outcome::Replied)
}

fn slot_argument(arg: &[u8]) -> Result<u16, ErrorReply> {
    let slot = u16::try_from(
        integer(arg).map_err(|_| ErrorReply::text("ERR Invalid or out of range slot"))?,
    );
    slot.ok()
        .filter(|slot| *slot < SLOTS)
        .ok_or(ErrorReply::text("ERR Invalid slot"))
}

fn count_keys_in_slot(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.require_cluster()?;
    let slot = slot_argument(args.at(2))?;
    if shard.is_foreign_slot(session, slot) {
        Encoder::new(reply, session.client.version).integer(0);
        return Ok(Outcome::Replied);
    }
    let finish = Finish::new(|_, _, answers, reply| reply.length(Answer::total(&answers)));
    Ok(Outcome::Ask(Query::CountKeys(slot), finish))
}

fn get_keys_in_slot(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.require_cluster()?;
    let slot = slot_argument(args.at(2))?;
    let limit = usize::try_from(integer(args.at(3))?)
        .map_err(|_| ErrorReply::text("ERR Invalid number of keys"))?;
    if shard.is_foreign_slot(session, slot) {
        Encoder::new(reply, session.client.version).array(0);
        return Ok(Outcome::Replied);
    }
    let finish = Finish::new(|_, _, answers, reply| {
        // Concatenating all shards' answers cannot exceed `limit`, since only the slot's owner has
        // keys in it.
        let keys: Vec<Vec<u8>> = answers.into_iter().flat_map(Answer::keys).collect();
        reply.array(keys.len());
        keys.iter().for_each(|key| reply.bulk(key));
    });
    Ok(Outcome::Ask(Query::Keys(slot, limit), finish))
}

fn count_failure_reports(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.require_cluster()?;
    Encoder::new(reply, session.client.version).integer(0);
    Ok(Outcome::Replied)
}

const CLUSTER_HELP: &[&str] = &[
    "CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "COUNT-FAILURE-REPORTS <node-id>",
    "    Always 0: shards do not report on each other.",
    "COUNTKEYSINSLOT <slot>",
    "    Counts a slot's keys.",
    "GETKEYSINSLOT <slot> <count>",
    "    Lists up to <count> of a slot's keys.",
    "INFO",
    "    Shows the cluster's state and size.",
    "KEYSLOT <key>",
    "    Computes a key's slot.",
    "LINKS",
    "    Always empty: there is no cluster bus.",
    "MYID",
    "    Shows the id under which this port appears.",
    "MYSHARDID",
    "    Shows the id of this port's range of slots.",
    "NODES",
    "    Lists the nodes as text, one per line.",
    "REPLICAS <node-id>",
    "    Lists the nodes that follow the given one.",
    "SHARDS",
    "    Lists each shard's slots and nodes.",
    "SLOTS",
    "    Lists each range of slots with the addresses that serve it.",
    "HELP",
    "    Lists the subcommands.",
];
