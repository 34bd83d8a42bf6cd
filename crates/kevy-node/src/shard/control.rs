//! Messages between shards about shutdowns and failovers. They are opaque, so new ones do not change a public enum.

use super::Shard;
use crate::message::Message;
use crate::query::Answer;
use kevy_proto::ids::{ShardId, TransactionId};
use std::time::Duration;

/// A message that hosts only carry.
#[derive(Debug)]
pub struct Control(ControlMessage);

#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlMessage {
    /// Answered with `Told`.
    Ask(TransactionId, ControlRequest),
    /// Pause writes for this shutdown, and report.
    PrepareShutdown(TransactionId),
    /// Writes are paused; whether a connected replica lacks something.
    ShutdownPrepared(TransactionId, bool),
    /// End that pause.
    ShutdownAborted,
}

/// What a client asks of shard 0.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlRequest {
    Shutdown,
    AbortShutdown,
    /// `FAILOVER` without a target, with its timeout.
    FailOver(Duration),
}

impl Shard {
    pub(super) fn send_control(&mut self, to: ShardId, message: ControlMessage) {
        self.send(to, Message::Control(Box::new(Control(message))));
    }

    /// Sends `message` to every shard, this one included.
    pub(crate) fn broadcast_control(&mut self, message: ControlMessage) {
        (0..self.shards()).for_each(|index| self.send_control(ShardId(index), message));
    }

    pub(super) fn take_control(&mut self, from: ShardId, control: &Control) {
        match control.0 {
            ControlMessage::Ask(id, request) => {
                let answer = match request {
                    _ if self.id != ShardId(0) => Answer::Done,
                    ControlRequest::Shutdown => return self.depart(Some((from, id))),
                    ControlRequest::AbortShutdown => self.abort_departure(),
                    ControlRequest::FailOver(timeout) => {
                        return self.fail_over_to_any((from, id), timeout);
                    }
                };
                self.send(from, Message::Told(id, Box::new(answer)));
            }
            ControlMessage::PrepareShutdown(id) => self.prepare_shutdown(id),
            ControlMessage::ShutdownPrepared(id, is_behind) => {
                self.note_shutdown_prepared(id, is_behind);
            }
            ControlMessage::ShutdownAborted => self.pause_for_shutdown(false),
        }
    }
}
