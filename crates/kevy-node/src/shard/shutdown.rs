//! Shuts a shard down: it sends the pending replies, keeps serving other shards until their sessions have ended, and
//! makes the log durable.

use super::Shard;
use crate::exec::{Message, Restart};
use kevy_config::Settings;
use kevy_elect::scope::Exit;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// How long a shutdown waits for replies that are outstanding.
pub(crate) const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Shutdown {
    #[default]
    No,
    /// Pending replies are still sent, until the grace period ends.
    Draining {
        until: Instant,
        /// The number of other shards whose sessions may still need this shard. It can exit once that is zero.
        others_left: u16,
        said_goodbye: bool,
    },
    Finished,
}

impl Shard {
    /// Stops all shards, to be started again with `settings`. False if they are stopping already.
    pub(super) fn restart(&mut self, settings: Settings) -> bool {
        self.restart_with(settings, None)
    }

    /// Restarts this member in ordinary replication, after the `scopes` setting was removed and one member has gathered all keys.
    pub(super) fn leave_scopes(&mut self, exit: Exit) {
        let mut settings = self.env.settings().clone();
        settings.cluster.scopes = None;
        if self.restart_with(settings, Some(exit)) {
            tracing::warn!(
                "Going back to elections: the shards restart, and clients must reconnect"
            );
        }
    }

    /// Restarts the shards with a member list that includes a member that is still being removed.
    pub(super) fn extend_table(&mut self) {
        if self.restart(self.env.settings().clone()) {
            tracing::warn!(
                "Connecting to all members of the group: the shards restart, and clients must reconnect"
            );
        }
    }

    fn restart_with(&mut self, settings: Settings, exit: Option<Exit>) -> bool {
        let is_first =
            !self.is_shutting_down() && self.shared.restart.set(Restart { settings, exit }).is_ok();
        if is_first {
            self.shut_all_down();
        }
        is_first
    }

    /// The process was asked to stop: no more requests are read, outstanding replies are sent.
    pub(super) fn handle_shutdown(&mut self) {
        if self.lifecycle.shutdown != Shutdown::No {
            return;
        }
        let until = self.env.now().monotonic + SHUTDOWN_GRACE;
        self.note_shutdown();
        self.lifecycle.shutdown = Shutdown::Draining {
            until,
            others_left: self.shards() - 1,
            said_goodbye: false,
        };
        for slot in self.clients.slots() {
            self.end_session(slot);
        }
        self.lifecycle.next_cron = self.env.now().monotonic;
    }

    /// Whether the shard has done everything and can be dropped.
    pub(super) fn has_finished(&self) -> bool {
        self.lifecycle.shutdown == Shutdown::Finished
    }

    /// Shuts down if another shard has exited, even if its message has not arrived.
    pub(super) fn follow_finished_shards(&mut self) {
        if self.shared.has_lost_shard.load(SeqCst) {
            self.handle_shutdown();
        }
    }

    pub(super) fn advance_shutdown(&mut self) {
        let Shutdown::Draining {
            until,
            others_left,
            said_goodbye,
        } = self.lifecycle.shutdown
        else {
            return;
        };
        let over = self.env.now().monotonic >= until;
        let drained = self.clients.sessions().next().is_none() && !self.expects_messages();
        self.collect_messages();
        if (drained || over) && !said_goodbye {
            self.lifecycle.shutdown = Shutdown::Draining {
                until,
                others_left,
                said_goodbye: true,
            };
            for other in self.env.other_shards() {
                self.send(other, Message::Goodbye);
            }
        } else if over || (said_goodbye && others_left == 0 && self.outbox.receivers().is_empty()) {
            if self.stores.has_joined() {
                self.stop_admitting();
            }
            self.lifecycle.is_closing_log = true;
            if self.env.id() == ShardId(0) && self.durability.has_log() {
                // No new command can start, but other shards may still be running one. Latching all stores waits for them.
                self.latch_all();
                self.log_all();
                self.stores.release();
            }
            let is_settled = self.with_own_log(|log, env, _| log.is_log_settled(env, until));
            // Shard 0 closes the log and exits first. The others stay, because a snapshot may need their keys and their
            // log writes may be in flight.
            let is_last = self.env.id() == ShardId(0)
                || !self.durability.has_log()
                || self.shared.has_lost_shard.load(SeqCst);
            let is_settled = if is_last { is_settled } else { Some(false) };
            if is_settled == Some(false) {
                self.lifecycle.next_cron = self.env.now().monotonic + Duration::from_millis(1);
                return;
            }
            self.lifecycle.shutdown = Shutdown::Finished;
            self.shared.has_lost_shard.store(true, SeqCst);
        }
        self.lifecycle.next_cron = self.env.now().monotonic + Duration::from_millis(1);
    }

    pub(super) fn count_goodbye(&mut self) {
        self.handle_shutdown();
        if let Shutdown::Draining { others_left, .. } = &mut self.lifecycle.shutdown {
            *others_left = others_left.saturating_sub(1);
        }
    }
}
