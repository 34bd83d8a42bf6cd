//! The part of a host that carries messages between shards.

use crate::base::{ClientFitter, HangUpProbe, Injection, Slot};
use crate::exec::Message;
use crate::jobs::Task;
use crate::shard::host::{Clock, Storage, Transport};
use kevy_proto::ids::ShardId;

/// Everything one shard's driver needs.
pub trait Host: Transport + Mesh + Clock + Storage {
    /// The function that raises the host's connection limit, if the host has a limit. Called once.
    fn fitter(&self) -> Option<ClientFitter>;

    /// A probe that notices when the client at `slot` closes its side of the connection.
    fn hang_up_probe(&self, _slot: Slot) -> Option<HangUpProbe> {
        None
    }

    /// Whether the host implements [`Host::start_task`]. Otherwise all commands run on the shards. Called once.
    fn has_workers(&self) -> bool {
        false
    }

    /// Runs `task` on a worker thread, and then wakes this shard. Up to [`worker_count`](crate::jobs::worker_count) tasks of the process
    /// must be able to run at once.
    fn start_task(&mut self, _task: Task) {}
}

/// Messages between the shards of one process: bounded queues, first in first out per ordered pair of shards, never lost.
pub trait Mesh {
    /// Queues `message` for `to` and wakes that shard if it sleeps.
    ///
    /// # Errors
    /// Gives the message back if the queue is full; the caller keeps it and stops reading from its clients meanwhile.
    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message>;

    /// The next message for this shard, if there is one.
    fn receive_message(&mut self) -> Option<(ShardId, Message)>;

    /// Whether there are fewer cores than shards. Called once.
    fn shares_cores(&self) -> bool {
        false
    }

    /// Keeps only the `shards` that may have unread input. Does not wake any shard.
    fn retain_busy(&self, _shards: &mut Vec<ShardId>) {}

    /// The simulator's hooks for this shard. Called once.
    fn injection(&mut self) -> Injection {
        Injection::default()
    }
}
