//! Finds the stores of a command's keys.

use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_engine::executor::Reach;
use kevy_proto::resp::{Args, ErrorReply};

impl Shard {
    /// Finds the stores of a command's keys.
    #[inline]
    pub(in crate::exec) fn plan(&mut self, command: &Command, args: Args<'_>) -> Reach {
        self.exec
            .plan
            .locate(command, args, self.env.map(), self.env.id())
    }

    /// Whether the current command has one key, and came to the port of a shard that does not own it.
    #[inline]
    fn is_at_other_port(&self, session: &Session) -> bool {
        matches!((session.peer.door, self.exec.plan.keys()), (ConnectionKind::Shard(door), [(_, owner)]) if door != *owner)
    }

    /// Decides whether the current command gets `-MOVED`. The answer is kept, because the master may change before the command runs.
    #[inline]
    pub(in crate::exec) fn decide_redirection(&mut self, session: &Session) -> bool {
        if !self.is_at_other_port(session) {
            return false;
        }
        self.exec.serves_all_slots = self.has_other_slots_than_master();
        !self.exec.serves_all_slots
    }

    /// Whether the current command gets `-MOVED`, as [`Shard::decide_redirection`] has decided.
    #[inline]
    pub(in crate::exec) fn is_redirected(&self, session: &Session) -> bool {
        self.is_at_other_port(session) && !self.exec.serves_all_slots
    }

    /// The `MOVED` error for a command for which [`Shard::is_redirected`] is true.
    pub(in crate::exec) fn redirection(&self, session: &Session, args: Args<'_>) -> ErrorReply {
        self.moved(session, args.at(self.exec.plan.keys()[0].0))
    }
}
