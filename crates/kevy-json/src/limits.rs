//! The limits on documents and on the work of one command, and the errors of this crate.

use crate::Document;
use kevy_proto::resp::ErrorReply;

/// How deeply the arrays and objects of a document may be nested.
pub const MAX_DEPTH: usize = 256;
/// The maximum nesting depth of a JSON text in a request. Redis refuses deeper texts, even as a replica.
pub const MAX_TEXT_DEPTH: usize = 127;
/// The most memory that a client can make one document take.
const MAX_DOCUMENT_BYTES: usize = 512 << 20;
/// The longest path that a client may send.
pub(crate) const MAX_PATH_BYTES: usize = 1 << 20;
/// A reply may hold this many bytes of values, plus `REPLY_BYTES_PER_BYTE` for each byte of the document.
const BASE_REPLY_BYTES: usize = 64 << 20;
const REPLY_BYTES_PER_BYTE: usize = 16;

/// The base limit on the work of one command, in steps, whatever the document's size. Visiting one value is one step.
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
pub(crate) const PATH_TOO_COMPLEX: ErrorReply =
    ErrorReply::text("ERR the path is too long or too deeply nested");
pub(crate) const PATTERN_TOO_LARGE: ErrorReply =
    ErrorReply::text("ERR the regular expression is too large");
pub(crate) const REPLY_TOO_LONG: ErrorReply =
    ErrorReply::text("ERR the reply would be too long for a document of this size");
const TOO_MUCH_WORK: ErrorReply =
    ErrorReply::text("ERR the path needs too much work for a document of this size");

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

/// The remaining limits of one JSON command: on its work, on the growth of the document and on the size of the reply.
#[derive(Clone, Debug)]
pub struct Budget {
    steps: usize,
    growth_bytes: usize,
    reply_bytes: usize,
    is_limited: bool,
}

impl Budget {
    /// The budget for a replayed command, which has succeeded before and must not fail now.
    pub const UNLIMITED: Self = Self {
        steps: usize::MAX,
        growth_bytes: usize::MAX,
        reply_bytes: usize::MAX,
        is_limited: false,
    };

    /// The budget for a client's command on `document`, or for one that creates a document.
    #[inline]
    pub fn of(document: Option<&Document>) -> Self {
        let bytes = document.map_or(0, Document::heap_bytes);
        Self {
            steps: BASE_STEPS + STEPS_PER_BYTE * bytes,
            growth_bytes: MAX_DOCUMENT_BYTES.saturating_sub(bytes),
            reply_bytes: BASE_REPLY_BYTES + REPLY_BYTES_PER_BYTE * bytes,
            is_limited: true,
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited
    }

    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result<(), ErrorReply> {
        take(&mut self.steps, steps, || TOO_MUCH_WORK)
    }

    /// Charges the work of copying or comparing `bytes` bytes. Fails if that exceeds the command's work limit.
    #[inline]
    pub fn spend_bytes(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        self.spend(bytes / BYTES_PER_STEP)
    }

    /// Charges for inserting `copies` copies of a value of size `bytes`, which replace values of `freed_bytes` in total. Fails if the
    /// document would become too large, or the work limit is exceeded.
    #[inline]
    pub fn grow(
        &mut self,
        copies: usize,
        bytes: usize,
        freed_bytes: usize,
    ) -> Result<(), ErrorReply> {
        let added = copies.saturating_mul(bytes);
        take(
            &mut self.growth_bytes,
            added.saturating_sub(freed_bytes),
            || TOO_LARGE,
        )?;
        // The first copy does not count as work, since the client had to send that many bytes in the request.
        self.spend_bytes(added.saturating_sub(bytes))
    }

    /// Charges `bytes` against the limit on the reply's size, and fails if that is exceeded.
    #[inline]
    pub fn spend_reply(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        take(&mut self.reply_bytes, bytes, || REPLY_TOO_LONG)
    }

    /// The longest text that the command may print.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }
}
