//! The events of an election, which are logged and shown to the simulator.

use kevy_proto::election::NodeId;

/// Something that happened in an election. A `u64` in a variant is the term.
///
/// The state machine emits the variants up to `Conflict`. A server without scopes adds the others as it carries out the decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The member has learned the term from the others.
    Recovered(u64),
    /// The member has caught up after losing data, and again has every write that it acknowledged.
    Trusted(u64),
    /// The member has become a candidate.
    Stood(u64),
    /// The member has voted for the named candidate.
    Voted(u64, NodeId),
    /// The member refused to vote for this candidate, whose data is older than its own.
    Refused(u64, NodeId),
    /// The member has lost the election, with this many votes.
    Lost(u64, usize),
    /// A majority has voted for the member.
    Won(u64),
    /// The election winner could not fetch the named member's newer data, and proceeds without it.
    Skipped(u64, NodeId),
    /// The winner has resigned, because it could not get all acknowledged writes or a lease.
    GaveUp(u64),
    /// The member has stopped leading because it saw a higher term.
    Deposed(u64),
    /// The named member claims to have won the same term.
    Conflict(u64, NodeId),
    /// The member has started without a stored term and vote.
    BallotLost,
    /// The member begins to store its term and vote.
    SavingBallot(u64),
    /// The winner fetches entries that it lacks from another member.
    CatchingUp(u64),
    /// The winner begins to accept writes.
    Opened(u64),
    /// The primary's lease has run out, so it refuses writes.
    Fenced(u64),
    /// The primary has a lease again.
    Unfenced(u64),
    /// The member has stopped being the primary of the first term. The second is the higher term that it has seen, if any.
    SteppedDown(u64, Option<u64>),
    /// The member follows the named primary.
    Following(u64, NodeId),
    /// The primary has fallen silent, has resigned, or belongs to a past term.
    LostPrimary(u64),
    /// The named member has become the primary by a handover.
    HandedOver(NodeId),
    /// The handover to the named member was aborted.
    HandoverAborted(NodeId),
    /// The named member was not heard for `down_after`.
    Down(NodeId),
    /// The named member was down, and is heard again.
    Up(NodeId),
}
