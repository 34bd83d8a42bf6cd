//! The limits on documents and on the work and memory of one request, and the errors of this crate.

use crate::Document;
use crate::path::Patterns;
use kevy_proto::resp::ErrorReply;

/// How deeply the arrays and objects of a document may be nested.
pub const MAX_DEPTH: usize = 256;
/// The maximum nesting depth of a JSON text in a request. Redis refuses deeper texts, even as a replica.
pub(crate) const MAX_TEXT_DEPTH: usize = 127;
/// The most memory that a client can make one document take.
const MAX_DOCUMENT_BYTES: usize = 512 << 20;
/// The longest path that a client may send.
pub(crate) const MAX_PATH_BYTES: usize = 1 << 20;
/// A request may take this much memory for its matches, its reply and its log entries, plus `MEMORY_PER_BYTE` for each byte of its
/// documents.
const BASE_MEMORY_BYTES: usize = 64 << 20;
const MEMORY_PER_BYTE: usize = 16;

/// The base limit on the work of one request, in steps, whatever the document's size. Visiting one value is one step.
const BASE_STEPS: usize = 4_000_000;
/// The work limit grows by this many steps for each byte of the document, so that a few passes over it are always allowed.
const STEPS_PER_BYTE: usize = 8;
/// Copying or comparing this many bytes counts as one step towards a command's work limit.
const BYTES_PER_STEP: usize = 16;

pub(crate) const NOT_UTF8: ErrorReply = ErrorReply::text("Couldn't parse as UTF-8 string");
pub(crate) const TOO_DEEP: ErrorReply =
    ErrorReply::text("ERR the document would be nested more than 256 levels deep");
pub(crate) const TOO_LARGE: ErrorReply =
    ErrorReply::text("ERR the document would take more than 512 MiB");
pub(crate) const PATH_TOO_LONG: ErrorReply =
    ErrorReply::text("ERR the path is too long or too deeply nested: the limit is 1 MiB");
pub(crate) const PATH_TOO_DEEP: ErrorReply = ErrorReply::text(
    "ERR the path is too long or too deeply nested: the limits are 64 levels of filters, and 768 steps on the way to a match",
);
pub(crate) const PATTERN_TOO_LARGE: ErrorReply = ErrorReply::text(
    "ERR the regular expression is too large: the limits are 4 KiB, and 10 MiB when compiled",
);
pub(crate) const TOO_MUCH_MEMORY: ErrorReply = ErrorReply::text(
    "ERR the reply would be too long, or the matches too many: the limit is 64 MiB of memory, plus 16 times the size of the documents",
);
const TOO_MUCH_WORK: ErrorReply = ErrorReply::text(
    "ERR the path needs too much work: the limit is 4 million steps, plus 8 for each byte of the documents",
);
const NEVER_FITS: ErrorReply =
    ErrorReply::text("OOM the documents would be larger than 'maxmemory'");

/// Whether an error of this crate is about the syntax of a text or path, rather than a limit.
pub fn is_syntax_error(error: &ErrorReply) -> bool {
    matches!(error, ErrorReply::Quoting(_))
}

/// Takes `amount` from `left`, or fails with `error`.
#[inline]
fn take(
    left: &mut usize,
    amount: usize,
    error: impl FnOnce() -> ErrorReply,
) -> Result<(), ErrorReply> {
    *left = left.checked_sub(amount).ok_or_else(error)?;
    Ok(())
}

/// What one request may still spend on paths and patterns, and on the growth of documents. Memory is charged before it is taken.
#[derive(Debug)]
pub struct Budget {
    steps: usize,
    spent_steps: usize,
    memory_bytes: usize,
    /// How much the current document may grow, and how much all of the request's documents may.
    growth_bytes: usize,
    room_bytes: usize,
    is_limited: bool,
    /// The compiled regular expressions, for which a request pays only once.
    pub(crate) patterns: Patterns,
}

