//! Moves sessions to other shards at the host's request, and resumes those that arrive (decision 0028).

use super::Shard;
use crate::base::{Load, Slot};
use crate::clients::Attempt;
use kevy_proto::ids::ShardId;

/// How many sessions leave in one event-loop iteration at most. Each costs two system calls.
const MOVES_PER_TURN: usize = 128;

impl Shard {
    #[inline]
    pub(super) fn load(&self) -> Load {
        Load {
            commands: self.metrics.read_stats().commands_processed,
            fixed_by: self.env.spread_fixed_by(),
        }
    }

    /// Moves the sessions that the host has selected, if they are between two requests. `hand_over` is
    /// [`Transport::move_connection`](super::host::Transport::move_connection). Returns whether more can be moved immediately.
    #[cold]
    pub(super) fn move_sessions(
        &mut self,
        mut hand_over: impl FnMut(Slot) -> Option<(ShardId, Slot)>,
    ) -> bool {
        // Deliver pending messages, and remove finished watches and blocking waits from the stores before the new shard can add others.
        self.handle_local();
        // Move no session in any of these states. Shards enter and leave them at different times, and a client that moved could observe
        // that.
        if self.durability.is_starting()
            || !self.stores.has_joined()
            || self.is_shutting_down()
            || self.clients.has_pause()
            || self.env.config().process.scripts.is_busy()
        {
            return false;
        }
        for _ in 0..MOVES_PER_TURN {
            let Some(slot) = self
                .clients
                .poll_leaving(|slot| self.exec.has_yielded(slot))
            else {
                return false;
            };
            let gated = self.durability.gated_dependencies(slot);
            let context = (&mut self.env, &self.stores);
            match (self.clients).move_session(context, slot, &gated, &mut hand_over) {
                Attempt::Moved => {
                    self.durability.forget_output(slot);
                    self.metrics.stats().connection_moves += 1;
                    self.metrics.stats().mark_stale();
                }
                Attempt::Cancelled => {}
                Attempt::Postponed => return false,
            }
        }
        true
    }

    #[cold]
    pub(super) fn resume_arrivals(&mut self) {
        self.metrics.stats().mark_stale();
        for slot in self.clients.take_arrivals() {
            // The host may have reported the connection as readable before its session was here.
            self.env.sockets().read_again(slot);
            if self.is_shutting_down() {
                self.end_session(slot);
            } else {
                self.unpark(slot);
            }
        }
    }
}
