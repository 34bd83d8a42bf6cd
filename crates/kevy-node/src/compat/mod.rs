//! Released items that the node itself no longer uses. They keep their paths, so that programs which name them still work.
#![expect(deprecated, reason = "released items have to keep working")]
#![deprecated(note = "kevy no longer uses it; start `kevy`, or use `kevy-embedded`")]

pub mod lock_table;
mod mesh;
pub mod message;
pub(crate) mod names;
mod replication;
mod scopes;
mod settings;

pub use mesh::{Host, Mesh};
pub use replication::{NodeMessage, ShardMessage};
pub use scopes::{ScopeMessage, StepResult};
pub use settings::{FitClients, ShardConfig, resume_scopes, set_damage_aside};

use crate::base::{ConnectionKind, Slot};
use crate::clients::Asker;
use bytes::BytesMut;
use kevy_engine::executor::{Plan, Reach, by_cursor};
use kevy_engine::keyspace::{Cursor, Detached};
use kevy_engine::{Awaited, Command, Event};
use kevy_proto::command::Placement;
use kevy_proto::ids::{ConnectionId, ShardId, TransactionId};
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer, RespVersion, Span};
use kevy_proto::scope::MoveId;
use kevy_proto::slot::{SlotMap, slot_of};
use kevy_proto::time::Now;
use kevy_scope::ScopeIndex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Requests of one connection for one shard, in order, and later their replies.
#[derive(Debug, Default)]
pub struct Batch {
    /// The connection's place on its shard.
    pub slot: Option<Slot>,
    /// The connection.
    pub connection: Option<ConnectionId>,
    /// The version replies are encoded in.
    pub version: RespVersion,
    /// Whether its reads leave the access clocks of keys alone (`CLIENT NO-TOUCH`).
    pub no_touch: bool,
    /// The requests, in order.
    pub requests: Vec<Hopped>,
    /// Bytes of all arguments.
    pub bytes: BytesMut,
    /// Arguments of all requests.
    pub spans: Vec<Span>,
    /// Encoded replies, one after the other.
    pub replies: BytesMut,
    /// For each reply: which request it answers, and its length in bytes.
    pub lengths: Vec<(u64, usize)>,
    /// Requests that belong into the slow log, by their places in `requests`, and how long they took.
    pub slow: Vec<(usize, Duration)>,
}

/// One request of a batch.
#[derive(Clone, Copy, Debug)]
pub struct Hopped {
    /// Its number on its connection: replies go out in this order.
    pub sequence: u64,
    /// What to run.
    pub command: &'static Command,
    /// The command's number in the command table.
    pub index: usize,
    /// Its first span, and how many it has.
    pub spans: (usize, usize),
    /// Whether the keys it reads are to be remembered.
    pub tracks: bool,
}

impl Batch {
    /// Adds a request.
    pub fn push(
        &mut self,
        sequence: u64,
        command: &'static Command,
        index: usize,
        args: Args<'_>,
        tracks: bool,
    ) {
        let first = self.spans.len();
        for arg in args.iter() {
            self.spans.push(Span {
                start: self.bytes.len(),
                length: arg.len(),
            });
            self.bytes.extend_from_slice(arg);
        }
        self.requests.push(Hopped {
            sequence,
            command,
            index,
            spans: (first, args.len()),
            tracks,
        });
    }

    /// The arguments of one of its requests.
    pub fn args(&self, request: &Hopped) -> Args<'_> {
        let (first, count) = request.spans;
        Args::new(&self.bytes, &self.spans[first..first + count])
    }

    /// A single reply that comes by itself, after the batch of its request, if it came in one.
    pub fn late_reply(
        slot: Slot,
        connection: ConnectionId,
        version: RespVersion,
        sequence: u64,
        reply: BytesMut,
    ) -> Box<Self> {
        Box::new(Self {
            slot: Some(slot),
            connection: Some(connection),
            version,
            lengths: vec![(sequence, reply.len())],
            replies: reply,
            ..Self::default()
        })
    }

    /// Empties it so that its buffers can serve another connection. Buffers of unusual size are let go.
    pub fn reset(&mut self) {
        if self.bytes.capacity() > Self::KEPT_BYTES || self.replies.capacity() > Self::KEPT_BYTES {
            *self = Self::default();
            return;
        }
        self.slot = None;
        self.no_touch = false;
        self.connection = None;
        self.requests.clear();
        self.bytes.clear();
        self.spans.clear();
        self.replies.clear();
        self.lengths.clear();
        self.slow.clear();
    }

    /// Largest buffer that an idle batch keeps.
    pub const KEPT_BYTES: usize = 64 * 1024;
}

