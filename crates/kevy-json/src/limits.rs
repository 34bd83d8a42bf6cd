//! The limits on documents and on the work of one command, and the errors of this crate.

use crate::Document;
use kevy_proto::resp::ErrorReply;

/// How deeply the arrays and objects of a document may be nested.
pub const MAX_DEPTH: usize = 256;
/// The same for a JSON text in a request. Redis refuses deeper texts, also as a replica.
pub const MAX_TEXT_DEPTH: usize = 127;
/// The most memory that a client can make one document take.
const MAX_DOCUMENT_BYTES: usize = 512 << 20;
/// The longest path that a client may send.
pub(crate) const MAX_PATH_BYTES: usize = 1 << 20;
/// The bytes of values that a reply may hold for any document, and further ones for each byte of it.
const BASE_REPLY_BYTES: usize = 64 << 20;
const REPLY_BYTES_PER_BYTE: usize = 16;

/// The steps that a command may take on any document. Visiting one value is one step.
const BASE_STEPS: usize = 4_000_000;
/// Further steps for each byte of the document, so that a few passes over it are always allowed.
const STEPS_PER_BYTE: usize = 8;
/// How many bytes can be copied or compared in one step.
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

/// What one command may still do with a document.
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

    /// Pays for copying or comparing `bytes`.
    #[inline]
    pub fn spend_bytes(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        self.spend(bytes / BYTES_PER_STEP)
    }

    /// Pays for adding `copies` of a value of `bytes` to the document, in place of `freed_bytes`.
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
        // The first copy is free, since the request is as long.
        self.spend_bytes(added.saturating_sub(bytes))
    }

    /// Pays for replying with values of `bytes`.
    #[inline]
    pub fn spend_reply(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        take(&mut self.reply_bytes, bytes, || REPLY_TOO_LONG)
    }

    /// The longest text that the command may print.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }
}
