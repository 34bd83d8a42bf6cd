//! The heartbeat, which is the only message of an election. It states what is true of its sender, so it may be lost or repeated.

use super::wire::{wire_enum, wire_struct};
use super::{Ballot, Position, Regions, Shape};
use crate::election::NodeId;
use alloc::vec::Vec;

/// What one member tells another about all domains.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// A checksum of the sender's list of members.
    pub table: u32,
    /// The number of the sender's last round of heartbeats.
    pub round: u64,
    /// The last round that the sender has received from the receiver.
    pub echo: Option<u64>,
    /// The sender's disk is full, failing or hung.
    pub is_unhealthy: bool,
    /// Without scopes: where it streams its whole log. A member with scopes streams each over its election port.
    pub stream_port: Option<u16>,
    /// One for each of its domains.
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

/// What a member tells the others about one domain.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Status {
    /// The ballot that the member has stored. It acknowledges no write of an earlier term any more.
    pub ballot: Ballot,
    /// Its role in that term.
    pub role: RoleName,
    /// The winner's heartbeat round for which this member last promised to vote for nobody else.
    pub promise: Option<u64>,
    /// The member would vote in the next term.
    pub is_free: bool,
    /// The newest resignation that the member knows.
    pub resignation: Resignation,
    /// What the member has of the keys.
    pub copies: Regions<Copy>,
    /// What its settings and its operator want.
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

/// A role, without its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RoleName {
    /// The member has lost its ballot, and asks the others for the term.
    Recovering,
    /// The member follows the writer, or waits for one.
    Follower,
    /// The member asks for votes.
    Candidate,
    /// The member has won, and cannot be followed yet.
    Elected,
    /// The member accepts followers.
    Writer,
}

wire_enum!(RoleName { 0 => Recovering, 1 => Follower, 2 => Candidate, 3 => Elected, 4 => Writer });

/// The winner of a term will never use its lease again. All earlier leases had ended before it won.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resignation {
    /// The term, or 0 for none.
    pub term: u64,
    /// The member that is to stand first.
    pub successor: Option<Successor>,
}

wire_struct!(Resignation { term, successor });

/// The target of a hand-over, which has all writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Successor {
    /// Its name.
    pub id: NodeId,
    /// The successor is to keep the domain, and does not merely stand in during a restart.
    pub is_permanent: bool,
}

wire_struct!(Successor { id, is_permanent });

/// What a member has of a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Copy {
    /// Its position, unless it has no whole copy.
    pub position: Option<Position>,
    /// Its keys are being replaced, so it cannot supply them now.
    pub is_installing: bool,
    /// The member has keys of unknown origin.
    pub has_unknown_keys: bool,
    /// An operator has accepted the loss of whatever it lacks.
    pub is_forced: bool,
}

wire_struct!(Copy {
    position,
    is_installing,
    has_unknown_keys,
    is_forced
});

/// What a member wants of a domain. The election reads only the priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Preferences {
    /// The member with the smallest priority stands for election first. A member without one stands
    /// only as a successor.
    pub priority: Option<u8>,
    /// The member keeps a copy.
    pub follows: bool,
    /// The writer that its `scopes` names.
    pub configured: Option<NodeId>,
    /// The member is the configured writer, and asks to get the domain back.
    pub wants_back: bool,
    /// The member is the writer, and asks this member to follow, before a move.
    pub invited: Option<NodeId>,
    /// The member has won, and its clients still wait. A move ends only after that.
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

/// The members that have every acknowledged write. A writer relies on such a set once a majority has stored it. The greater of
/// two is the newer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InSync {
    /// The first record of the writer's term.
    pub start: Position,
    /// Counts the sets of that term.
    pub version: u64,
    /// The writer.
    pub writer: NodeId,
    /// The other members, each with its position when it was added.
    pub followers: Vec<(NodeId, Position)>,
    /// The writer's position when it proposed this set.
    pub end: Position,
    /// The keys of the writer's domain.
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

/// What decides whether a scope returns to its configured writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Placement {
    /// The configured writer at the time when the scope was last placed on purpose. `None` after its keys have changed.
    pub configured: Option<NodeId>,
    /// The scope has been taken over since then.
    pub is_takeover: bool,
}

wire_struct!(Placement {
    configured,
    is_takeover
});
