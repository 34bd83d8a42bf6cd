//! Times a session's requests for the statistics and the slow log.

use super::parse::command_table::Found;
use crate::clients::{Session, WaitingRequest};
use crate::metrics::UNKNOWN_COMMAND;
use crate::shard::Shard;
use kevy_proto::command::Flags;
use kevy_proto::resp::Args;

impl Shard {
    /// Starts timing a command of which only the name is known, so subcommands are not told apart.
    pub(super) fn measure_by_name(&mut self, name: &str) {
        let index = self.commands.position(name.as_bytes());
        self.metrics
            .set_current_command(index.unwrap_or(UNKNOWN_COMMAND));
    }

    /// Records the durations of the commands run so far, and adds the session's last request to the slow log if it was slow.
    pub(super) fn settle_request(&mut self, session: &Session, args: Args<'_>) {
        if let Some(took) = self.metrics.settle_stopwatch(&self.env) {
            self.metrics.log_slow(
                &self.env,
                &session.peer.address,
                &session.client.name,
                args,
                took,
            );
        }
    }

    /// Starts timing a command that waits for other shards. The measurement ends with its reply.
    pub(super) fn measure_waiting(&mut self, found: Found, session: &mut Session, args: Args<'_>) {
        // Blocking commands are not timed, since how long a client chose to wait says nothing about the server.
        if found.handler.flags().contains(Flags::BLOCKING) {
            return;
        }
        let logged = self.env.settings().monitoring.slowlog_log_slower_than >= 0;
        session.waits = Some(Box::new(WaitingRequest {
            index: found.index,
            began: self.metrics.last_reading(),
            request: logged.then(|| kevy_proto::resp::RequestBuffer::from_args(args)),
        }));
    }

    /// Records the duration of a request that has waited for other shards.
    pub(super) fn settle_waiting(&mut self, session: &mut Session) {
        let Some(waited) = session.waits.take() else {
            return;
        };
        let took = self.env.clock().saturating_since(waited.began);
        self.metrics
            .count_duration(&self.env, waited.index, took, 1);
        if let Some(request) = &waited.request {
            self.metrics.log_slow(
                &self.env,
                &session.peer.address,
                &session.client.name,
                request.args(),
                took,
            );
        }
    }
}
