//! Tracks *cuts*: markers of points that are consistent across the streams of all shards (decision 0021). Only releases before
//! 0.2.0 had a stream for each shard.

use super::link::Link;
use super::{LinkId, Role, Source};
use bytes::BytesMut;
use kevy_proto::replication::{CutRange, push_ordered};
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Cuts {
    are_offered: bool,
    /// The consistency markers of the newest history branch: at most one for each entry of the backlog.
    ranges: VecDeque<CutRange>,
}

impl Cuts {
    pub(super) fn clear(&mut self) {
        self.ranges.clear();
    }
}

impl Link {
    /// Appends `cut` to `batch`, once all entries before it have been sent.
    pub(super) fn push_cut(&mut self, cut: Option<CutRange>, batch: &mut BytesMut) {
        if let Some(cut) = cut.filter(|cut| self.next > cut.offset) {
            cut.encode(batch);
            self.next_cut = Some(cut.last + 1);
        }
    }
}

impl Source {
    /// Tells a replica that has asked for cuts that its stream has them.
    pub(super) fn announce_cuts(&mut self, id: LinkId) {
        let makes_cuts = self.makes_cuts();
        if let Some(link) = self.links.get_mut(&id)
            && makes_cuts
            && link.capabilities.cuts
        {
            let mut out = BytesMut::new();
            push_ordered(&mut out);
            link.queue(out.freeze());
            link.next_cut = Some(0);
        }
    }

    /// Enables markers (cuts) for the points at which the streams of all shards are consistent with each other. The caller must then call
    /// [`Source::cut`] whenever [`Source::needs_cut`] is true, because replicas that support them get an entry only once a marker follows
    /// it.
    pub fn offer_cuts(&mut self) {
        self.cuts.are_offered = true;
    }

    /// Whether this node is a primary and emits consistency markers.
    pub fn makes_cuts(&self) -> bool {
        self.cuts.are_offered && matches!(self.role, Role::Leads)
    }

    /// Whether entries were added since the last marker of a point that is consistent across all shards' streams.
    pub fn needs_cut(&self) -> bool {
        self.makes_cuts()
            && self
                .cuts
                .ranges
                .back()
                .is_none_or(|cut| cut.offset < self.last_offset())
    }

    /// Whether any replica has asked for markers of the points that are consistent across all shards' streams.
    pub fn has_ordered_replicas(&self) -> bool {
        self.links.values().any(|link| link.next_cut.is_some())
    }

    /// Places consistency marker `number` after the last entry. All shards must be given the same numbers, in ascending order.
    pub fn cut(&mut self, number: u64) {
        if !self.makes_cuts() {
            return;
        }
        debug_assert!(self.cuts.ranges.back().is_none_or(|cut| cut.last < number));
        let (first, offset) = (self.backlog.first_offset(), self.last_offset());
        while self
            .cuts
            .ranges
            .pop_front_if(|cut| cut.offset + 1 < first)
            .is_some()
        {}
        match self.cuts.ranges.back_mut() {
            Some(cut) if cut.offset == offset => cut.last = number,
            Some(_) | None => self.cuts.ranges.push_back(CutRange::new(number, offset)),
        }
    }

    /// The last offset that may be sent to a streaming replica now, and the markers to send after it. A marker tells the replica that the
    /// streams of all shards are consistent at that point.
    pub(super) fn next_stretch(&self, link: &Link) -> (u64, Option<CutRange>) {
        let sendable = self.sendable_offset();
        let Some(number) = link.next_cut else {
            return (sendable, None);
        };
        let at = self
            .cuts
            .ranges
            .partition_point(|cut| cut.last < number || cut.offset + 1 < link.next);
        let cut = self
            .cuts
            .ranges
            .get(at)
            .copied()
            .filter(|cut| cut.offset <= sendable);
        (cut.map_or(0, |cut| cut.offset), cut)
    }
}
