//! What the control plane asks of every shard, and what they answer.

use super::observation::{Observation, Observed};
use super::summary::Summary;
use crate::base::{Reply, Slot};
use crate::clients::{PauseMode, Publication, Session, Topic};
use crate::durability::{SaveKind, SaveReport};
use crate::replication::{ReplicaQuestion, ReplicationReport, RoleRequest};
use crate::scopes::ScopeRequest;
use crate::shard::Shard;
use bytes::Bytes;
use kevy_config::Settings;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Encoder, ErrorReply, RequestBuffer};
use kevy_proto::time::Instant;

/// A question to a shard, or something it is to do.
#[derive(Clone, Debug)]
pub enum Query {
    /// Its counters (`INFO`), with the histograms of its commands or without.
    Summary {
        /// Whether to include the command histograms.
        histograms: bool,
    },
    /// Its sessions (`CLIENT LIST`).
    Clients(ClientFilter),
    /// Close its sessions that match the filter (`CLIENT KILL`).
    Kill(ClientFilter),
    /// Unblock this session, with an error or as if its time were over (`CLIENT UNBLOCK`).
    Unblock(ConnectionId, bool),
    /// Take these settings (`CONFIG SET`).
    Configure(Box<Settings>),
    /// A diagnostic query, or a `DEBUG` action.
    Observe(Observation),
    /// Set counters back (`CONFIG RESETSTAT`).
    ResetStats,
    /// Remove expired keys that nobody asks for, or leave them (`DEBUG SET-ACTIVE-EXPIRE`).
    SetActiveExpire(bool),
    /// How many keys a slot has.
    CountKeys(u16),
    /// At most this many keys of a slot.
    Keys(u16, usize),
    /// Note that a connection watches these keys (`WATCH`).
    Watch(ConnectionId, RequestBuffer),
    /// Deliver this message (`PUBLISH`, `SPUBLISH`).
    Publish(Publication),
    /// List the names that the shard's sessions subscribe to, optionally filtered by a pattern (`PUBSUB CHANNELS`).
    Topics(Topic, Option<Vec<u8>>),
    /// How many of its sessions listen to each of these (`PUBSUB NUMSUB`).
    Subscribers(Topic, Vec<Bytes>),
    /// Register a connection's `BCAST` prefixes, and report whether its `REDIRECT` target is on this shard (`CLIENT TRACKING`).
    Track {
        /// Who listens.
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
    /// Keep this script, which compiles (`SCRIPT LOAD`).
    LoadScript(Bytes),
    /// Forget all scripts (`SCRIPT FLUSH`).
    FlushScripts,
    /// Take a snapshot; answer when it has ended (with 1 if it failed), or at once.
    Save(SaveKind, bool),
    /// Read all keys back from disk, after a snapshot or as it is; answer (with 1 if that failed) when it has been done.
    Reload {
        /// Whether a snapshot is taken first.
        saves: bool,
    },
    /// Change the replication role; shard 0 answers when it is done.
    ChangeRole(RoleRequest),
    /// Do something about scopes; shard 0 answers when it is done.
    Scopes(ScopeRequest),
    /// Wait for replicas until the deadline, and answer with the result.
    AwaitReplicas(Box<ReplicaQuestion>, Option<Instant>),
    /// Retired: it is answered as `AwaitReplicas`.
    AwaitFollowers(
        Box<(ReplicaQuestion, kevy_member::Written)>,
        Option<Instant>,
    ),
}

/// A shard's answer.
#[derive(Debug)]
pub enum Answer {
    /// Its counters.
    Summary(Box<Summary>),
    /// Its sessions: id and line.
    Clients(Vec<(u64, String)>),
    /// The number of sessions, keys or other items that the query concerned.
    Count(usize),
    /// One count for each item in the query.
    Counts(Vec<usize>),
    /// Keys, or names of channels.
    Keys(Vec<Vec<u8>>),
    /// The answer to a diagnostic query.
    Observed(Box<Observed>),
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

