//! What a snapshot has written ahead of its walk waits in memory until the file takes it. At a limit clients are no longer read.

use crate::base::Env;
use crate::store::Store;
use kevy_engine::Effects;

/// The limit of a store under `maxmemory`: this part of its keys' memory, and at least so many bytes.
const TIGHT_LIMIT: (usize, usize) = (256, 512 * 1024);
/// The same without `maxmemory`.
const LOOSE_LIMIT: (usize, usize) = (8, 16 * 1024 * 1024);
/// The most effects whose buffer is used again.
const KEPT_BYTES: usize = 1024 * 1024;

/// What a shard knows of the backlog of its snapshot.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// It is at its limit, and the file takes nothing.
    pub(super) is_full: bool,
    /// Empty between steps. A new buffer would grow through many size classes of the allocator in each step.
    buffer: Option<Effects>,
}

impl Backlog {
    pub(super) fn is_at_limit(env: &Env, store: &Store) -> bool {
        let (part, least_bytes) = match env.settings().server.maxmemory {
            0 => LOOSE_LIMIT,
            _ => TIGHT_LIMIT,
        };
        let limit_bytes = least_bytes.max(store.keyspace.used_bytes() / part);
        store.keyspace.snapshot_backlog_bytes() >= limit_bytes
    }

    pub(super) fn take_buffer(&mut self) -> Effects {
        self.buffer.take().unwrap_or_else(Effects::on)
    }

    pub(super) fn keep_buffer(&mut self, mut effects: Effects) {
        if effects.encoded().bytes().len() <= KEPT_BYTES {
            effects.clear();
            self.buffer = Some(effects);
        }
    }
}
