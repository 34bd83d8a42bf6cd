//! Messages between shards about scopes. The hidden items are not sent: they are kept for programs written against release 0.1.0.

#[doc(hidden)]
pub use crate::compat::ScopeStep;
use crate::compat::SyncFor;
use crate::durability::Commit;
use bytes::Bytes;
use kevy_engine::keyspace::Cursor;
use kevy_member::Durability;
use kevy_proto::ids::TransactionId;
use kevy_proto::scope::MoveId;
use kevy_scope::{ScopeIndex, View};

/// A message about scopes between the shards of one member.
#[derive(Clone, Debug)]
pub enum ScopeMessage {
    /// To shard 0: the sender has finished loading.
    Started,
    /// To shard 0: a write came to a scope that this member has taken over.
    FirstWrite(ScopeIndex),
    /// To shard 0: the sender has completed a `Mark` or a `Flush` request.
    Stepped(StepResult),
    /// The new view of which member serves which scope.
    View(View),
    /// A barrier: confirm that no command on this shard still runs under an earlier view of scope ownership.
    Mark(u64),
    /// Confirm with this number once all commits so far have the given durability.
    Flush(Durability, u64),
    #[doc(hidden)]
    MarkOf(u64),
    #[doc(hidden)]
    Step(ScopeStep),
    #[doc(hidden)]
    Check(u64, ScopeIndex, Bytes),
    #[doc(hidden)]
    Stage(Bytes),
    #[doc(hidden)]
    Apply {
        id: TransactionId,
        scope: ScopeIndex,
    },
    #[doc(hidden)]
    Commit {
        commit: Commit,
        holder: TransactionId,
    },
    #[doc(hidden)]
    Sync(SyncFor),
    #[doc(hidden)]
    DropStaged,
}

/// A shard's confirmation to shard 0.
#[derive(Clone, Debug)]
pub enum StepResult {
    /// Confirms a [`ScopeMessage::Mark`]: no command on the sender still runs under an earlier scope assignment.
    Barrier(u64),
    /// Confirms a [`ScopeMessage::Flush`]: all earlier commits have this durability.
    Flushed(Durability, u64),
    #[doc(hidden)]
    Read {
        id: MoveId,
        items: Vec<Vec<u8>>,
        next: Option<Cursor>,
    },
    #[doc(hidden)]
    Dropped { next: Option<Cursor> },
    #[doc(hidden)]
    Checked(u64, Option<(Vec<u8>, String)>),
    #[doc(hidden)]
    Staged,
    #[doc(hidden)]
    Applied { has_effects: bool },
    #[doc(hidden)]
    Synced(SyncFor),
}
