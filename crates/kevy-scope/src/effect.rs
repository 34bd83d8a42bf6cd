//! The actions and log events that the scope ownership state machine emits.

use crate::moving::{MovePhase, Outcome};
use crate::{ScopeIndex, View};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{MoveId, ScopeMemory, Term};

/// Identifies a `MOVE-SCOPE-INGEST` request that awaits its reply. The caller chooses the value.
pub type Ticket = u64;

/// An action for the caller. Actions must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make this the content of `scopes.meta`, then call `handle_persisted` with the version. If another such effect follows before it
    /// is done, only the later one has to be carried out.
    Persist {
        /// Increases with each `Persist`.
        version: u64,
        /// The new content of the file.
        memory: ScopeMemory,
    },
    /// Pass this view of who writes each scope to all shards, which check commands against it from now on.
    Publish(View),
    /// This member has become the writer of a scope. No action is needed, since `Publish` tells the shards.
    Opened {
        /// The scope.
        scope: ScopeIndex,
        /// The term in which this member is the writer.
        term: Term,
    },
    /// This member no longer writes the scope. Clients blocked on its keys get the error that a write would, and `WATCH`es on them fail.
    Closed {
        /// The scope.
        scope: ScopeIndex,
    },

    /// On the source of a move: wait until all shards have applied the latest `Publish` and have finished the writes accepted earlier,
    /// including those in transactions. Then call `handle_quiesced`.
    Quiesce {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// On the source of a move: send `MOVE-SCOPE-INGEST <prefix> <frame>` to the data port of `to`, and pass the reply
    /// to `handle_ingest_reply`. Report a connection failure as an error reply.
    Transmit {
        /// The move.
        id: MoveId,
        /// The target member.
        to: NodeId,
        /// The scope.
        scope: ScopeIndex,
        /// The frame.
        frame: Vec<u8>,
        /// Whether a reply is expected. If not, the frame may safely be lost.
        awaited: bool,
    },
    /// On the source of a move: read about `CHUNK_BYTES` more of the scope's keys, and then call `handle_slice`.
    ReadSlice {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// On the source of a move: the move has ended, so close the connection.
    MoveEnded {
        /// The move's outcome and statistics.
        report: MoveReport,
    },
    /// After moving a scope away: delete its keys (except those of nested scopes), log and replicate that, and call `handle_dropped`.
    DropSlice {
        /// The scope.
        scope: ScopeIndex,
    },

    /// On the target of a move: discard any keys received for it, in memory and on disk.
    DropStage {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// On the target of a move: atomically and durably replace the scope's keys with the received ones, log and
    /// replicate that, and call `handle_applied`. This must be idempotent, because it may be repeated after a crash.
    ApplyStage {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// On the target of a move: reply to a `MOVE-SCOPE-INGEST` request.
    IngestReply {
        /// Which request.
        ticket: Ticket,
        /// `Ok` for `+OK`, or the error text, starting with its code.
        result: Result<(), String>,
    },
    /// An event to log.
    Report(Report),
}

/// The outcome and statistics of a scope move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveReport {
    /// The move.
    pub id: MoveId,
    /// The scope.
    pub scope: ScopeIndex,
    /// The target member.
    pub to: NodeId,
    /// Whether the move was committed or aborted.
    pub outcome: Outcome,
    /// The phase that the move had reached.
    pub phase: MovePhase,
    /// How long writes were refused.
    pub quiesced: Duration,
    /// How many keys were sent.
    pub items: u64,
    /// How many bytes of keys and values.
    pub bytes: u64,
}

/// An event to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The stored state was unreadable. This member grants no lease until enough others have told it the current lease holders.
    MemoryLost,
    /// This member has recovered its lost state from the others.
    MemoryLearned,
    /// The stored state is another member's, and was copied here with its data.
    MemoryCopied {
        /// The member that wrote the state.
        from: NodeId,
    },
    /// This fallback asks for the scope's lease, because the writer is down.
    TakingOver {
        /// The scope.
        scope: ScopeIndex,
        /// The term it asks for.
        term: Term,
    },
    /// A fallback that has accepted no write gives the scope back.
    GaveBack {
        /// The scope.
        scope: ScopeIndex,
        /// The member that gets the scope back.
        to: NodeId,
    },
    /// This member has lost a scope, because another member became its writer in a newer term.
    Superseded {
        /// The scope.
        scope: ScopeIndex,
        /// The new writer.
        by: NodeId,
        /// The new writer's term.
        term: Term,
    },
    /// The configured writer is back, but its fallback has accepted writes, so the scope must be moved back with its data.
    HandbackNeeded {
        /// The scope.
        scope: ScopeIndex,
    },
    /// A message from a non-member, or from a member with a different member list, was ignored.
    Ignored {
        /// Who sent it.
        from: NodeId,
    },
}
