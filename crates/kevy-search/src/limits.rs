//! The limits on definitions and requests.

use crate::Result;
use kevy_proto::resp::ErrorReply;
use std::cell::Cell;

/// The most fields in a schema, and the most values in one result row.
pub(crate) const MAX_FIELDS: usize = 1024;
pub(crate) const MAX_DEFINITION_BYTES: usize = 1 << 20;
pub(crate) const MAX_DIMENSIONS: usize = 32_768;
/// The largest `M` of an HNSW graph, which is the number of links of a new node.
pub(crate) const MAX_DEGREE: usize = 512;
pub(crate) const MAX_EF_CONSTRUCTION: usize = 4096;
pub(crate) const MAX_SHAPE_POINTS: usize = 4096;

/// The length of a query or expression. Each use of a parameter adds its length.
pub(crate) const MAX_QUERY_BYTES: usize = 1 << 20;
/// The nesting of a query or expression.
pub(crate) const MAX_DEPTH: usize = 64;
/// The operands of an expression.
pub(crate) const MAX_OPERANDS: usize = 512;
pub(crate) const MAX_STAGES: usize = 256;
/// The length of a word whose similar words are searched, which takes quadratic time.
pub(crate) const MAX_FUZZY_BYTES: usize = 256;
/// The length of a term with wildcards, since matching it can take quadratic time.
pub(crate) const MAX_PATTERN_BYTES: usize = 1024;
/// The results of `FT.SEARCH`, and the neighbours of `KNN`.
pub(crate) const MAX_RESULTS: usize = 1_000_000;
/// The most memory for the result rows of one shard, for merging the shards' rows, and for all open cursors together.
pub(crate) const MAX_ROW_BYTES: usize = 512 << 20;
pub(crate) const MAX_CURSORS: usize = 1024;
pub(crate) const MAX_CURSOR_IDLE_MS: u64 = 300_000;

pub const TIMEOUT: ErrorReply = ErrorReply::text("Timeout limit was reached");

/// The steps between two readings of the clock. A step is about one document or term visited.
const STEPS_PER_READING: usize = 4096;

/// Fails if `amount` of `subject` is more than `limit`.
pub(crate) fn check(subject: &str, amount: usize, limit: usize) -> Result<()> {
    if amount > limit {
        return Err(ErrorReply::Other(
            format!("{subject} exceeds maximum of {limit}").into(),
        ));
    }
    Ok(())
}

/// Counts the work and memory that a request uses in one shard or in the final merge, and fails when it exceeds a limit.
pub(crate) struct Meter<'a> {
    is_late: &'a dyn Fn() -> bool,
    steps: Cell<usize>,
    bytes: Cell<usize>,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(is_late: &'a dyn Fn() -> bool) -> Self {
        Self {
            is_late,
            steps: Cell::new(0),
            bytes: Cell::new(0),
        }
    }

    /// Continues the count of an earlier step, which has allocated `bytes`.
    pub(crate) fn after(self, bytes: usize) -> Self {
        self.bytes.set(bytes);
        self
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub(crate) fn without_timeout() -> Self {
        Self::new(&|| false)
    }

    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() >= STEPS_PER_READING {
            self.steps.set(0);
            if (self.is_late)() {
                return Err(TIMEOUT);
            }
        }
        Ok(())
    }

    pub(crate) fn allocate(&self, bytes: usize) -> Result<()> {
        self.bytes.set(self.bytes.get() + bytes);
        check(
            "Size of the results in bytes",
            self.bytes.get(),
            MAX_ROW_BYTES,
        )?;
        self.spend(1 + bytes / 64)
    }
}
