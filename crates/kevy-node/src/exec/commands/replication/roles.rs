//! `REPLICAOF` and `FAILOVER`.

use crate::clients::{Session, State};
use crate::exec::commands::{Answered, Outcome, is};
use crate::exec::control::ControlRequest;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::group::FAILOVER_TIMEOUT;
use crate::replication::RoleRequest;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::number::integer;
use kevy_proto::resp::{Args, ErrorReply};
use std::time::Duration;

/// `REPLICAOF host port`, `REPLICAOF NO ONE [FORCE]`. In a transaction, as Redis Sentinel sends it, the role changes after the commands on keys.
pub(super) fn replica_of(
    shard: &mut Shard,
    _: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    let is_promotion = is(args.at(1), "no") && is(args.at(2), "one");
    let is_forced = is_promotion && args.len() == 4 && is(args.at(3), "force");
    if args.len() > 3 && !is_forced {
        return Err(ErrorReply::Syntax);
    }
    if shard.env.settings().cluster.enabled && !shard.role().streams() {
        return Err(ErrorReply::text(
            "ERR REPLICAOF not allowed in cluster mode.",
        ));
    }
    if is_promotion {
        return Ok(change_role(RoleRequest::Lead { is_forced }));
    }
    let (host, port) = host_and_port(args.at(1), args.at(2))?;
    Ok(change_role(RoleRequest::Follow { host, port }))
}

/// `FAILOVER [[TO] host port] [TIMEOUT milliseconds]`, `FAILOVER ABORT`.
pub(super) fn fail_over(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    refuse_in_transaction(session)?;
    if args.len() == 2 && is(args.at(1), "abort") {
        return Ok(change_role(RoleRequest::Abort));
    }
    let words: Vec<&[u8]> = args.skip(1).iter().collect();
    let (mut rest, mut target, mut timeout) = (&words[..], None, None);
    while !rest.is_empty() {
        rest = match rest {
            [word, millis, rest @ ..] if is(word, "timeout") && timeout.is_none() => {
                let millis = u64::try_from(integer(millis)?).ok().filter(|ms| *ms > 0);
                let refusal = ErrorReply::text("ERR FAILOVER timeout must be greater than 0");
                timeout = Some(Duration::from_millis(millis.ok_or(refusal)?));
                rest
            }
            [word, rest @ ..] if is(word, "to") && rest.len() >= 2 && target.is_none() => {
                target = Some(host_and_port(rest[0], rest[1])?);
                &rest[2..]
            }
            [host, port, after @ ..] if rest.len() == words.len() && !is(host, "to") => {
                target = Some(host_and_port(host, port)?);
                after
            }
            _ => return Err(ErrorReply::Syntax),
        };
    }
    let timeout = timeout.unwrap_or(FAILOVER_TIMEOUT);
    let Some((host, port)) = target else {
        shard.request_control(session, ControlRequest::FailOver(timeout), b"+OK\r\n");
        return Ok(Outcome::Later);
    };
    Ok(change_role(RoleRequest::FailOver {
        host,
        port,
        timeout,
    }))
}

/// Refuses a change of role within `EXEC`, because the change waits for transactions to end.
pub(in crate::exec::commands) fn refuse_in_transaction(
    session: &Session,
) -> Result<(), ErrorReply> {
    if session.state == State::Blocked {
        return Err(ErrorReply::text(
            "ERR the role cannot be changed inside MULTI",
        ));
    }
    Ok(())
}

fn host_and_port(host: &[u8], port: &[u8]) -> Result<(String, u16), ErrorReply> {
    const INVALID: ErrorReply = ErrorReply::text("ERR Invalid master port");
    let port = integer(port)?;
    let port = u16::try_from(port).ok().filter(|port| *port > 0);
    let host = String::from_utf8_lossy(host).into_owned();
    let is_name = (1..=253).contains(&host.len()) && !host.contains(char::is_whitespace);
    match port {
        Some(port) if is_name => Ok((host, port)),
        Some(_) | None => Err(INVALID),
    }
}

fn change_role(role_request: RoleRequest) -> Outcome {
    let finish =
        Finish::new(
            |_, _, answers, reply| match answers.into_iter().find_map(Answer::failure) {
                Some(error) => reply.error(&error),
                None => reply.ok(),
            },
        );
    Outcome::Ask(Query::ChangeRole(role_request), finish)
}
