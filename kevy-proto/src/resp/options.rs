//! Builders for command options, shared by the typed methods of `kevy-client` and `kevy-embedded`.

use alloc::string::ToString;

/// A request that is being built.
pub trait Words: Sized {
    /// Adds an argument.
    #[must_use]
    fn word(self, word: &[u8]) -> Self;

    /// Adds a number.
    #[must_use]
    fn digits(self, number: &impl ToString) -> Self {
        self.word(number.to_string().as_bytes())
    }
}

/// The `AGGREGATE` option: how a member's scores in several sorted sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// Their sum.
    Sum,
    /// The least of them.
    Min,
    /// The greatest of them.
    Max,
}

fn with_number<W: Words>(call: W, name: &[u8], number: Option<usize>) -> W {
    match number {
        Some(number) => call.word(name).digits(&number),
        None => call,
    }
}

/// `[COUNT count]`.
pub fn with_count<W: Words>(call: W, count: Option<usize>) -> W {
    with_number(call, b"COUNT", count)
}

/// `[LIMIT limit]`.
pub fn with_limit<W: Words>(call: W, limit: Option<usize>) -> W {
    with_number(call, b"LIMIT", limit)
}

/// `[MATCH pattern] [COUNT count]`.
pub fn scan_arguments<W: Words>(call: W, pattern: Option<&[u8]>, count: Option<usize>) -> W {
    let call = match pattern {
        Some(pattern) => call.word(b"MATCH").word(pattern),
        None => call,
    };
    with_count(call, count)
}

/// `field value ...`.
pub fn with_pairs<W: Words>(call: W, pairs: &[(&[u8], &[u8])]) -> W {
    let pairs = pairs.iter();
    pairs.fold(call, |call, (field, value)| call.word(field).word(value))
}

/// `score member ...`.
pub fn with_scores<W: Words>(call: W, members: &[(f64, &[u8])]) -> W {
    let members = members.iter();
    members.fold(call, |call, (score, member)| {
        call.digits(score).word(member)
    })
}

/// `FIELDS count field ...`.
pub fn with_fields<W: Words>(call: W, fields: &[&[u8]]) -> W {
    let call = with_number(call, b"FIELDS", Some(fields.len()));
    fields.iter().copied().fold(call, W::word)
}

/// `[WEIGHTS weight ...] AGGREGATE how`.
pub fn with_weights<W: Words>(call: W, weights: &[f64], aggregate: Aggregate) -> W {
    let call = if weights.is_empty() {
        call
    } else {
        weights.iter().fold(call.word(b"WEIGHTS"), W::digits)
    };
    call.word(b"AGGREGATE").word(match aggregate {
        Aggregate::Sum => b"SUM",
        Aggregate::Min => b"MIN",
        Aggregate::Max => b"MAX",
    })
}
