//! The writes of each scope that this member holds, in one order, and how far followers have them.
//!
//! A write is recorded under the locks of all of its keys, so the records of any one key are in the order of its changes.
//!
//! The stores of a batch write at different times. It reserves one record, which followers get once all have written. Until then a
//! store's other writes join that record, and those of stores that are done wait behind it.

use crate::keys::entries_of;
use bytes::{Bytes, BytesMut};
use kevy_engine::keyspace::is_full_piece;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Requests, key_of_effect, push_encoded_effects, push_request};
use kevy_proto::replication::Epoch;
use kevy_proto::resp::Args;
use kevy_replicate::Backlog;
use kevy_scope::{ScopeIndex, ScopeTable};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

/// The largest buffer that a recorder keeps for reuse.
const KEPT_BYTES: usize = 64 * 1024;

/// One feed for each scope of a table.
#[derive(Debug)]
pub struct Feeds {
    table: ScopeTable,
    by_scope: Box<[Mutex<Feed>]>,
    /// A record has come that the member waits for.
    has_news: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct Feed {
    is_open: bool,
    /// The last records, each an entry of effects. Offsets go on counting when the feed is opened again.
    backlog: Backlog,
    /// The records behind those. The first is incomplete. They wait only for parts that are queued.
    pending: VecDeque<Pending>,
    /// The member has sent everything, and is to be woken by the next record.
    is_awaited: bool,
    /// A client has asked how far followers are.
    is_waited_for: bool,
    acks: Acks,
    /// The least offset that a connected follower has reached, also in a full sync.
    slowest: Option<u64>,
}

/// A record that followers do not get yet.
#[derive(Debug, Default)]
struct Pending {
    /// The stores that have still to write to it.
    awaited: Vec<ShardId>,
    count: u64,
    effects: BytesMut,
}

fn record_of(count: u64, effects: &[u8]) -> Bytes {
    let mut record = BytesMut::with_capacity(effects.len() + size_of::<u128>());
    push_encoded_effects(&mut record, &Requests::encoded(count, effects));
    record.freeze()
}

/// What the followers of a scope have acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acks {
    /// For each follower with a complete copy, its applied and its durable offset.
    pub(crate) followers: Vec<(u64, u64)>,
    /// The least offset of the members that may take over, if there are any.
    pub(crate) standbys: Option<u64>,
    /// How many followers are within `min_replicas_max_lag_ms`.
    pub(crate) good: usize,
}

/// Where the feeds of some scopes ended after some writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written(Vec<(ScopeIndex, u64)>);

impl Written {
    /// Whether it names no scope.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The scopes that it names.
    pub fn scopes(&self) -> impl Iterator<Item = ScopeIndex> {
        self.0.iter().map(|(scope, _)| *scope)
    }

    /// Forgets all scopes.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Adds what `other` names.
    pub fn merge(&mut self, other: &Self) {
        other
            .0
            .iter()
            .for_each(|(scope, end)| self.add(*scope, *end));
    }

    fn add(&mut self, scope: ScopeIndex, end: u64) {
        match self.0.iter_mut().find(|(known, _)| *known == scope) {
            Some((_, known)) => *known = end.max(*known),
            None => self.0.push((scope, end)),
        }
    }
}

impl Feeds {
    /// All of them closed.
    pub fn new(table: ScopeTable) -> Self {
        Self {
            by_scope: table.iter().map(|_| Mutex::default()).collect(),
            has_news: AtomicBool::new(false),
            table,
        }
    }

