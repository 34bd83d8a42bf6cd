//! What shards of one process say to each other: replies to batches, wake-ups, claims on whole stores, questions of
//! the control plane, and the steps of loading, replication and scopes.

use super::query::{Answer, Query};
use super::shared::Shared;
use super::{Control, ControlMessage};
use crate::exec::batch::Pipelines;
use crate::replication::{NodeMessage, ShardMessage};
use crate::scopes::ScopeMessage;
use crate::store::Access;
use bytes::Bytes;
use kevy_proto::ids::{ConnectionId, TransactionId};
use std::sync::Arc;

/// A message between two shards.
#[derive(Debug)]
pub enum Message {
    /// From shard 0, before anything else: what the shards share.
    Join(Arc<Shared>),
    /// To shard 0: run these scripts.
    Dispatch(Pipelines),
    /// A part of your batch has run.
    Dispatched(Pipelines),
    /// Take a turn: there is a part to run, mail, something to log, or a reply that need not wait any longer.
    Wake,
    /// Queue a claim on your store.
    Claim(TransactionId, Access),
    /// The claim is held.
    Granted(TransactionId),
    /// End the claim.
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
    /// A connection listens for changes no more.
    StopListening(ConnectionId),
    /// The sender has one monitor less.
    MonitorLeft,
    /// A message for the node's replication control, on shard 0.
    ToNode(Box<NodeMessage>),
    /// An instruction from the node's replication control.
    FromNode(Box<ShardMessage>),
    /// Something about scopes.
    Scope(Box<ScopeMessage>),
    /// Cancels a query that waits for replicas.
    StopAsking(TransactionId),

    /// Something about a shutdown or a failover.
    Control(Box<Control>),
    /// The process is to stop.
    ShutDown,
    /// The sender has no sessions left, and needs no further answers from other shards.
    Goodbye,
}

impl Message {
    /// Whether the receiver may look at all of its sessions for this message, or change what they may do or hear.
    #[inline]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "few messages concern all sessions"
    )]
    pub(crate) fn is_sweep(&self) -> bool {
        match self {
            // These queries do not block session moves, because some clients send `WAIT` after every write.
            Self::Ask(_, Query::AwaitReplicas(..) | Query::AwaitFollowers(..)) => false,
            // A session that had moved could overtake its own `Listen` or `StopListening`.
            Self::Ask(..) | Self::Listen(..) | Self::StopListening(_) => true,
            Self::Control(control) => matches!(
                control.0,
                ControlMessage::DisconnectClients
                    | ControlMessage::Configure(_)
                    | ControlMessage::HoldWrites
                    | ControlMessage::Hold(_)
                    | ControlMessage::ReleaseClients
                    | ControlMessage::Demoted
            ),
            Self::FromNode(message) => matches!(**message, ShardMessage::Deposed { .. }),
            _ => false,
        }
    }
}