/// Why a shard cannot carry out a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It needs memory, and there is none to be had.
    NoMemory,
    /// Writes are refused with this error.
    Refusal(ErrorReply),
}

impl Obstacle {
    /// What the client is told.
    pub fn error(self) -> ErrorReply {
        match self {
            Self::NoMemory => ErrorReply::OutOfMemory,
            Self::Refusal(error) => error,
        }
    }
}

/// A transaction's part for one shard.
#[derive(Debug)]
pub struct Part {
    /// The transaction.
    pub transaction: TransactionId,
    /// What to run.
    pub command: &'static Command,
    /// Its arguments on this shard.
    pub request: RequestBuffer,
    /// The version its reply is encoded in.
    pub version: RespVersion,
    /// One moment for all parts, so that expiry looks the same on every shard.
    pub now: Now,
    /// Who asked.
    pub asker: Asker,
    /// How to log it, if it may change something.
    pub commit: Option<Commit>,
}

/// Commands of an `EXEC` that follow each other on one shard.
#[derive(Debug)]
pub struct Held {
    /// The transaction, which holds locks for all of them.
    pub transaction: TransactionId,
    /// What to run, in order, and with which arguments.
    pub commands: Vec<(&'static Command, RequestBuffer)>,
    /// The version their replies are encoded in, one after the other.
    pub version: RespVersion,
    /// One moment for the whole `EXEC`.
    pub now: Now,
    /// Who asked.
    pub asker: Asker,
}

/// Unused: keys that a transaction borrowed from another shard, and now returns to it.
#[derive(Debug)]
pub struct Restored {
    /// The transaction.
    pub transaction: TransactionId,
    /// The entries, as the coordinator left them.
    pub entries: Vec<Detached>,
    /// Keys that it changed, if somebody there waits for changes.
    pub changed: RequestBuffer,
    /// What it did, if that is logged there.
    pub effects: Vec<RequestBuffer>,
    /// How to log that, unless the transaction goes on.
    pub commit: Option<Commit>,
    /// What happened to keys.
    pub events: Vec<Event>,
    /// Who asked for the changes.
    pub asker: Asker,
    /// Whether the transaction goes on and keeps its locks.
    pub keep_locks: bool,
    /// Who waits for keys from now on.
    pub registration: Option<Box<Registration>>,
    /// The offer that the changes follow from, of whatever shard.
    pub offer: Option<TransactionId>,
    /// Whether the coordinator wants to hear when those are served who waited for the keys.
    pub tell_served: bool,
}

impl Restored {
    /// Entries that come back as they were lent.
    pub fn unchanged(transaction: TransactionId, entries: Vec<Detached>) -> Self {
        Self {
            transaction,
            entries,
            changed: RequestBuffer::new(),
            effects: Vec::new(),
            commit: None,
            events: Vec::new(),
            asker: Asker::default(),
            keep_locks: false,
            registration: None,
            offer: None,
            tell_served: false,
        }
    }
}

/// Unused: the result of running a transaction's commands on one shard.
#[derive(Debug)]
pub struct Partial {
    /// Its encoded reply.
    pub reply: BytesMut,
    /// How many keys the shard holds: the weight of its part in a random choice.
    pub keys: usize,
    /// Of commands of an `EXEC` those that belong into the slow log, and how long they took.
    pub slow: Vec<(RequestBuffer, Duration)>,
    /// Whether the transaction has changed something there that is to be logged.
    pub has_effects: bool,
}

/// A blocked session, as the owners of its keys know it.
#[derive(Debug)]
pub struct Waiter {
    /// Names this one wait of it; the coordinator is the shard of the session.
    pub id: TransactionId,
    /// Where the session is.
    pub slot: Slot,
    /// Whose it is.
    pub connection: ConnectionId,
    /// What to run when one of its keys may be of use.
    pub command: &'static Command,
    /// Its arguments.
    pub request: RequestBuffer,
    /// The version its reply is encoded in.
    pub version: RespVersion,
    /// Whether the access clocks of keys are left alone.
    pub no_touch: bool,
    /// What must be at a key.
    pub awaited: Awaited,
    /// How many keys of the request are waited for, from the first.
    pub sources: usize,
}

/// Unused: a value that may unblock a client, sent to that client's shard. Its key stays locked.
#[derive(Debug)]
pub struct Offer {
    /// Names the offer: the entry comes back under it.
    pub id: TransactionId,
    /// For whom.
    pub waiter: Arc<Waiter>,
    /// Its key.
    pub key: Vec<u8>,
    /// The entry.
    pub lent: Lent,
}

/// The reply of a blocked session's request, which consumed nothing.
#[derive(Debug)]
pub struct Served {
    /// For whom.
    pub waiter: Arc<Waiter>,
    /// The encoded reply.
    pub reply: BytesMut,
}

/// Unused: registers a blocked client with a shard that owns some of its keys.
#[derive(Debug)]
pub struct Registration {
    /// The session.
    pub waiter: Arc<Waiter>,
    /// The owner's keys that it waits for.
    pub keys: RequestBuffer,
}

/// How many offers a reply waits for at most; then it is sent though there may be more.
pub const OFFERS_PER_HOLD: usize = 1024;

/// How many emptied batches are kept for reuse.
pub const SPARE_BATCHES: usize = 64;

/// A step of `SCAN` on its way to the next shard.
#[derive(Debug)]
#[non_exhaustive]
pub struct ScanOn;

/// The payload of `Message::Granted`. Always empty.
#[derive(Debug, Default)]
pub struct Lent {
    /// For each key its entry, if there is one.
    pub entries: Vec<Option<Detached>>,
    /// Whether somebody there waits for changes of keys: then it must be told which were changed.
    pub wants_changes: bool,
    /// Whether blocked sessions wait for keys there.
    pub has_waiters: bool,
    /// Whether the owner logs effects.
    pub wants_effects: bool,
    /// The owner's epoch.
    pub epoch: u64,
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum ScopeStep {
    Barrier(u64),
    Read(MoveId, ScopeIndex, Cursor),
    Drop(ScopeIndex, Cursor),
}

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncFor {
    Applied,
    Dropped,
}

/// Where a request runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// On this one shard.
    One(ShardId),
    /// Nowhere: the client asked the port of another shard.
    Moved {
        /// The slot of its key.
        slot: u16,
        /// Who owns it.
        owner: ShardId,
    },
    /// On the owners of its keys, as a transaction: for each shard, in the order of their numbers, the positions of its
    /// keys.
    Owners(Vec<(ShardId, Vec<usize>)>),
    /// On every shard, as a transaction: in parts, or, if its row wants its entries together, once what it reaches is known.
    Everywhere,
}

/// Decides for the engine command `command` on the shard `here`.
pub fn route(
    command: &Command,
    args: Args<'_>,
    map: SlotMap,
    here: ShardId,
    door: ConnectionKind,
) -> Route {
    let mut plan = Plan::default();
    let reach = plan.locate(command, args, map, here);
    match (reach, plan.keys(), command.placement) {
        (_, &[(at, owner)], _) if matches!(door, ConnectionKind::Shard(door) if door != owner) => {
            Route::Moved {
                slot: slot_of(args.at(at)),
                owner,
            }
        }
        (Reach::One(id), ..) => Route::One(id),
        (Reach::Any, _, Placement::Cursor(at)) => Route::One(by_cursor(args.at(at), map, here)),
        (Reach::Any, ..) => Route::Everywhere,
        (Reach::Several, keys, _) => {
            let mut owners = BTreeMap::<_, Vec<_>>::new();
            for (at, id) in keys {
                owners.entry(*id).or_default().push(*at);
            }
            Route::Owners(owners.into_iter().collect())
        }
    }
}

/// Unused: one participant's view of a transaction over several logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The transaction.
    pub id: TransactionId,
    /// When it took place.
    pub epoch: u64,
    /// Transactions of the same coordinator before this number are durable at all of their participants.
    pub settled_below: u64,
    /// The shards that log a part, if there are several.
    pub participants: Arc<[ShardId]>,
    /// Unused: always false.
    pub acknowledge: bool,
    /// Unused: always false.
    pub is_isolated: bool,
}

/// Unused: a request to sync another shard's log. No shard makes one.
#[derive(Debug)]
pub struct ProxySync {
    owner: ShardId,
}

impl ProxySync {
    /// Whose log.
    pub fn owner(&self) -> ShardId {
        self.owner
    }

    /// The log is synced.
    pub fn complete(self) {}
}

/// Does nothing: the shard count is local to a node, so `threads` always holds.
///
/// # Errors
/// Never.
pub async fn keep_shard_count(
    _disk: &mut impl kevy_log::Disk,
    _settings: &mut kevy_config::Settings,
) -> Result<(), kevy_log::DirectoryFault> {
    Ok(())
}