    /// Whether the member has to be driven because of new records. Asking resets it.
    pub fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn lock(&self, scope: ScopeIndex) -> MutexGuard<'_, Feed> {
        self.by_scope[scope.index()].lock()
    }

    /// Reserves a record in each of `scopes`, for what `stores` write until each has called [`Feeds::complete`].
    #[doc(hidden)]
    pub fn reserve(&self, scopes: &[ScopeIndex], stores: &[ShardId]) -> Written {
        let mut reserved = Written::default();
        for scope in scopes {
            let mut feed = self.lock(*scope);
            if feed.is_open {
                feed.pending.push_back(Pending {
                    awaited: stores.to_vec(),
                    ..Pending::default()
                });
                reserved.add(*scope, feed.reserved_end());
            }
        }
        reserved
    }

    /// `store` adds nothing more to reserved records. Returns whether the member has to be woken.
    #[doc(hidden)]
    pub fn complete(&self, reserved: &Written, store: ShardId) -> bool {
        let mut wakes = false;
        for (scope, offset) in &reserved.0 {
            let mut feed = self.lock(*scope);
            let at = (offset - feed.end() - 1) as usize;
            feed.pending[at].awaited.retain(|other| *other != store);
            while let Some(complete) = feed.pending.pop_front_if(|of| of.awaited.is_empty()) {
                wakes |= feed.push(record_of(complete.count, &complete.effects));
            }
        }
        self.announce(wakes)
    }

    fn announce(&self, has_news: bool) -> bool {
        if has_news {
            self.has_news.store(true, Ordering::Release);
        }
        has_news
    }

    /// Where the feeds of the chosen scopes end now. If none is chosen: that of the scope with the most followers.
    pub fn ends(&self, is_chosen: impl Fn(ScopeIndex) -> bool) -> Written {
        let all = || self.table.iter().map(|(scope, _)| scope);
        let mut scopes: Vec<_> = all().filter(|scope| is_chosen(*scope)).collect();
        if scopes.is_empty() {
            let open = all().filter(|scope| self.lock(*scope).is_open);
            scopes.extend(open.max_by_key(|scope| self.good_followers(*scope)));
        }
        scopes
            .iter()
            .for_each(|scope| self.lock(*scope).is_waited_for = true);
        Written(
            scopes
                .into_iter()
                .map(|scope| (scope, self.lock(scope).reserved_end()))
                .collect(),
        )
    }

    /// How many followers of a scope count for `min_replicas_to_write` now.
    pub fn good_followers(&self, scope: ScopeIndex) -> usize {
        self.lock(scope).acks.good
    }

    /// How many followers each scope of `written` has, at least, that have applied it or made it durable.
    pub fn followers_with(&self, written: &Written, durably: bool) -> usize {
        let counts = written.0.iter();
        let counts = counts.map(|(scope, end)| self.lock(*scope).acks.count(*end, durably));
        counts.min().unwrap_or(0)
    }

    /// Whether no connected follower still needs `written`. A writer of much data waits for that, or the backlog would overflow.
    pub fn is_consumed(&self, written: &Written) -> bool {
        written.0.iter().all(|(scope, end)| {
            let slowest = self.lock(*scope).slowest;
            slowest.is_none_or(|offset| offset >= *end)
        })
    }

    /// Whether `written` is on `count` followers, and on every member that may take over. Of a scope that this member does not
    /// write any more, the view decides.
    pub fn is_replicated(&self, written: &Written, count: usize) -> bool {
        written.0.iter().all(|(scope, end)| {
            let Feed { is_open, acks, .. } = &*self.lock(*scope);
            let is_on_standbys = acks.standbys.is_none_or(|offset| offset >= *end);
            !is_open || (is_on_standbys && acks.count(*end, false) >= count)
        })
    }
}

impl Acks {
    fn count(&self, end: u64, durably: bool) -> usize {
        let offsets = self.followers.iter();
        let offsets = offsets.map(|(applied, durable)| if durably { durable } else { applied });
        offsets.filter(|offset| **offset >= end).count()
    }
}

impl Feed {
    /// The caller holds all locks of the keys.
    pub(crate) fn open(&mut self, limit_bytes: usize) {
        (self.is_open, self.acks) = (true, Acks::default());
        self.backlog.set_limit_bytes(limit_bytes);
    }

    /// The caller holds all locks of the keys.
    pub(crate) fn close(&mut self) {
        // Only a batch that a shutdown has abandoned can be left.
        self.pending.clear();
        self.backlog.clear(self.end());
        (self.is_open, self.acks.good, self.slowest) = (false, 0, None);
    }

    pub(crate) fn end(&self) -> u64 {
        self.backlog.last_offset()
    }

    /// Whether all records behind `offset` are there.
    pub(crate) fn continues(&self, offset: u64) -> bool {
        (self.backlog.first_offset() - 1..=self.end()).contains(&offset)
    }

    /// The records behind `offset`, which [`Feed::continues`], up to about `most_bytes` or a piece of a large value.
    pub(crate) fn read(&self, offset: u64, most_bytes: usize) -> Vec<Bytes> {
        let entries = self.backlog.frames_from(offset).into_iter().flatten();
        let (mut bytes, mut has_piece) = (0, false);
        let fits = |record: &&Bytes| {
            let has_room = bytes < most_bytes && !has_piece;
            bytes += record.len();
            has_piece = has_room && entries_of(record).any(is_full_piece);
            has_room
        };
        entries
            .map(|(_, entry)| &entry.payload)
            .take_while(fits)
            .cloned()
            .collect()
    }

    /// Forgets the records up to `offset`, and takes a new limit.
    pub(crate) fn trim(&mut self, offset: u64, limit_bytes: usize) {
        self.backlog.trim(offset);
        self.backlog.set_limit_bytes(limit_bytes);
    }

