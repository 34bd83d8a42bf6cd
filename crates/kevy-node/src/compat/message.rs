//! The messages that a host carries between the shards of a process.

use crate::clients::{Asker, Invalidation, Publication};
use crate::compat::{Offer, ScanOn, Served};
use crate::durability::Commit;
use crate::exec::Message as Live;
use crate::exec::{Answer, Query};
use crate::metrics::SlowRequest;
use crate::replication::{NodeMessage, ShardMessage};
use crate::scopes::ScopeMessage;
use bytes::Bytes;
use kevy_log::Survey;
use kevy_proto::ids::{ConnectionId, ShardId, TransactionId};
use kevy_proto::resp::RequestBuffer;
use std::sync::Arc;

pub use super::lock_table::{Access, Claim};
pub use crate::compat::Lent;
#[doc(hidden)]
pub use crate::compat::{Batch, Held, Hopped, Obstacle, Part, Partial, Restored};
pub use crate::exec::Control;
pub use crate::exec::Pipelines;
pub use crate::exec::Shared;

/// A message between two shards.
#[derive(Debug)]
#[allow(
    clippy::manual_non_exhaustive,
    reason = "the hidden variants are retired ones"
)]
pub enum Message {
    /// Shard 0's first message, with the state that all shards share.
    Join(Arc<Shared>),
    /// To shard 0: run these scripts.
    Dispatch(Pipelines),
    /// Returns the replies to requests that the receiver had queued for a store.
    Dispatched(Pipelines),
    /// Wakes the receiver's event loop, because it has requests to run, messages to deliver, commits to log,
    /// or a reply to send.
    Wake,
    /// Requests a lock on the receiver's store. The receiver answers with `Granted`.
    Lock(Box<Lock>),
    /// The requested store lock is now held.
    Granted(TransactionId, Lent),
    /// Releases a store lock taken with `Lock`.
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
    /// Unused: `CLIENT TRACKING` invalidations now go through the shards' shared mailboxes.
    Invalidate(Vec<Invalidation>),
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

    #[doc(hidden)]
    HowFar(ShardId, u64),
    #[doc(hidden)]
    SoFar(u64, u64),
    /// An internal control message, such as a step of a shutdown or a failover.
    Control(Box<Control>),
    /// The process is to stop.
    ShutDown,
    /// The sender has no sessions left, and needs no further answers from other shards.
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

/// A request to lock a store. Only `transaction` and `claim` are read.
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

impl From<Live> for Message {
    fn from(message: Live) -> Self {
        match message {
            Live::Claim(transaction, access) => Self::Lock(Box::new(Lock {
                transaction,
                claim: Claim::Whole(access),
                wait: true,
                grows: false,
                writes: false,
                watcher: None,
                asker: Asker::default(),
                take: RequestBuffer::new(),
            })),
            Live::Granted(id) => Self::Granted(id, Lent::default()),
            Live::Join(shared) => Self::Join(shared),
            Live::Dispatch(pipelines) => Self::Dispatch(pipelines),
            Live::Dispatched(pipelines) => Self::Dispatched(pipelines),
            Live::Wake => Self::Wake,
            Live::Release(id) => Self::Release(id),
            Live::Opened => Self::Opened,
            Live::Ready => Self::Ready,
            Live::Ask(id, query) => Self::Ask(id, query),
            Live::Answer(id, answer) => Self::Told(id, answer),
            Live::Listen(connection, prefixes) => Self::Listen(connection, prefixes),
            Live::StopListening(connection) => Self::StopListening(connection),
            Live::MonitorLeft => Self::MonitorLeft,
            Live::ToNode(message) => Self::ToNode(Box::new((*message).into())),
            Live::FromNode(message) => Self::FromNode(Box::new((*message).into())),
            Live::Scope(message) => Self::Scope(Box::new((*message).into())),
            Live::StopAsking(id) => Self::StopAsking(id),
            Live::Control(control) => Self::Control(control),
            Live::ShutDown => Self::ShutDown,
            Live::Goodbye => Self::Goodbye,
        }
    }
}

impl From<Message> for Live {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the retired messages")]
    fn from(message: Message) -> Self {
        match message {
            Message::Lock(lock) => match lock.claim {
                Claim::Whole(access) => Self::Claim(lock.transaction, access),
                Claim::Keys(_) => Self::Claim(lock.transaction, Access::Exclusive),
            },
            Message::Granted(id, _) => Self::Granted(id),
            Message::Join(shared) => Self::Join(shared),
            Message::Dispatch(pipelines) => Self::Dispatch(pipelines),
            Message::Dispatched(pipelines) => Self::Dispatched(pipelines),
            Message::Release(id) => Self::Release(id),
            Message::Opened => Self::Opened,
            Message::Ready => Self::Ready,
            Message::Ask(id, query) => Self::Ask(id, query),
            Message::Told(id, answer) => Self::Answer(id, answer),
            Message::Listen(connection, prefixes) => Self::Listen(connection, prefixes),
            Message::StopListening(connection) => Self::StopListening(connection),
            Message::MonitorLeft => Self::MonitorLeft,
            Message::ToNode(message) => message
                .into_live()
                .map(Box::new)
                .map_or(Self::Wake, Self::ToNode),
            Message::FromNode(message) => message
                .into_live()
                .map(Box::new)
                .map_or(Self::Wake, Self::FromNode),
            Message::Scope(message) => message
                .into_live()
                .map(Box::new)
                .map_or(Self::Wake, Self::Scope),
            Message::StopAsking(id) => Self::StopAsking(id),
            Message::Control(control) => Self::Control(control),
            Message::ShutDown => Self::ShutDown,
            Message::Goodbye => Self::Goodbye,
            // This arm covers `Wake` itself, and the variants that shards no longer send. Those only wake the
            // receiver too.
            _ => Self::Wake,
        }
    }
}
