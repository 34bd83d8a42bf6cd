//! Commands about other nodes: roles, and waiting for replicas.

pub(super) mod roles;

use super::{ALWAYS, Answered, NodeCommand, Outcome, ROW, integer, is};
use crate::clients::{Session, State};
use crate::exec::ControlMessage;
use crate::exec::control::query::{Answer, Finish, Query, Reach};
use crate::replication::{
    ReplicaQuestion, ReplicationReport, ReportedRole, Side, Token, address_of,
};
use crate::shard::Shard;
use bytes::BytesMut;

use kevy_proto::command::{Flags, Kind, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::time::Instant;
use kevy_replicate::ReplicaStatus;
use kevy_replicate::psync::ReplicaReport;
use roles::{fail_over, replica_of};
use std::time::Duration;

/// The default timeout of `REPL.WAIT`.
const DEFAULT_WAIT: Duration = Duration::from_secs(1);

const REPLICATION: NodeCommand = NodeCommand {
    group: "server",
    complexity: "O(1)",
    ..ROW
};

/// The command table entries for the replication commands.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "role",
        arity: 1,
        flags: ALWAYS.with(Flags::NOSCRIPT).with(Flags::FAST),
        since: "2.8.12",
        summary: "Tells whether this is a primary or a replica, and of whom.",
        run: role,
        ..REPLICATION
    }.of(Kind::Status).with(Flags::SENTINEL),
    NodeCommand {
        name: "replicaof",
        arity: -3,
        flags: CHANGES,
        since: "5.0.0",
        summary: "Makes this node a replica of another, or a primary.",
        syntax: "(host #port | NO ONE [FORCE])",
        run: replica_of,
        ..REPLICATION
    }.of(Kind::ReplicaOf),
    NodeCommand {
        name: "slaveof",
        arity: 3,
        flags: CHANGES,
        summary: "Makes this node a replica of another, or a primary.",
        syntax: "(host #port | NO ONE)",
        run: replica_of,
        ..REPLICATION
    }.of(Kind::ReplicaOf),
    NodeCommand {
        name: "failover",
        arity: -1,
        flags: CHANGES,
        since: "6.2.0",
        summary: "Hands the right to write over to a replica that has everything, and follows it.",
        syntax: "[TO=(host #port)] [ABORT] [TIMEOUT=#milliseconds]",
        run: fail_over,
        ..REPLICATION
    }.of(Kind::StepDown),
    NodeCommand {
        name: "wait",
        arity: 3,
        flags: Flags::NONE,
        group: "generic",
        since: "3.0.0",
        summary: "Blocks until everything so far was applied by so many replicas, or for that many milliseconds.",
        syntax: "#numreplicas #timeout",
        tips: &[Tip::AllShards, Tip::Min],
        run: wait,
        ..REPLICATION
    }.of(Kind::Wait),
    NodeCommand {
        name: "waitaof",
        arity: 4,
        flags: Flags::NONE,
        group: "generic",
        since: "7.2.0",
        summary: "Blocks until everything so far is durable here and on so many replicas, or for that many milliseconds.",
        syntax: "#numlocal #numreplicas #timeout",
        tips: &[Tip::AllShards, Tip::Min],
        run: wait_for_log,
        ..REPLICATION
    }.of(Kind::Wait),
    NodeCommand {
        name: "repl.token",
        arity: 1,
        flags: Flags::NOSCRIPT.with(Flags::FAST),
        summary: "Returns where this node is: a token for REPL.WAIT.",
        run: token,
        ..REPLICATION
    }.of(Kind::Position),
    NodeCommand {
        name: "repl.wait",
        arity: -2,
        flags: Flags::NOSCRIPT,
        summary: "Blocks until this node has applied what a token tells.",
        syntax: "token [TIMEOUT=#milliseconds]",
        run: wait_for_token,
        ..REPLICATION
    }.of(Kind::Position),
];

const CHANGES: Flags = Flags::ADMIN
    .with(Flags::NOSCRIPT)
    .with(Flags::STALE)
    .with(Flags::NO_ASYNC_LOADING);

