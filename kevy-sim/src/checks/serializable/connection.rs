//! A round by connection: what each sent and received, and what follows from its requests alone.

use crate::history::{Operation, Outcome};
use crate::reply::{Reply, Request};
use crate::workloads::serializable::time_of;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const QUEUED: Reply = Reply::Simple(Bytes::from_static(b"QUEUED"));

#[derive(Default)]
pub(super) struct Connection<'a> {
    pub(super) client: u32,
    pub(super) is_resp3: bool,
    pub(super) commands: Vec<Command<'a>>,
    /// Replies and messages, in the order of their arrival.
    pub(super) frames: Vec<&'a Outcome>,
    /// It left with requests unanswered: any prefix of those may have run.
    pub(super) has_vanished: bool,
}

pub(super) struct Command<'a> {
    pub(super) operation: &'a Operation,
    pub(super) kind: Kind<'a>,
    /// The keys that the connection watches until this command runs.
    pub(super) watched: Vec<&'a [u8]>,
    /// The time at which it has run, if its reply shows that.
    pub(super) unix_millis: Option<i64>,
}

pub(super) enum Kind<'a> {
    /// `MULTI` or a queued command, with its reply.
    Queue(Reply),
    Watch,
    /// `UNWATCH` or `DISCARD`.
    Unwatch,
    /// With all requests from `MULTI` to `EXEC`.
    Exec(Vec<Request>),
    BlockingPop {
        keys: &'a [Vec<u8>],
        timeout: Option<Duration>,
    },
    /// Only evidence that clients are blocked by now, which nothing else shows.
    Info,
    /// Changes nothing, in whatever state it runs.
    Read,
    Other,
}

pub(super) fn split(round: &[Operation]) -> Vec<Connection<'_>> {
    let mut sessions = BTreeMap::<u32, Vec<&Operation>>::new();
    for operation in round {
        sessions
            .entry(operation.session)
            .or_default()
            .push(operation);
    }
    sessions.into_values().map(Connection::new).collect()
}

impl<'a> Connection<'a> {
    fn new(operations: Vec<&'a Operation>) -> Self {
        let mut connection = Self::default();
        let (mut watching, mut queue) = (Vec::new(), Vec::new());
        for operation in operations {
            connection.client = operation.client;
            // It comes first, and its reply has an id that depends on the shard.
            if operation.name() == "HELLO" {
                connection.is_resp3 = operation.text(1) == "3";
                continue;
            }
            connection.frames.extend(&operation.outcome);
            connection.has_vanished |= operation.outcome.is_none();
            if operation.is_message() {
                continue;
            }
            let (kind, watched) = (Kind::of(operation, &mut queue), watching.clone());
            if matches!(kind, Kind::Watch) {
                watching.extend(operation.request[1..].iter().map(Vec::as_slice));
            } else if matches!(kind, Kind::Unwatch | Kind::Exec(_)) {
                watching.clear();
            }
            connection.commands.push(Command {
                operation,
                kind,
                watched,
                unix_millis: time_of(operation),
            });
        }
        connection.frames.sort_by_key(|frame| frame.returned);
        connection
    }

    /// The reply to an aborted `EXEC` and to a pop that timed out.
    pub(super) fn null(&self) -> Reply {
        if self.is_resp3 {
            Reply::Null
        } else {
            Reply::NullArray
        }
    }
}

impl<'a> Kind<'a> {
    /// `queue` holds the open transaction, from its `MULTI` on.
    fn of(operation: &'a Operation, queue: &mut Vec<Request>) -> Self {
        let request = &operation.request;
        let last = request.len() - 1;
        let pop = |keys| {
            let seconds = operation.text(last).parse().ok().filter(|s| *s > 0.0);
            let timeout = seconds.map(Duration::from_secs_f64);
            Self::BlockingPop { keys, timeout }
        };
        if !queue.is_empty() || operation.name() == "MULTI" {
            queue.push(request.clone());
        }
        match operation.name() {
            "MULTI" => Self::Queue(Reply::OK),
            "EXEC" => Self::Exec(std::mem::take(queue)),
            "DISCARD" => {
                queue.clear();
                Self::Unwatch
            }
            _ if !queue.is_empty() => Self::Queue(QUEUED),
            "WATCH" => Self::Watch,
            "UNWATCH" => Self::Unwatch,
            "BLPOP" | "BRPOP" => pop(&request[1..last]),
            "BLMOVE" => pop(&request[1..2]),
            "INFO" => Self::Info,
            "GET" | "MGET" | "EXISTS" | "DBSIZE" | "LRANGE" | "SORT_RO" | "SINTERCARD" | "PING" => {
                Self::Read
            }
            _ => Self::Other,
        }
    }
}
