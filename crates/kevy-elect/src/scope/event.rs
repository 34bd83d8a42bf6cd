//! The changes of scope ownership that a member reports to the simulator.

use crate::scope::ScopeIndex;
use crate::scope::moving::{MovePhase, Outcome};
use core::time::Duration;
use kevy_proto::election::NodeId;
use kevy_proto::scope::Term;

/// A change in who writes a scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This member has become the writer of a scope.
    Opened {
        /// The scope.
        scope: ScopeIndex,
        /// The term in which this member is the writer.
        term: Term,
    },
    /// This member no longer writes the scope.
    Closed {
        /// The scope.
        scope: ScopeIndex,
    },
    /// This member is the target of a move, and is about to write the scope.
    MovedHere {
        /// The scope.
        scope: ScopeIndex,
    },
    /// A move from this member has ended.
    MoveEnded {
        /// The move's outcome and statistics.
        report: MoveReport,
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
}

/// The outcome and statistics of a scope move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveReport {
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
