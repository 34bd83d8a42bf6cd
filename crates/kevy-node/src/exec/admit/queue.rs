//! Queues or refuses the requests between `MULTI` and `EXEC`.

use crate::clients::Session;
use crate::exec::Unit;
use crate::exec::parse::command_table::Found;
use crate::metrics::Failure;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

/// The reply of an `EXEC` before which a command was refused.
pub(crate) const EXEC_ABORTED: ErrorReply =
    ErrorReply::text("EXECABORT Transaction discarded because of previous errors.");

impl Shard {
    /// Within `MULTI`, queues or refuses the command and returns true. Returns false if the command must run now.
    pub(in crate::exec) fn queue(
        &mut self,
        unit: &Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        if session.queue.is_none()
            || matches!(
                found.handler.kind(),
                Kind::Multi | Kind::Exec | Kind::Discard | Kind::Watch
            )
        {
            return false;
        }
        session.client.last_command = self.commands.all()[found.index].full_name;
        if found.handler.flags().contains(Flags::NO_MULTI) {
            let error = ErrorReply::text("ERR Command not allowed inside a transaction");
            self.refuse(session, Some(found.index), &error);
        } else if unit.is_out_of_memory && self.needs_memory(found, args) {
            self.refuse(session, Some(found.index), &ErrorReply::OutOfMemory);
        } else {
            if let Some(queue) = &mut session.queue {
                queue.push(found.index, args);
            }
            let mut reply = BytesMut::new();
            Encoder::new(&mut reply, session.client.version).simple("QUEUED");
            session.finish_reply(reply);
        }
        true
    }

    /// Whether a full server refuses a request, and a transaction that has it.
    #[cold]
    pub(in crate::exec) fn needs_memory(&mut self, found: Found, args: Args<'_>) -> bool {
        if found.handler.kind().is_script() {
            self.scripts.sync_libraries();
            return self.scripts.script_needs_memory(found.on_keys(), args);
        }
        found.handler.flags().contains(Flags::DENYOOM)
    }

    /// Replies to an invalid or disallowed request with `error`, and makes an open transaction abort. `index` is the
    /// command's index in the command table, if it is known.
    pub(in crate::exec) fn refuse(
        &mut self,
        session: &mut Session,
        index: Option<usize>,
        error: &ErrorReply,
    ) {
        self.env
            .emit(crate::base::NodeEvent::Refused(&session.client.name));
        if let Some(index) = index {
            self.metrics.stats().count_failure(index, Failure::Rejected);
        }
        let kind = index.map(|index| self.commands.found(index).handler.kind());
        if kind == Some(Kind::Select) {
            session.refuse_selection();
        }
        let is_exec = kind == Some(Kind::Exec);
        if is_exec && session.queue.is_some() && error.code() == "BUSY" {
            self.discard(session);
            return self.reply_error(session, &aborted_because(&error.to_string()));
        }
        if is_exec && matches!(error, ErrorReply::WrongArity(_)) {
            self.discard(session);
            let text = error.to_string();
            let error = aborted_because(text.strip_prefix("ERR ").unwrap_or(&text));
            return self.reply_error(session, &error);
        }
        if let Some(queue) = &mut session.queue {
            queue.taint();
        }
        self.reply_error(session, error);
    }

    /// Ends `MULTI` without running anything.
    pub(in crate::exec) fn discard(&mut self, session: &mut Session) {
        session.queue = None;
        self.clients.unwatch_all(&self.env, session);
    }
}

/// The error of an `EXEC` that is refused itself.
pub(crate) fn aborted_because(reason: &str) -> ErrorReply {
    ErrorReply::Other(format!("EXECABORT Transaction discarded because of: {reason}").into())
}
