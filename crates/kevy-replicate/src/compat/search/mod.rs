//! Streams without cuts, side by side: a transaction over several shards becomes visible at once. Older primaries send such
//! streams.
//!
//! Each shard's stream is in the primary's order, but the streams are not ordered among each other: of two transactions that
//! share no key, one shard may have the first first and another the second. Waiting at the first part for its counterparts
//! would then wait for ever. So what is looked for is a *cut*: a point in each stream such that no transaction has some parts
//! before and some behind it. From one cut to the next everything goes at once.
//!
//! ```text
//! shard 0   a  T  b  U  c          T's parts have come: shard 1 must go up to T, so past U; U's have come: shard 0 up to U.
//! shard 1   d  U  e  T  f          The cut behind U and behind T is the next; a and d went long before.
//! ```
//!
//! When a shard holds as much as it may and there is no cut yet, some parts are let go without the others. From then on, until
//! the others have followed, the state is not *consistent*, and is not to be shown (`-LOADING`). The same holds after a
//! snapshot of one shard and after a restart, which may have a part whose counterparts are still to come. So the memory is
//! bounded, nothing waits for ever, and nobody sees half of a transaction.

mod answers;
mod lane;

use crate::{Contained, PartNotice, Position, Release, ReleasedPart, TransactionKey};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::HistoryId;
use lane::{Awaited, Lane, Transaction, has_reached, is_in, precedes};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// Of a shard that is full, one in so many of the parts that wait go at once.
const FULL_PART: usize = 4;

/// Looks for cuts. One for all shards of a replica.
#[derive(Debug)]
pub(crate) struct CutSearch {
    lanes: Vec<Lane>,
    /// Those that wait or are half done, and those that are done and may still be named by a snapshot.
    transactions: BTreeMap<TransactionKey, Transaction>,
    /// Of them those that are half done: of thousands that wait, few are, and they are asked for with each part that comes.
    open: BTreeSet<TransactionKey>,
    /// Of them those of which parts have gone while others have come.
    pulled: BTreeSet<TransactionKey>,
    releases: VecDeque<Release>,
    /// Of which transactions parts are to be let go, and that has not been done or refused: how many.
    under_way: BTreeMap<TransactionKey, usize>,
}

/// How many waiting parts go, by shard.
type Cut = BTreeMap<ShardId, usize>;