/// Extracts shard 0's replication report, which covers the whole node.
pub(super) fn report(answers: Vec<Answer>) -> ReplicationReport {
    answers
        .into_iter()
        .find_map(Answer::replication_report)
        .unwrap_or_default()
}

/// The connected replicas, in the order of their names.
pub(super) fn connected_replicas(
    report: &ReplicationReport,
) -> impl Iterator<Item = &ReplicaStatus> {
    let replicas = report.replicas.iter();
    replicas.filter(|replica| !replica.peer.is_empty())
}

/// `CLIENT KILL TYPE replica | master`.
pub(super) fn cut_links(side: Side) -> Outcome {
    let finish = Finish::new(move |shard, _, answers, reply| {
        let report = report(answers);
        let is_linked = matches!(&report.standing, ReportedRole::Replica { link, .. } if link.state == "connected" || link.syncing);
        let count = match side {
            Side::Replicas => connected_replicas(&report).count() + shard.redis_replicas().len(),
            Side::Primary => is_linked.into(),
        };
        if count > 0 {
            // The reply need not wait until the links are closed. Messages between shards are ordered, so
            // every shard closes them before it answers this client's next command.
            shard.broadcast_control(ControlMessage::CutLinks(side));
        }
        reply.length(count);
    });
    Outcome::Ask(
        Query::Summary { in_detail: false },
        finish.reaching(Reach::First),
    )
}

/// `ROLE`.
fn role(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    if session.is_sentinel {
        let mut reply = Encoder::new(reply, session.client.version);
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(1);
        reply.bulk(shard.service_name().as_bytes());
        return Ok(Outcome::Replied);
    }
    let is_readonly = session.client.readonly;
    // Only shard 0 knows the state of a stream, but every shard knows whether there is one.
    if !(shard.role().streams() || shard.env.starts_as_replica()) {
        let mut reply = Encoder::new(reply, session.client.version);
        reply_role(shard, ReplicationReport::default(), is_readonly, &mut reply);
        return Ok(Outcome::Replied);
    }
    let finish = Finish::new(move |shard, _, answers, reply| {
        reply_role(shard, report(answers), is_readonly, reply);
    });
    Ok(Outcome::Ask(
        Query::Summary { in_detail: false },
        finish.reaching(Reach::First),
    ))
}

fn reply_role(
    shard: &Shard,
    mut report: ReplicationReport,
    is_readonly: bool,
    reply: &mut Encoder<'_>,
) {
    if !is_readonly && shard.lacks_all_leases() {
        report.hide_primary(&shard.env);
    }
    let offset = shard.offset_for_redis().unwrap_or(report.offset);
    match &report.standing {
        role @ ReportedRole::Replica { link, .. } => {
            let (host, port) = role.primary().unwrap_or_default();
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(host.as_bytes());
            reply.integer(i64::from(port));
            reply.bulk(link.state.as_bytes());
            reply.integer(link.offset.cast_signed());
        }
        ReportedRole::Alone | ReportedRole::Primary => {
            let of_kevy =
                connected_replicas(&report).map(|replica| (address_of(replica), replica.offset));
            let of_redis = shard.redis_replicas().into_iter().map(|replica| {
                (
                    replica.address.clone(),
                    shard.offset_of_redis(&replica, offset),
                )
            });
            let replicas: Vec<_> = of_kevy.chain(of_redis).collect();
            reply.array(3);
            reply.bulk(b"master");
            reply.integer(offset.cast_signed());
            reply.array(replicas.len());
            for ((host, port), offset) in replicas {
                reply.array(3);
                reply.bulk(host.as_bytes());
                reply.bulk(port.to_string().as_bytes());
                reply.bulk(offset.to_string().as_bytes());
            }
        }
    }
}

// ---- waiting ---------------------------------------------------------------------------------------------------------

