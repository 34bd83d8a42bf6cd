//! The control queries that are sent to every shard, and their answers.

use super::ControlRequest;
use super::summary::Summary;
use crate::base::{Reply, Slot};
use crate::clients::PauseMode;
use crate::clients::filter::ClientFilter;
use crate::durability::SaveKind;
use crate::metrics::Histograms;
use crate::replication::{ReplicaQuestion, ReplicationReport, RoleRequest};
use crate::scopes::ScopeRequest;
use crate::shard::Shard;
use bytes::Bytes;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Encoder, ErrorReply};
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// A query or an instruction for a shard.
#[derive(Clone, Debug)]
pub(crate) enum Query {
    /// Report the shard's counters (`INFO`).
    Summary {
        /// Whether to include the command histograms, and to bring the load of applications up to date.
        in_detail: bool,
    },
    /// List the sessions that match the filter (`CLIENT LIST`).
    Clients(ClientFilter),
    /// Close its sessions that match the filter (`CLIENT KILL`).
    Kill(ClientFilter),
    /// Unblock this session, with an error or as if its time were over (`CLIENT UNBLOCK`).
    Unblock(ConnectionId, bool),
    /// Apply the settings that the shards share (`CONFIG SET`).
    Configure,
    /// Only answer, after the preparations that precede every answer.
    Ping,
    /// Report the shard's command histograms.
    Histograms,
    /// Block the shard's thread for this long (`DEBUG SLEEP`).
    Sleep(Duration),
    /// Carry out a request on shard 0. Unlike the other queries, it does not wait for a store.
    Control(ControlRequest),
    /// Reset the counters (`CONFIG RESETSTAT`).
    ResetStats,
    /// Turn active expiry on or off (`DEBUG SET-ACTIVE-EXPIRE`).
    SetActiveExpire(bool),
    /// How many keys a slot has.
    CountKeys(u16),
    /// At most this many keys of a slot.
    Keys(u16, usize),
    /// Register a connection's `BCAST` prefixes, and report whether its `REDIRECT` target is on this shard (`CLIENT TRACKING`).
    Track {
        /// The tracking connection.
        connection: ConnectionId,
        /// The prefixes to track.
        prefixes: Vec<Bytes>,
        /// The connection that gets the invalidations instead.
        redirect: Option<ConnectionId>,
    },
    /// A shard has one more monitor (`MONITOR`).
    MonitorJoined(ShardId),
    /// Let requests wait (`CLIENT PAUSE`).
    Pause(PauseMode, Instant),
    /// End the pause (`CLIENT UNPAUSE`).
    Unpause,
    /// Take a snapshot. If the flag is set, answer when it has ended, with a count of 1 on failure. Otherwise answer at once.
    Save(SaveKind, bool),
    /// Reload all keys from disk. Answer when that is done, with a count of 1 on failure.
    Reload {
        /// Whether a snapshot is taken first.
        saves: bool,
    },
    /// Change the replication role; shard 0 answers when it is done.
    ChangeRole(RoleRequest),
    /// Run a `SCOPE` or `MOVE-SCOPE` request; shard 0 answers when it is done.
    Scopes(ScopeRequest),
    /// Wait for replicas until the deadline, and answer with the result.
    AwaitReplicas(Box<ReplicaQuestion>, Option<Instant>),
    /// Answer with the encoded reply to `CHANGES`.
    Changes(Arc<crate::changes::Request>),
}

/// A shard's answer.
#[derive(Debug)]
pub(crate) enum Answer {
    /// The shard's counters.
    Summary(Box<Summary>),
    /// The id and the `CLIENT LIST` line of each session.
    Clients(Vec<(u64, String)>),
    /// The number of sessions, keys or other items that the query concerned.
    Count(usize),
    /// One count for each item in the query.
    Counts(Vec<usize>),
    /// Keys, or other names.
    Keys(Vec<Vec<u8>>),
    /// The shard's command histograms.
    Histograms(Box<Histograms>),
    /// The query failed.
    Failed(ErrorReply),
    /// The query succeeded and has no result.
    Done,
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Done => Self::Done,
            Reply::Failed(error) => Self::Failed(error),
            Reply::Count(count) => Self::Count(count),
            Reply::Counts(counts) => Self::Counts(counts),
            Reply::Words(words) => Self::Keys(words),
        }
    }
}

