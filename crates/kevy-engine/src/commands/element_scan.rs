//! What `HSCAN`, `SSCAN` and `ZSCAN` share: their options and their reply.

use super::is_option;
use super::keys::{SCAN_COUNT, parse_cursor};
use crate::glob;
use crate::number::integer;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

pub(super) const NOVALUES_ELSEWHERE: ErrorReply =
    ErrorReply::text("ERR NOVALUES option can only be used in HSCAN");

/// Parses the cursor at argument 2. Call this before looking up the key, so that an invalid cursor
/// is reported first.
///
/// # Errors
/// If it is no number.
pub(super) fn cursor(args: Args<'_>) -> Result<u64, ErrorReply> {
    parse_cursor(args.at(2)).ok_or(ErrorReply::text("ERR invalid cursor"))
}

/// The reply for a key that does not exist, whatever the options are.
pub(super) fn reply_missing(reply: &mut Encoder<'_>) {
    reply_head(reply, None);
    reply.array(0);
}

/// Begins a scan reply with the next cursor. The caller must append the array of elements.
pub(super) fn reply_head(reply: &mut Encoder<'_>, next: Option<u64>) {
    reply.array(2);
    reply.bulk_integer(next.unwrap_or(0) as i64);
}

/// `[MATCH pattern] [COUNT count] [NOVALUES | NOSCORES]`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ElementScan<'a> {
    pattern: &'a [u8],
    /// `COUNT`: about how many elements one call examines; at least 1.
    pub(super) count: usize,
    /// Whether the reply includes each field's value or each member's score.
    pub(super) values: bool,
}

impl<'a> ElementScan<'a> {
    /// Reads the options from argument 3 on; `names_only` is the command's option for leaving values out.
    ///
    /// # Errors
    /// For unknown options and for counts below 1.
    pub(super) fn read(args: Args<'a>, names_only: Option<&str>) -> Result<Self, ErrorReply> {
        let mut options = Self {
            pattern: b"*",
            count: SCAN_COUNT,
            values: true,
        };
        let mut at = 3;
        while at < args.len() {
            let value = args.get(at + 1);
            match value {
                Some(value) if is_option(args, at, "count") => {
                    let given = usize::try_from(integer(value)?).ok();
                    options.count = given.filter(|&count| count > 0).ok_or(ErrorReply::Syntax)?;
                }
                Some(pattern) if is_option(args, at, "match") => options.pattern = pattern,
                _ if names_only.is_some_and(|name| is_option(args, at, name)) => {
                    options.values = false;
                    at += 1;
                    continue;
                }
                _ if is_option(args, at, "novalues") => return Err(NOVALUES_ELSEWHERE),
                Some(_) | None => return Err(ErrorReply::Syntax),
            }
            at += 2;
        }
        Ok(options)
    }

    /// Whether `name` passes the `MATCH` filter.
    pub(super) fn accepts(&self, name: &[u8]) -> bool {
        // `*` alone matches the empty name too, as in Redis.
        self.pattern == b"*" || glob::matches(self.pattern, name)
    }
}
