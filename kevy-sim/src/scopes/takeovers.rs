//! Which acknowledged writes a take-over may lose.
//!
//! Under `min_replicas_to_write` none. Without it, those that the new writer had not received; the audit then looks for them in
//! a former writer's file. A power loss of the new writer, or of every follower that had a write, may cost what was not synced.
//!
//! `SCOPE TAKEOVER` may lose what its member had not received, whatever the setting. A scope's only copy takes everything with it.

use crate::checks::durability::{Ack, Losses, PowerLosses};
use kevy_proto::scope::StreamPosition;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The writers of one scope, and what its followers have received.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    /// For each stream, the offsets at which it has ended, and the last time that it did.
    streams: BTreeMap<u64, BTreeMap<u64, Duration>>,
    /// For each earlier stream, when the next one began.
    superseded: BTreeMap<u64, Duration>,
    /// Who has begun the last stream.
    writer: Option<usize>,
    /// Where that stream ends.
    end: Option<StreamPosition>,
    /// When each stream began, and who began it.
    starts: Vec<(Duration, usize)>,
    /// To whom the scope was moved since.
    moved_to: Option<usize>,
    /// By member, what it has received since it last lost its copy.
    received: BTreeMap<usize, Vec<Received>>,
    /// The members in a full sync, which ends with a sync of the log.
    syncing: BTreeSet<usize>,
    /// When each full sync began, and at which member.
    full_syncs: Vec<(Duration, usize)>,
    history: Vec<Takeover>,
    /// How often the writer has changed, for whatever reason.
    changes: u64,
    /// A member that held the scope has lost its copy, and no stream has begun since.
    is_orphaned: bool,
    /// To whom `SCOPE TAKEOVER` was sent since.
    forced: Option<usize>,
    /// When the only copy was last lost.
    gone_at: Option<Duration>,
    /// When a member that had ever written it last lost its copy.
    writer_lost_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Received {
    position: StreamPosition,
    at: Duration,
    /// It had every write that was acknowledged up to this time.
    up_to: Duration,
    is_synced: bool,
}

/// How far a follower has come. The offset orders the records that were written at the same simulated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Progress {
    up_to: Duration,
    offset: u64,
}

impl Received {
    fn progress(&self) -> Progress {
        Progress {
            up_to: self.up_to,
            offset: self.position.offset,
        }
    }
}

#[derive(Debug)]
struct Takeover {
    member: usize,
    at: Duration,
    /// What each follower had received. The new writer fetches from the others what it lacks.
    received: BTreeMap<usize, Vec<Received>>,
    is_forced: bool,
}

impl Takeover {
    /// Up to when a follower had all acknowledged writes: despite its power losses, and before them.
    fn held_by(&self, member: usize, power: &PowerLosses) -> (Option<Progress>, Option<Progress>) {
        let received = self.received.get(&member).into_iter().flatten();
        let is_unsynced = |of: &&Received| {
            !of.is_synced
                && power.may_lose(Ack {
                    sent: of.at,
                    received: of.at,
                    holder: Some(member),
                })
        };
        // A follower resumes after a power loss, and receives again what that has taken.
        let kept = received.clone().rfind(|entry| !is_unsynced(entry));
        (
            kept.map(Received::progress),
            received.filter(is_unsynced).map(Received::progress).max(),
        )
    }

    /// Whether followers had received a write, and each of them lost power before it had to be synced.
    fn has_lost_all_replicas(&self, ack: Ack, power: &PowerLosses) -> bool {
        let held = self
            .received
            .keys()
            .map(|member| self.held_by(*member, power));
        let kept = held.clone().filter_map(|(kept, _)| kept).max();
        let unsynced = held.filter_map(|(_, unsynced)| unsynced).max();
        // The power losses took the records between these two times. The write's record is from between its request and its reply.
        kept < unsynced
            && kept.is_none_or(|kept| kept.up_to < ack.received)
            && unsynced.is_some_and(|unsynced| ack.sent <= unsynced.up_to)
    }

    fn may_lose(&self, ack: Ack, is_synchronous: bool, power: &PowerLosses) -> bool {
        let (kept, unsynced) = self.held_by(self.member, power);
        let has_lost_power = unsynced > kept;
        let lacks = kept.map_or(self.is_forced || has_lost_power, |kept| {
            kept.up_to < ack.received
        });
        lacks
            && (!is_synchronous
                || has_lost_power
                || self.is_forced
                || self.has_lost_all_replicas(ack, power))
    }
}

