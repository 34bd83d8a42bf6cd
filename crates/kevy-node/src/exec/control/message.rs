//! What shards of one process say to each other: replies to batches, wake-ups, claims on whole stores, questions of
//! the control plane, and the steps of loading, replication and scopes.

use super::ControlMessage;
use super::query::{Answer, Query};
use crate::clients::{Asker, Invalidation, Publication};
use crate::compat::{Offer, ScanOn, Served};
use crate::durability::Commit;
use crate::metrics::SlowRequest;
use crate::replication::{NodeMessage, ShardMessage};
use crate::scopes::ScopeMessage;
use bytes::Bytes;
use kevy_log::Survey;
use kevy_proto::ids::{ConnectionId, ShardId, TransactionId};
use kevy_proto::resp::RequestBuffer;
use std::sync::Arc;

pub use super::shared::Shared;
pub use crate::compat::Lent;
#[doc(hidden)]
pub use crate::compat::{Batch, Held, Hopped, Obstacle, Part, Partial, Restored};
pub use crate::exec::batch::Pipelines;
pub use crate::exec::control::Control;
pub use crate::store::lock_table::{Access, Claim};

/// A message between two shards.
#[derive(Debug)]
#[allow(
    clippy::manual_non_exhaustive,
    reason = "the hidden variants are retired ones"
)]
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
    Lock(Box<Lock>),
    /// The claim is held.
    Granted(TransactionId, Lent),
    /// End the claim.
    Release(TransactionId),
    #[doc(hidden)]
    Surveyed(Box<Survey>),
    /// From shard 0: the data is loaded, and the log is open.
    Opened,
    /// The sender knows that the log is open.
    Ready,
    /// A query that the receiver answers with `Told`.
    Ask(TransactionId, Query),
    /// The answer to a query.
    Told(TransactionId, Box<Answer>),
    /// No shard sends this any more: invalidations are mail.
    Invalidate(Vec<Invalidation>),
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

    #[doc(hidden)]
    HowFar(ShardId, u64),
    #[doc(hidden)]
    SoFar(u64, u64),
    /// Something about a shutdown or a failover.
    Control(Box<Control>),
    /// The process is to stop.
    ShutDown,
    /// The sender has no sessions left: it needs nobody any more.
    Goodbye,

    // No shard sends the rest, nor the hidden ones above. They are kept for programs written against earlier releases.
    #[doc(hidden)]
    Requests(Box<Batch>),
    #[doc(hidden)]
    Replies(Box<Batch>),
    #[doc(hidden)]
    WatchHit(TransactionId),
    #[doc(hidden)]
    Refused(TransactionId),
    #[doc(hidden)]
    Denied(TransactionId, Obstacle),
    #[doc(hidden)]
    Run(Box<Part>),
    #[doc(hidden)]
    Ran(TransactionId, Box<Partial>),
    #[doc(hidden)]
    RunHeld(Box<Held>),
    #[doc(hidden)]
    Lend(TransactionId, Asker, Box<RequestBuffer>),
    #[doc(hidden)]
    Lent(TransactionId, Lent),
    #[doc(hidden)]
    Restore(Box<Restored>),
    #[doc(hidden)]
    Commit(Commit),
    #[doc(hidden)]
    Settle(TransactionId),
    #[doc(hidden)]
    Durable(Vec<u64>),
    #[doc(hidden)]
    Unreplicated(Vec<u64>),
    #[doc(hidden)]
    Disconnect,
    #[doc(hidden)]
    AwaitSettled(u64, u64),
    #[doc(hidden)]
    AllSettled(u64),
    #[doc(hidden)]
    Offer(Box<Offer>),
    #[doc(hidden)]
    Served(Box<Served>),
    #[doc(hidden)]
    WokenServed(TransactionId),
    #[doc(hidden)]
    StopWaiting(TransactionId),
    #[doc(hidden)]
    ScanOn(Box<ScanOn>),
    #[doc(hidden)]
    Script(Bytes),
    #[doc(hidden)]
    ScriptNeedsAll(Bytes),
    #[doc(hidden)]
    Slow(Box<SlowRequest>),
    #[doc(hidden)]
    Unwatch(ConnectionId),
    #[doc(hidden)]
    Notify(Arc<[Publication]>),
    #[doc(hidden)]
    Monitor(Bytes),
    #[doc(hidden)]
    AskHowFar(u64),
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
            // Some clients send `WAIT` after every write, which would leave no moment for a move.
            Self::Ask(_, Query::AwaitReplicas(..) | Query::AwaitFollowers(..)) => false,
            // A session that had moved could overtake its own `Listen` or `StopListening`.
            Self::Ask(..) | Self::Listen(..) | Self::StopListening(_) => true,
            Self::Control(control) => matches!(
                control.0,
                ControlMessage::DisconnectClients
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

/// A request for a claim on a store. Only `transaction` and `claim` are read.
#[derive(Debug)]
pub struct Lock {
    /// The transaction.
    pub transaction: TransactionId,
    /// What is to be locked.
    pub claim: Claim,
    /// Whether to queue if the locks are not free.
    pub wait: bool,
    /// Whether the command may need more memory.
    pub grows: bool,
    /// Whether it may change something.
    pub writes: bool,
    /// The connection whose watches here are to be looked at once the locks are held.
    pub watcher: Option<ConnectionId>,
    /// Who asked.
    pub asker: Asker,
    /// Keys whose entries are to be taken along once the locks are held (empty: none), in the order of the answer.
    pub take: RequestBuffer,
}
