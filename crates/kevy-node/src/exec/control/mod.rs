//! Messages and queries between shards, and the steps of shutdowns, failovers and barriers that they carry.

pub(super) mod message;
pub(super) mod outbox;
pub(crate) mod query;
pub(super) mod questions;
pub(crate) mod restart;
pub(super) mod shared;
pub(super) mod summary;

use crate::replication::{FollowerWait, RedisStep, Side};
use crate::shard::Shard;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::time::Instant;
use message::Message;
use std::time::Duration;

/// A step of a shutdown, a failover or another change that concerns several shards.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlMessage {
    /// Asks shard 0 to wait for the followers of scopes. It answers with `Answer`.
    AwaitFollowers(TransactionId, FollowerWait),
    /// Pause writes for this shutdown, and reply with `ShutdownPrepared`.
    PrepareShutdown(TransactionId),
    /// The sender has paused writes. The flag says whether a connected replica is still behind.
    ShutdownPrepared(TransactionId, bool),
    /// End the pause of writes that `PrepareShutdown` began.
    ShutdownAborted,
    /// Pause client writes for a handover, and reply with `WritesHeld` within this time.
    HoldWrites(Duration),
    WritesHeld,
    /// Begin or end holding clients' writes for a handover.
    Hold(bool),
    /// The primary role has been handed over: stop pausing writes, and disconnect the clients.
    ReleaseClients,
    /// To shard 0: this member has been replaced as the primary.
    NoteSuccessor,
    /// Disconnect the clients, except those that have connected since the given time.
    DisconnectClients(Option<Instant>),
    /// The node's role or the health of its log has changed.
    StateChanged,
    /// The node has become a replica: unblock the clients that wait for keys.
    Demoted,
    /// The function libraries have changed, and must be sent to the other members.
    LibrariesChanged,
    /// To shard 0: a Redis asks to follow this server, which needs the log for that.
    LogForReplica,
    /// Read all connections once more, so that a `PUBLISH` misses no unread `SUBSCRIBE`, and reply with `BarrierPassed`.
    Barrier,
    BarrierPassed,
    /// Close the replication links to the primary or to the replicas.
    CutLinks(Side),
    /// A step of replicating from a Redis primary.
    Redis(RedisStep),
    /// Take this step of saving the RDB file or of turning the log on or off, and reply with
    /// `Answer`.
    Keep(TransactionId, DirectoryPhase),
}

/// What a client asks of shard 0.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlRequest {
    Shutdown,
    AbortShutdown,
    /// `FAILOVER` without a target, with its timeout.
    FailOver(Duration),
    SentinelFailover,
    Keep(DirectoryRequest),
    /// A replica requests the replication stream on the client port.
    AdmitReplica,
    /// `BACKUP.HEAD`.
    Head,
    /// `SCOPE POSITIONS`.
    ScopePositions,
    /// `BACKUP.SYNC`.
    Sync,
    /// `BACKUP.READ`.
    Read(crate::durability::FileRead),
}

/// What shard 0 is to do with the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryRequest {
    /// Write the RDB file.
    Save,
    /// Write the RDB file with writes paused, and then shut down. With `is_forced`, shut down even if saving fails.
    Shutdown { is_forced: bool },
    /// Switch the log on or off.
    Log(bool),
}

/// A step that every shard takes for a `DirectoryRequest`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DirectoryPhase {
    /// Pause client writes.
    Pause,
    Resume,
    BeginLog {
        generation: u64,
        run: u64,
    },
    EndLog,
}

impl Shard {
    /// Tells every shard, this one included, to shut down.
    pub(crate) fn shut_all_down(&mut self) {
        self.broadcast(|| Message::ShutDown);
    }

    pub(crate) fn send_control(&mut self, to: ShardId, message: ControlMessage) {
        self.send(to, Message::Control(Box::new(message)));
    }

    /// Sends `message` to every shard, this one included.
    pub(crate) fn broadcast_control(&mut self, message: ControlMessage) {
        (0..self.shards()).for_each(|index| self.send_control(ShardId(index), message));
    }
}
