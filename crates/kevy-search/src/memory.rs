//! The memory budget that all queries and cursors of a server share. It is apart from `maxmemory`, so that no query evicts a key.

use crate::Result;
use kevy_proto::resp::ErrorReply;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

/// The pool counts whole multiples of this, so that small queries on different cores do not contend for its counter.
const GRANULE_BYTES: usize = 32 << 10;
/// A running query is not refused until it holds this much, so that large ones cannot lock out all others.
const SMALL_QUERY_BYTES: usize = 1 << 20;

/// The memory of all running queries and open cursors. The counters order no other memory, so they are relaxed.
#[derive(Debug)]
pub struct Pool {
    used_bytes: AtomicUsize,
    limit_bytes: AtomicUsize,
    refusals: AtomicU64,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            used_bytes: AtomicUsize::new(0),
            limit_bytes: AtomicUsize::new(Self::MOST_BYTES),
            refusals: AtomicU64::new(0),
        }
    }
}

impl Pool {
    /// The range of the limit that [`Pool::set_limit`] derives from `maxmemory`.
    const LEAST_BYTES: usize = 64 << 20;
    const MOST_BYTES: usize = 1 << 30;

    /// Sets the limit to `bytes`, or if that is 0, to a quarter of `maxmemory` within a fixed range.
    pub fn set_limit(&self, bytes: u64, maxmemory: u64) {
        let limit = match (bytes, maxmemory) {
            (0, 0) => Self::MOST_BYTES,
            (0, _) => (maxmemory as usize / 4).clamp(Self::LEAST_BYTES, Self::MOST_BYTES),
            _ => bytes as usize,
        };
        self.limit_bytes.store(limit, Relaxed);
    }

    pub fn limit_bytes(&self) -> usize {
        self.limit_bytes.load(Relaxed)
    }

    pub fn used_bytes(&self) -> usize {
        settled(self.used_bytes.load(Relaxed))
    }

    /// How many queries and cursors were refused for lack of memory.
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }
}

/// What one query or cursor holds. It returns to the pool when this is dropped.
#[derive(Debug)]
pub struct Account {
    pool: Arc<Pool>,
    bytes: AtomicUsize,
    is_refused: AtomicBool,
}

/// The pool's counter is briefly negative if one thread releases a granule before another has added it.
fn settled(counter: usize) -> usize {
    counter.cast_signed().max(0).cast_unsigned()
}

fn granules(bytes: usize) -> usize {
    bytes - bytes % GRANULE_BYTES
}

impl Account {
    pub(crate) fn new(pool: &Arc<Pool>) -> Self {
        Self {
            pool: Arc::clone(pool),
            bytes: AtomicUsize::new(0),
            is_refused: AtomicBool::new(false),
        }
    }

    /// Adds `bytes`, even if that fails. After a failure the query must end, and [`Account::check`] tells its other threads.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        self.charge_beyond(bytes, SMALL_QUERY_BYTES)
    }

    fn charge_beyond(&self, bytes: usize, exempt_bytes: usize) -> Result<()> {
        let before = self.bytes.fetch_add(bytes, Relaxed);
        let more = granules(before + bytes) - granules(before);
        if more > 0
            && settled(
                self.pool
                    .used_bytes
                    .fetch_add(more, Relaxed)
                    .wrapping_add(more),
            ) > self.pool.limit_bytes()
            && before + bytes > exempt_bytes
            && !self.is_refused.swap(true, Relaxed)
        {
            self.pool.refusals.fetch_add(1, Relaxed);
        }
        self.check()
    }

    /// Fails if a charge has failed.
    pub fn check(&self) -> Result<()> {
        if !self.is_refused.load(Relaxed) {
            return Ok(());
        }
        let limit = self.pool.limit_bytes();
        Err(ErrorReply::Other(
            format!(
                "ERR queries and cursors would hold more than {limit} bytes; ask for fewer rows, close cursors, or raise 'search-max-query-memory'"
            )
            .into(),
        ))
    }

    pub(crate) fn release(&self, bytes: usize) {
        let before = (self.bytes).update(Relaxed, Relaxed, |before| before.saturating_sub(bytes));
        let less = granules(before) - granules(before.saturating_sub(bytes));
        if less > 0 {
            self.pool.used_bytes.fetch_sub(less, Relaxed);
        }
    }

    /// Returns all memory to the pool.
    pub fn clear(&self) {
        self.release(usize::MAX);
    }

    pub(crate) fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// A new account in the same pool.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(&self.pool)
    }

    /// Charges for an open cursor. However small that is, it counts and can be refused.
    pub(crate) fn charge_cursor(&self, bytes: usize) -> Result<()> {
        self.charge_beyond(bytes + GRANULE_BYTES, 0)
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.clear();
    }
}