impl Takeovers {
    /// The stream of a writer ends here. Returns whether that is the beginning of a take-over.
    pub(super) fn wrote(&mut self, member: usize, end: StreamPosition, now: Duration) -> bool {
        let is_new = !self.streams.contains_key(&end.stream);
        self.superseded
            .extend(self.end.filter(|_| is_new).map(|last| (last.stream, now)));
        // A deposed writer goes on reporting its stream, which lacks the writes of its successor.
        let complete_until = self.superseded.get(&end.stream).copied().unwrap_or(now);
        self.streams
            .entry(end.stream)
            .or_default()
            .insert(end.offset, complete_until);
        if is_new || self.end.is_some_and(|last| last.stream == end.stream) {
            self.end = Some(end);
        }
        if !is_new {
            return false;
        }
        self.starts.push((now, member));
        let has_changed = self.writer.replace(member).is_some_and(|old| old != member);
        self.changes += u64::from(has_changed);
        let is_forced = self.forced.take() == Some(member);
        // A writer that has lost its copy takes the scope over from a follower's.
        let is_other_copy = has_changed || self.is_orphaned;
        let is_takeover = (self.moved_to.take() != Some(member) && is_other_copy) || is_forced;
        self.is_orphaned = false;
        if is_takeover {
            let received = self.received.clone();
            self.history.push(Takeover {
                member,
                at: now,
                received,
                is_forced,
            });
        }
        is_takeover
    }

    pub(super) fn moved(&mut self, member: usize) {
        self.moved_to = Some(member);
    }

    /// `is_gone`: no member has a copy any more.
    pub(super) fn lost_copy(
        &mut self,
        member: usize,
        at: Duration,
        is_holder: bool,
        is_gone: bool,
    ) {
        self.received.remove(&member);
        self.is_orphaned |= is_holder || self.writer == Some(member);
        if is_gone {
            self.gone_at = Some(at);
        }
        if self.starts.iter().any(|(_, writer)| *writer == member) {
            self.writer_lost_at = Some(at);
        }
    }

    pub(super) fn is_orphaned(&self) -> bool {
        self.is_orphaned
    }

    pub(super) fn force(&mut self, member: Option<usize>) -> Option<usize> {
        std::mem::replace(&mut self.forced, member)
    }

    /// Whether a former writer may be unable to show an unreplicated write of that time in a file.
    pub(super) fn has_lost_a_writer_since(&self, at: Duration) -> bool {
        self.writer_lost_at >= Some(at)
    }

    /// If `start` begins the stream of a move's target: the source's last record, unless the target has received it.
    pub(super) fn missed_by_target(
        &self,
        member: usize,
        start: StreamPosition,
    ) -> Option<StreamPosition> {
        if self.moved_to != Some(member) || self.streams.contains_key(&start.stream) {
            return None;
        }
        let last = self.received.get(&member).and_then(|all| all.last());
        self.end.filter(|end| {
            last.is_none_or(|change| {
                change.position.stream != end.stream || change.position.offset < end.offset
            })
        })
    }

    /// Whether the record `end` is the first write of a member that has taken over.
    pub(super) fn follows_takeover(&self, end: StreamPosition) -> bool {
        let last = self.history.last().map(|change| (change.at, change.member));
        last == self.starts.last().copied() && self.streams[&end.stream].len() == 2
    }

    /// A late record from before `time`, if `member` writes the last stream.
    pub(super) fn record_before(&self, member: usize, time: Duration) -> Option<StreamPosition> {
        let stream = self.end.filter(|_| self.writer == Some(member))?.stream;
        let (&offset, _) = self.streams[&stream].iter().rfind(|(_, at)| **at < time)?;
        Some(StreamPosition { stream, offset })
    }

    /// Whether the member that acknowledged a write became the writer again after `missed_at`, with the copy that has the write.
    pub(super) fn has_reinstated(&self, ack: Ack, missed_at: Duration) -> bool {
        let next = |events: &[(Duration, usize)], after| {
            let mut of_holder = events
                .iter()
                .filter(|(_, member)| Some(*member) == ack.holder);
            of_holder.find_map(|(at, _)| (*at > after).then_some(*at))
        };
        let replaced_at = next(&self.full_syncs, ack.sent).unwrap_or(Duration::MAX);
        next(&self.starts, missed_at).is_some_and(|start| start < replaced_at)
    }

    pub(super) fn began_full_sync(&mut self, member: usize, now: Duration) {
        self.full_syncs.push((now, member));
        self.syncing.insert(member);
    }

