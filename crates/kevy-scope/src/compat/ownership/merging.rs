//! A removed prefix joins the scope around it. The holder fetches its keys from a current copy, and only then announces a generation.

use super::copies::Region;
use super::{Ownership, TakeoverRefusal};
use crate::compat::region::covering;
use crate::{Mutation, ScopeIndex, ScopeTable};
use kevy_proto::election::NodeId;
use kevy_proto::scope::{CopyState, Generation, Prefix, Term};
use kevy_proto::time::Instant;

/// The keys of a removed prefix, which the holder of a scope needs from another member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetch {
    /// The prefix.
    pub prefix: Prefix,
    /// Who has them.
    pub source: NodeId,
    /// The holder's term.
    pub term: Term,
    /// The scopes, and the removed prefixes within this one. Longer ones are fetched on their own.
    pub regions: ScopeTable,
    generation: Generation,
    has_all_writes: bool,
}

impl Ownership {
    /// Whether a scope has removed prefixes, whose keys are not of one history with the rest here.
    pub fn has_removed_prefixes(&self, scope: ScopeIndex) -> bool {
        !self.state(scope).copy.removed.is_empty()
    }

    /// The removed prefixes of a scope whose newest keys are not here.
    pub fn missing_prefixes(&self, scope: ScopeIndex) -> impl Iterator<Item = &Prefix> {
        self.missing(scope).map(|region| &region.prefix)
    }

    pub(super) fn missing(&self, scope: ScopeIndex) -> impl Iterator<Item = &Region> {
        let removed = self.state(scope).copy.removed.iter();
        removed.filter(|region| !region.is_current() && !self.mutated(Mutation::SkipMerge))
    }

    /// A member that is up and has the newest keys of a region.
    pub(super) fn source_of(&self, scope: ScopeIndex, region: &Region) -> Option<NodeId> {
        let copies = self.copies_of_region(scope, &region.prefix);
        let current = copies.filter(|(complete, _)| *complete >= Some(region.copy.newest));
        current.max().map(|(_, id)| id)
    }

    fn copies_of_region(
        &self,
        scope: ScopeIndex,
        prefix: &Prefix,
    ) -> impl Iterator<Item = (Option<Generation>, NodeId)> {
        self.others().filter_map(move |at| {
            let id = self.config.members[at];
            self.copy_of(scope, &id)?;
            Some((self.peers[at].regions.covering(prefix)?.complete, id))
        })
    }

    /// What this member has to fetch next, as the holder of a scope.
    pub fn next_fetch(&self, scope: ScopeIndex, now: Instant) -> Option<Fetch> {
        let state = self.state(scope);
        let mut missing = self.missing(scope);
        let (region, source) = missing.find_map(|of| Some((of, self.source_of(scope, of)?)))?;
        let is_due = state.holds(&self.config.own) && state.lease.is_valid(now);
        let removed = state.copy.removed.iter().map(|of| &of.prefix);
        let theirs = &self.peers[self.member(&source)?].regions;
        let has_all_writes = theirs.covering(&region.prefix)?.has_all_writes;
        (is_due && self.is_eligible(scope)).then(|| Fetch {
            prefix: region.prefix.clone(),
            source,
            term: state.record.term,
            regions: ScopeTable::of_prefixes(
                self.config.table.prefixes().into_iter().chain(removed),
            ),
            generation: region.copy.newest,
            has_all_writes,
        })
    }

    /// The keys here are about to be replaced, but not before [`Ownership::is_copy_saved`]. Returns whether the source has all of
    /// their writes.
    pub fn begin_fetch(&mut self, scope: ScopeIndex, fetch: &Fetch, now: Instant) -> bool {
        let mut is_received = false;
        self.change_regions(scope, now, |prefix, copy| {
            if *prefix == fetch.prefix {
                (copy.complete, copy.is_loading, is_received) = (None, true, copy.is_received);
            }
        });
        is_received && fetch.has_all_writes
    }

    /// The fetched keys are durable.
    pub fn finish_fetch(&mut self, scope: ScopeIndex, fetch: &Fetch, now: Instant) {
        self.state_mut(scope).copy.has_all_removed &= fetch.has_all_writes;
        self.change_regions(scope, now, |prefix, copy| {
            if *prefix == fetch.prefix {
                *copy = CopyState {
                    newest: copy.newest,
                    complete: Some(fetch.generation),
                    is_received: true,
                    ..CopyState::default()
                };
            }
        });
    }

    /// How `holder` divides the keys, if it holds a scope in `term` and this member has the newest keys of its removed `prefix`.
    pub fn regions_to_supply(
        &self,
        scope: ScopeIndex,
        (holder, term): (NodeId, Term),
        prefix: &Prefix,
    ) -> Option<ScopeTable> {
        let state = self.state(scope);
        self.heard(scope, &holder)?;
        let theirs = self.peers[self.member(&holder)?].regions.iter();
        let theirs = theirs
            .filter(|of| of.is_scope || self.config.table.covering(&of.prefix) == Some(scope));
        let regions = ScopeTable::of_prefixes(theirs.map(|of| &of.prefix));
        let wanted = regions.find(prefix.as_bytes())?;
        let outer = covering(&state.copy.removed, |of| &of.prefix, prefix);
        let mut inner = state
            .copy
            .removed
            .iter()
            .filter(|of| regions.covering(&of.prefix) == Some(wanted));
        let is_current = outer.map_or(self.is_eligible(scope), Region::is_current)
            && inner.all(Region::is_current);
        (is_current && (state.record.holder, state.record.term) == (holder, term))
            .then_some(regions)
    }

    /// The holder has the keys of one of its `regions` on disk, so a resync need not save them here.
    pub fn note_supplied(
        &mut self,
        scope: ScopeIndex,
        regions: &ScopeTable,
        region: ScopeIndex,
        now: Instant,
    ) {
        self.change_regions(scope, now, |prefix, copy| {
            copy.is_received |= regions.covering(prefix) == Some(region);
        });
    }

    /// `SCOPE TAKEOVER` of a removed prefix: the keys that are here become part of the scope around it. None if there is no such prefix.
    pub fn force_merge(
        &mut self,
        prefix: &[u8],
        now: Instant,
    ) -> Option<Result<(), TakeoverRefusal>> {
        let scope = self.config.table.lookup(prefix)?;
        let removed = &self.state(scope).copy.removed;
        let region = removed.iter().find(|of| of.prefix.as_bytes() == prefix)?;
        let best = self.copies_of_region(scope, &region.prefix).max();
        Some(match best {
            _ if self.state(scope).blank => Err(TakeoverRefusal::Blank),
            Some((complete, id)) if complete >= Some(region.copy.newest) => {
                Err(TakeoverRefusal::NotNeeded(id))
            }
            Some((complete, id)) if complete > region.copy.complete => {
                Err(TakeoverRefusal::BetterCopy(id))
            }
            Some(_) | None => {
                self.state_mut(scope).copy.has_all_removed = false;
                self.change_regions(scope, now, |of, copy| {
                    if of.as_bytes() == prefix {
                        (copy.complete, copy.is_loading) = (Some(copy.newest), false);
                    }
                });
                Ok(())
            }
        })
    }

    fn change_regions(
        &mut self,
        scope: ScopeIndex,
        now: Instant,
        mut change: impl FnMut(&Prefix, &mut CopyState),
    ) {
        for region in &mut self.state_mut(scope).copy.removed {
            change(&region.prefix, &mut region.copy);
        }
        self.save(Mutation::None, now);
        self.say_soon();
        self.finish(now);
    }
}
