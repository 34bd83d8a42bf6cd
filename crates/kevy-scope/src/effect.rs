//! What the machine wants done, and what it reports.

use crate::moving::{MovePhase, Outcome};
use crate::{ScopeIndex, View};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{MoveId, ScopeMemory, Term};

/// Names a request `MOVE-SCOPE-INGEST` that waits for its reply. Chosen by the owner.
pub type Ticket = u64;

/// What is to be done, in the order in which it is handed out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make this the content of `scopes.meta`, then call `handle_persisted` with the version. If another such effect follows before it
    /// is done, only the later one has to be carried out.
    Persist {
        /// Increases with each `Persist`.
        version: u64,
        /// The file.
        memory: ScopeMemory,
    },
    /// Pass this view to all shards, which check commands against it from now on.
    Publish(View),
    /// This member has become the writer of a scope. No action is needed, since the view reflects it.
    Opened {
        /// The scope.
        scope: ScopeIndex,
        /// The term it holds.
        term: Term,
    },
    /// A scope is not this member's any more: clients that are blocked on its keys get the answer of a write, `WATCH`es of its keys
    /// count as broken.
    Closed {
        /// The scope.
        scope: ScopeIndex,
    },

    /// Source: see that all shards have the last view, and that every write that was accepted before is carried out, also those in
    /// transactions; then call `handle_quiesced`.
    Quiesce {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// Source: send `MOVE-SCOPE-INGEST <prefix> <frame>` to the data port of `to`, and give its reply to `handle_ingest_reply`;
    /// if the connection is lost or cannot be made, that is an error reply, too.
    Transmit {
        /// The move.
        id: MoveId,
        /// To whom.
        to: NodeId,
        /// The scope.
        scope: ScopeIndex,
        /// The frame.
        frame: Vec<u8>,
        /// Whether a reply is waited for. If not, losing it does no harm.
        awaited: bool,
    },
    /// Source: read on in the scope's keys, from where the last such reading ended, about `CHUNK_BYTES`; then call `handle_slice`.
    ReadSlice {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// Source: a move is over. Close the connection.
    MoveEnded {
        /// What came of it.
        report: MoveReport,
    },
    /// Former source: delete all keys of the scope (those of no longer prefix), log and replicate that, then call `handle_dropped`.
    DropSlice {
        /// The scope.
        scope: ScopeIndex,
    },

    /// Target: forget what is staged of this move, in memory and on disk, if it is still there.
    DropStage {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// Target: replace all keys of the scope by what is staged of this move, at once, durably, logged and replicated; then
    /// call `handle_applied`. It may be asked for again after a crash: it must then lead to the same.
    ApplyStage {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// Target: reply `+OK`, or an error with this text, its code first, to a request.
    IngestReply {
        /// Which request.
        ticket: Ticket,
        /// What to say.
        result: Result<(), String>,
    },
    /// An event to log.
    Report(Report),
}

/// How a move went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveReport {
    /// The move.
    pub id: MoveId,
    /// The scope.
    pub scope: ScopeIndex,
    /// Where to.
    pub to: NodeId,
    /// What came of it.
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
    /// The stored state was unreadable. This member grants no lease until enough others have told it the current holders.
    MemoryLost,
    /// This member has recovered its lost state from the others.
    MemoryLearned,
    /// The stored state is another member's, and was copied here with its data.
    MemoryCopied {
        /// Whose it was.
        from: NodeId,
    },
    /// A fallback asks for the lease, because the holder is down.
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
        /// To whom.
        to: NodeId,
    },
    /// This member has lost a scope, because another was granted it in a newer term.
    Superseded {
        /// The scope.
        scope: ScopeIndex,
        /// By whom.
        by: NodeId,
        /// In which term.
        term: Term,
    },
    /// The writer is back, and its fallback has accepted writes: they must be handed back.
    HandbackNeeded {
        /// The scope.
        scope: ScopeIndex,
    },
    /// A message came from a member with another table of members, or from a stranger, and was ignored.
    Ignored {
        /// Who sent it.
        from: NodeId,
    },
}
