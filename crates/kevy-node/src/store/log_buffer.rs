//! Effects on their way from the shard that ran a command to the log of the store's owner.

use bytes::BytesMut;
use kevy_proto::log::{Requests, push_request};
use kevy_proto::resp::Args;
use std::collections::BTreeSet;

/// From this size on a part of a commit group takes no further command.
const PART_BYTES: usize = 256 * 1024;
/// The largest buffer that is kept for reuse.
const KEPT_BYTES: usize = 1024 * 1024;

/// What a store's owner has not logged yet.
#[derive(Debug, Default)]
pub(crate) struct LogBuffer {
    records: Records,
    /// How many effects stand behind the last record: those of the command at work.
    staged: u64,
    /// Counts commits. Replies wait for these numbers.
    sequence: u64,
    /// The group after the last one that has a part here.
    next_group: u64,
    /// While a log fails: the keys whose last change a crash could undo. Reads of others need not wait.
    unstable_keys: Option<BTreeSet<Vec<u8>>>,
}

/// Future log entries, in order.
#[derive(Debug, Default)]
pub(crate) struct Records {
    bytes: BytesMut,
    records: Vec<Record>,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    start: usize,
    end: usize,
    effects: u64,
    /// The commit group that it is a part of.
    group: Option<u64>,
}

impl Records {
    /// Each entry's commit group, if it has one, and its effects.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<u64>, Requests<'_>)> {
        self.records.iter().map(|record| {
            let bytes = &self.bytes[record.start..record.end];
            (record.group, Requests::encoded(record.effects, bytes))
        })
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.records.last().map_or(0, |record| record.end)
    }

    /// About how long their log entries are.
    pub(crate) fn entry_bytes(&self) -> usize {
        /// A kind and a count, as most entries have them.
        const HEAD_BYTES: usize = 2;
        self.len_bytes() + self.records.len() * HEAD_BYTES
    }

    pub(crate) fn clear(&mut self) {
        if self.bytes.capacity() > KEPT_BYTES {
            *self = Self::default();
        }
        self.bytes.clear();
        self.records.clear();
    }
}

impl LogBuffer {
    /// Adds an effect of the command at work.
    #[inline]
    pub(crate) fn stage(&mut self, effect: Args<'_>) {
        push_request(&mut self.records.bytes, effect);
        self.staged += 1;
    }

    #[inline]
    pub(crate) fn has_staged(&self) -> bool {
        self.staged > 0
    }

    pub(crate) fn discard_staged(&mut self) {
        self.records.bytes.truncate(self.records.len_bytes());
        self.staged = 0;
    }

    /// The group whose part is the last record and has room for more.
    pub(crate) fn open_part(&self) -> Option<u64> {
        let last = self.records.records.last()?;
        last.group.filter(|_| last.end - last.start < PART_BYTES)
    }

    /// The earliest group that this store can still join: a log has at most one part of each.
    pub(crate) fn earliest_group(&self) -> u64 {
        self.open_part().unwrap_or(self.next_group)
    }

    /// Commits what is staged, as part of `group` if there is one. A command on this store alone extends an open part, so
    /// that the part stays open.
    pub(crate) fn commit(&mut self, group: Option<u64>) {
        let (start, end) = (self.records.len_bytes(), self.records.bytes.len());
        let effects = std::mem::take(&mut self.staged);
        let extends = self
            .open_part()
            .is_some_and(|open| group.is_none_or(|group| group == open));
        match self.records.records.last_mut() {
            Some(last) if extends => (last.end, last.effects) = (end, last.effects + effects),
            Some(_) | None => {
                if let Some(group) = group {
                    debug_assert!(group >= self.next_group, "a log has its parts in order");
                    self.next_group = group + 1;
                }
                self.records.records.push(Record {
                    start,
                    end,
                    effects,
                    group,
                });
            }
        }
        self.advance();
    }

    /// Counts a commit. The owner calls it for what it logs directly.
    pub(crate) fn advance(&mut self) {
        self.sequence += 1;
        self.unstable_keys = None;
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.records.is_empty()
    }

    /// Bytes that are committed.
    pub(crate) fn len_bytes(&self) -> usize {
        self.records.len_bytes()
    }

    /// Exchanges the records for an empty buffer.
    pub(crate) fn swap(&mut self, empty: &mut Records) {
        assert!(!self.has_staged(), "no command is at work");
        std::mem::swap(&mut self.records, empty);
    }

    pub(crate) fn unstable_keys(&self) -> Option<&BTreeSet<Vec<u8>>> {
        self.unstable_keys.as_ref()
    }

    /// Holds until the next commit.
    pub(crate) fn set_unstable_keys(&mut self, keys: Option<BTreeSet<Vec<u8>>>) {
        self.unstable_keys = keys;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::resp::RequestBuffer;

    fn write(log: &mut LogBuffer, key: &[u8], group: Option<u64>) {
        log.stage(RequestBuffer::from_slices([b"DEL", key]).args());
        log.commit(group);
    }

    fn entries(log: &LogBuffer) -> Vec<(Option<u64>, String)> {
        let entries = log.records.iter().map(|(group, requests)| {
            let mut keys = String::new();
            requests.for_each(|effect| keys.push(char::from(effect.at(1)[0])));
            (group, keys)
        });
        entries.collect()
    }

    #[test]
    fn commands_behind_a_part_extend_it() {
        let mut log = LogBuffer::default();
        write(&mut log, b"a", None);
        write(&mut log, b"b", Some(3));
        write(&mut log, b"c", None);
        write(&mut log, b"d", Some(3));
        write(&mut log, b"e", Some(4));
        assert_eq!(
            entries(&log),
            [
                (None, "a".into()),
                (Some(3), "bcd".into()),
                (Some(4), "e".into())
            ]
        );
        assert_eq!(log.sequence(), 5);
    }

    #[test]
    fn a_full_part_takes_nothing_more() {
        let mut log = LogBuffer::default();
        write(&mut log, &vec![b'a'; PART_BYTES], Some(3));
        assert_eq!(log.earliest_group(), 4);
        write(&mut log, b"b", None);
        assert_eq!(entries(&log), [(Some(3), "a".into()), (None, "b".into())]);
    }
}
