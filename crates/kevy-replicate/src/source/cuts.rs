//! Where the primary's cuts lie in this stream (decision 0021).

use super::link::Link;
use super::{Role, Source};
use kevy_proto::replication::CutRange;

impl Source {
    /// The owner promises to answer [`Source::needs_cut`] with [`Source::cut`]. Replicas that understand cuts get no entry before a cut follows it.
    pub fn offer_cuts(&mut self) {
        self.offers_cuts = true;
    }

    /// Whether the source leads, and has cuts.
    pub fn makes_cuts(&self) -> bool {
        self.offers_cuts && matches!(self.role, Role::Leads)
    }

    /// Whether the last entry is not followed by a cut yet.
    pub fn needs_cut(&self) -> bool {
        self.makes_cuts()
            && self
                .cuts
                .back()
                .is_none_or(|cut| cut.offset < self.last_offset())
    }

    /// Whether some replica is sent cuts.
    pub fn has_ordered_replicas(&self) -> bool {
        self.links.values().any(|link| link.next_cut.is_some())
    }

    /// The cut with this number lies behind the last entry. All shards are told the same numbers, in ascending order.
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

    /// The last entry that a live connection may get now, and the cuts to send behind it.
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