    /// Returns whether they have changed.
    pub(crate) fn set_acks(&mut self, acks: Acks) -> bool {
        std::mem::replace(&mut self.acks, acks) != self.acks
    }

    /// How many records the slowest connected follower lacks.
    pub(crate) fn lag(&self) -> u64 {
        self.slowest
            .map_or(0, |offset| self.end().saturating_sub(offset))
    }

    /// A full sync needs the records behind this offset, for which the limit grows by so many bytes.
    pub(crate) fn set_reserve(&mut self, reserve: Option<(u64, usize)>) {
        self.backlog
            .set_reserve(reserve.map(|(offset, bytes)| (offset + 1, bytes)));
    }

    pub(crate) fn uses_reserve(&self) -> bool {
        self.backlog.uses_reserve()
    }

    pub(crate) fn set_slowest(&mut self, offset: Option<u64>) {
        self.slowest = offset;
    }

    /// Asks to be woken by the next record.
    pub(crate) fn await_record(&mut self) {
        self.is_awaited = true;
    }

    pub(crate) fn take_waited(&mut self) -> bool {
        std::mem::take(&mut self.is_waited_for)
    }

    fn reserved_end(&self) -> u64 {
        self.end() + self.pending.len() as u64
    }

    /// Adds effects of `stores` to the first record that awaits one of them, or else to a new one. Returns its offset.
    fn add_pending(&mut self, stores: &[ShardId], count: u64, effects: &[u8]) -> u64 {
        let awaits = |of: &Pending| of.awaited.iter().any(|store| stores.contains(store));
        let at = self.pending.iter().position(awaits).unwrap_or_else(|| {
            self.pending.push_back(Pending::default());
            self.pending.len() - 1
        });
        self.pending[at].count += count;
        self.pending[at].effects.extend_from_slice(effects);
        self.end() + 1 + at as u64
    }

    /// Returns whether the member has waited for it.
    fn push(&mut self, record: Bytes) -> bool {
        self.backlog.push_any(Epoch(0), record);
        std::mem::take(&mut self.is_awaited)
    }
}

/// Collects the effects of one atomic write at a time, by scope.
#[derive(Debug, Default)]
pub struct Recorder {
    /// Each scope with the number of its effects and these, encoded. Empty ones are kept for their memory.
    staged: Vec<(ScopeIndex, u64, BytesMut)>,
}

impl Recorder {
    /// Adds an effect of the write at work.
    pub fn stage(&mut self, feeds: &Feeds, effect: Args<'_>) {
        let Some(scope) = key_of_effect(effect).and_then(|key| feeds.table.lookup(key)) else {
            return;
        };
        let known = self.staged.iter().position(|(of, ..)| *of == scope);
        let at = known.unwrap_or_else(|| {
            self.staged.push((scope, 0, BytesMut::new()));
            self.staged.len() - 1
        });
        let (_, count, bytes) = &mut self.staged[at];
        *count += 1;
        push_request(bytes, effect);
    }

    /// Makes one record for each scope that this member writes, and adds their offsets to `written`. To be called before the keys
    /// are unlocked. Returns whether the member has to be woken.
    pub fn commit(&mut self, feeds: &Feeds, written: &mut Written) -> bool {
        self.commit_from(feeds, &[], written)
    }

    /// As [`Recorder::commit`], for a write to stores that reserved records may await.
    #[doc(hidden)]
    pub fn commit_from(
        &mut self,
        feeds: &Feeds,
        stores: &[ShardId],
        written: &mut Written,
    ) -> bool {
        let mut wakes = false;
        for (scope, count, bytes) in self.staged.iter().filter(|(_, count, _)| *count > 0) {
            let mut feed = feeds.lock(*scope);
            if !feed.pending.is_empty() {
                written.add(*scope, feed.add_pending(stores, *count, bytes));
            } else if feed.is_open {
                wakes |= feed.push(record_of(*count, bytes));
                written.add(*scope, feed.end());
            }
        }
        self.discard();
        feeds.announce(wakes)
    }