    /// Whether the query waits for the log or the stream, which only shard 0 is asked for.
    pub(crate) fn is_for_stream(&self) -> bool {
        matches!(self, Self::AwaitReplicas(..) | Self::AwaitFollowers(..))
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "each takes one variant")]
impl Answer {
    /// The keys it names.
    pub fn keys(self) -> Vec<Vec<u8>> {
        match self {
            Self::Keys(keys) => keys,
            _ => Vec::new(),
        }
    }

    /// The counts for each of what was asked about.
    pub fn counts(self) -> Vec<usize> {
        match self {
            Self::Counts(counts) => counts,
            _ => Vec::new(),
        }
    }

    /// What the answer tells about snapshots and the log.
    pub(crate) fn save_report(self) -> Option<SaveReport> {
        match self {
            Self::Summary(summary) => summary.persistence,
            _ => None,
        }
    }

    /// What the answer tells about replication.
    pub(crate) fn replication_report(self) -> Option<ReplicationReport> {
        match self {
            Self::Summary(summary) => Some(summary.replication),
            _ => None,
        }
    }

    /// The diagnostics, if the answer has any.
    pub(crate) fn observed(self) -> Option<Observed> {
        match self {
            Self::Observed(observed) => Some(*observed),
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
    pub fn total(answers: &[Self]) -> usize {
        let count = |answer: &Self| match answer {
            Self::Count(count) => *count,
            _ => 0,
        };
        answers.iter().map(count).sum()
    }
}

/// Selects sessions for `CLIENT LIST` and `CLIENT KILL`.
#[derive(Clone, Debug, Default)]
pub struct ClientFilter {
    /// These ids; all if empty.
    pub ids: Vec<u64>,
    /// Only the client with this remote address.
    pub address: Option<String>,
    /// Only clients of this local address.
    pub local_address: Option<String>,
    /// A connection to exclude.
    pub except: Option<ConnectionId>,
    /// Only those that subscribed to something, or only those that did not.
    pub subscribed: Option<bool>,
    /// The filter names a client type that kevy does not have, so it matches nothing.
    pub none: bool,
    /// Only those that have been connected for at least this many seconds.
    pub min_age_seconds: u32,
}

impl ClientFilter {
    /// Narrows the filter to a client type as Redis names them.
    ///
    /// # Errors
    /// If Redis has no such type.
    pub fn set_type(&mut self, name: &[u8]) -> Result<(), ErrorReply> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => self.subscribed = Some(false),
            b"pubsub" => self.subscribed = Some(true),
            b"master" | b"replica" | b"slave" => self.none = true,
            _ => {
                return Err(ErrorReply::quoting("ERR Unknown client type '", name, "'"));
            }
        }
        Ok(())
    }

    pub(crate) fn suits(&self, session: &Session, now: Instant) -> bool {
        let age = now.saturating_since(session.client.since.monotonic);
        !self.none
            && (self.subscribed.is_none() || !session.sync.is_replica)
            && self
                .subscribed
                .is_none_or(|subscribed| subscribed == session.subscribed.any())
            && (self.ids.is_empty() || self.ids.contains(&session.id.0))
            && self
                .address
                .as_ref()
                .is_none_or(|address| *address == session.peer.address)
            && self
                .local_address
                .as_ref()
                .is_none_or(|address| *address == session.peer.local_address)
            && age.as_secs() >= self.min_age_seconds.into()
            && self.except != Some(session.id)
    }
}

type FinishFn = dyn FnOnce(&mut Shard, Slot, Vec<Answer>, &mut Encoder<'_>);

/// Makes the reply of the answers of all shards, in the order of their numbers. Gets the slot of the session that asked.
pub struct Finish(Box<FinishFn>);

impl Finish {
    /// Wraps the function.
    pub fn new(
        finish: impl FnOnce(&mut Shard, Slot, Vec<Answer>, &mut Encoder<'_>) + 'static,
    ) -> Self {
        Self(Box::new(finish))
    }

    /// Replies `OK` once every shard has done it.
    pub fn ok() -> Self {
        Self::new(|_, _, _, reply| reply.ok())
    }

    /// Calls the function.
    pub fn call(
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
