//! One shard's log begins or ends while the shard serves (`CONFIG SET appendonly`).

use super::log::Log;
use super::{Durability, Event};
use crate::base::{Caller, Env, Reply};
use crate::store::Stores;
use kevy_log::{Files, Journal, JournalConfig, Manifest, Survey, SyncPolicy};

/// A log that is ending.
#[derive(Clone, Copy, Debug)]
pub(super) struct Closing {
    caller: Caller,
    /// No further operation begins.
    is_stopped: bool,
}

impl Durability {
    /// Begins an empty log. It lacks the keys, and so must not count before a snapshot has taken the place of its beginning.
    pub(crate) fn begin_log(&mut self, env: &mut Env, generation: u64, run: u64) {
        let config = JournalConfig {
            files: Files { generation },
            // This segment is never written: a journal begins behind the last one.
            manifest: Manifest {
                shard: env.id(),
                shards: env.shards(),
                snapshot: None,
                segments: (1, 1),
            },
            run,
        };
        let (now, policy) = (env.now(), SyncPolicy::EverySecond);
        let mut journal = Journal::new(config, policy, 0, Survey::default(), 0, now.monotonic);
        journal.limit_files(self.largest_file_bytes);
        let mut log = Log::new(journal, env.settings().persistence.appendfsync, 1, env);
        log.is_serving = true;
        log.journal
            .settle_earlier_runs(now.monotonic, log.commit_epoch);
        self.log = Some(Box::new(log));
        env.settings_mut().persistence.aof = true;
    }

    /// Ends the log once it is durable, or fails. Writes are paused on all shards. `caller` is told 1 if it failed.
    pub(crate) fn close_log(&mut self, caller: Caller) {
        self.closing = Some(Closing {
            caller,
            is_stopped: false,
        });
    }

    #[inline]
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    pub(super) fn is_journal_stopped(&self) -> bool {
        self.closing.is_some_and(|closing| closing.is_stopped)
    }

    /// Goes on with that; says whether the log has ended. This shard's store is latched, with all of its commits in the log.
    pub(crate) fn advance_closing(&mut self, env: &mut Env, stores: &mut Stores) -> bool {
        let (Some(closing), Some(log)) = (&mut self.closing, &mut self.log) else {
            return false;
        };
        if log.is_reloading() {
            return false;
        }
        log.cancel_snapshots(stores);
        let has_failed = log.fault().is_some();
        closing.is_stopped = closing.is_stopped
            || has_failed
            || log.journal.close(env.now().monotonic, log.commit_epoch);
        if !closing.is_stopped || self.journal_operations > 0 {
            return false;
        }
        log.answer_all_callers();
        self.events.append(&mut log.events);
        let reply = Reply::Count(has_failed.into());
        self.events.push(Event::Reply(closing.caller, reply));
        (self.closing, self.log) = (None, None);
        env.settings_mut().persistence.aof = false;
        true
    }
}
