//! Effects on their way from the shard that ran a command to the log of the store's owner.

use bytes::BytesMut;
use kevy_engine::keyspace::is_hidden_piece;
use kevy_proto::log::{RequestList, Requests, push_request};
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
    /// All of those effects, if they came in a buffer of their own.
    staged_long: Option<RequestList>,
    /// Counts commits. Replies wait for these numbers.
    sequence: u64,
    /// The last commit that a client could see. The pieces of a hidden value hold up no reader.
    shown: u64,
    /// The group after the last one that has a part here.
    next_group: u64,
    /// While a log fails: the keys whose last change a crash could undo. Reads of others need not wait.
    unstable_keys: Option<BTreeSet<Vec<u8>>>,
}

/// Future log entries, in order.
#[derive(Debug, Default)]
pub(crate) struct Records {
    bytes: BytesMut,
    list: Vec<Record>,
    /// The effects of those records that have a buffer of their own, by the record's number.
    long: Vec<(usize, RequestList)>,
    long_bytes: usize,
    /// The numbers of the cuts, by that of the empty record that stands for each.
    cuts: Vec<(usize, u64)>,
}

/// A future log entry.
#[derive(Debug)]
pub(crate) enum Recorded<'a> {
    /// Effects, and their commit group if they have one.
    Shared(Option<u64>, Requests<'a>),
    /// Effects in a buffer that can become a frame.
    Long(RequestList),
    /// No entry: the cut with this number lies here.
    Cut(u64),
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
    /// Each entry in order. The long ones are given away.
    pub(crate) fn hand_out(&mut self) -> impl Iterator<Item = Recorded<'_>> {
        self.long_bytes = 0;
        let mut long = std::mem::take(&mut self.long).into_iter().peekable();
        let mut cuts = std::mem::take(&mut self.cuts).into_iter().peekable();
        self.iter().enumerate().map(move |(at, (group, effects))| {
            if let Some((_, cut)) = cuts.next_if(|(number, _)| *number == at) {
                return Recorded::Cut(cut);
            }
            match long.next_if(|(number, _)| *number == at) {
                Some((_, effects)) => Recorded::Long(effects),
                None => Recorded::Shared(group, effects),
            }
        })
    }

    /// Each entry's commit group, if it has one, and its effects; none for a long one.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<u64>, Requests<'_>)> {
        self.list.iter().map(|record| {
            let bytes = &self.bytes[record.start..record.end];
            (record.group, Requests::encoded(record.effects, bytes))
        })
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.end() + self.long_bytes
    }

    pub(crate) fn has_entries(&self) -> bool {
        self.list.len() > self.cuts.len()
    }

    /// Where the last record ends in the shared buffer.
    fn end(&self) -> usize {
        self.list.last().map_or(0, |record| record.end)
    }

    /// About how long their log entries are, without the long ones.
    pub(crate) fn entry_bytes(&self) -> usize {
        /// A kind and a count, as most entries have them.
        const HEAD_BYTES: usize = 2;
        self.end() + self.list.len() * HEAD_BYTES
    }

    pub(crate) fn clear(&mut self) {
        debug_assert!(self.long.is_empty(), "they were handed out");
        if self.bytes.capacity() > KEPT_BYTES {
            *self = Self::default();
        }
        self.bytes.clear();
        self.list.clear();
    }
}

impl LogBuffer {
    /// Adds an effect of the command at work.
    #[inline]
    pub(crate) fn stage(&mut self, effect: Args<'_>) {
        push_request(self.shared_buffer(), effect);
        self.staged += 1;
    }

    /// Adds effects of the command at work.
    #[inline]
    pub(crate) fn stage_all(&mut self, effects: Requests<'_>) {
        self.shared_buffer().extend_from_slice(effects.bytes());
        self.staged += effects.len();
    }

    /// Adds the first effects of a unit. They are not copied if they get an entry of their own.
    pub(crate) fn stage_long(&mut self, effects: RequestList) {
        debug_assert!(!self.has_staged());
        self.staged = effects.requests().len();
        self.staged_long = Some(effects);
    }

    /// The buffer of all records, with all that is staged at its end.
    #[inline]
    fn shared_buffer(&mut self) -> &mut BytesMut {
        if self.staged_long.is_some() {
            self.copy_long();
        }
        &mut self.records.bytes
    }

    #[cold]
    fn copy_long(&mut self) {
        if let Some(long) = self.staged_long.take() {
            let bytes = long.requests().bytes();
            self.records.bytes.extend_from_slice(bytes);
        }
    }

    /// Gives the long effects that are staged a record of their own, unless they belong to a part.
    #[cold]
    fn place_long(&mut self, group: Option<u64>) {
        if group.or(self.open_part()).is_some() {
            self.copy_long();
        } else if let Some(long) = self.staged_long.take() {
            let records = &mut self.records;
            records.long_bytes += long.requests().bytes().len();
            records.long.push((records.list.len(), long));
            self.staged = 0;
        }
    }

    #[inline]
    pub(crate) fn has_staged(&self) -> bool {
        self.staged > 0
    }

