//! The limits on definitions and requests.

use crate::Result;
use kevy_proto::resp::ErrorReply;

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
/// The neighbours of `KNN`, and by default the results of `FT.SEARCH`.
pub(crate) const MAX_RESULTS: usize = 1_000_000;
pub(crate) const MAX_CURSORS: usize = 1024;
pub(crate) const MAX_CURSOR_IDLE_MS: u64 = 300_000;

/// Fails if `amount` of `subject` is more than `limit`.
pub(crate) fn check(subject: &str, amount: usize, limit: usize) -> Result<()> {
    if amount > limit {
        return Err(ErrorReply::Other(
            format!("{subject} exceeds maximum of {limit}").into(),
        ));
    }
    Ok(())
}
