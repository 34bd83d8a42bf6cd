//! `SENTINEL ...`: each member answers Sentinel's client protocol from its own view of the group.

use super::replication::roles::refuse_in_transaction;
use super::{ALWAYS, Answered, HELP, NodeCommand, Outcome, ROW, Run, help};
use crate::clients::Session;
use crate::exec::control::ControlRequest;
use crate::group::{FAILOVER_TIMEOUT, Group, GroupView, MemberView, NO_REPLICA};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::Flags;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use std::sync::Arc;

type Fields = Vec<(&'static str, String)>;

const SENTINEL: NodeCommand = NodeCommand {
    flags: ALWAYS.with(Flags::NOSCRIPT).with(Flags::ALLOW_BUSY),
    group: "sentinel",
    since: "2.8.4",
    ..ROW
};

const fn sub(name: &'static str, arity: i32, run: Run, summary: &'static str) -> NodeCommand {
    NodeCommand {
        name,
        arity,
        run,
        summary,
        ..SENTINEL
    }
}

/// The command table entry for `SENTINEL`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "sentinel",
    flags: Flags::NONE,
    summary: "A container for commands with which clients find the elected primary.",
    subcommands: &[
        sub(
            "get-master-addr-by-name",
            3,
            master_address,
            "Returns the primary's address.",
        )
        .syntax("master-name"),
        sub("master", 3, master, "Returns the state of the primary.").syntax("master-name"),
        sub(
            "masters",
            2,
            masters,
            "Returns a list with the state of the primary.",
        ),
        sub(
            "replicas",
            3,
            replicas,
            "Returns the members that follow the primary.",
        )
        .syntax("master-name"),
        sub(
            "slaves",
            3,
            replicas,
            "Returns the members that follow the primary.",
        )
        .syntax("master-name"),
        sub("sentinels", 3, sentinels, "Returns the other members.").syntax("master-name"),
        sub("myid", 2, my_id, "Returns the id of this member."),
        sub(
            "ckquorum",
            3,
            check_quorum,
            "Checks that a majority of the members is up.",
        )
        .syntax("master-name"),
        NodeCommand {
            flags: super::ADMIN,
            syntax: "master-name",
            ..sub(
                "failover",
                3,
                fail_over,
                "Makes the primary hand over to a follower.",
            )
        },
        NodeCommand {
            group: "sentinel",
            run: |_, session, _, reply| help(session, reply, SENTINEL_HELP),
            ..HELP
        },
    ],
    ..SENTINEL
}
.with(Flags::SENTINEL)];

const NO_GROUP: ErrorReply = ErrorReply::text(
    "ERR SENTINEL needs [cluster] peers: this server is not a member of a group that elects its primary",
);
const NO_SUCH_MASTER: ErrorReply = ErrorReply::text("ERR No such master with that name");

impl Shard {
    fn group_view(&self) -> Result<Arc<GroupView>, ErrorReply> {
        self.shared.group.as_ref().map(Group::view).ok_or(NO_GROUP)
    }

    pub(super) fn service_name(&self) -> &str {
        &self.env.settings().cluster.service_name
    }

    /// Returns the view of the group, or an error if the `master-name` argument is not its service name.
    fn named_group(&self, args: Args<'_>) -> Result<Arc<GroupView>, ErrorReply> {
        let view = self.group_view()?;
        let is_named = args.at(2) == self.service_name().as_bytes();
        is_named.then_some(view).ok_or(NO_SUCH_MASTER)
    }

    fn down_after_millis(&self) -> String {
        let config = self.env.config();
        let of_scopes = || {
            config
                .scopes
                .as_ref()
                .map(|scopes| scopes.timing.down_after)
        };
        let down_after = config.election.map(|election| election.timing.down_after);
        let down_after = down_after.or_else(of_scopes).unwrap_or_default();
        down_after.as_millis().to_string()
    }

    /// The fields that masters, replicas and Sentinels all have.
    fn instance_fields(&self, name: String, of: &MemberView, port: u16, flags: String) -> Fields {
        vec![
            ("name", name),
            ("ip", of.host.clone()),
            ("port", port.to_string()),
            ("runid", of.run_id()),
            ("flags", flags),
            ("down-after-milliseconds", self.down_after_millis()),
        ]
    }

    fn master_fields(&self, view: &GroupView) -> Fields {
        let (name, master) = (self.service_name().into(), view.master());
        let is_requested = view.awaits_successor(self.env.now().monotonic);
        let is_down = view.primary().is_none() && !is_requested;
        let flags = joined([
            ("s_down", is_down),
            ("o_down", is_down && view.has_quorum()),
            ("master", true),
            ("disconnected", !master.is_connected),
            ("failover_in_progress", view.is_failing_over()),
            ("force_failover", is_requested),
        ]);
        let mut fields = self.instance_fields(name, master, master.port, flags);
        fields.extend([
            ("role-reported", "master".into()),
            ("config-epoch", view.epoch().to_string()),
            ("num-slaves", view.replicas().count().to_string()),
            ("num-other-sentinels", others(view).count().to_string()),
            ("quorum", view.quorum().to_string()),
            ("failover-timeout", FAILOVER_TIMEOUT.as_millis().to_string()),
        ]);
        fields
    }

    /// The fields of the section `Sentinel` of `INFO`.
    pub(super) fn sentinel_info(&self) -> Fields {
        let Ok(view) = self.group_view() else {
            return Vec::new();
        };
        let line = format!(
            "name={},status={},address={},slaves={},sentinels={}",
            self.service_name(),
            match view.primary() {
                Some(_) => "ok",
                None if view.has_quorum() => "odown",
                None => "sdown",
            },
            view.master().address(),
            view.replicas().count(),
            others(&view).count() + 1
        );
        vec![("sentinel_masters", "1".into()), ("master0", line)]
    }
}

