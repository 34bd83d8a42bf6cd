//! The actions that replication requests from its shard. They are carried out in order, so the message that confirms a
//! step is sent only after the step.

use super::Replication;
use super::messages::{NodeMessage, ShardMessage};
use super::redis::RedisStep;
use crate::base::{Caller, Reply};
use kevy_proto::election::NodeId;
use kevy_proto::replication::Epoch;
use kevy_proto::resp::ErrorReply;
use std::time::Duration;

/// Something that the shard has to do.
#[derive(Debug)]
pub(crate) enum Event {
    ToNode(NodeMessage),
    /// Run this step of a role change or full sync, after all messages that are already queued.
    Step(ShardMessage),
    ToAllShards(ShardMessage),
    /// Pause client writes on all shards.
    HoldWrites,
    Reply(Caller, Reply),
    /// Recompute which commands are refused, and whether this node expires keys.
    AdmissionChanged,
    /// Let the writes that were admitted run, log them, and call [`Replication::quiesced`].
    Quiesce,
    /// This node has become a primary.
    Promoted,
    /// This node has become a replica: unblock the clients that wait for keys.
    Demoted,
    Election(Notice),
    /// A step of a node that follows a Redis.
    Redis(RedisStep),
}

/// A replication event that is reported to the election.
#[derive(Debug)]
pub(crate) enum Notice {
    /// The node's log position must be reported now.
    PositionDue,
    /// This election winner has started (true) or stopped (false) fetching missing entries from a voter.
    CatchingUp(bool),
    /// The node has stopped serving reads.
    Hidden,
    /// The node is about to serve reads again.
    Consistent,
    /// This member has won the election for this epoch, but cannot become primary.
    CannotLead(Epoch),
    /// A role change that the election began is over.
    DecidedChangeEnded,
    /// Writes have stopped: the election can hand over to this member within this time.
    ReadyToHandOver(Option<Caller>, NodeId, Duration),
    /// The target of a `FAILOVER` has replied. The fields are the client, the target's member name if any, its address, and the timeout.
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

    /// Reports that a step of a role change or full sync is complete, after all queued events.
    pub(crate) fn tell_node(&mut self, message: NodeMessage) {
        self.events.push(Event::ToNode(message));
    }

    /// Schedules a step of a role change or full sync, after all queued events.
    pub(crate) fn take_next(&mut self, step: ShardMessage) {
        self.events.push(Event::Step(step));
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