impl Query {
    /// Whether the query concerns the node as a whole, for which shard 0 acts.
    pub(crate) fn is_for_node(&self) -> bool {
        matches!(
            self,
            Self::Reload { .. } | Self::Save(..) | Self::ChangeRole(_) | Self::Scopes(_)
        )
    }

    /// Whether the query waits for the log or for replicas. Such a query is sent only to shard 0.
    pub(crate) fn is_for_stream(&self) -> bool {
        matches!(self, Self::AwaitReplicas(..) | Self::Changes(_))
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "each takes one variant")]
impl Answer {
    /// The keys of a `Keys` answer; empty for other variants.
    pub(crate) fn keys(self) -> Vec<Vec<u8>> {
        match self {
            Self::Keys(keys) => keys,
            _ => Vec::new(),
        }
    }

    /// The counts of a `Counts` answer; empty for other variants.
    pub(crate) fn counts(self) -> Vec<usize> {
        match self {
            Self::Counts(counts) => counts,
            _ => Vec::new(),
        }
    }

    /// The replication report, if this is a `Summary`.
    pub(crate) fn replication_report(self) -> Option<ReplicationReport> {
        match self {
            Self::Summary(summary) => Some(summary.replication),
            _ => None,
        }
    }

    /// The error, if the query failed.
    pub(crate) fn failure(self) -> Option<ErrorReply> {
        match self {
            Self::Failed(error) => Some(error),
            _ => None,
        }
    }

    /// The counts of all answers, added up.
    pub(crate) fn total(answers: &[Self]) -> usize {
        let count = |answer: &Self| match answer {
            Self::Count(count) => *count,
            _ => 0,
        };
        answers.iter().map(count).sum()
    }
}

type FinishFn = dyn FnOnce(&mut Shard, Slot, Vec<Answer>, &mut Encoder<'_>);

/// Builds the client's reply from the shards' answers, which are in shard order. It also receives the asking session's slot.
pub(crate) struct Finish(Box<FinishFn>, pub(super) Reach);

/// Which shards must wake up to answer a [`Query::Summary`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    All,
    /// Shard 0, and those whose published summaries may be outdated. The answers of the others are made from those summaries.
    Outdated,
    /// Shard 0, which knows the state of the log and of replication. There are no other answers.
    First,
}

impl Finish {
    /// Wraps the function.
    pub(crate) fn new(
        finish: impl FnOnce(&mut Shard, Slot, Vec<Answer>, &mut Encoder<'_>) + 'static,
    ) -> Self {
        Self(Box::new(finish), Reach::All)
    }

    pub(crate) fn reaching(self, reach: Reach) -> Self {
        Self(self.0, reach)
    }

    /// Replies `OK` once every shard has answered.
    pub(crate) fn ok() -> Self {
        Self::new(|_, _, _, reply| reply.ok())
    }

    /// Calls the function.
    pub(crate) fn call(
        self,
        shard: &mut Shard,
        slot: Slot,
        answers: Vec<Answer>,
        reply: &mut Encoder<'_>,
    ) {
        (self.0)(shard, slot, answers, reply);
    }
}

impl std::fmt::Debug for Finish {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Finish")
    }
}

impl Shard {
    pub(crate) fn sleep(&self, duration: Duration) -> Answer {
        if let Some(sleep) = self.env.config().process.sleep {
            sleep(duration);
        }
        Answer::Done
    }

    pub(crate) fn keys_in_slot(&mut self, store: ShardId, slot: u16, limit: usize) -> Answer {
        let entries = self
            .stores
            .get(store)
            .database(0)
            .keys_in_slot(slot, limit)
            .into_iter();
        Answer::Keys(entries.map(|entry| entry.key().to_vec()).collect())
    }
}