    /// The effects of the command at work.
    pub(super) fn staged(&self) -> Requests<'_> {
        let shared = || Requests::encoded(self.staged, &self.records.bytes[self.records.end()..]);
        self.staged_long
            .as_ref()
            .map_or_else(shared, RequestList::requests)
    }

    pub(crate) fn discard_staged(&mut self) {
        self.records.bytes.truncate(self.records.end());
        (self.staged, self.staged_long) = (0, None);
    }

    /// The group whose part is the last record and has room for more.
    pub(crate) fn open_part(&self) -> Option<u64> {
        let last = self.records.list.last()?;
        last.group.filter(|_| last.end - last.start < PART_BYTES)
    }

    /// The earliest group that this store can still join: a log has at most one part of each.
    pub(crate) fn earliest_group(&self) -> u64 {
        self.open_part().unwrap_or(self.next_group)
    }

    /// Commits what is staged, as part of `group` if there is one. A command on this store alone extends an open part, so
    /// that the part stays open.
    pub(crate) fn commit(&mut self, group: Option<u64>) {
        if self.staged_long.is_some() {
            self.place_long(group);
        }
        let (start, end) = (self.records.end(), self.records.bytes.len());
        let effects = std::mem::take(&mut self.staged);
        let extends = self
            .open_part()
            .is_some_and(|open| group.is_none_or(|group| group == open));
        match self.records.list.last_mut() {
            Some(last) if extends => (last.end, last.effects) = (end, last.effects + effects),
            Some(_) | None => {
                if let Some(group) = group {
                    debug_assert!(group >= self.next_group, "a log has its parts in order");
                    self.next_group = group + 1;
                }
                self.records.list.push(Record {
                    start,
                    end,
                    effects,
                    group,
                });
            }
        }
        self.advance();
    }

    /// Marks a cut, which also ends an open part.
    pub(super) fn cut(&mut self, number: u64) {
        assert!(!self.has_staged(), "no command is at work");
        let (end, records) = (self.records.end(), &mut self.records);
        records.cuts.push((records.list.len(), number));
        records.list.push(Record {
            start: end,
            end,
            effects: 0,
            group: None,
        });
    }

    /// Counts a commit. The owner calls it for what it logs directly.
    pub(crate) fn advance(&mut self) {
        self.sequence += 1;
        self.shown = self.sequence;
        self.unstable_keys = None;
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) fn shown(&self) -> u64 {
        self.shown
    }

    /// The commits behind `shown` have changed nothing that a client can see.
    pub(crate) fn hide_behind(&mut self, shown: u64) {
        self.shown = shown;
    }

    /// Whether all that is staged is a piece of a hidden value.
    pub(crate) fn has_staged_piece(&self) -> bool {
        let bytes = &self.records.bytes[self.records.end()..];
        is_hidden_piece(Requests::encoded(self.staged, bytes))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.list.is_empty()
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
    use kevy_engine::Effects;
    use kevy_proto::resp::RequestBuffer;

    fn write(log: &mut LogBuffer, key: &[u8], group: Option<u64>) {
        log.stage(RequestBuffer::from_slices([b"DEL", key]).args());
        log.commit(group);
    }

    fn stage_long(log: &mut LogBuffer, key: &[u8]) {
        let mut effects = Effects::on();
        effects.emit(&[b"SET", key, &[0; 5000]]);
        log.stage_long(effects.take_encoded().expect("it fills its buffer"));
    }

    /// The keys of a long entry are in upper case.
    fn entries(log: &mut LogBuffer) -> Vec<(Option<u64>, String)> {
        let keys = |requests: Requests<'_>| {
            let mut keys = String::new();
            requests.for_each(|effect| keys.push(char::from(effect.at(1)[0])));
            keys
        };
        let entries = log.records.hand_out().map(|recorded| match recorded {
            Recorded::Cut(_) => unreachable!("there is none"),
            Recorded::Shared(group, requests) => (group, keys(requests)),
            Recorded::Long(effects) => (None, keys(effects.requests()).to_uppercase()),
        });
        entries.collect()
    }

    #[test]
    fn long_effects_keep_their_buffer_unless_they_share_an_entry() {
        let mut log = LogBuffer::default();
        write(&mut log, b"a", None);
        stage_long(&mut log, b"b");
        log.commit(None);
        assert_eq!(log.len_bytes(), 7 + 5009);
        stage_long(&mut log, b"x");
        log.discard_staged();
        stage_long(&mut log, b"c");
        write(&mut log, b"d", None);
        for (key, group) in [(b"e", None), (b"f", Some(3)), (b"g", None)] {
            stage_long(&mut log, key);
            log.commit(group);
        }
        let plain = ["a", "B", "cd", "E"].map(|keys| (None, keys.to_owned()));
        let expected = [&plain[..], &[(Some(3), "fg".into())]].concat();
        assert_eq!(entries(&mut log), expected);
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
            entries(&mut log),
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
        assert_eq!(
            entries(&mut log),
            [(Some(3), "a".into()), (None, "b".into())]
        );
    }
}
