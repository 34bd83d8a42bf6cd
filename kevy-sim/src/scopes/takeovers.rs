//! Which acknowledged writes a new writer of a scope may lack, judged by positions in the scope's log.
//!
//! Each writer begins a stream behind the last record that it has, so the streams form a tree. A read must show every write on its path
//! through that tree. A write off the path needs a stream that was allowed to leave it out; see [`Takeovers::may_leave_out`].

use kevy_proto::scope::StreamPosition;
use std::collections::BTreeMap;
use std::time::Duration;

/// The streams of one scope, and how much of them each member has.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    /// In the order in which they began.
    streams: Vec<Stream>,
    /// By member.
    copies: BTreeMap<usize, Holding>,
    /// How often the writer has changed, for whatever reason.
    changes: u64,
    /// To whom the scope was moved since the last stream began.
    moved_to: Option<usize>,
    /// To whom `SCOPE TAKEOVER` was sent since then.
    forced: Option<usize>,
    /// A member that held the scope has lost its copy since then.
    is_orphaned: bool,
}

/// The records that one member has written in one term.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Stream {
    writer: usize,
    /// The last record that the writer had when it began. `None` if it began without keys, or with keys that have no position.
    parent: Option<StreamPosition>,
    end: StreamPosition,
    /// What each member had when the stream began.
    copies: BTreeMap<usize, Holding>,
    is_takeover: bool,
    is_forced: bool,
    /// The operator has since destroyed the writer's data.
    is_destroyed: bool,
    /// The writer had deleted its copy when the operator destroyed some member's data.
    is_dropped: bool,
}

/// What a member is bound to have, because it has written or acknowledged it.
#[derive(Clone, Debug, Default)]
struct Holding {
    /// Each position that it has reached, and when. The time is zero if the position was synced at once.
    reached: Vec<(StreamPosition, Duration)>,
    /// The position that it has last reported. A writer reports it just before it begins a stream.
    reported: Option<StreamPosition>,
    /// Its positions before and after each power loss that took unsynced records.
    power_losses: Vec<(StreamPosition, Option<StreamPosition>)>,
    /// It is in a full sync, which ends with a sync of its log.
    is_in_full_sync: bool,
}

impl Holding {
    fn position(&self) -> Option<StreamPosition> {
        self.reached.last().map(|(position, _)| *position)
    }
}

/// What the replies of a writer wait for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    /// The members of the in-sync set, which may be empty, have the write.
    pub(super) in_sync_set: bool,
    /// At least one follower has it.
    pub(super) follower: bool,
    /// The writer and all that it waits for have synced it.
    pub(super) syncs: bool,
}

impl Takeovers {
    /// Whether the transaction that was logged at `reader` may miss the acknowledged `write`.
    pub(super) fn may_lose(
        &self,
        write: StreamPosition,
        reader: StreamPosition,
        wait_of: impl Fn(usize) -> Wait,
    ) -> bool {
        let Some(index) = self.index_of(write) else {
            return false;
        };
        // A stream that continues a later one has only inherited the loss, so the later one must answer for it.
        let leaves_out = |stream: &&Stream| {
            !self.includes(stream.parent, write)
                && stream.parent.and_then(|parent| self.index_of(parent)) <= Some(index)
        };
        let mut later = self.streams[index + 1..].iter().filter(leaves_out);
        !self.includes(Some(reader), write)
            && later.any(|stream| {
                self.may_leave_out(stream, write, wait_of(self.streams[index].writer))
            })
    }

    /// Whether the writer of `stream` was allowed to begin without `write`.
    fn may_leave_out(&self, stream: &Stream, write: StreamPosition, wait: Wait) -> bool {
        let has = |copy: &Holding| self.includes(copy.position(), write);
        let has_lost = |copy: &Holding| !wait.syncs && self.has_lost_power_with(copy, write);
        let own = stream.copies.get(&stream.writer);
        if own.is_some_and(has) {
            return false;
        }
        if stream.is_forced || own.is_some_and(has_lost) {
            return true;
        }
        // A member without a position may begin only once the operator has destroyed every copy of the write.
        if stream.parent.is_none() {
            return !stream.copies.values().any(has);
        }
        let author = self.stream_of(write).map(|stream| stream.writer);
        let mut followers = (stream.copies.iter())
            .filter_map(|(member, copy)| (Some(*member) != author).then_some(copy));
        // Without a minimum, the author may have had the only copy, and the operator may have destroyed that.
        let is_destroyed = self
            .stream_of(write)
            .is_some_and(|stream| stream.is_destroyed);
        let is_only_copy_lost = !wait.follower
            && (stream.copies.values().any(has_lost)
                || (is_destroyed && !stream.copies.values().any(has)));
        !wait.in_sync_set
            || ((followers.clone().any(has_lost) || is_only_copy_lost) && !followers.any(has))
    }