    pub(super) fn applied(&mut self, member: usize, position: StreamPosition, now: Duration) {
        let ends = self.streams.get(&position.stream);
        if let Some((_, up_to)) = ends.and_then(|ends| ends.range(..=position.offset).next_back()) {
            let (at, up_to) = (now, *up_to);
            self.received.entry(member).or_default().push(Received {
                position,
                at,
                up_to,
                is_synced: self.syncing.remove(&member),
            });
        }
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Whether the scope went on at another member, so that a power loss of the one that acknowledged a write is no reason to lose it.
    pub(super) fn has_left_holder(&self, ack: Ack) -> bool {
        let next = self.starts.iter().find(|(at, _)| *at >= ack.sent);
        next.is_some_and(|(_, member)| Some(*member) != ack.holder)
    }

    /// Whether a take-over may have lost a write. Nothing is excused for a member that never synchronised.
    pub(super) fn may_lose(&self, ack: Ack, is_synchronous: bool, power: &PowerLosses) -> bool {
        if self.gone_at >= Some(ack.sent) {
            return true;
        }
        let mut later = self
            .history
            .iter()
            .filter(|takeover| ack.sent <= takeover.at);
        later.any(|takeover| takeover.may_lose(ack, is_synchronous, power))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::durability::PowerLoss;

    fn position(stream: u64, offset: u64) -> StreamPosition {
        StreamPosition { stream, offset }
    }

    /// Member 0 writes a record a second up to second 5. Member 1 has received those up to `received`, and writes from second 9.
    fn lost(received: Option<u64>, is_moved: bool, is_synchronous: bool) -> Vec<u64> {
        let (mut takeovers, at) = (Takeovers::default(), Duration::from_secs);
        (0..=5).for_each(|second| _ = takeovers.wrote(0, position(1, second), at(second)));
        if let Some(offset) = received {
            takeovers.applied(1, position(1, offset), at(6));
        }
        if is_moved {
            takeovers.moved(1);
        }
        assert_eq!(takeovers.wrote(1, position(2, 0), at(9)), !is_moved);
        let ack = |second| Ack {
            sent: at(second),
            received: at(second),
            holder: Some(0),
        };
        let may_lose = |second: &u64| {
            takeovers.may_lose(ack(*second), is_synchronous, &PowerLosses::default())
        };
        [1, 2, 3, 4, 5, 10].into_iter().filter(may_lose).collect()
    }

    #[test]
    fn a_write_returns_with_its_writer_unless_a_full_sync_came_first() {
        let (mut takeovers, at) = (Takeovers::default(), Duration::from_secs);
        let ack = Ack {
            sent: at(1),
            received: at(1),
            holder: Some(0),
        };
        takeovers.wrote(0, position(1, 0), at(0));
        takeovers.wrote(1, position(2, 0), at(2));
        assert!(!takeovers.has_reinstated(ack, at(3)));
        takeovers.wrote(0, position(3, 0), at(5));
        assert!(takeovers.has_reinstated(ack, at(3)));
        assert!(!takeovers.has_reinstated(ack, at(6)), "it is still missed");
        takeovers.began_full_sync(0, at(4));
        assert!(!takeovers.has_reinstated(ack, at(3)));
    }

    #[test]
    fn a_replicated_write_may_be_lost_only_if_every_follower_that_had_it_has_lost_power() {
        let (mut takeovers, at) = (Takeovers::default(), Duration::from_secs);
        (0..=5).for_each(|second| _ = takeovers.wrote(0, position(1, second), at(second)));
        for (member, offset) in [(1, 3), (2, 5), (3, 5)] {
            takeovers.applied(member, position(1, offset), at(offset));
        }
        takeovers.wrote(1, position(2, 0), at(9));
        let ack = Ack {
            sent: at(5),
            received: at(5) + Duration::from_millis(40),
            holder: Some(0),
        };
        let power = PowerLosses::default();
        for (node, is_lost) in [(2, false), (3, true)] {
            power.record([PowerLoss {
                node,
                since: at(4),
                at: at(6),
                until: at(6),
            }]);
            assert_eq!(takeovers.may_lose(ack, true, &power), is_lost);
        }
        let delayed = Ack { sent: at(2), ..ack };
        assert!(takeovers.may_lose(delayed, true, &power));
        let synced = Ack {
            received: at(3),
            ..delayed
        };
        assert!(!takeovers.may_lose(synced, true, &power));
        let unreplicated = Ack {
            sent: ack.received,
            ..ack
        };
        assert!(!takeovers.may_lose(unreplicated, true, &power));
    }

    #[test]
    fn a_power_loss_can_fall_between_two_records_of_the_same_time() {
        for (recovered, is_lost) in [(1, true), (2, false)] {
            let (mut takeovers, at) = (Takeovers::default(), Duration::from_secs);
            (0..=2).for_each(|offset| _ = takeovers.wrote(0, position(1, offset), at(4)));
            takeovers.applied(1, position(1, 2), at(5));
            takeovers.applied(1, position(1, recovered), at(9));
            takeovers.wrote(1, position(2, 0), at(9));
            let ack = Ack {
                sent: at(4),
                received: at(5),
                holder: Some(0),
            };
            let power = PowerLosses::default();
            assert!(!takeovers.may_lose(ack, true, &power));
            power.record([PowerLoss {
                node: 1,
                since: at(4),
                at: at(6),
                until: at(6),
            }]);
            assert_eq!(takeovers.may_lose(ack, true, &power), is_lost);
        }
    }

    #[test]
    fn only_the_unreplicated_tail_of_a_takeover_may_be_lost() {
        assert_eq!(lost(Some(3), false, false), [4, 5]);
        assert_eq!(lost(Some(3), false, true), [], "min_replicas_to_write");
        assert_eq!(lost(Some(3), true, false), [], "a move");
        assert_eq!(lost(None, false, false), [], "it never synchronised");
    }
}
