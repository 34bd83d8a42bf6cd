//! Messages between the shards of one process: batch results, wake-ups, store locks, control queries, and the steps of
//! loading, replication and scopes.

use super::ControlMessage;
use super::query::{Answer, Query};
use super::shared::Shared;
use crate::exec::batch::Pipelines;
use crate::replication::messages::{NodeMessage, ShardMessage};
use crate::scopes::messages::ScopeMessage;
use crate::store::Access;
use bytes::Bytes;
use kevy_proto::ids::{ConnectionId, TransactionId};
use std::sync::Arc;

/// A message between two shards.
#[derive(Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
#[expect(private_interfaces, reason = "a host only carries messages")]
pub enum Message {
    /// Shard 0's first message, with the state that all shards share.
    Join(Arc<Shared>),
    /// To shard 0: run these scripts.
    Dispatch(Pipelines),
    /// Returns the replies to requests that the receiver had queued for a store.
    Dispatched(Pipelines),
    /// Wakes the receiver's event loop, because it has queued requests to run, messages to deliver, commits to log, or a waiting reply to
    /// send.
    Wake,
    /// Requests a lock (claim) on the receiver's whole store. The receiver answers with `Granted`.
    Claim(TransactionId, Access),
    /// The requested store lock is now held.
    Granted(TransactionId),
    /// Releases a store lock taken with `Claim`.
    Release(TransactionId),
    /// From shard 0: the data is loaded, and the log is open.
    Opened,
    /// The sender knows that the log is open.
    Ready,
    /// A query that the receiver answers with `Answer`.
    Ask(TransactionId, Query),
    /// The answer to a query.
    Answer(TransactionId, Box<Answer>),
    /// A connection listens for changes of keys that begin with these prefixes.
    Listen(ConnectionId, Vec<Bytes>),
    /// Removes all `BCAST` prefixes of a connection.
    StopListening(ConnectionId),
    /// A `MONITOR` session of the sender has ended.
    MonitorLeft,
    /// A message for the node's replication control, on shard 0.
    ToNode(Box<NodeMessage>),
    /// An instruction from the node's replication control.
    FromNode(Box<ShardMessage>),
    /// A message about scopes, the key prefixes with their own writers.
    Scope(Box<ScopeMessage>),
    /// Cancels a query that waits for replicas.
    StopAsking(TransactionId),
    /// An internal control message, such as a step of a shutdown or a failover.
    Control(Box<ControlMessage>),
    /// The process is to stop.
    ShutDown,
    /// The sender has no sessions left, and needs no further answers from other shards.
    Goodbye,
}

impl Message {
    /// Whether handling this message may inspect or affect all of the receiver's sessions. No session moves between
    /// shards while such a message is pending.
    #[inline]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "few messages concern all sessions"
    )]
    pub(crate) fn is_sweep(&self) -> bool {
        match self {
            // Sessions may still move between shards during these queries. Some clients send `WAIT` after every write, which would
            // otherwise prevent all moves, and a control request concerns no session.
            Self::Ask(_, Query::AwaitReplicas(..) | Query::Changes(_) | Query::Control(_)) => false,
            // `Listen` and `StopListening` register tracking prefixes. If their session moved meanwhile, its next request could overtake
            // them.
            Self::Ask(..) | Self::Listen(..) | Self::StopListening(_) => true,
            Self::Control(control) => matches!(
                **control,
                ControlMessage::DisconnectClients(_)
                    | ControlMessage::HoldWrites(_)
                    | ControlMessage::Hold(_)
                    | ControlMessage::ReleaseClients
                    | ControlMessage::Demoted
            ),
            Self::FromNode(message) => matches!(**message, ShardMessage::Deposed { .. }),
            _ => false,
        }
    }
}
