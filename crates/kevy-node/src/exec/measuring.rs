//! Times a session's requests for the statistics, the slow log and `HOTKEYS`.

use super::parse::command_table::{Found, Handler};
use crate::clients::{Session, WaitingRequest};
use crate::metrics::{Lap, UNKNOWN_COMMAND};
use crate::shard::Shard;
use kevy_proto::command::{Flags, Keys, Kind};
use kevy_proto::resp::Args;
use smallvec::SmallVec;
use std::time::Duration;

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

    /// Begins or ends counting commands for `HOTKEYS`, as the state that all shards share says.
    pub(crate) fn follow_survey(&mut self) {
        let is_counting = self.metrics.follow_survey(&self.env);
        self.clients.set_counts_hot_keys(is_counting);
    }

    /// Tells the observers that a client's command is about to run. Its reply will follow `output_bytes` of other output.
    #[inline(never)]
    pub(super) fn observe_start(
        &mut self,
        session: &Session,
        found: Found,
        args: Args<'_>,
        output_bytes: usize,
    ) {
        self.show_before(session.sender(), found, args);
        *self.metrics.lap() = self.metrics.counts_hot_keys().then(|| Lap {
            began: self.env.clock(),
            job_time: Duration::ZERO,
            output_bytes,
        });
    }

    /// Tells the observers that a client's command has run. `output_bytes` includes its reply, and is `None` if that comes later.
    #[inline(never)]
    pub(super) fn observe_end(
        &mut self,
        session: &Session,
        found: Found,
        args: Args<'_>,
        output_bytes: Option<usize>,
    ) {
        if let Some((lap, end)) = self.metrics.lap().take().zip(output_bytes) {
            let took = self.env.clock().saturating_since(lap.began) + lap.job_time;
            let reply_bytes = end.saturating_sub(lap.output_bytes);
            self.count_for_keys(found.index, args, took, reply_bytes);
        }
        self.show(session.sender(), found, args);
    }

    /// Counts a finished command for `HOTKEYS`, if that runs. A script counts for the keys that it declares.
    pub(super) fn count_for_keys(
        &mut self,
        index: usize,
        args: Args<'_>,
        took: Duration,
        reply_bytes: usize,
    ) {
        if !self.metrics.counts_hot_keys() {
            return;
        }
        let keys = match self.commands.found(index).handler {
            Handler::Engine(command) => command.keys,
            Handler::Node(command) if command.kind == Kind::Watch => command.keys,
            // The other commands of the node have channels in place of keys.
            Handler::Node(_) => Keys::None,
        };
        let mut positions = Vec::new();
        keys.positions(args, &mut positions);
        let keys: SmallVec<[_; 4]> = positions.into_iter().map(|at| args.at(at)).collect();
        self.metrics
            .count_for_keys(&mut self.env, (args, &keys), took, reply_bytes);
    }
}
