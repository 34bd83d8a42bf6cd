//! What replication asks of its shard. The shard carries events out in their order, so a message that confirms a step leaves
//! only when the step has been taken.

use super::Replication;
use super::node::{NodeMessage, ShardMessage};
use super::redis::RedisStep;
use crate::base::{Caller, Reply};
use crate::durability::Commit;
use crate::store::Waiting;
use kevy_proto::election::NodeId;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::Epoch;
use kevy_proto::resp::ErrorReply;
use std::time::Duration;

/// Something that the shard has to do.
#[derive(Debug)]
pub(crate) enum Event {
    ToNode(NodeMessage),
    ToShard(ShardId, ShardMessage),
    ToAllShards(ShardMessage),
    /// Let the writes of all shards' clients wait.
    HoldWrites,
    /// Ask the other shards how far their streams are, for the snapshot of this number.
    AskForOffsets(u64),
    /// Ask all shards, this one included, for the publications of this round.
    AskAllForOffsets(u64),
    Reply(Caller, Reply),
    /// Queue a claim on this shard's store.
    Claim(Waiting),
    /// End one.
    ReleaseClaim(TransactionId),
    /// Ask a shard for an exclusive claim on its store.
    AskForClaim(ShardId, TransactionId),
    /// Let it end that claim.
    AskToRelease(ShardId, TransactionId),
    /// What is refused has changed, and perhaps whether keys expire.
    AdmissionChanged,
    /// Write the primary's snapshot, which is in place, to disk.
    SaveInstalled,
    /// This shard writes from now on, beginning with this transaction if it was elected.
    Promoted(Option<Commit>),
    /// This shard follows from now on: nobody waits for keys to write any more.
    Demoted,
    /// Restart with the primary's shard count.
    AdoptShards(u16),
    Election(Notice),
    /// Tell all shards of a node that follows a Redis.
    Redis(RedisStep),
}

/// What the election has to know of replication.
#[derive(Debug)]
pub(crate) enum Notice {
    /// It has to know now how far this shard is.
    PositionDue,
    /// Whether this shard fetches from a voter.
    CatchingUp(bool),
    /// A shard has stopped serving reads.
    ShardHidden(ShardId),
    /// All shards are about to serve reads again.
    Consistent,
    /// This member cannot open the epoch in which it was elected.
    CannotLead(Epoch),
    /// A role change that the election began is over.
    DecidedChangeEnded,
    /// Writes have stopped: the election can hand over to this member within this time.
    ReadyToHandOver(Option<Caller>, NodeId, Duration),
    /// The target of a `FAILOVER` has told its name among the members, if it has one. With its address, and the timeout.
    TargetNamed(Caller, Option<String>, String, Duration),
}

impl Replication {
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Tells the node of this process something; it lives on shard 0.
    pub(crate) fn tell_node(&mut self, message: NodeMessage) {
        self.events.push(Event::ToNode(message));
    }

    pub(crate) fn tell_shard(&mut self, shard: ShardId, message: ShardMessage) {
        self.events.push(Event::ToShard(shard, message));
    }

    pub(crate) fn tell_shards(&mut self, message: ShardMessage) {
        self.events.push(Event::ToAllShards(message));
    }

    pub(super) fn tell_election(&mut self, notice: Notice) {
        self.events.push(Event::Election(notice));
    }

    /// Answers a client, after the messages that were queued before.
    pub(crate) fn reply(&mut self, caller: Caller, result: Result<(), ErrorReply>) {
        self.events.push(Event::Reply(caller, result.into()));
    }

    pub(crate) fn refuse_change(&mut self, caller: Caller, text: &'static str) {
        self.reply(caller, Err(ErrorReply::text(text)));
    }
}
