//! The heartbeat, which is the only election message. It carries the sender's current state, so losing or repeating one is harmless.

use super::wire::{wire_enum, wire_struct};
use super::{Ballot, Position, Regions, Shape};
use crate::election::NodeId;
use alloc::vec::Vec;

/// The periodic message in which a member reports its election state for all scopes to one peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// A checksum of the sender's list of members.
    pub table: u32,
    /// The sequence number of this heartbeat round.
    pub round: u64,
    /// Acknowledges the last heartbeat round that the sender has received from the receiver.
    pub echo: Option<u64>,
    /// The sender's disk is full, failing or hung.
    pub is_unhealthy: bool,
    /// The port of the sender's replication stream, in a group without scopes. Scopes are replicated over the election port instead.
    pub stream_port: Option<u16>,
    /// The sender's election state for each of its scopes.
    pub domains: Vec<Status>,
}

wire_struct!(Heartbeat {
    from,
    to,
    table,
    round,
    echo,
    is_unhealthy,
    stream_port,
    domains
});

/// A member's election state for one scope, as reported in its heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// The term and vote that the member has stored. It acknowledges no write of an earlier term any more.
    pub ballot: Ballot,
    /// Its role in that term.
    pub role: RoleName,
    /// The number of the leader's last heartbeat that this member answered with a promise to vote for nobody else. It renews the lease.
    pub promise: Option<u64>,
    /// The member would grant a vote if a candidate started the next term now.
    pub is_free: bool,
    /// The newest term whose leader is known to have resigned, with its chosen successor.
    pub resignation: Resignation,
    /// The state of the member's local copy of the keys.
    pub copies: Regions<Copy>,
    /// The member's preferences, which come from its settings and from operator commands.
    pub preferences: Preferences,
}

wire_struct!(Status {
    ballot,
    role,
    promise,
    is_free,
    resignation,
    copies,
    preferences
});

/// A member's role in an election, as sent in heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RoleName {
    /// The member has lost its stored term and vote, and asks the others for the term.
    Recovering,
    /// The member follows the writer, or waits for one.
    Follower,
    /// The member asks for votes.
    Candidate,
    /// The member has won the election, but does not accept followers yet.
    Elected,
    /// The member accepts followers.
    Writer,
}

wire_enum!(RoleName { 0 => Recovering, 1 => Follower, 2 => Candidate, 3 => Elected, 4 => Writer });

/// Declares that the winner of a term will never use its lease again. All earlier leases had ended before it won.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resignation {
    /// The term, or 0 for none.
    pub term: u64,
    /// The member that should be the first candidate in the next election.
    pub successor: Option<Successor>,
}

wire_struct!(Resignation { term, successor });

/// The member that a resigning writer has chosen to succeed it. That member has all writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Successor {
    /// Its name.
    pub id: NodeId,
    /// The successor is to keep the scope, and does not merely stand in during a restart.
    pub is_permanent: bool,
}

wire_struct!(Successor { id, is_permanent });

/// The state of a member's local copy of the keys under one prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Copy {
    /// The replication position, or `None` if the copy is incomplete.
    pub position: Option<Position>,
    /// A full sync is replacing the member's keys, so other members cannot fetch them from it now.
    pub is_installing: bool,
    /// The member has keys of unknown origin.
    pub has_unknown_keys: bool,
    /// An operator has accepted the loss of any writes that this copy lacks.
    pub is_forced: bool,
}

impl Copy {
    /// Whether the member has only some of the keys, because its first full sync is unfinished or was broken off.
    pub fn is_partial(&self) -> bool {
        self.is_installing && self.position.is_none()
    }
}

wire_struct!(Copy {
    position,
    is_installing,
    has_unknown_keys,
    is_forced
});

/// A member's preferences about who writes and replicates a scope. The election itself reads only `priority`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Preferences {
    /// The member with the smallest priority stands for election first. A member without one stands only as the target of a hand-over.
    pub priority: Option<u8>,
    /// The member replicates the scope.
    pub follows: bool,
    /// The scope's writer according to this member's `scopes` setting.
    pub configured: Option<NodeId>,
    /// The member is the configured writer, and asks to get the scope back.
    pub wants_back: bool,
    /// Set by the writer before a scope move: the target member, which should start replicating the scope.
    pub invited: Option<NodeId>,
    /// The member has won the election, but does not serve clients yet. A scope move is complete only once it does.
    pub is_opening: bool,
}

wire_struct!(Preferences {
    priority,
    follows,
    configured,
    wants_back,
    invited,
    is_opening
});

/// The members that have every acknowledged write. A writer relies on such a set once a majority has stored
/// it. Newer sets compare greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InSync {
    /// The position of the first record in the writer's term.
    pub start: Position,
    /// Increases each time that the writer changes the set of in-sync members within its term.
    pub version: u64,
    /// The writer.
    pub writer: NodeId,
    /// The other members, each with its position when it was added.
    pub followers: Vec<(NodeId, Position)>,
    /// The writer's position when it proposed this set.
    pub end: Position,
    /// A checksum of the key prefixes that the writer's scope covered.
    pub shape: Shape,
    /// Why this member is the writer.
    pub placement: Placement,
}

wire_struct!(InSync {
    start,
    version,
    writer,
    followers,
    end,
    shape,
    placement
});

/// The state that decides whether a scope is handed back to its configured writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Placement {
    /// The configured writer when the scope was last assigned deliberately, not by failover. `None` after the scope's key set has changed.
    pub configured: Option<NodeId>,
    /// Another member has taken the scope over since that assignment.
    pub is_takeover: bool,
}

wire_struct!(Placement {
    configured,
    is_takeover
});
