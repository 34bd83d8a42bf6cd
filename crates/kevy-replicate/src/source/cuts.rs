//! Tracks *cuts*: markers of points that are consistent across the streams of all shards (decision 0021).

use super::link::Link;
use super::{Role, Source};
use kevy_proto::replication::CutRange;

impl Source {
    /// Enables markers (cuts) for the points at which the streams of all shards are consistent with each other. The caller must then call
    /// [`Source::cut`] whenever [`Source::needs_cut`] is true, because replicas that support them get an entry only once a marker follows
    /// it.
    pub fn offer_cuts(&mut self) {
        self.offers_cuts = true;
    }

    /// Whether this node is a primary and emits consistency markers.
    pub fn makes_cuts(&self) -> bool {
        self.offers_cuts && matches!(self.role, Role::Leads)
    }

    /// Whether entries were added since the last marker of a point that is consistent across all shards' streams.
    pub fn needs_cut(&self) -> bool {
        self.makes_cuts()
            && self
                .cuts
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
        debug_assert!(self.cuts.back().is_none_or(|cut| cut.last < number));
        let (first, offset) = (self.backlog.first_offset(), self.last_offset());
        while self
            .cuts
            .pop_front_if(|cut| cut.offset + 1 < first)
            .is_some()
        {}
        match self.cuts.back_mut() {
            Some(cut) if cut.offset == offset => cut.last = number,
            Some(_) | None => self.cuts.push_back(CutRange::new(number, offset)),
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
            .partition_point(|cut| cut.last < number || cut.offset + 1 < link.next);
        let cut = self
            .cuts
            .get(at)
            .copied()
            .filter(|cut| cut.offset <= sendable);
        (cut.map_or(0, |cut| cut.offset), cut)
    }
}
