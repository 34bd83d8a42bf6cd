//! Typed events that a shard reports to a simulation. Without the feature `mutations` none is emitted.

use kevy_proto::election::NodeId;
use kevy_replicate::{SinkEffect, SourceEvent};
use kevy_scope::ScopeIndex;

/// Something that happened inside a shard and that clients cannot see.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum NodeEvent<'a> {
    /// An effect of the election, before it is carried out.
    Election(&'a kevy_elect::Effect),
    /// An effect of scope ownership, before it is carried out.
    Scope(&'a kevy_scope::Effect),
    /// An event on the primary's side of a replication stream.
    Source(&'a SourceEvent),
    /// An effect on the replica's side of a replication stream, before it is carried out.
    Sink(&'a SinkEffect),
    /// This member began to move a scope to that member.
    MoveBegan(ScopeIndex, NodeId),
    /// Any other event of a member with scopes.
    Member(&'a kevy_member::Notice),
    /// The replicated entry at this offset could not be applied.
    EntryRejected(u64),
    /// The primary's snapshot could not be used, for this reason.
    SnapshotRejected(&'a str),
    /// The primary's snapshot replaced the keys in memory.
    SnapshotInstalled,
    /// A request of the client with this name was refused.
    Refused(&'a [u8]),
    /// `SCOPE TAKEOVER` has declared a copy complete that was loading.
    MixedCopyForced,
    /// A replica that had stopped serving reads for a full sync serves them again.
    Shown,
    /// A sync has set the old copy aside.
    SetAside,
    /// The scrub has found a damaged file.
    DamageFound,
    /// A part of a segment was read for a replica that is behind the entries in memory.
    BacklogRead {
        /// The part was missing or damaged.
        has_failed: bool,
    },
    /// A snapshot was written to disk.
    SnapshotSaved,
    /// A step of a snapshot has left a collection partly written.
    SnapshotInPieces,
    /// The value of a `RENAME` is in the log.
    RenameStaged,
    /// Recovery found a partial frame at the end of the log.
    TornTail,
    /// A replica has stopped serving reads, because its keys are to be replaced.
    Hidden,
}
