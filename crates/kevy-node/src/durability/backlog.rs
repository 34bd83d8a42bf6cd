//! What a snapshot has written ahead of its walk waits in memory until the file takes it. At a limit clients are no longer read.

use crate::base::Env;
use crate::store::{Reclaimer, Store, Stores};
use kevy_engine::Effects;
use std::fmt::Debug;

/// The limit of a store under `maxmemory`: this part of its keys' memory, and at least so many bytes.
const TIGHT_LIMIT: (usize, usize) = (256, 512 * 1024);
/// The same without `maxmemory`.
const LOOSE_LIMIT: (usize, usize) = (8, 16 * 1024 * 1024);
/// The most effects whose buffer is used again.
const KEPT_BYTES: usize = 1024 * 1024;
/// By how much the keys may grow in small pages: one huge page.
const SMALL_PAGES_BYTES: usize = 2 * 1024 * 1024;

/// What a shard knows of the backlog of its snapshot.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// It is at its limit, and the file takes nothing.
    pub(super) is_full: bool,
    /// Empty between steps. A new buffer would grow through many size classes of the allocator in each step.
    buffer: Option<Effects>,
    /// See [`Reclaimer::suspend_huge_pages`]. With the memory of the keys when it began.
    small_pages: Option<(Box<dyn Debug + Send>, usize)>,
}

impl Backlog {
    /// A snapshot of this shard's store, which is latched, begins.
    pub(super) fn suspend_huge_pages(&mut self, stores: &mut Stores) {
        let guard = stores.reclaimer().and_then(Reclaimer::suspend_huge_pages);
        self.small_pages = guard.map(|guard| (guard, stores.own().keyspace.used_bytes()));
    }

    /// Snapshots are frequent while a keyspace is filled, and its lookups need the huge pages.
    pub(super) fn resume_huge_pages_if_grown(&mut self, store: &Store) {
        let bytes = store.keyspace.used_bytes();
        self.small_pages
            .take_if(|(_, before)| bytes > *before + SMALL_PAGES_BYTES);
    }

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
