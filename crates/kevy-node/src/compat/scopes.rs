//! The released messages about scopes, and their conversions to and from those that shards use. No shard sends the hidden variants.

use super::{Commit, ScopeStep, SyncFor};
use crate::scopes::messages as live;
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

impl From<live::ScopeMessage> for ScopeMessage {
    fn from(message: live::ScopeMessage) -> Self {
        match message {
            live::ScopeMessage::Started => Self::Started,
            live::ScopeMessage::FirstWrite(scope) => Self::FirstWrite(scope),
            live::ScopeMessage::Stepped(result) => Self::Stepped(result.into()),
            live::ScopeMessage::View(view) => Self::View(view),
            live::ScopeMessage::Mark(number) => Self::Mark(number),
            live::ScopeMessage::Flush(kind, number) => Self::Flush(kind, number),
        }
    }
}

impl ScopeMessage {
    /// Returns `None` for a variant that no shard sends.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the retired variants")]
    pub(super) fn into_live(self) -> Option<live::ScopeMessage> {
        Some(match self {
            Self::Started => live::ScopeMessage::Started,
            Self::FirstWrite(scope) => live::ScopeMessage::FirstWrite(scope),
            Self::Stepped(result) => live::ScopeMessage::Stepped(result.into_live()?),
            Self::View(view) => live::ScopeMessage::View(view),
            Self::Mark(number) => live::ScopeMessage::Mark(number),
            Self::Flush(kind, number) => live::ScopeMessage::Flush(kind, number),
            _ => return None,
        })
    }
}

impl From<live::StepResult> for StepResult {
    fn from(message: live::StepResult) -> Self {
        match message {
            live::StepResult::Barrier(number) => Self::Barrier(number),
            live::StepResult::Flushed(kind, number) => Self::Flushed(kind, number),
        }
    }
}

impl StepResult {
    /// Returns `None` for a variant that no shard sends.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the retired variants")]
    pub(super) fn into_live(self) -> Option<live::StepResult> {
        Some(match self {
            Self::Barrier(number) => live::StepResult::Barrier(number),
            Self::Flushed(kind, number) => live::StepResult::Flushed(kind, number),
            _ => return None,
        })
    }
}
