//! Merges a counter that a mistake has removed, and that the application has since counted up from nothing. Libraries take the ids of
//! jobs from such counters, so one that stays low lets new jobs overwrite the restored ones.

use super::{Plan, Present, Step, Writer};
use crate::history::change::{Change, request_of};
use crate::history::undo::old_value::{KEY, OldValue, query};
use kevy_engine::number::parse_i64;
use kevy_log::history::Cause;

const INCREMENTS: [&str; 4] = ["incr", "incrby", "decr", "decrby"];
const SCRIPTS: [&str; 3] = ["eval", "evalsha", "fcall"];
/// The `DUMP` payload of a 64-bit number is shorter than this.
const NUMBER_BYTES: usize = 40;

/// The state of one counter's merge.
pub(in crate::history::undo) struct Counter {
    /// The count that the mistake has removed. It is 0 once an undo has added it.
    lost: i64,
    last: i64,
    is_proven: bool,
}

impl Counter {
    /// `None` unless the old value is a number other than 0.
    pub(in crate::history::undo) fn of(old: &OldValue) -> Option<Self> {
        if old.is_collection || old.len_bytes() > NUMBER_BYTES {
            return None;
        }
        let lost = parse_i64(query(&mut old.load(), 0, &[b"GET", KEY]).as_bytes()?)?;
        (lost != 0).then_some(Self {
            lost,
            last: 0,
            is_proven: false,
        })
    }

    /// Whether the application has only incremented the key.
    pub(in crate::history::undo) fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Takes an effect on the key. Returns false if no merge is possible after it.
    pub(in crate::history::undo) fn take(&mut self, change: Change<'_>, writer: Writer) -> bool {
        let request = request_of(change.effect);
        if writer == Writer::Chosen {
            return false;
        } else if self.lost == 0 || matches!(request.at(0), b"PEXPIREAT" | b"PERSIST") {
            return true;
        }
        let is_set = change.cause == Cause::Command && request.at(0) == b"SET";
        let Some((sent, count)) = (change.sent).zip(parse_i64(request.at(2)).filter(|_| is_set))
        else {
            return false;
        };
        let last = std::mem::replace(&mut self.last, count);
        if writer != Writer::Application {
            self.lost = 0;
        } else if INCREMENTS.contains(&sent.command) {
            self.is_proven = true;
        } else if SCRIPTS.contains(&sent.command) && last.checked_add(1) == Some(count) {
            // The log has only the results of a script, and a single 1 may be a flag.
            self.is_proven |= count > 1;
        } else {
            return false;
        }
        true
    }

    pub(in crate::history::undo) fn plan(&self, present: &Present<'_>) -> Plan {
        let add = present.command("INCRBY", &[self.lost.to_string().as_bytes()]);
        let step = Step::when(present.command("EXISTS", &[]), Some(b"1"), add);
        Plan {
            steps: (self.lost != 0).then_some(step).into_iter().collect(),
            ..Plan::default()
        }
    }
}