    /// Forgets what is staged.
    pub fn discard(&mut self) {
        self.staged.retain_mut(|(_, count, bytes)| {
            *count = 0;
            bytes.clear();
            bytes.capacity() <= KEPT_BYTES
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::election::NodeId;
    use kevy_proto::resp::RequestBuffer;

    /// `p:` is open, `q:` is not.
    fn feeds(limit_bytes: usize) -> (Feeds, ScopeIndex) {
        let table = ScopeTable::parse("p:=a,q:=a", &[NodeId::new("a").unwrap()]);
        let feeds = Feeds::new(table.unwrap().unwrap());
        let scope = feeds.table.find(b"p:").unwrap();
        feeds.lock(scope).open(limit_bytes);
        (feeds, scope)
    }

    fn write(feeds: &Feeds, keys: &[&str]) -> Written {
        write_in(feeds, &[], keys)
    }

    fn write_in(feeds: &Feeds, stores: &[ShardId], keys: &[&str]) -> Written {
        let (mut recorder, mut written) = (Recorder::default(), Written::default());
        for key in keys {
            let effect = RequestBuffer::from_slices([b"DEL", key.as_bytes()]);
            recorder.stage(feeds, effect.args());
        }
        recorder.commit_from(feeds, stores, &mut written);
        written
    }

    #[test]
    fn a_write_is_one_record_and_the_oldest_make_room() {
        let (feeds, scope) = feeds(2 * kevy_replicate::ENTRY_OVERHEAD_BYTES + 50);
        assert_eq!(write(&feeds, &["p:1", "q:1", "p:2"]).0, [(scope, 1)]);
        assert!(feeds.lock(scope).continues(0));
        write(&feeds, &["p:3"]);
        write(&feeds, &["p:4"]);
        let feed = feeds.lock(scope);
        assert!(!feed.continues(0) && feed.continues(1) && !feed.continues(4));
        assert_eq!((feed.read(1, 1).len(), feed.read(1, 100).len()), (1, 2));
    }

    #[test]
    fn a_full_sync_keeps_its_records_beyond_the_limit_until_the_reserve_is_used() {
        let (feeds, scope) = feeds(100);
        feeds.lock(scope).set_reserve(Some((2, 1000)));
        let write_ten = || (0..10).for_each(|_| _ = write(&feeds, &["p:1"]));
        write_ten();
        assert!(!feeds.lock(scope).continues(1));
        assert!(feeds.lock(scope).continues(2));
        write_ten();
        write_ten();
        assert!(!feeds.lock(scope).continues(2));
    }

    #[test]
    fn a_batch_is_one_record_with_the_writes_before_it_and_precedes_those_after() {
        let (feeds, scope) = feeds(usize::MAX);
        let [left, right] = [0, 1].map(ShardId);
        let reserved = feeds.reserve(&[scope], &[left, right]);
        assert_eq!(write_in(&feeds, &[left], &["p:batch"]), reserved);
        feeds.complete(&reserved, left);
        assert_eq!(write_in(&feeds, &[left], &["p:after"]).0, [(scope, 2)]);
        assert_eq!(write_in(&feeds, &[right], &["p:before"]), reserved);
        assert_eq!(write_in(&feeds, &[right], &["p:batch"]), reserved);
        assert_eq!(feeds.lock(scope).end(), 0);
        assert_eq!(feeds.ends(|of| of == scope).0, [(scope, 2)]);
        feeds.lock(scope).await_record();
        assert!(feeds.complete(&reserved, right) && feeds.take_news());
        let records = feeds.lock(scope).read(0, usize::MAX);
        let counts = records.iter().flat_map(|record| entries_of(record));
        assert!(counts.map(|effects| effects.len()).eq([3, 1]));
    }

    #[test]
    fn a_piece_of_short_elements_ends_a_frame() {
        let (feeds, scope) = feeds(usize::MAX);
        let members: Vec<_> = (0..1024).map(|number| number.to_string()).collect();
        for deadline in ["1", "2", "2", "1", "1"] {
            let add = ["SADD", "p:set"].into_iter();
            let add = add.chain(members.iter().map(String::as_str));
            let hide = ["PEXPIREAT", "p:set", deadline];
            let mut recorder = Recorder::default();
            for effect in [add.collect(), hide.to_vec()] {
                let effect = RequestBuffer::from_slices(effect.into_iter().map(str::as_bytes));
                recorder.stage(&feeds, effect.args());
            }
            recorder.commit(&feeds, &mut Written::default());
        }
        let records = |offset| feeds.lock(scope).read(offset, usize::MAX).len();
        assert_eq!([0, 1, 4].map(records), [1, 3, 1]);
    }

    #[test]
    fn a_reader_does_not_stand_in_for_a_standby() {
        let (feeds, scope) = feeds(1000);
        let written = write(&feeds, &["p:1"]);
        let acks = |standby| Acks {
            followers: vec![(1, 0), (standby, 0)],
            standbys: Some(standby),
            good: 2,
        };
        feeds.lock(scope).set_acks(acks(0));
        assert_eq!(feeds.followers_with(&written, false), 1);
        assert!(!feeds.is_replicated(&written, 1));
        feeds.lock(scope).set_acks(acks(1));
        assert!(feeds.is_replicated(&written, 2) && !feeds.is_replicated(&written, 3));
        assert_eq!(feeds.followers_with(&written, true), 0);
    }
}