    /// Whether a write that a reader has missed must be in a file of unreplicated keys, now that `writer` writes the scope.
    pub(super) fn must_be_saved(&self, write: StreamPosition, writer: usize) -> bool {
        let is_back = self.includes(self.copies[&writer].position(), write);
        // The source of a move deletes its copy, so the write is then destroyed with the target's data.
        let is_heir_destroyed = (self.streams.iter())
            .any(|heir| heir.is_destroyed && self.includes(heir.parent, write));
        self.stream_of(write).is_some_and(|stream| {
            let is_destroyed = stream.is_destroyed || (stream.is_dropped && is_heir_destroyed);
            !is_back
                && !is_destroyed
                && !self.has_lost_power_with(&self.copies[&stream.writer], write)
        })
    }

    fn has_lost_power_with(&self, copy: &Holding, write: StreamPosition) -> bool {
        copy.power_losses.iter().any(|(before, after)| {
            self.includes(Some(*before), write) && !self.includes(*after, write)
        })
    }

    /// Whether a copy at `position` has `record`.
    fn includes(&self, position: Option<StreamPosition>, record: StreamPosition) -> bool {
        let parent = |child: &StreamPosition| self.stream_of(*child)?.parent;
        let mut path = std::iter::successors(position, parent);
        // Offsets rise along the path. A follower may acknowledge an offset of the parent under the id of the stream that it follows.
        position.is_some_and(|position| record.offset <= position.offset)
            && path.any(|end| end.stream == record.stream && record.offset <= end.offset)
    }

    fn index_of(&self, position: StreamPosition) -> Option<usize> {
        (self.streams.iter()).rposition(|stream| stream.end.stream == position.stream)
    }

    fn stream_of(&self, position: StreamPosition) -> Option<&Stream> {
        self.index_of(position).map(|index| &self.streams[index])
    }

    pub(super) fn has_stream(&self, position: StreamPosition) -> bool {
        self.index_of(position).is_some()
    }

    /// `member` begins a stream with the record `start`. Returns whether that is a take-over.
    pub(super) fn begin(&mut self, member: usize, start: StreamPosition, now: Duration) -> bool {
        let has_changed = (self.streams.last()).is_some_and(|last| last.writer != member);
        self.changes += u64::from(has_changed);
        let is_forced = self.forced.take() == Some(member);
        // A writer that has lost its copy takes the scope over from a follower's.
        let is_other_copy = std::mem::take(&mut self.is_orphaned) || has_changed;
        let is_takeover = (self.moved_to.take() != Some(member) && is_other_copy) || is_forced;
        self.streams.push(Stream {
            writer: member,
            parent: self.parent_of(member, start),
            end: start,
            copies: self.copies.clone(),
            is_takeover,
            is_forced,
            is_destroyed: false,
            is_dropped: false,
        });
        self.reach(member, start, now);
        is_takeover
    }

    fn parent_of(&self, member: usize, start: StreamPosition) -> Option<StreamPosition> {
        let reported = self.copies.get(&member)?.reported;
        reported.filter(|last| last.offset + 1 == start.offset && self.has_stream(*last))
    }

    /// If `start` begins the stream of a move's target: the source's last record, unless the target has it.
    pub(super) fn missed_by_target(
        &self,
        member: usize,
        start: StreamPosition,
    ) -> Option<StreamPosition> {
        let end = self.streams.last()?.end;
        (self.moved_to == Some(member) && self.parent_of(member, start) != Some(end)).then_some(end)
    }

    /// A writer has logged `record`. Returns whether that is its first write after a take-over.
    pub(super) fn wrote(&mut self, record: StreamPosition, now: Duration) -> bool {
        let Some(index) = self.index_of(record) else {
            return false;
        };
        let stream = &mut self.streams[index];
        stream.end = record;
        let (writer, is_takeover) = (stream.writer, std::mem::take(&mut stream.is_takeover));
        self.reach(writer, record, now);
        is_takeover
    }

    pub(super) fn began_full_sync(&mut self, member: usize) {
        self.copies.entry(member).or_default().is_in_full_sync = true;
    }

