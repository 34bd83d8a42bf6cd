//! `CHANGES`: parses the request, which shard 0 then serves.

use super::replication::timeout_of;
use super::{Answered, NodeCommand, Outcome, ROW, integer, is};
use crate::changes::Request;
use crate::clients::Session;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_log::history::feed::Selection;
use kevy_proto::changes::Cursor;
use kevy_proto::command::{Flags, Tip};
use kevy_proto::resp::{Args, ErrorReply};
use std::sync::Arc;
use std::time::Duration;

/// The default of `COUNT`.
const USUAL_COUNT: usize = 1000;
/// Each key is compared with every prefix.
const MOST_PREFIXES: usize = 1024;
/// A connection with more unread output gets no further events, so that a stalled reader costs neither memory nor work.
const MOST_UNREAD_BYTES: usize = 4 << 20;
/// A longer `BLOCK` is shortened to this, so that its end can be computed.
const LONGEST_BLOCK: Duration = Duration::from_hours(24 * 365);

pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "changes",
    flags: Flags::NOSCRIPT.with(Flags::NO_MULTI).with(Flags::STALE),
    group: "server",
    complexity: "O(N) for N writes after the cursor",
    summary: "Returns the committed changes after a cursor, and the next cursor.",
    syntax: "cursor [PREFIX=prefix]+ [COUNT=#count] [BLOCK=#milliseconds] [VALUES]",
    tips: &[Tip::RandomOutput],
    run: changes,
    ..ROW
}];

fn changes(shard: &mut Shard, session: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    let cursor = Cursor::parse(args.at(1)).ok_or(ErrorReply::text(
        "ERR invalid cursor: use $ for the changes from now on, 0 for all keys first, or the cursor of the last reply",
    ))?;
    let mut selection = Selection {
        prefixes: Vec::new(),
        count: USUAL_COUNT,
        wants_values: false,
        version: session.client.version,
    };
    let (mut block, mut words) = (None, args.iter().skip(2));
    while let Some(option) = words.next() {
        if is(option, "values") {
            selection.wants_values = true;
            continue;
        }
        let value = words.next().ok_or(ErrorReply::Syntax)?;
        if is(option, "prefix") {
            selection.prefixes.push(value.to_vec());
        } else if is(option, "count") {
            let count = usize::try_from(integer(value)?)
                .ok()
                .filter(|count| *count > 0);
            selection.count = count.ok_or(ErrorReply::text("ERR COUNT must be > 0"))?;
        } else if is(option, "block") {
            block = Some(timeout_of(value)?.unwrap_or_default().min(LONGEST_BLOCK));
        } else {
            return Err(ErrorReply::Syntax);
        }
    }
    if selection.prefixes.len() > MOST_PREFIXES {
        let text = format!("ERR CHANGES takes at most {MOST_PREFIXES} prefixes. Use shorter ones");
        return Err(ErrorReply::Other(text.into()));
    }
    shard.refusal_of_changes().map_or(Ok(()), Err)?;
    if session.replies.len_bytes() > MOST_UNREAD_BYTES {
        return Err(ErrorReply::text(
            "TRYAGAIN this connection has not read its earlier replies",
        ));
    }
    let progress = session
        .changes
        .get_or_insert_with(|| shard.shared.change_lags.add());
    let request = Request {
        cursor,
        selection: Arc::new(selection),
        block,
        progress: Arc::clone(progress),
    };
    let finish = Finish::new(|_, _, answers, reply| match answers.first() {
        Some(Answer::Keys(encoded)) => reply.raw(&encoded[0]),
        Some(Answer::Failed(error)) => reply.error(error),
        Some(_) | None => unreachable!("shard 0 answers with a reply or an error"),
    });
    Ok(Outcome::Ask(Query::Changes(Arc::new(request)), finish))
}

impl Shard {
    /// Why this server offers no change feed.
    pub(crate) fn refusal_of_changes(&self) -> Option<ErrorReply> {
        let text = if self.env.has_scopes() {
            "ERR CHANGES is not available in a group with [cluster] scopes, whose writes have no common order"
        } else if !self.env.settings().persistence.changes {
            "ERR the change feed is off. Turn it on with CONFIG SET changes yes, and in the configuration of all members"
        } else if self.durability.is_starting() {
            return Some(crate::replication::LOADING);
        } else if !self.durability.has_files() {
            "ERR CHANGES reads the log, and this server has none: CONFIG SET appendonly yes"
        } else if self.role().follows_redis() && self.role().is_replica() {
            "ERR CHANGES is not available while this server follows a Redis. It is after REPLICAOF NO ONE"
        } else {
            return None;
        };
        Some(ErrorReply::text(text))
    }
}
