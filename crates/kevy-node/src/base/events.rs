//! Typed events that a shard reports to a simulation. Without the feature `mutations` none is emitted.

use kevy_elect::scope::ScopeIndex;
use kevy_proto::election::NodeId;
use kevy_proto::ids::ShardId;
use kevy_replicate::{SinkEffect, SourceEvent};

/// Something that happened inside a shard and that clients cannot see.
#[derive(Clone, Copy, Debug)]
pub enum NodeEvent<'a> {
    /// An event of the election in a group without scopes. A decision is reported before it is carried out.
    Election(kevy_elect::Event),
    /// A change in who writes a scope, before it is carried out.
    Scope(&'a kevy_elect::scope::Event),
    /// An event on the primary's side of a replication stream.
    Source(&'a SourceEvent),
    /// An action that the replica's side of a replication stream has requested, before it is carried out.
    Sink(&'a SinkEffect),
    /// This shard has adopted a new view of who writes each scope.
    View(ShardId, &'a kevy_elect::scope::View),
    /// This member began to move the scope to the given member.
    MoveBegan(ScopeIndex, NodeId),
    /// Any other event of a member with scopes.
    Member(&'a kevy_member::Notice),
    /// A member with scopes has logged this entry of its own writes. The note gives the entry's position in each scope.
    Logged(&'a kevy_proto::domain::Note, &'a [u8]),
    /// With `changes yes`: the epoch and the offset of the last entry that this node has synced.
    Durable(u64, u64),
    /// This primary has moved its commit point to this offset.
    Committed(u64),
    /// The replicated entry at this offset could not be applied.
    EntryRejected(u64),
    /// The primary's snapshot could not be used, for this reason.
    SnapshotRejected(&'a str),
    /// The primary's snapshot replaced the keys in memory.
    SnapshotInstalled,
    /// A request of the client with this name was refused.
    Refused(&'a [u8]),
    /// `SCOPE TAKEOVER` has forced a partially synced copy of a scope to count as complete.
    MixedCopyForced,
    /// A replica that had stopped serving reads for a full sync serves them again.
    Shown,
    /// A full sync has kept the replica's old data files instead of deleting them.
    SetAside,
    /// The background check of the data files has found a damaged file.
    DamageFound,
    /// A range of a log segment was read for a replica that needs entries which are no longer in memory.
    BacklogRead {
        /// The range was missing or damaged.
        has_failed: bool,
    },
    /// A snapshot was written to disk.
    SnapshotSaved,
    /// A step of a snapshot has left a collection partly written.
    SnapshotInPieces,
    /// A `RENAME` has logged its large value in chunks under a hidden temporary key, ahead of the rename itself.
    RenameStaged,
    /// Recovery found a partial frame at the end of the log.
    TornTail,
    /// The data is loaded and the log is open, so a shutdown closes it.
    Loaded,
    /// A shutdown waits beyond `shutdown-timeout`, because the only other copy is catching up.
    ShutdownExtended,
    /// A replica has stopped serving reads, because its keys are to be replaced.
    Hidden,
    /// A long request has begun to run as a job.
    JobStarted,
    /// A long request runs on its shard, because a snapshot is in the middle of one of its values.
    JobMetSnapshot,
    /// The result of a script waits for the time that the script has seen.
    JobDelayed,
    /// The result of a long write or script was dropped, because its keys had changed or its time had passed.
    JobConflicted,
    /// The result of a long write or script was used.
    JobCommitted,
    /// A replica has used the result of a job for a command of its primary.
    JobReplayed,
}