    /// A member reports that it has the records up to `position`.
    pub(super) fn applied(&mut self, member: usize, position: StreamPosition, now: Duration) {
        let copy = self.copies.entry(member).or_default();
        copy.reported = Some(position);
        let is_synced = std::mem::take(&mut copy.is_in_full_sync);
        let at = if is_synced { Duration::ZERO } else { now };
        self.reach(member, position, at);
    }

    /// A member that reports an earlier position than before is still bound to the later one.
    fn reach(&mut self, member: usize, position: StreamPosition, at: Duration) {
        let last = self.copies.get(&member).and_then(Holding::position);
        if self.has_stream(position) && !self.includes(last, position) {
            let copy = self.copies.entry(member).or_default();
            copy.reached.push((position, at));
        }
    }

    /// A power loss has left a member's disk at `kept`. The member stays bound to what `appendfsync` had to sync by then, which is
    /// what it had reached up to `synced_until`.
    pub(super) fn lost_power(
        &mut self,
        member: usize,
        kept: Option<StreamPosition>,
        synced_until: Duration,
    ) {
        let mut copy = self.copies.remove(&member).unwrap_or_default();
        if let Some(before) = copy.position() {
            let is_lost = |(position, at): &mut (StreamPosition, Duration)| {
                *at > synced_until && !self.includes(kept, *position)
            };
            while copy.reached.pop_if(is_lost).is_some() {}
            // The disk may end between two positions that the member has acknowledged.
            let is_between = |kept: &StreamPosition| {
                self.includes(Some(before), *kept) && !self.includes(copy.position(), *kept)
            };
            let between = kept.filter(is_between);
            copy.reached
                .extend(between.map(|kept| (kept, Duration::ZERO)));
            copy.power_losses.push((before, copy.position()));
        }
        self.copies.insert(member, copy);
    }

    /// The operator has destroyed a member's data, and with it any file of unreplicated keys.
    pub(super) fn lost_data(&mut self, member: usize) {
        self.dropped_copy(member);
        for stream in &mut self.streams {
            stream.is_destroyed |= stream.writer == member;
        }
    }

    pub(super) fn dropped_copy(&mut self, member: usize) {
        let copy = self.copies.entry(member).or_default();
        (copy.reached, copy.reported) = (Vec::new(), None);
        for stream in &mut self.streams {
            stream.is_dropped |= stream.writer == member;
        }
    }

    /// A member's copy no longer counts in elections. `is_holder` says that an in-sync set names it as the writer.
    pub(super) fn distrust(&mut self, member: usize, is_holder: bool) {
        let is_writer = (self.streams.last()).is_some_and(|last| last.writer == member);
        self.is_orphaned |= is_holder || is_writer;
    }

    pub(super) fn is_orphaned(&self) -> bool {
        self.is_orphaned
    }

    pub(super) fn moved(&mut self, member: usize) {
        self.moved_to = Some(member);
    }

