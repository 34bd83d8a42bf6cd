//! What a member asks of its host.

use kevy_proto::election::NodeId;
use kevy_proto::scope::StreamPosition;
use kevy_scope::{Effect, ScopeIndex, View};

/// Names a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// A request to the host, which must carry the requests out in order.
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
    /// The move that `begin_move` accepted has ended. The error is the text of a reply, starting
    /// with its code.
    MoveEnded(Result<(), String>),
    /// An event for the simulator's observer.
    Notice(Notice),
}

/// What a write has to survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The failures that the `appendfsync` policy covers for an acknowledged write.
    Acknowledged,
    /// The write must survive a power loss, but can wait for the next regular sync.
    Synced,
    /// The write must survive a power loss, and the log is synced at once.
    Forced,
}

/// Something that a member has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// An effect of ownership, before it is carried out.
    Effect(Effect),
    /// This member began to move a scope to the given member.
    MoveBegan(ScopeIndex, NodeId),
    /// This member writes the scope, whose stream now ends at this position.
    Wrote(ScopeIndex, StreamPosition),
    /// This member follows the scope, and acknowledges its stream up to this position.
    Applied(ScopeIndex, StreamPosition),
    /// This member follows the scope, and has begun a full or a partial sync.
    Subscribed(ScopeIndex, bool),
    /// A record of the writer's stream could not be applied.
    Diverged(ScopeIndex),
}