/// Parses a timeout in milliseconds. 0 means no timeout.
pub(super) fn timeout_of(arg: &[u8]) -> Result<Option<Duration>, ErrorReply> {
    let timeout_ms = integer(arg)
        .map_err(|_| ErrorReply::text("ERR timeout is not an integer or out of range"))?;
    let timeout_ms =
        u64::try_from(timeout_ms).map_err(|_| ErrorReply::text("ERR timeout is negative"))?;
    Ok((timeout_ms > 0).then(|| Duration::from_millis(timeout_ms)))
}

/// The deadline of a wait that begins now.
fn until(shard: &Shard, timeout: Option<Duration>) -> Option<Instant> {
    timeout.map(|timeout| shard.env.clock() + timeout)
}

/// `WAIT numreplicas timeout`.
fn wait(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let replicas = integer(args.at(1))?;
    let timeout = timeout_of(args.at(2))?;
    if shard.is_replica() {
        return Err(ErrorReply::text(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is \
             configured to be writable (which is not the default) writes to replicas are just local and are not propagated.",
        ));
    }
    // `State::Blocked` means that this `WAIT` runs within `EXEC`. It cannot block there, so it
    // replies with the current number of replicas.

    if session.state == State::Blocked {
        let count = shard.good_replicas() + current_followers(shard, session);
        Encoder::new(reply, session.client.version).length(count);
        return Ok(Outcome::Replied);
    }
    let Ok(replicas @ 1..) = usize::try_from(replicas) else {
        return Ok(count_at_least(0, None));
    };
    let until = until(shard, timeout);
    Ok(count_at_least(replicas, until))
}

/// Counts the followers that are fully caught up on all scopes that the session has written.
fn current_followers(shard: &Shard, session: &Session) -> usize {
    let (feeds, scopes) = (shard.stores.feeds(), session.all_written_scopes());
    feeds.map_or(0, |feeds| {
        feeds.followers_with(&feeds.ends(|scope| scopes.contains(scope)), false)
    })
}

fn count_at_least(replicas: usize, until: Option<Instant>) -> Outcome {
    let question = Box::new(ReplicaQuestion::Applied(replicas));
    let finish = Finish::new(|_, _, answers, reply| {
        reply.length(answers.into_iter().flat_map(Answer::counts).sum());
    });
    Outcome::Ask(Query::AwaitReplicas(question, until), finish)
}

/// `WAITAOF numlocal numreplicas timeout`.
fn wait_for_log(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let here = match integer(args.at(1))? {
        0 => false,
        1 => true,
        _ => {
            return Err(ErrorReply::text(
                "ERR value is out of range, value must between 0 and 1",
            ));
        }
    };
    let replicas = usize::try_from(integer(args.at(2))?)
        .map_err(|_| ErrorReply::text("ERR value is out of range, must be positive"))?;
    let timeout = timeout_of(args.at(3))?;
    if shard.is_replica() {
        return Err(ErrorReply::text(
            "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local \
             and are not propagated.",
        ));
    }
    if here && !shard.durability.has_log() {
        return Err(ErrorReply::text(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        ));
    }
    if session.state == State::Blocked {
        let mut reply = Encoder::new(reply, session.client.version);
        reply.array(2);
        reply.integer(0);
        reply.integer(0);
        return Ok(Outcome::Replied);
    }

    let question = Box::new(ReplicaQuestion::Durable { here, replicas });
    let finish = Finish::new(|_, _, answers, reply| {
        let counts: Vec<usize> = answers.into_iter().flat_map(Answer::counts).collect();
        let count = |at: usize| counts.get(at).copied().unwrap_or(0);
        reply.array(2);
        reply.length(count(0));
        reply.length(count(1));
    });
    Ok(Outcome::Ask(
        Query::AwaitReplicas(question, until(shard, timeout)),
        finish,
    ))
}

/// `REPL.TOKEN`.
fn token(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    let finish = Finish::new(|_, _, answers, reply| {
        let report = report(answers);
        match report.branch {
            Some(branch) => {
                let offsets = vec![report.offset];
                reply.bulk(Token { branch, offsets }.to_string().as_bytes());
            }
            None => reply.error(&ErrorReply::text(
                "ERR this node does not replicate ([replication] role = \"standalone\")",
            )),
        }
    });
    Ok(Outcome::Ask(
        Query::Summary { in_detail: false },
        finish.reaching(Reach::First),
    ))
}

