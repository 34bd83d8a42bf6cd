//! Lets a replica go from one of its primary's cuts to a later one, so that it always shows a prefix of the history.

use crate::{PartNotice, Release};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::HistoryId;
use std::collections::VecDeque;

/// In place of a coordinator: marks a notice as that of cuts, and a snapshot as one that cuts follow.
pub(crate) const CUT: ShardId = ShardId(u16::MAX);
/// How many stretches of one stream a release has at most. Readers wait while it is applied.
const STRETCHES_PER_RELEASE: usize = 16;

/// The cuts that the shards of a replica have received.
#[derive(Debug)]
pub(crate) struct Cuts {
    lanes: Vec<Lane>,
    /// Nothing is shown anyway, so a full shard need not wait for the others.
    is_hidden: bool,
}

#[derive(Debug, Default)]
struct Lane {
    /// In order, and of one connection. The sink's limits bound them.
    points: VecDeque<Point>,
    branch: Option<HistoryId>,
    /// Notices of an earlier generation are void.
    generation: u64,
    /// Up to here no entry waits for a release.
    released: u64,
    is_full: bool,
    /// Its state is not at the same cut as the others; and the same without the last release.
    is_off_cut: bool,
    was_off_cut: bool,
}

/// The cuts `first..=last` lie behind the entry at `offset`.
#[derive(Clone, Copy, Debug)]
struct Point {
    first: u64,
    last: u64,
    offset: u64,
}

impl Cuts {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            lanes: (0..shards).map(|_| Lane::default()).collect(),
            is_hidden: false,
        }
    }

    pub(crate) fn set_hidden(&mut self, is_hidden: bool) {
        self.is_hidden = is_hidden;
    }

    pub(crate) fn handle_cut(&mut self, shard: ShardId, notice: &PartNotice) {
        let Some(lane) = self
            .lanes
            .get_mut(shard.index())
            .filter(|lane| notice.generation >= lane.generation)
        else {
            return;
        };
        (lane.generation, lane.branch) = (notice.generation, Some(notice.key.history));
        let (first, last, offset) = (notice.settled_below, notice.key.id.sequence, notice.offset);
        if notice.participants.is_empty() {
            lane.released = offset;
        }
        match lane.points.back_mut() {
            Some(point) if point.offset == offset => point.last = last,
            Some(_) | None => lane.points.push_back(Point {
                first,
                last,
                offset,
            }),
        }
    }

    pub(crate) fn handle_forgotten(&mut self, shard: ShardId) {
        if let Some(lane) = self.lanes.get_mut(shard.index()) {
            lane.points.clear();
            (lane.released, lane.is_full) = (0, false);
        }
    }

    /// A snapshot has replaced a shard's keys. If cuts follow it, the next common one makes the state consistent.
    pub(crate) fn handle_snapshot(&mut self, shard: ShardId, has_cuts: bool) {
        self.handle_forgotten(shard);
        if let Some(lane) = self.lanes.get_mut(shard.index()) {
            (lane.is_off_cut, lane.was_off_cut) = (has_cuts, has_cuts);
        }
    }

    pub(crate) fn handle_full(&mut self, shard: ShardId) {
        if let Some(lane) = self.lanes.get_mut(shard.index()) {
            lane.is_full = !lane.points.is_empty();
        }
    }

    pub(crate) fn is_consistent(&self) -> bool {
        !self.lanes.iter().any(|lane| lane.is_off_cut)
    }

    /// The way to a cut that all shards have received. It has no shards if they are there. To be asked when the last release has ended.
    pub(crate) fn poll_release(&mut self) -> Option<Release> {
        let range = self.common_range();
        let Some((first, last)) = range.filter(|(first, last)| first <= last) else {
            return self.release_full(range.map(|(first, _)| first));
        };
        let limits = self
            .lanes
            .iter()
            .filter_map(|lane| lane.points.get(STRETCHES_PER_RELEASE));
        let number = limits
            .fold(last, |number, point| number.min(point.last))
            .max(first);
        let mut shards = Vec::new();
        for (shard, lane) in (0..).map(ShardId).zip(&mut self.lanes) {
            lane.was_off_cut = std::mem::take(&mut lane.is_off_cut);
            shards.extend(lane.release(shard, number));
        }
        Some(Release {
            shards,
            parts: Vec::new(),
            consistent: true,
        })
    }

    /// The latest of the shards' first cuts, and the earliest of their last ones.
    fn common_range(&self) -> Option<(u64, u64)> {
        let branch = self.lanes.first()?.branch;
        self.lanes
            .iter()
            .try_fold((0, u64::MAX), |(first, last), lane| {
                let (front, back) = lane.points.front().zip(lane.points.back())?;
                (lane.branch == branch).then_some((front.first.max(first), back.last.min(last)))
            })
    }

    /// Lets a full shard go on alone, if nothing is shown or it has no room for the `first` cut that the others can reach.
    fn release_full(&mut self, first: Option<u64>) -> Option<Release> {
        let is_hidden = self.is_hidden || !self.is_consistent();
        self.lanes
            .iter_mut()
            .for_each(|lane| lane.was_off_cut = lane.is_off_cut);
        (0..)
            .map(ShardId)
            .zip(&mut self.lanes)
            .find_map(|(shard, lane)| {
                let last = lane.points.back()?.last;
                if !(lane.is_full && (is_hidden || Some(last) < first)) {
                    return None;
                }
                let shards = vec![lane.release(shard, last)?];
                lane.is_off_cut = true;
                Some(Release {
                    shards,
                    parts: Vec::new(),
                    consistent: false,
                })
            })
    }

    /// The last release is not applied. Its shards ask for their entries again.
    pub(crate) fn call_off(&mut self, release: &Release) {
        self.lanes
            .iter_mut()
            .for_each(|lane| lane.is_off_cut = lane.was_off_cut);
        for &(shard, generation, _) in &release.shards {
            if let Some(lane) = self
                .lanes
                .get_mut(shard.index())
                .filter(|lane| lane.generation == generation)
            {
                lane.generation += 1;
                self.handle_forgotten(shard);
            }
        }
    }
}

impl Lane {
    /// Goes to a cut that it has. Returns its share of the release, unless no entry lies on the way.
    fn release(&mut self, shard: ShardId, number: u64) -> Option<(ShardId, u64, u64)> {
        while self
            .points
            .pop_front_if(|point| point.last < number)
            .is_some()
        {}
        let offset = self.points.front()?.offset;
        (offset > self.released).then(|| {
            (self.released, self.is_full) = (offset, false);
            (shard, self.generation, offset)
        })
    }
}
