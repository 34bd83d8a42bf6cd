//! The hard limit of `client_output_buffer_limit` while a reply is produced.
//!
//! As in Redis, the command, script or transaction runs to its end, the rest of its reply is dropped, and the client is closed.

use crate::clients::{ReplyOrder, Session};
use crate::exec::Unit;
use crate::shard::Shard;

/// No reply is truncated below this size, whatever the output limit. Merging the partial replies of several stores needs their RESP
/// headers intact.
const UNCUT_BYTES: usize = 64 * 1024;

/// The size limit on the reply of the running command, transaction or script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyLimit {
    pub(crate) bytes: usize,
    /// A part of the reply was dropped.
    pub(crate) is_exceeded: bool,
}

impl Default for ReplyLimit {
    fn default() -> Self {
        Self {
            bytes: usize::MAX,
            is_exceeded: false,
        }
    }
}

impl ReplyLimit {
    /// Deducts reply bytes that were moved out of the reply buffer from the remaining limit.
    pub(in crate::exec) fn spend(&mut self, bytes: usize) {
        self.is_exceeded |= bytes > self.bytes;
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl Session {
    /// Drops the output; the session is closed when it returns to its shard's table.
    #[cold]
    pub(in crate::exec) fn overflow(&mut self) {
        self.has_overflowed = true;
        self.replies = ReplyOrder::default();
        self.drain();
    }
}

impl Shard {
    /// How long a reply to `session` may be.
    #[inline]
    pub(in crate::exec) fn longest_reply(&self, session: &Session) -> usize {
        match session.hard_output_limit(&self.env) {
            0 => usize::MAX,
            bytes => bytes as usize,
        }
    }

    /// How long a reply to `session` that a job produces may be.
    pub(in crate::exec) fn longest_job_reply(&self, session: &Session) -> usize {
        self.longest_reply(session).max(UNCUT_BYTES)
    }

    /// The reply size limit for the running command. Replies to `redis.call` are unlimited, since they are not client output.
    #[inline]
    pub(in crate::exec) fn command_reply_limit(&self, unit: &Unit) -> usize {
        if self.scripts.is_running() {
            usize::MAX
        } else {
            unit.reply_limit.bytes.max(UNCUT_BYTES)
        }
    }
}
