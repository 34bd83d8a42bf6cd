//! What a member asks of its host.

use kevy_proto::election::NodeId;
use kevy_proto::scope::StreamPosition;
use kevy_scope::{Effect, ScopeIndex, View};

/// Names a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// What is to be done, in the order in which it is handed out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to `host:port`, then call `handle_connected` or `handle_closed`.
    Connect(LinkId, String),
    /// The link has output. It is not announced again before all of that is sent.
    Send(LinkId),
    /// Close the link, or give up connecting it.
    Close(LinkId),
    /// Commands are checked against this view from now on.
    Publish(View),
    /// Call `handle_barrier` once no command runs that was checked against an earlier view than the last.
    Barrier(u64),
    /// Call `handle_flushed` once everything that was committed so far is this durable.
    Flush(Durability, u64),
    /// Followers have acknowledged writes: wake whoever waits for them.
    Acknowledged,
    /// The move that `begin_move` has accepted is over; the error is a reply, its code first.
    MoveEnded(Result<(), String>),
    /// For the simulator's observer.
    Notice(Notice),
}

/// What a write has to survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// What `appendfsync` promises for an acknowledged write.
    Acknowledged,
    /// A power loss, whenever the log is synced next.
    Synced,
    /// A power loss: sync the log now.
    Forced,
}

/// Something that a member has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// An effect of ownership, before it is carried out.
    Effect(Effect),
    /// It began to move a scope to that member.
    MoveBegan(ScopeIndex, NodeId),
    /// As the writer: the stream ends here now.
    Wrote(ScopeIndex, StreamPosition),
    /// As a follower: it acknowledges the stream up to here.
    Applied(ScopeIndex, StreamPosition),
    /// As a follower: it has begun a full sync, or a partial one.
    Subscribed(ScopeIndex, bool),
    /// A record of the writer's stream could not be applied.
    Diverged(ScopeIndex),
}