    pub(super) fn force(&mut self, member: Option<usize>) -> Option<usize> {
        std::mem::replace(&mut self.forced, member)
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(stream: u64, offset: u64) -> StreamPosition {
        StreamPosition { stream, offset }
    }

    /// Member 0 has written the records 2 to 5 of stream 1, and each follower has acknowledged them up to its offset. Each record's
    /// offset is also the second in which all that happened.
    fn written(followers: &[(usize, u64)]) -> Takeovers {
        let mut takeovers = Takeovers::default();
        takeovers.begin(0, at(1, 1), Duration::ZERO);
        for offset in 2..=5 {
            let now = Duration::from_secs(offset);
            takeovers.wrote(at(1, offset), now);
            for (member, _) in followers.iter().filter(|(_, last)| offset <= *last) {
                takeovers.applied(*member, at(1, offset), now);
            }
        }
        takeovers
    }

    fn take_over(takeovers: &mut Takeovers, member: usize, parent: StreamPosition, stream: u64) {
        takeovers.applied(member, parent, Duration::from_secs(9));
        takeovers.begin(
            member,
            at(stream, parent.offset + 1),
            Duration::from_secs(9),
        );
    }

    /// The records of stream 1 that a reader in the last stream may miss.
    fn losable(takeovers: &Takeovers, is_synchronous: bool) -> Vec<u64> {
        let reader = takeovers.streams.last().unwrap().end;
        let wait = Wait {
            in_sync_set: is_synchronous,
            follower: is_synchronous,
            syncs: false,
        };
        let may_lose = |offset: &u64| takeovers.may_lose(at(1, *offset), reader, |_| wait);
        (2..=5).filter(may_lose).collect()
    }

    #[test]
    fn a_takeover_may_lose_only_what_its_member_never_had() {
        let mut takeovers = written(&[(1, 4)]);
        take_over(&mut takeovers, 1, at(1, 3), 2);
        assert_eq!(losable(&takeovers, false), [5]);
        assert_eq!(losable(&takeovers, true), [], "min_replicas_to_write");
    }

    #[test]
    fn a_later_takeover_does_not_excuse_the_loss_that_it_inherits() {
        let mut takeovers = written(&[(1, 5)]);
        take_over(&mut takeovers, 1, at(1, 3), 2);
        take_over(&mut takeovers, 2, at(2, 4), 3);
        assert_eq!(losable(&takeovers, false), []);
    }

    #[test]
    fn an_empty_member_may_begin_only_if_forced_or_if_no_copy_is_left() {
        let mut takeovers = written(&[(2, 3)]);
        takeovers.begin(1, at(2, 1), Duration::from_secs(9));
        assert_eq!(losable(&takeovers, false), []);
        takeovers.lost_data(0);
        takeovers.begin(1, at(3, 1), Duration::from_secs(9));
        assert_eq!(losable(&takeovers, false), [4, 5]);
        takeovers.force(Some(1));
        takeovers.begin(1, at(4, 1), Duration::from_secs(9));
        assert_eq!(losable(&takeovers, true), [2, 3, 4, 5]);
    }

    #[test]
    fn a_power_loss_excuses_only_what_the_disk_lacks_and_was_not_due() {
        for (kept, synced_until, lost) in [(4, 0, vec![5]), (2, 3, vec![4, 5]), (5, 0, vec![])] {
            let mut takeovers = written(&[]);
            takeovers.lost_power(0, Some(at(1, kept)), Duration::from_secs(synced_until));
            take_over(&mut takeovers, 0, at(1, 2), 2);
            assert_eq!(losable(&takeovers, true), lost);
        }
    }

    #[test]
    fn a_power_loss_does_not_excuse_what_a_full_sync_has_brought() {
        let mut takeovers = written(&[]);
        takeovers.began_full_sync(1);
        takeovers.applied(1, at(1, 5), Duration::from_secs(5));
        takeovers.lost_power(1, Some(at(1, 2)), Duration::ZERO);
        take_over(&mut takeovers, 1, at(1, 2), 2);
        assert_eq!(losable(&takeovers, true), []);
    }

    #[test]
    fn a_replicated_write_may_be_lost_only_if_every_follower_that_had_it_has_lost_power() {
        for (members, lost) in [(vec![0, 2], vec![]), (vec![2, 3], vec![5])] {
            let mut takeovers = written(&[(1, 3), (2, 5), (3, 5)]);
            for member in members {
                takeovers.lost_power(member, Some(at(1, 4)), Duration::ZERO);
            }
            take_over(&mut takeovers, 1, at(1, 3), 2);
            assert_eq!(losable(&takeovers, true), lost);
        }
    }

    #[test]
    fn a_lost_write_must_be_saved_unless_its_writer_has_lost_it_too() {
        let mut takeovers = written(&[(1, 3)]);
        take_over(&mut takeovers, 1, at(1, 3), 2);
        takeovers.lost_power(0, Some(at(1, 4)), Duration::ZERO);
        assert!(takeovers.must_be_saved(at(1, 4), 1));
        assert!(!takeovers.must_be_saved(at(1, 5), 1));
        takeovers.lost_data(0);
        assert!(!takeovers.must_be_saved(at(1, 4), 1));
    }

    #[test]
    fn a_write_is_destroyed_with_the_next_writer_only_if_its_own_has_deleted_it() {
        let mut takeovers = written(&[(1, 3)]);
        take_over(&mut takeovers, 1, at(1, 3), 2);
        takeovers.lost_data(1);
        assert!(takeovers.must_be_saved(at(1, 3), 1));
        takeovers.dropped_copy(0);
        assert!(!takeovers.must_be_saved(at(1, 3), 1));
        assert!(takeovers.must_be_saved(at(1, 4), 1));
    }

    #[test]
    fn a_write_that_returns_with_its_writer_must_be_read_again() {
        let mut takeovers = written(&[(1, 3)]);
        take_over(&mut takeovers, 1, at(1, 3), 2);
        take_over(&mut takeovers, 0, at(1, 5), 3);
        assert_eq!(losable(&takeovers, false), []);
        assert!(!takeovers.must_be_saved(at(1, 5), 0));
    }
}