impl Budget {
    /// The budget for a replayed command, which has succeeded before and must not fail now.
    pub const UNLIMITED: Self = Self {
        steps: usize::MAX,
        spent_steps: 0,
        memory_bytes: usize::MAX,
        growth_bytes: usize::MAX,
        room_bytes: usize::MAX,
        is_limited: false,
        patterns: Patterns::NONE,
    };

    /// The budget for a client's command on `document`, or for one that creates a document.
    #[inline]
    pub fn of(document: Option<&Document>) -> Self {
        let mut budget = Self::within(usize::MAX);
        budget.cover(document);
        budget
    }

    /// The budget for a client's command that may enlarge its documents to `room_bytes` together. It covers no document yet.
    #[inline]
    pub fn within(room_bytes: usize) -> Self {
        Self {
            steps: BASE_STEPS,
            spent_steps: 0,
            memory_bytes: BASE_MEMORY_BYTES,
            growth_bytes: MAX_DOCUMENT_BYTES,
            room_bytes,
            is_limited: true,
            patterns: Patterns::NONE,
        }
    }

    /// Raises the limits for a document that the request has not named before, and makes it the current one.
    #[inline]
    pub fn cover(&mut self, document: Option<&Document>) {
        if self.is_limited {
            let bytes = document.map_or(0, Document::heap_bytes);
            self.extend(bytes);
            self.growth_bytes = MAX_DOCUMENT_BYTES.saturating_sub(bytes);
            self.room_bytes = self.room_bytes.saturating_sub(bytes);
        }
    }

    /// Raises the limits on work and memory for `bytes` of further input.
    #[inline]
    pub fn extend(&mut self, bytes: usize) {
        self.steps = self.steps.saturating_add(STEPS_PER_BYTE * bytes);
        self.memory_bytes = self.memory_bytes.saturating_add(MEMORY_PER_BYTE * bytes);
    }

    /// Starts again for a document of `bytes`, but keeps the compiled patterns. A query does this for each document that it reads.
    pub fn renew(&mut self, bytes: usize) {
        (self.steps, self.spent_steps, self.memory_bytes) = (BASE_STEPS, 0, BASE_MEMORY_BYTES);
        self.extend(bytes);
    }

    /// How much the current document may still grow. A request that returns to a document sets the value that it had left.
    pub fn growth_bytes(&mut self) -> &mut usize {
        &mut self.growth_bytes
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited
    }

    pub fn spent_steps(&self) -> usize {
        self.spent_steps
    }

    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result<(), ErrorReply> {
        self.spent_steps = self.spent_steps.saturating_add(steps);
        if self.spent_steps > self.steps {
            return Err(TOO_MUCH_WORK);
        }
        Ok(())
    }

    /// Allows the work that was charged since [`Budget::spent_steps`] was `since` to be done once more.
    pub(crate) fn allow_again(&mut self, since: usize) {
        self.steps = self.steps.saturating_add(self.spent_steps - since);
    }

    /// Charges the work of copying or comparing `bytes` bytes.
    #[inline]
    pub(crate) fn spend_bytes(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        self.spend(bytes / BYTES_PER_STEP)
    }

    /// Charges for inserting `copies` copies of a value of size `bytes`, which replace values of `freed_bytes` in total.
    #[inline]
    pub fn grow(
        &mut self,
        copies: usize,
        bytes: usize,
        freed_bytes: usize,
    ) -> Result<(), ErrorReply> {
        let added = copies.saturating_mul(bytes);
        let growth = added.saturating_sub(freed_bytes);
        take(&mut self.growth_bytes, growth, || TOO_LARGE)?;
        take(&mut self.room_bytes, growth, || NEVER_FITS)?;
        // The first copy does not count as work, since the client had to send that many bytes in the request.
        self.spend_bytes(added.saturating_sub(bytes))
    }

    /// Charges for memory that the request is about to take.
    #[inline]
    pub fn allocate(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        take(&mut self.memory_bytes, bytes, || TOO_MUCH_MEMORY)
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        self.memory_bytes = self.memory_bytes.saturating_add(bytes);
    }

    /// The memory that the request may still take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}
