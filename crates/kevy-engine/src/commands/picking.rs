//! Argument parsing shared by the commands that pop or randomly pick elements.

use super::is_option;
use crate::number::{negatable, parse_i64};
use kevy_proto::resp::{Args, ErrorReply};

/// The error for requesting more random elements than a reply can hold.
pub(super) const TOO_MANY_DRAWS: ErrorReply = ErrorReply::text("ERR value is out of range");

/// The arguments of `LMPOP`, `ZMPOP` and their blocking variants: `numkeys key [key ...] end [COUNT count]`.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchPop<'a, End> {
    /// The keys and what follows them.
    args: Args<'a>,
    pub(super) key_count: usize,
    pub(super) end: End,
    /// The most elements to pop.
    pub(super) count: usize,
}

impl<'a, End> BatchPop<'a, End> {
    /// Parses the arguments from `numkeys` on. `end_at` parses the side to pop from: `LEFT|RIGHT` or `MIN|MAX`.
    ///
    /// # Errors
    /// If the arguments are invalid. The error text is the same as in Redis.
    pub(super) fn read(
        args: Args<'a>,
        end_at: fn(Args<'_>, usize) -> Result<End, ErrorReply>,
    ) -> Result<Self, ErrorReply> {
        let key_count = positive(args.at(0), "ERR numkeys should be greater than 0")?;
        let args = args.skip(1);
        let end = end_at(args, key_count)?;
        let options = args.skip(key_count).skip(1);
        let count = match options.len() {
            0 => 1,
            // A second `COUNT`, or one without a number, is a syntax error.
            given if given > 1 && is_option(options, 0, "count") => {
                let count = positive(options.at(1), "ERR count should be greater than 0")?;
                if given > 2 {
                    return Err(ErrorReply::Syntax);
                }
                count
            }
            _ => return Err(ErrorReply::Syntax),
        };
        Ok(Self {
            args,
            key_count,
            end,
            count,
        })
    }

    /// The keys, in the order in which they are tried.
    pub(super) fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        self.args.iter().take(self.key_count)
    }
}

fn positive(text: &[u8], otherwise: &'static str) -> Result<usize, ErrorReply> {
    let number = natural(text).filter(|&number| number > 0);
    number.ok_or(ErrorReply::text(otherwise))
}

fn natural(text: &[u8]) -> Option<usize> {
    usize::try_from(parse_i64(text)?).ok()
}

/// How many elements to pop; 0 is allowed.
pub(super) fn pop_count(text: &[u8]) -> Result<usize, ErrorReply> {
    natural(text).ok_or(ErrorReply::text(
        "ERR value is out of range, must be positive",
    ))
}

/// Parses `count [option]` from argument 2, where `option` is `WITHVALUES` or `WITHSCORES`. Returns
/// the count and whether the option is present.
pub(super) fn draw_options(args: Args<'_>, option: &str) -> Result<(i64, bool), ErrorReply> {
    let count = negatable(args.at(2))?;
    let in_pairs = args.len() == 4 && is_option(args, 3, option);
    if args.len() > 3 && !in_pairs {
        return Err(ErrorReply::Syntax);
    }
    if in_pairs && count.unsigned_abs() > i64::MAX.unsigned_abs() / 2 {
        return Err(TOO_MANY_DRAWS);
    }
    Ok((count, in_pairs))
}