/// `REPL.WAIT token [TIMEOUT milliseconds]`.
fn wait_for_token(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    let token = Token::parse(args.at(1)).filter(|token| token.offsets.len() == 1);
    let Some(token) = token else {
        return Err(ErrorReply::text(
            "ERR invalid token: use one from REPL.TOKEN on this node's primary",
        ));
    };
    let timeout = match (args.get(2), args.get(3)) {
        (None, _) => Some(DEFAULT_WAIT),
        (Some(word), Some(timeout)) if is(word, "timeout") && args.len() == 4 => {
            timeout_of(timeout)?
        }
        _ => return Err(ErrorReply::Syntax),
    };
    if session.state == State::Blocked {
        return Err(ErrorReply::text(
            "ERR REPL.WAIT is not allowed in transactions",
        ));
    }
    let finish = Finish::new(|_, _, answers, reply| {
        // If this node did not catch up to the token, shard 0 answers with an error that names the primary.
        match answers.into_iter().find_map(Answer::failure) {
            Some(error) => reply.error(&error),
            None => reply.ok(),
        }
    });
    let until = until(shard, timeout);
    Ok(Outcome::Ask(
        Query::AwaitReplicas(Box::new(ReplicaQuestion::Reached(token)), until),
        finish,
    ))
}

impl Shard {
    /// The error for replication commands while the log is off.
    pub(crate) fn refusal_without_log(&self) -> Option<&'static str> {
        let is_off = !(self.durability.has_log() || self.durability.is_starting())
            || self.durability.saves_dumps();
        is_off.then_some("ERR replication needs the log, and this server has neither that nor save points: CONFIG SET appendonly yes")
    }

    /// The Redis and Valkey servers that follow this one.
    pub(crate) fn redis_replicas(&self) -> Vec<ReplicaReport> {
        self.stores.redis_feed().replicas(self.env.now().monotonic)
    }

    /// Whether there may be replicas for a shutdown to wait for. Once true, it stays true.
    pub(crate) fn may_have_replicas(&self) -> bool {
        self.role().streams() || self.stores.redis_feed().generation() > 0
    }

    /// The end offset of the stream for Redis replicas, if that is this server's only replication stream.
    pub(super) fn offset_for_redis(&self) -> Option<u64> {
        let open = self.stores.redis_feed().lock_current();
        open.filter(|_| !self.role().streams())
            .map(|open| open.feed.kept().end)
    }

    /// The offset that `INFO` shows for a Redis replica. Monitoring computes the lag from it and `own`, this server's offset. If `own`
    /// counts log entries instead of bytes, the result is `own` minus the lag in bytes.
    pub(super) fn offset_of_redis(&self, replica: &ReplicaReport, own: u64) -> u64 {
        if self.role().streams() {
            own.saturating_sub(replica.lag_bytes)
        } else {
            replica.offset
        }
    }

    /// The `MISDIRECTED` error, which names the writer.
    pub(crate) fn misdirected(&self) -> ErrorReply {
        let role = self.replication_report().standing;
        let text = match &role {
            ReportedRole::Replica { .. } => match role.primary() {
                Some((host, port)) => format!("MISDIRECTED writer is {host}:{port}"),
                None => "MISDIRECTED no writer is elected".into(),
            },
            ReportedRole::Alone | ReportedRole::Primary => {
                format!(
                    "MISDIRECTED writer is {}:{}",
                    self.announced_host(),
                    self.env.settings().server.port
                )
            }
        };
        ErrorReply::Other(text.into())
    }

    /// The host name that this server announces.
    fn announced_host(&self) -> String {
        let announced = &self.env.settings().cluster.announce_host;
        announced.clone().unwrap_or_else(|| "127.0.0.1".into())
    }
}