/// The other members that answer clients.
fn others(view: &GroupView) -> impl Iterator<Item = &MemberView> {
    let members = view.members().iter();
    members.filter(|member| member.id != view.own().id && !member.is_embedded && !member.is_removed)
}

fn flags(role: &str, member: &MemberView) -> String {
    let is_down = !member.is_up || (role == "slave" && !member.is_ready);
    joined([
        ("s_down", is_down),
        (role, true),
        ("disconnected", !member.is_connected),
    ])
}

/// The flags that are set, which are given in Sentinel's order.
fn joined<const N: usize>(flags: [(&str, bool); N]) -> String {
    let set = flags.iter().filter(|(_, is_set)| *is_set);
    set.map(|(flag, _)| *flag).collect::<Vec<_>>().join(",")
}

fn write_fields(reply: &mut Encoder<'_>, fields: &Fields) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn write_list(session: &Session, reply: &mut BytesMut, instances: &[Fields]) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(instances.len());
    for fields in instances {
        write_fields(&mut reply, fields);
    }
    Ok(Outcome::Replied)
}

/// `SENTINEL GET-MASTER-ADDR-BY-NAME`. During an election it returns the last primary, because some clients treat null as an unknown
/// name. A primary that has lost its right to write replies null instead of its own address, so that the client asks another member.
/// During a hand-over, the request has already waited for the new primary.
fn master_address(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let (view, mut reply) = (
        shard.group_view()?,
        Encoder::new(reply, session.client.version),
    );
    let now = shard.env.now().monotonic;
    let is_handing_over = shard.clients.has_failover_pause()
        || shard
            .scopes
            .as_ref()
            .is_some_and(|scoping| scoping.has_waits(now));
    let last = (view.last_primary())
        .filter(|primary| is_handing_over || !std::ptr::eq(*primary, view.own()));
    let named = view.primary().or(last);
    match named.filter(|_| shard.named_group(args).is_ok()) {
        Some(primary) => {
            reply.array(2);
            reply.bulk(primary.host.as_bytes());
            reply.bulk_integer(primary.port.into());
        }
        None => reply.null_array(),
    }
    Ok(Outcome::Replied)
}

fn master(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let fields = shard.master_fields(&*shard.named_group(args)?);
    write_fields(&mut Encoder::new(reply, session.client.version), &fields);
    Ok(Outcome::Replied)
}

fn masters(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    write_list(
        session,
        reply,
        &[shard.master_fields(&*shard.group_view()?)],
    )
}

fn replicas(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let view = shard.named_group(args)?;
    let describe = |member: &MemberView| {
        let mut fields = shard.instance_fields(
            member.address(),
            member,
            member.port,
            flags("slave", member),
        );
        let is_linked =
            member.is_ready && view.primary().is_some_and(|primary| primary.is_connected);
        fields.extend([
            ("role-reported", "slave".into()),
            (
                "master-link-status",
                if is_linked { "ok" } else { "err" }.into(),
            ),
            ("master-host", view.master().host.clone()),
            ("master-port", view.master().port.to_string()),
        ]);
        fields
    };
    let all: Vec<_> = view.replicas().map(describe).collect();
    write_list(session, reply, &all)
}

fn sentinels(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let view = shard.named_group(args)?;
    let describe = |member: &MemberView| {
        // A client of the Sentinel port is given Sentinel ports, and any other client main ports.
        let port = member.sentinel_port.filter(|_| session.is_sentinel);
        shard.instance_fields(
            member.run_id(),
            member,
            port.unwrap_or(member.port),
            flags("sentinel", member),
        )
    };
    let all: Vec<_> = others(&view).map(describe).collect();
    write_list(session, reply, &all)
}

fn my_id(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    let id = shard.group_view()?.own().run_id();
    Encoder::new(reply, session.client.version).bulk(id.as_bytes());
    Ok(Outcome::Replied)
}

fn check_quorum(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let view = shard.named_group(args)?;
    let up = view.up();
    if !view.has_quorum() {
        let text = format!(
            "NOQUORUM {up} usable Sentinels. Not enough available Sentinels to reach the majority and authorize a failover"
        );
        return Err(ErrorReply::Other(text.into()));
    }
    let text =
        format!("OK {up} usable Sentinels. Quorum and failover authorization can be reached");
    Encoder::new(reply, session.client.version).simple(&text);
    Ok(Outcome::Replied)
}

fn fail_over(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    if !shard.named_group(args)?.has_quorum() {
        return Err(NO_REPLICA);
    }
    refuse_in_transaction(session)?;
    shard.request_control(session, ControlRequest::SentinelFailover, b"+OK\r\n");
    Ok(Outcome::Later)
}

const SENTINEL_HELP: &[&str] = &[
    "SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CKQUORUM <master-name>",
    "    Check that enough members are up to elect a primary.",
    "FAILOVER <master-name>",
    "    Make the primary hand over to the most up-to-date follower.",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the host and port of the primary.",
    "MASTER <master-name>",
    "    Show the state of the primary.",
    "MASTERS",
    "    Show a list with the state of the primary.",
    "MYID",
    "    Return the id of this member.",
    "REPLICAS <master-name>",
    "    Show the members that follow the primary.",
    "SENTINELS <master-name>",
    "    Show the other members.",
    "HELP",
    "    Lists the subcommands.",
];
