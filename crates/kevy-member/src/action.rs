//! The actions that a member requests from its host, which is a server or an embedded store.

use kevy_elect::scope::{Event, ScopeIndex, View};
use kevy_proto::election::NodeId;
use kevy_proto::scope::StreamPosition;

/// Identifies a connection to another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// A request to the server or embedded store, which must carry the requests out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to `host:port`, then call `handle_connected` or `handle_closed`.
    Connect(LinkId, String),
    /// The connection has output to send. This action is not repeated until all of that output is sent.
    Send(LinkId),
    /// Close the link, or give up connecting it.
    Close(LinkId),
    /// From now on, serve, redirect or refuse commands according to this view of who writes each scope.
    Publish(View),
    /// Wait for the commands that were admitted under an earlier `Publish` to finish, and then call `handle_barrier` with this number.
    Barrier(u64),
    /// Call `handle_flushed` with this number once all writes committed so far have reached this level of durability.
    Flush(Durability, u64),
    /// Followers have acknowledged writes: wake whoever waits for them.
    Acknowledged,
    /// The scope move that `begin_move` accepted has ended. The error is the text of a reply, starting with its code.
    MoveEnded(Result<(), String>),
    /// An event for the simulator's invariant checks.
    Notice(Notice),
}

/// The level of durability that a flush must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The write must be as durable as `appendfsync` requires for an acknowledged write.
    Acknowledged,
    /// The write must survive a power loss, but can wait for the next regular sync.
    Synced,
    /// The write must survive a power loss, and the log is synced at once.
    Forced,
}

/// An event that a member reports for the simulator's invariant checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A change of scope ownership, reported before it is carried out.
    Scope(Event),
    /// This member began to move a scope to the given member.
    MoveBegan(ScopeIndex, NodeId),
    /// This member writes the scope, whose replication stream now ends at this position.
    Wrote(ScopeIndex, StreamPosition),
    /// This member follows the scope, and acknowledges its stream up to this position.
    Applied(ScopeIndex, StreamPosition),
    /// This member follows the scope, and acknowledges that it has synced its stream up to this position.
    Synced(ScopeIndex, StreamPosition),
    /// This member has begun to replicate the scope, with a full sync if the flag is true, or else a partial one.
    Subscribed(ScopeIndex, bool),
    /// An entry of the writer's replication stream could not be applied.
    Diverged(ScopeIndex),
}
