//! Switches the log on and off at run time (`CONFIG SET appendonly`).

use super::log::Log;
use super::{Durability, Event};
use crate::base::{Caller, Env, Reply};
use kevy_log::{Files, Journal, JournalConfig, Manifest, SyncPolicy};
use kevy_proto::ids::ShardId;

impl Durability {
    /// Starts to log this shard's commands. Shard 0 opens an empty log, which is valid only once a snapshot has added
    /// the existing keys.
    pub(crate) fn begin_log(&mut self, env: &mut Env, generation: u64, run: u64) {
        self.has_log = true;
        env.settings_mut().persistence.aof = true;
        if !self.is_owner {
            return;
        }
        let config = JournalConfig {
            files: Files { generation },
            // Segment 1 is never written, because a journal starts with the segment after the last one in its manifest.
            manifest: Manifest {
                shard: ShardId(0),
                shards: 1,
                snapshot: None,
                segments: (1, 1),
            },
            run,
        };
        let (now, policy) = (env.now().monotonic, SyncPolicy::EverySecond);
        let mut journal = Journal::starting_at(config, policy, 0, 0, now);
        journal.limit_files(self.largest_file_bytes);
        journal.trim_backlog(env.settings().replication.replication_buffer_size, None);
        journal.settle_earlier_runs(now, Log::time_of_frame(env));
        let mut log = Log::new(journal, env);
        log.is_serving = true;
        self.history.attach(&mut log);
        self.shared.log.open(log);
    }

    /// Closes the log once it is durable or has failed. Writes must be paused on all shards. `caller` is answered with 1 after a failure.
    pub(crate) fn close_log(&mut self, caller: Caller) {
        self.closing = Some(caller);
    }

    #[inline]
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// On shard 0: advances the closing of the log, and returns whether it is closed. All commits must already be in the log.
    pub(crate) fn advance_closing(&mut self, env: &mut Env) -> bool {
        let Some((caller, mut log)) = self.closing.zip(self.own_log()) else {
            return false;
        };
        if log.is_reloading() {
            return false;
        }
        log.cancel_snapshots();
        let (has_failed, now) = (log.fault().is_some(), env.now().monotonic);
        log.is_stopped =
            log.is_stopped || has_failed || log.journal.close(now, Log::time_of_frame(env));
        let has_ended = log.is_stopped && log.operations == 0;
        if has_ended {
            log.answer_callers(u64::MAX);
            log.events
                .push(Event::Reply(caller, Reply::Count(has_failed.into())));
        }
        let events = log.take_events();
        drop(log);
        self.add_events(events);
        if has_ended {
            self.shared.log.close();
            self.closing = None;
            self.end_logging(env);
        }
        has_ended
    }

    /// Stops logging this shard's commands.
    pub(crate) fn end_logging(&mut self, env: &mut Env) {
        (self.has_log, self.log_deadline) = (false, None);
        env.settings_mut().persistence.aof = false;
    }
}