impl CutSearch {
    /// For the streams of `shards` shards, with nothing waiting.
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            lanes: (0..shards).map(|_| Lane::default()).collect(),
            transactions: BTreeMap::new(),
            open: BTreeSet::new(),
            pulled: BTreeSet::new(),
            releases: VecDeque::new(),
            under_way: BTreeMap::new(),
        }
    }

    /// A shard has received a part.
    pub(crate) fn handle_part(&mut self, shard: ShardId, notice: &PartNotice) {
        let Some(lane) = self.lanes.get_mut(shard.index()) else {
            return;
        };
        (lane.generation, lane.received) = (notice.generation, notice.offset);
        lane.waiting.push_back((notice.offset, notice.key));
        let transaction = self.transaction(notice.key, &notice.participants, shard);
        // All its parts say the same. If not, the least is safe.
        transaction.settled_below = if transaction.waiting.is_empty() {
            notice.settled_below
        } else {
            transaction.settled_below.min(notice.settled_below)
        };
        transaction.waiting.insert(shard, notice.offset);
        self.review(&notice.key);
        self.advance();
    }

    fn transaction(
        &mut self,
        key: TransactionKey,
        participants: &[ShardId],
        shard: ShardId,
    ) -> &mut Transaction {
        let lanes = &self.lanes;
        self.transactions.entry(key).or_insert_with(|| {
            // A participant that is not here would be waited for in vain.
            let here = participants.iter().filter(|p| p.index() < lanes.len());
            let mut participants: Vec<_> = here.copied().chain([shard]).collect();
            participants.sort_unstable();
            participants.dedup();
            let others = participants.iter().copied().filter(|p| *p != shard);
            // As in `handle_contained`, for a snapshot that was there before the first part.
            let is_replaced = |p: &ShardId| {
                let snapshot = lanes[p.index()].snapshot;
                snapshot.is_some_and(|later| precedes(lanes, key.history, later))
            };
            let has = |p: &ShardId| is_replaced(p) || lanes[p.index()].is_past(&key);
            Transaction {
                inside: others.clone().filter(has).collect(),
                replaced: others.filter(is_replaced).collect(),
                participants,
                settled_below: 0,
                waiting: BTreeMap::new(),
            }
        })
    }

    /// A part that waited is void.
    pub(crate) fn handle_void(&mut self, shard: ShardId, key: TransactionKey) {
        if let Some(lane) = self.lanes.get_mut(shard.index()) {
            lane.waiting.retain(|(_, waiting)| *waiting != key);
        }
        if let Some(transaction) = self.transactions.get_mut(&key) {
            transaction.waiting.remove(&shard);
        }
        self.review(&key);
        self.advance();
    }

    /// A shard has forgotten the parts that waited; they may come again.
    pub(crate) fn handle_forgotten(&mut self, shard: ShardId) {
        let lane = self.lanes.get_mut(shard.index());
        let waiting = lane.map(|lane| std::mem::take(&mut lane.waiting));
        for (_, key) in waiting.unwrap_or_default() {
            if let Some(transaction) = self.transactions.get_mut(&key) {
                transaction.waiting.remove(&shard);
            }
            self.review(&key);
        }
    }

    /// A shard's state has been read from its files, or replaced by a snapshot of branch `snapshot`: this is what it contains.
    /// Its own [position](CutSearch::handle_position) is to be told then: the snapshot may have been begun before another's.
    pub(crate) fn handle_contained(
        &mut self,
        shard: ShardId,
        contained: &Contained,
        snapshot: Option<HistoryId>,
    ) {
        self.handle_forgotten(shard);
        let Some(lane) = self.lanes.get_mut(shard.index()) else {
            return;
        };
        // What was to be let go before does not concern the new state.
        (lane.generation, lane.received) = (lane.generation + 1, u64::MAX);
        let settled = contained.settled_below.iter();
        lane.settled_below = settled.map(|(h, c, below)| ((*h, *c), *below)).collect();
        lane.snapshot = snapshot;
        lane.may_have_diverged = false;
        let lanes = &self.lanes;
        for (key, transaction) in &mut self.transactions {
            transaction.inside.retain(|other| *other != shard);
            transaction.replaced.retain(|other| *other != shard);
            // Of an earlier branch, a transaction either stands, and is part of the snapshot, or is void, and those that have
            // its parts will be told.
            let earlier = snapshot
                .is_some_and(|tip| tip != key.history && !precedes(lanes, tip, key.history));
            if earlier || lanes[shard.index()].is_past(key) {
                transaction.enter(shard);
            }
            if earlier {
                transaction.replaced.push(shard);
            }
        }
        for (key, participants) in &contained.parts {
            self.transaction(*key, participants, shard).enter(shard);
        }
        for (other, offset) in contained.others.iter().filter(|(other, _)| *other != shard) {
            // A slow snapshot of an earlier branch must not lower what a later one demands.
            let demanded = self
                .lanes
                .get(other.index())
                .and_then(|lane| lane.awaited.as_ref()?.branch);
            let is_outdated = snapshot
                .zip(demanded)
                .is_some_and(|(own, later)| precedes(&self.lanes, own, later));
            if let Some(lane) = self.lanes.get_mut(other.index()).filter(|_| !is_outdated) {
                let same = lane.awaited.take_if(|awaited| awaited.branch == snapshot);
                let (before, mut named) = same.map_or((0, Vec::new()), |a| (a.offset, a.named));
                named.extend(contained.parts.iter().map(|(key, _)| *key));
                lane.awaited = Some(Awaited {
                    branch: snapshot,
                    offset: before.max(*offset),
                    named,
                });
            }
        }
        self.forget_what_was_lost();
        self.review_all();
        self.advance();
    }

    /// Whether [`CutSearch::handle_position`] is waited for.
    pub(crate) fn awaits(&self, shard: ShardId) -> bool {
        let lane = self.lanes.get(shard.index());
        lane.is_some_and(|lane| lane.awaited.is_some())
    }

    /// What a shard has applied. To be told when its history changes, and, while it is [awaited](CutSearch::awaits), when it has
    /// applied more.
    pub(crate) fn handle_position(&mut self, shard: ShardId, position: &Position) {
        let Some(lane) = self.lanes.get_mut(shard.index()) else {
            return;
        };
        let reached = |a: &mut Awaited| has_reached(position, a.branch, a.offset);
        let awaited = lane.awaited.take_if(reached);
        lane.position = Some(position.clone());
        lane.may_have_diverged &= position.history.tip().map(|tip| tip.id) == lane.snapshot;
        if let Some(cut) = awaited
            .as_ref()
            .filter(|a| !is_in(position, a.branch, a.offset))
        {
            for (_, other) in self
                .lanes
                .iter_mut()
                .enumerate()
                .filter(|(index, _)| *index != shard.index())
            {
                other.may_have_diverged |= other.snapshot == cut.branch
                    && other
                        .position
                        .as_ref()
                        .is_none_or(|at| at.history.tip().map(|tip| tip.id) == cut.branch);
            }
        }
        if let Some(awaited) = awaited.filter(|a| is_in(position, a.branch, a.offset)) {
            for key in &awaited.named {
                if let Some(transaction) = self.transactions.get_mut(key) {
                    transaction.enter(shard);
                }
                self.review(key);
            }
        }
        let tip = position.history.tip().map(|tip| tip.id);
        // Told with every batch of entries: usually all is of one branch, and nothing can have been lost.
        let mut ends = self.transactions.first_key_value().into_iter();
        let ends = ends.by_ref().chain(self.transactions.last_key_value());
        if ends.into_iter().any(|(key, _)| Some(key.history) != tip) {
            self.enter_what_stands();
            self.forget_what_was_lost();
            self.review_all();
        }
        let Some(lane) = self.lanes.get_mut(shard.index()) else {
            return;
        };
        if lane.tip == tip {
            return;
        }
        lane.tip = tip;
        lane.settled_below
            .retain(|(history, _), _| Some(*history) == tip);
        if self.lanes.iter().all(|lane| lane.tip == tip) {
            // Nobody will name what is done in another branch.
            self.transactions
                .retain(|key, transaction| Some(key.history) == tip || !transaction.is_done());
            self.review_all();
        }
    }

    /// A shard that came along from a transaction's branch to a later one has a part of it: then it stands, and whoever is behind
    /// that branch has its own.
    fn enter_what_stands(&mut self) {
        let lanes = &self.lanes;
        for (key, transaction) in &mut self.transactions {
            let is_behind = |shard: &ShardId| lanes[shard.index()].is_behind(key.history, lanes);
            let replaced = &transaction.replaced;
            let mut inside = transaction.inside.iter();
            if inside.any(|shard| !replaced.contains(shard) && is_behind(shard)) {
                let waits = |shard: &ShardId| transaction.waiting.contains_key(shard);
                let participants = transaction.participants.iter().copied();
                let have = participants.filter(|shard| is_behind(shard) && !waits(shard));
                let have: Vec<_> = have.collect();
                have.into_iter().for_each(|shard| transaction.enter(shard));
            }
        }
    }

    /// Forgets transactions that the primary lost in a crash: a shard is behind their branch and had no part. The others have none
    /// either if their keys are from later; if not, they will be told that it is void.
    fn forget_what_was_lost(&mut self) {
        let lanes = &self.lanes;
        self.transactions.retain(|key, transaction| {
            let lacks = |shard: &&ShardId| {
                let has =
                    transaction.inside.contains(shard) || transaction.waiting.contains_key(*shard);
                !has && lanes[shard.index()].is_behind(key.history, lanes)
            };
            let mut inside = transaction.inside.iter();
            let is_nowhere = transaction.waiting.is_empty()
                && inside.all(|shard| transaction.replaced.contains(shard));
            !(is_nowhere && transaction.participants.iter().any(|p| lacks(&p)))
        });
    }

    /// A shard holds as much as it may: the first of its parts go without the others. A part alone would do, but each release costs
    /// a meeting, and the state cannot be shown until the others have come that far anyway.
    pub(crate) fn handle_full(&mut self, shard: ShardId) {
        let count = self.waiting(shard).div_ceil(FULL_PART);
        if count > 0 {
            self.release(&Cut::from([(shard, count)]));
            self.advance();
        }
    }

    /// What is to be let go next. The shards do it as one transaction: all of them hold still, let go, apply, and go on.
    ///
    /// All that has been found meanwhile goes as one: a release costs the shards a meeting, whatever its size.
    pub(crate) fn poll_release(&mut self) -> Option<Release> {
        let mut release = self.releases.pop_front()?;
        while let Some(next) = self
            .releases
            .pop_front_if(|next| release.is_followed_by(next))
        {
            release.append(next);
        }
        Some(release)
    }

    /// Whether what all shards have applied, all releases included, may be shown: no transaction is half in it, and if one was
    /// replaced, the others have what it has.
    pub(crate) fn is_consistent(&self) -> bool {
        let awaited = self
            .lanes
            .iter()
            .any(|lane| lane.awaited.is_some() || lane.may_have_diverged);
        !awaited && self.open.is_empty()
    }

    /// Whether the state may be shown once the release that was polled last is carried out. What a release says of itself is what
    /// was known when it was found: a shard may have refused its part of an earlier one since, or more must follow it.
    pub(crate) fn is_whole(&self) -> bool {
        self.releases.is_empty() && self.is_consistent()
    }

    /// The shards have come to a consistent state in another way.
    pub(crate) fn forget_transactions(&mut self) {
        self.transactions.clear();
        self.review_all();
        for lane in &mut self.lanes {
            (lane.awaited, lane.may_have_diverged) = (None, false);
        }
    }

    /// How many parts wait on a shard.
    pub(crate) fn waiting(&self, shard: ShardId) -> usize {
        let lane = self.lanes.get(shard.index());
        lane.map_or(0, |lane| lane.waiting.len())
    }

    /// A transaction is not what it was. Forgets it if nobody will name it again: if none of its parts is here, or if it is done
    /// and settled wherever it has a part. A snapshot names only what was not settled, and knows at least as well as what was
    /// received before.
    fn review(&mut self, key: &TransactionKey) {
        self.open.remove(key);
        self.pulled.remove(key);
        let lanes = &self.lanes;
        let Some(transaction) = self.transactions.get_mut(key) else {
            return;
        };
        let past = |p: &ShardId| lanes[p.index()].is_past(key);
        // A shard that continued after a restart does not know what it has: what came later says it.
        if !transaction.inside.is_empty() && !transaction.is_done() {
            let begun = transaction.participants.iter().copied();
            let begun: Vec<_> = begun.filter(past).collect();
            begun.into_iter().for_each(|shard| transaction.enter(shard));
        }
        let waits = !transaction.waiting.is_empty();
        let settled = !waits && transaction.is_done() && transaction.participants.iter().all(past);
        let gone = transaction.inside.is_empty() && !waits;
        if (settled || gone) && !self.under_way.contains_key(key) {
            self.transactions.remove(key);
            return;
        }
        if transaction.is_open() {
            self.open.insert(*key);
        }
        if waits && !transaction.inside.is_empty() {
            self.pulled.insert(*key);
        }
    }

    /// Of the coordinator of a transaction those with these numbers are settled on one more shard.
    fn review_settled(&mut self, of: &TransactionKey, sequences: Range<u64>) {
        let named = |sequence| TransactionKey {
            id: TransactionId { sequence, ..of.id },
            ..*of
        };
        let range = named(sequences.start)..named(sequences.end);
        let keys: Vec<_> = self
            .transactions
            .range(range)
            .map(|(key, _)| *key)
            .collect();
        keys.iter().for_each(|key| self.review(key));
    }

    fn review_all(&mut self) {
        self.open.clear();
        self.pulled.clear();
        let keys: Vec<_> = self.transactions.keys().copied().collect();
        keys.iter().for_each(|key| self.review(key));
    }

    /// Finds cuts until there are no more.
    fn advance(&mut self) {
        while let Some(cut) = self.pulled().or_else(|| self.next_cut()) {
            self.release(&cut);
        }
    }

    /// What must follow because a part of the same transaction has gone: all that has come of it.
    fn pulled(&self) -> Option<Cut> {
        let begun = self.pulled.iter();
        let begun = begun.filter_map(|key| self.transactions.get(key));
        let mut cut = Cut::new();
        for (shard, offset) in begun.flat_map(|t| t.waiting.iter()) {
            let length = cut.entry(*shard).or_default();
            *length = (*length).max(self.length_to(*shard, *offset));
        }
        (!cut.is_empty()).then_some(cut)
    }

    fn next_cut(&self) -> Option<Cut> {
        let heads = self.lanes.iter().filter_map(|lane| lane.waiting.front());
        let mut heads = heads.map(|(_, key)| *key);
        heads.find_map(|key| self.cut_behind(key))
    }

    /// The least cut that has all of a transaction before it, if everything it needs has come.
    fn cut_behind(&self, key: TransactionKey) -> Option<Cut> {
        let (mut cut, mut needed) = (Cut::new(), vec![key]);
        while let Some(key) = needed.pop() {
            let transaction = self.transactions.get(&key)?;
            for shard in &transaction.participants {
                if transaction.inside.contains(shard) {
                    continue;
                }
                let length = self.length_to(*shard, *transaction.waiting.get(shard)?);
                let before = cut.entry(*shard).or_default();
                let lane = self.lanes.get(shard.index())?;
                if *before < length {
                    needed.extend(lane.waiting.range(*before..length).map(|(_, key)| *key));
                    *before = length;
                }
            }
        }
        Some(cut)
    }

    /// How many of a shard's waiting parts go if that at `offset` is the last.
    fn length_to(&self, shard: ShardId, offset: u64) -> usize {
        let lane = self.lanes.get(shard.index());
        lane.map_or(0, |lane| {
            lane.waiting.partition_point(|(at, _)| *at <= offset)
        })
    }

    fn release(&mut self, cut: &Cut) {
        let (mut shards, mut gone) = (Vec::new(), Vec::new());
        for (shard, length) in cut {
            let Some(lane) = self.lanes.get_mut(shard.index()) else {
                continue;
            };
            let parts: Vec<_> = lane.waiting.drain(..*length).collect();
            let last = parts.last().map(|(offset, _)| *offset);
            shards.extend(last.map(|last| (*shard, lane.generation, last)));
            for (offset, key) in parts {
                if let Some(transaction) = self.transactions.get_mut(&key) {
                    transaction.waiting.remove(shard);
                    transaction.enter(*shard);
                    gone.push(ReleasedPart {
                        key,
                        participants: transaction.participants.clone(),
                        shard: *shard,
                        offset,
                        settled_below: transaction.settled_below,
                    });
                    *self.under_way.entry(key).or_default() += 1;
                }
                self.review(&key);
            }
        }
        self.releases.push_back(Release {
            shards,
            parts: gone,
            consistent: self.is_consistent(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::ids::TransactionId;
    use kevy_proto::replication::{Epoch, History};
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const A: HistoryId = HistoryId(1);

    fn key(sequence: u64) -> TransactionKey {
        let coordinator = ShardId(0);
        TransactionKey {
            history: A,
            id: TransactionId {
                coordinator,
                sequence,
            },
        }
    }

    fn shards(of: &[u16]) -> Vec<ShardId> {
        of.iter().map(|shard| ShardId(*shard)).collect()
    }

    fn part(together: &mut CutSearch, shard: u16, offset: u64, sequence: u64, with: &[u16]) {
        // What is logged may be as far from its order as in `streams`.
        settling_part(
            together,
            shard,
            offset,
            sequence,
            sequence.saturating_sub(3),
            with,
        );
    }

    fn settling_part(
        together: &mut CutSearch,
        shard: u16,
        offset: u64,
        sequence: u64,
        settled_below: u64,
        with: &[u16],
    ) {
        let notice = PartNotice {
            key: key(sequence),
            offset,
            participants: shards(with),
            settled_below,
            generation: 1,
        };
        together.handle_part(ShardId(shard), &notice);
    }

    /// The next release as (shard, last part), and whether it is consistent.
    fn next(together: &mut CutSearch) -> Option<(Vec<(u16, u64)>, bool)> {
        let release = together.poll_release()?;
        for (shard, ..) in &release.shards {
            together.handle_released(*shard, &release);
        }
        let shards = release.shards.iter().map(|(shard, _, at)| (shard.0, *at));
        Some((shards.collect(), release.consistent))
    }

    #[test]
    fn a_transaction_goes_when_all_its_parts_are_there() {
        let mut together = CutSearch::new(3);
        part(&mut together, 0, 5, 1, &[0, 2]);
        assert_eq!(next(&mut together), None);
        part(&mut together, 2, 9, 1, &[0, 2]);
        assert_eq!(next(&mut together), Some((vec![(0, 5), (2, 9)], true)));
        assert_eq!(next(&mut together), None);
        assert!(together.is_consistent());
    }

    #[test]
    fn two_transactions_in_different_orders_go_together() {
        let mut together = CutSearch::new(2);
        part(&mut together, 0, 1, 1, &[0, 1]);
        part(&mut together, 1, 1, 2, &[0, 1]);
        part(&mut together, 0, 2, 2, &[0, 1]);
        assert_eq!(next(&mut together), None);
        part(&mut together, 1, 2, 1, &[0, 1]);
        assert_eq!(next(&mut together), Some((vec![(0, 2), (1, 2)], true)));
    }

    #[test]
    fn what_is_full_goes_and_is_not_shown_until_the_rest_has_followed() {
        let mut together = CutSearch::new(2);
        part(&mut together, 0, 1, 1, &[0, 1]);
        part(&mut together, 1, 1, 2, &[0, 1]);
        together.handle_full(ShardId(0));
        assert_eq!(next(&mut together), Some((vec![(0, 1)], false)));
        part(&mut together, 1, 2, 1, &[0, 1]);
        // It pulls what stands before it.
        assert_eq!(next(&mut together), Some((vec![(1, 2)], false)));
        assert!(!together.is_consistent());
        part(&mut together, 0, 2, 2, &[0, 1]);
        assert_eq!(next(&mut together), Some((vec![(0, 2)], true)));
        assert!(together.is_consistent());
    }

    fn contained(parts: &[(u64, &[u16])], below: u64) -> Contained {
        let parts = parts
            .iter()
            .map(|(sequence, with)| (key(*sequence), shards(with)));
        Contained {
            settled_below: vec![(A, ShardId(0), below)],
            parts: parts.collect(),
            others: vec![(ShardId(0), 3), (ShardId(1), 3)],
        }
    }

    fn at(offset: u64, branch: HistoryId) -> Position {
        let mut history = History::begin(A, Epoch(1), 0);
        if branch != A {
            history.fork(branch, Epoch(2), 2);
        }
        Position { history, offset }
    }

    #[test]
    fn a_snapshot_that_contains_a_part_waits_for_the_other() {
        let mut together = CutSearch::new(2);
        together.handle_contained(ShardId(0), &contained(&[(1, &[0, 1])], 0), Some(A));
        assert!(!together.is_consistent());
        part(&mut together, 1, 7, 1, &[0, 1]);
        assert_eq!(next(&mut together), Some((vec![(1, 7)], false)));
        // Shard 0 may have more that is settled, and that shard 1 has not received.
        assert!(!together.is_consistent() && together.awaits(ShardId(1)));
        together.handle_position(ShardId(1), &at(2, A));
        assert!(!together.is_consistent());
        together.handle_position(ShardId(1), &at(3, A));
        assert!(together.is_consistent());
        // In a later branch, less of it may be left.
        together.handle_contained(ShardId(0), &contained(&[], 2), Some(A));
        together.handle_position(ShardId(1), &at(1, HistoryId(2)));
        assert!(!together.is_consistent());
        together.handle_position(ShardId(1), &at(2, HistoryId(2)));
        assert!(
            !together.is_consistent(),
            "the snapshot may hold a part of the lost entry"
        );
        together.handle_position(ShardId(0), &at(2, HistoryId(2)));
        assert!(together.is_consistent());
    }

    #[test]
    fn a_late_snapshot_of_an_earlier_branch_lowers_no_demand() {
        const B: HistoryId = HistoryId(2);
        let demanding = |offset| Contained {
            others: vec![(ShardId(2), offset)],
            ..Contained::default()
        };
        let mut together = CutSearch::new(3);
        together.handle_contained(ShardId(0), &demanding(9), Some(B));
        together.handle_position(ShardId(0), &at(5, B));
        together.handle_contained(ShardId(1), &demanding(1), Some(A));
        together.handle_position(ShardId(2), &at(8, B));
        assert!(!together.is_consistent());
        together.handle_position(ShardId(2), &at(9, B));
        assert!(together.is_consistent());
    }

    #[test]
    fn a_snapshot_may_name_what_is_done_and_keep_silent_about_what_is_settled() {
        let mut together = CutSearch::new(2);
        for sequence in 1..=2 {
            settling_part(&mut together, 0, sequence, sequence, sequence, &[0, 1]);
            settling_part(&mut together, 1, sequence, sequence, sequence, &[0, 1]);
        }
        // Transaction 1 is settled, as the parts of 2 say; 2 is done here, and the primary does not know that yet.
        together.handle_contained(ShardId(0), &contained(&[(2, &[0, 1])], 2), Some(A));
        together.handle_position(ShardId(1), &at(3, A));
        assert!(together.is_consistent());
        // Now it knows.
        together.handle_contained(ShardId(1), &contained(&[], 3), Some(A));
        together.handle_position(ShardId(0), &at(3, A));
        assert!(together.is_consistent());
    }

    #[test]
    fn after_a_restart_halves_are_found_whatever_the_files_still_name() {
        let mut together = CutSearch::new(2);
        // 1 and 2 are on both; 3 is on shard 0 alone.
        let others = Vec::new();
        let first = contained(&[(1, &[0, 1]), (2, &[0, 1]), (3, &[0, 1])], 0);
        let second = contained(&[(1, &[0, 1]), (2, &[0, 1])], 0);
        let (first, second) = (
            Contained {
                others: others.clone(),
                ..first
            },
            Contained { others, ..second },
        );
        together.handle_contained(ShardId(0), &first, None);
        together.handle_contained(ShardId(1), &second, None);
        assert!(!together.is_consistent());
        part(&mut together, 1, 9, 3, &[0, 1]);
        assert_eq!(next(&mut together), Some((vec![(1, 9)], true)));
    }

    /// A shard ahead of the other holds thousands of parts. Each that came was once compared with all of them: shard 0, which does
    /// this beside everything else, stood still for minutes.
    #[test]
    fn thousands_that_wait_do_not_make_each_part_dear() {
        const COUNT: u64 = 30_000;
        let mut together = CutSearch::new(2);
        for sequence in 0..COUNT {
            part(&mut together, 1, sequence + 1, sequence, &[0, 1]);
        }
        assert_eq!(together.waiting(ShardId(1)), COUNT as usize);
        let mut ends = BTreeSet::new();
        for sequence in 0..COUNT {
            part(&mut together, 0, sequence + 1, sequence, &[0, 1]);
            ends.extend(next(&mut together).map(|(ends, _)| ends));
        }
        assert_eq!(ends.len(), COUNT as usize);
        assert!(together.is_consistent());
    }

    #[test]
    fn what_is_done_is_not_remembered_for_ever() {
        let mut together = CutSearch::new(3);
        for sequence in 0..10_000 {
            let with: &[u16] = if sequence % 2 == 0 { &[0, 1] } else { &[0, 2] };
            for shard in with {
                settling_part(
                    &mut together,
                    *shard,
                    sequence + 1,
                    sequence,
                    sequence,
                    with,
                );
            }
            while next(&mut together).is_some() {}
            assert!(together.transactions.len() <= 3);
        }
    }

    /// The other shard continued after a restart: its part came before, and will not come again.
    #[test]
    fn who_comes_as_far_as_a_snapshot_says_has_what_it_names() {
        let mut together = CutSearch::new(3);
        let named = contained(&[(1, &[0, 1]), (2, &[0, 2])], 0);
        together.handle_contained(ShardId(0), &named, Some(A));
        together.handle_position(ShardId(1), &at(2, A));
        together.handle_position(ShardId(2), &at(9, A));
        assert!(!together.is_consistent(), "shard 1 has still to come");
        together.handle_position(ShardId(1), &at(3, A));
        assert!(
            !together.is_consistent(),
            "nobody said how far shard 2 is to be"
        );
        let mut named = named;
        named.others.push((ShardId(2), 10));
        together.handle_contained(ShardId(0), &named, Some(A));
        together.handle_position(ShardId(1), &at(3, A));
        together.handle_position(ShardId(2), &at(10, A));
        assert!(together.is_consistent());
        // In a later branch it may have been lost.
        let mut together = CutSearch::new(2);
        together.handle_contained(ShardId(0), &contained(&[(3, &[0, 1])], 0), Some(A));
        together.handle_position(ShardId(1), &at(2, HistoryId(2)));
        assert!(!together.is_consistent());
        // It was not, if the other came along with its part.
        together.handle_position(ShardId(0), &at(2, HistoryId(2)));
        assert!(together.is_consistent());
    }

    #[test]
    fn a_shard_that_missed_a_whole_branch_lacks_its_parts() {
        let mut history = History::begin(HistoryId(7), Epoch(1), 0);
        let mut together = CutSearch::new(2);
        together.handle_position(
            ShardId(1),
            &Position {
                history: history.clone(),
                offset: 1,
            },
        );
        part(&mut together, 0, 2, 1, &[0, 1]);
        together.handle_full(ShardId(0));
        assert_eq!(next(&mut together), Some((vec![(0, 2)], false)));
        history.fork(A, Epoch(1), 1);
        history.fork(HistoryId(8), Epoch(1), 2);
        let latest = Position { history, offset: 2 };
        together.handle_position(ShardId(0), &latest);
        assert!(!together.is_consistent());
        together.handle_position(ShardId(1), &latest);
        assert!(together.is_consistent());
    }

    #[test]
    fn what_the_primary_lost_is_not_waited_for() {
        const B: HistoryId = HistoryId(2);
        let mut together = CutSearch::new(3);
        // Shards 1 and 2 have parts of a transaction whose third part the primary lost in a crash: on shard 0 its log ends before.
        part(&mut together, 1, 5, 9, &[0, 1, 2]);
        part(&mut together, 2, 5, 9, &[0, 1, 2]);
        for shard in [1, 2] {
            together.handle_contained(ShardId(shard), &Contained::default(), Some(B));
            assert!(!together.is_consistent(), "shard 0 may yet have it");
        }
        let mut branches = at(3, A);
        together.handle_position(ShardId(0), &branches);
        assert!(!together.is_consistent());
        branches.history.fork(B, Epoch(2), 3);
        together.handle_position(ShardId(0), &branches);
        assert!(together.is_consistent(), "its branch ended without it");
    }

    /// At `offset` of a history in which branch 2 follows `A` behind entry 2.
    fn across_branches(offset: u64) -> Position {
        let mut position = at(offset, A);
        position.history.fork(HistoryId(2), Epoch(2), 2);
        position
    }

    /// A new primary continued on one shard with what the old one had written, and had sent the other a snapshot before.
    #[test]
    fn a_snapshot_has_its_parts_of_earlier_branches_whichever_comes_first() {
        for is_snapshot_first in [false, true] {
            let mut together = CutSearch::new(2);
            together.handle_position(ShardId(1), &across_branches(1));
            if !is_snapshot_first {
                part(&mut together, 1, 2, 9, &[0, 1]);
            }
            together.handle_contained(ShardId(0), &Contained::default(), Some(HistoryId(2)));
            if is_snapshot_first {
                part(&mut together, 1, 2, 9, &[0, 1]);
            }
            assert_eq!(next(&mut together), Some((vec![(1, 2)], true)));
        }
    }

    /// The primary restarted while a slow disk wrote its snapshot.
    #[test]
    fn a_snapshot_has_no_parts_of_later_branches() {
        let mut together = CutSearch::new(2);
        let notice = PartNotice {
            key: TransactionKey {
                history: HistoryId(2),
                ..key(1)
            },
            offset: 3,
            participants: shards(&[0, 1]),
            settled_below: 0,
            generation: 1,
        };
        together.handle_position(ShardId(1), &across_branches(2));
        together.handle_part(ShardId(1), &notice);
        together.handle_contained(ShardId(0), &Contained::default(), Some(A));
        assert_eq!(next(&mut together), None);
        together.handle_part(ShardId(0), &notice);
        assert_eq!(next(&mut together), Some((vec![(0, 3), (1, 3)], true)));
    }

    #[test]
    fn forgotten_and_void_parts_are_not_waited_for() {
        let mut together = CutSearch::new(2);
        part(&mut together, 0, 1, 1, &[0, 1]);
        together.handle_forgotten(ShardId(0));
        part(&mut together, 1, 1, 1, &[0, 1]);
        assert_eq!(next(&mut together), None);
        part(&mut together, 0, 1, 1, &[0, 1]);
        assert_eq!(next(&mut together), Some((vec![(0, 1), (1, 1)], true)));
        part(&mut together, 0, 2, 2, &[0, 1]);
        part(&mut together, 0, 3, 3, &[0, 1]);
        part(&mut together, 1, 3, 3, &[0, 1]);
        assert_eq!(next(&mut together), None);
        together.handle_void(ShardId(0), key(2));
        assert_eq!(next(&mut together), Some((vec![(0, 3), (1, 3)], true)));
    }

    #[test]
    fn a_refused_release_is_made_good_when_the_part_comes_again() {
        let mut together = CutSearch::new(2);
        part(&mut together, 0, 1, 1, &[0, 1]);
        part(&mut together, 1, 1, 1, &[0, 1]);
        let release = together.poll_release().expect("complete");
        together.handle_refused(ShardId(1), &release);
        assert!(!together.is_consistent());
        part(&mut together, 1, 1, 1, &[0, 1]);
        assert_eq!(next(&mut together), Some((vec![(1, 1)], true)));
    }

    /// What a lost part said of earlier ones was believed, so that one of them went alone when it came again.
    #[test]
    fn what_refused_parts_said_of_earlier_ones_is_forgotten() {
        let mut together = CutSearch::new(2);
        for shard in [0, 1] {
            settling_part(&mut together, shard, 1, 1, 0, &[0, 1]);
            settling_part(&mut together, shard, 2, 2, 2, &[0, 1]);
        }
        let release = together.poll_release().expect("all parts");
        assert_eq!(together.poll_release(), None);
        for shard in [0, 1] {
            together.handle_refused(ShardId(shard), &release);
        }
        settling_part(&mut together, 0, 1, 1, 0, &[0, 1]);
        assert_eq!(next(&mut together), None, "its counterpart is not here");
        settling_part(&mut together, 1, 1, 1, 0, &[0, 1]);
        assert_eq!(next(&mut together), Some((vec![(0, 1), (1, 1)], true)));
    }

    /// Its part had come again on one shard when both said that they had lost what they were to let go.
    #[test]
    fn a_release_found_before_a_refusal_does_not_know_of_it() {
        let mut together = CutSearch::new(2);
        part(&mut together, 0, 1, 1, &[0, 1]);
        part(&mut together, 1, 1, 1, &[0, 1]);
        let first = together.poll_release().expect("both parts");
        let again = |shard| PartNotice {
            key: key(1),
            offset: 1,
            participants: shards(&[0, 1]),
            settled_below: 0,
            generation: 2 + u64::from(shard),
        };
        together.handle_part(ShardId(1), &again(1_u16));
        together.handle_refused(ShardId(0), &first);
        together.handle_refused(ShardId(1), &first);
        assert_eq!(next(&mut together), Some((vec![(1, 1)], true)));
        assert!(!together.is_whole(), "shard 0 lacks its part");
        together.handle_part(ShardId(0), &again(0));
        assert!(!together.is_whole(), "a release is left");
        assert!(next(&mut together).is_some());
        assert!(together.is_whole());
    }

    /// Transactions as the shards of a primary may log them: each shard in an order of its own.
    fn streams() -> impl Strategy<Value = Vec<Vec<(u64, Vec<u16>)>>> {
        let participants = prop::collection::btree_set(0..3_u16, 2..=3);
        let transactions = prop::collection::vec((participants, any::<[u8; 3]>()), 1..30);
        transactions.prop_map(|transactions| {
            let mut streams = vec![Vec::new(); 3];
            for (sequence, (with, order)) in transactions.iter().enumerate() {
                for shard in with {
                    let at = 3 * sequence + usize::from(order[usize::from(*shard)] % 9);
                    let with: Vec<_> = with.iter().copied().collect();
                    streams[usize::from(*shard)].push((at, sequence as u64, with));
                }
            }
            let sort = |mut stream: Vec<(usize, u64, Vec<u16>)>| {
                stream.sort_by_key(|(at, ..)| *at);
                stream
                    .into_iter()
                    .map(|(_, sequence, with)| (sequence, with))
                    .collect()
            };
            streams.into_iter().map(sort).collect()
        })
    }

    proptest! {
        /// Whatever the orders and however the parts arrive, each release keeps transactions whole, and in the end all went.
        #[test]
        fn every_release_is_whole_and_nothing_is_left(streams in streams(), arrivals in prop::collection::vec(0..3_usize, 100)) {
            let mut together = CutSearch::new(3);
            let mut sent = [0; 3];
            let mut visible: [usize; 3] = [0; 3];
            let everything = arrivals.into_iter().chain([0, 1, 2].into_iter().cycle().take(300));
            for shard in everything {
                let Some((sequence, with)) = streams[shard].get(sent[shard]) else { continue };
                sent[shard] += 1;
                part(&mut together, shard as u16, sent[shard] as u64, *sequence, with);
                while let Some((cut, consistent)) = next(&mut together) {
                    prop_assert!(consistent);
                    cut.iter().for_each(|(shard, at)| visible[usize::from(*shard)] = *at as usize);
                    let seen: Vec<BTreeSet<u64>> = (0..3)
                        .map(|shard| streams[shard][..visible[shard]].iter().map(|(s, _)| *s).collect())
                        .collect();
                    for (shard, stream) in streams.iter().enumerate() {
                        for (sequence, with) in &stream[..visible[shard]] {
                            let whole = with.iter().all(|other| seen[usize::from(*other)].contains(sequence));
                            prop_assert!(whole, "half of {sequence} is visible");
                        }
                    }
                }
            }
            prop_assert_eq!(visible.to_vec(), streams.iter().map(Vec::len).collect::<Vec<_>>());
            prop_assert!(together.is_consistent());
        }
    }
}
