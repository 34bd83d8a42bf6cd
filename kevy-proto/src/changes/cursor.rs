//! A reader's place in the change feed, and its text form.
//!
//! ```text
//! $                                now
//! 0                                all keys first
//! branch-offset[-effects]          in the log
//! s-run-number-position-effects    in a snapshot
//! ```

use crate::number::parse_digits;
use crate::replication::{History, HistoryId};
use core::fmt;

/// No offset, position or count is larger, so that sums of them cannot overflow.
const MOST: u64 = u64::MAX / 4;

/// The argument and the first result of `CHANGES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cursor {
    /// The reader wants the changes from now on.
    Now,
    /// The reader wants all keys, and then the changes.
    Start,
    /// The reader has got some of the keys.
    Snapshot(SnapshotCursor),
    /// The reader follows the log.
    Log(LogCursor),
}

/// A place in the replication stream. It means the same on every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogCursor {
    /// The branch of the entry at `offset`.
    pub branch: HistoryId,
    /// The last entry that the reader has got, whole or in part.
    pub offset: u64,
    /// How many effects of that entry the reader has got, unless it has all.
    pub effects: Option<u64>,
}

/// A place in a snapshot file. It is valid only on the server that has that file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotCursor {
    /// The run of the process that wrote the file.
    pub run: u64,
    /// The number of the snapshot.
    pub number: u64,
    /// The position of a frame that begins with a whole entry.
    pub position: u64,
    /// How many effects the reader has got from that frame on.
    pub effects: u64,
}

impl LogCursor {
    /// The place after the entry at `offset` of `history`. `None` if the history does not reach back so far.
    pub fn after(history: &History, offset: u64) -> Option<Self> {
        // A branch without entries may vanish in a failover, so one is named only where the history begins.
        let first = || history.branches().first().filter(|it| it.start == offset);
        Some(Self {
            branch: history.branch_of_entry(offset).or_else(first)?.id,
            offset,
            effects: None,
        })
    }

    /// The offset of the first entry that the reader has not got whole.
    pub fn next_offset(self) -> u64 {
        self.offset + u64::from(self.effects.is_none())
    }
}

impl Cursor {
    /// Reads what `Display` writes.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = text.split(|byte| *byte == b'-');
        let number = |word: &[u8]| parse_digits(word).filter(|number| *number <= MOST);
        let cursor = match words.next()? {
            b"$" => Self::Now,
            b"0" => Self::Start,
            b"s" => Self::Snapshot(SnapshotCursor {
                run: str::from_utf8(words.next()?).ok()?.parse().ok()?,
                number: number(words.next()?)?,
                position: number(words.next()?)?,
                effects: number(words.next()?)?,
            }),
            branch => Self::Log(LogCursor {
                branch: HistoryId::parse(branch)?,
                offset: number(words.next()?)?,
                effects: match words.next() {
                    Some(word) => Some(number(word)?),
                    None => None,
                },
            }),
        };
        // No entry has the offset 0.
        let is_within_nothing = matches!(
            cursor,
            Self::Log(LogCursor {
                offset: 0,
                effects: Some(_),
                ..
            })
        );
        (words.next().is_none() && !is_within_nothing).then_some(cursor)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Now => f.write_str("$"),
            Self::Start => f.write_str("0"),
            Self::Snapshot(at) => {
                write!(
                    f,
                    "s-{}-{}-{}-{}",
                    at.run, at.number, at.position, at.effects
                )
            }
            Self::Log(at) => {
                write!(f, "{}-{}", at.branch, at.offset)?;
                at.effects.map_or(Ok(()), |count| write!(f, "-{count}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::Epoch;
    use alloc::format;
    use alloc::string::ToString;

    const BRANCH: &str = "000000000000000000000000000000ab";

    #[test]
    fn a_cursor_is_read_as_it_was_written() {
        let [whole, part] = ["7", "7-12"].map(|rest| format!("{BRANCH}-{rest}"));
        for text in ["$", "0", "s-18446744073709551615-3-900-0", &whole, &part] {
            assert_eq!(Cursor::parse(text.as_bytes()).unwrap().to_string(), text);
        }
    }

    #[test]
    fn other_text_is_no_cursor() {
        for text in [
            "",
            "1",
            "0-0",
            "$-1",
            "s-1-2-3",
            "s-1-2-3-4-5",
            "ab-7",
            BRANCH,
        ] {
            assert_eq!(Cursor::parse(text.as_bytes()), None, "{text}");
        }
        for rest in ["", "x", "7-", "7-1-1", "0-1", "9223372036854775807"] {
            let text = format!("{BRANCH}-{rest}");
            assert_eq!(Cursor::parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn a_cursor_names_the_branch_of_its_last_entry() {
        let mut history = History::begin(HistoryId(1), Epoch(1), 3);
        history.fork(HistoryId(2), Epoch(2), 5);
        let branch = |offset| LogCursor::after(&history, offset).map(|at| at.branch.0);
        assert_eq!([2, 3, 5, 6].map(branch), [None, Some(1), Some(1), Some(2)]);
    }
}
