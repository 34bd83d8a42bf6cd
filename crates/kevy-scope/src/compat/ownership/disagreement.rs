//! Members whose tables differ (decision 0024).
//!
//! A word counts only if its scope has the same keys in both tables, so each key has one majority at most. Generations and terms count
//! from every member, region by region.

use super::Ownership;
use super::copies::{Region, fold};
use super::editing::inherited;
use super::losses::raise;
use crate::compat::region::{covering, has_same_keys};
use crate::{Mutation, ScopeIndex, ScopeTable};
use alloc::vec::Vec;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{Beat, CopyState, CopyStatus, MAX_SCOPES, Prefix, RegionStatus, Term};
use kevy_proto::time::Instant;

/// What a member has last said of all keys. Empty if that is not known, and then its table counts as the same.
#[derive(Clone, Debug, Default)]
pub(super) struct Regions(Vec<Reported>);

#[derive(Clone, Debug)]
struct Reported {
    status: RegionStatus,
    /// None for a removed prefix, and while the member has lost its state.
    term: Option<Term>,
    is_serving: bool,
}

impl Regions {
    pub(super) fn new(beat: &Beat, copies: &[CopyStatus], rest: &[RegionStatus]) -> Self {
        // An earlier release says nothing of the scopes whose state it has lost.
        if beat.blank && rest.is_empty() {
            return Self::default();
        }
        let words = beat.words.iter().zip(copies).map(|(word, status)| {
            let copy = CopyState {
                newest: status.newest,
                complete: status.complete,
                is_loading: status.is_loading,
                ..CopyState::default()
            };
            Reported {
                status: RegionStatus::new(word.prefix.clone(), true, &copy),
                term: Some(word.term),
                is_serving: status.is_serving,
            }
        });
        let rest = rest.iter().map(|status| Reported {
            status: status.clone(),
            term: None,
            is_serving: false,
        });
        Self(words.chain(rest).collect())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &RegionStatus> {
        self.0.iter().map(|of| &of.status)
    }

    /// The one that has the key `prefix`.
    pub(super) fn covering(&self, prefix: &Prefix) -> Option<&RegionStatus> {
        covering(self.iter(), |of| &of.prefix, prefix)
    }

    fn scopes(&self) -> impl Iterator<Item = &Reported> {
        self.0.iter().filter(|of| of.status.is_scope)
    }

    fn prefixes(&self) -> Vec<&Prefix> {
        self.scopes().map(|of| &of.status.prefix).collect()
    }

    fn is_of(&self, table: &ScopeTable) -> bool {
        let is_listed = |of: &Reported| table.find(of.status.prefix.as_bytes()).is_some();
        self.0.is_empty() || (self.scopes().count() == table.len() && self.scopes().all(is_listed))
    }
}

impl Ownership {
    /// What goes with each heartbeat: the scopes whose state is lost, and the removed prefixes.
    pub fn regions(&self) -> Vec<RegionStatus> {
        let mut regions = Vec::new();
        for ((scope, _), state) in self.config.table.iter().zip(&self.scopes) {
            if state.blank {
                let prefix = state.record.prefix.clone();
                regions.push(RegionStatus::new(prefix, true, &state.copy.state));
            }
            for region in &state.copy.removed {
                let mut status = RegionStatus::new(region.prefix.clone(), false, &region.copy);
                status.has_all_writes = !self.may_lack_writes_of(scope);
                regions.push(status);
            }
        }
        regions
    }

    /// The members that are up and have other prefixes in their tables.
    pub fn disagreeing(&self) -> impl Iterator<Item = NodeId> {
        let differs = |at: &usize| !self.peers[*at].down && !self.has_same_table(*at);
        self.others()
            .filter(differs)
            .map(|at| self.config.members[at])
    }

    /// The checksum of a member's prefixes, which a subscription has to name.
    pub fn prefixes_checksum_of(&self, id: &NodeId) -> u32 {
        match self.member(id).filter(|at| !self.has_same_table(*at)) {
            Some(at) => {
                ScopeTable::of_prefixes(self.peers[at].regions.prefixes()).prefixes_checksum()
            }
            None => self.config.table.prefixes_checksum(),
        }
    }

    fn has_same_table(&self, member: usize) -> bool {
        self.peers[member].regions.is_of(&self.config.table)
    }

    /// Takes a member's regions, before its words. Returns for each scope whether its word counts.
    pub(super) fn hear_regions(
        &mut self,
        from: usize,
        regions: Regions,
        now: Instant,
    ) -> Vec<bool> {
        let (table, theirs) = (&self.config.table, regions.prefixes());
        let is_same = regions.is_of(table) || self.mutated(Mutation::IgnorePrefixes);
        let ours = table.prefixes();
        let counts = |prefix: &&Prefix| is_same || has_same_keys(prefix, &ours, &theirs);
        let agreed: Vec<_> = ours.iter().map(counts).collect();
        let has_only_words = is_same && regions.0.iter().all(|of| of.term.is_some());
        for (at, is_agreed) in agreed.iter().enumerate() {
            if !is_agreed {
                self.peers[from].words[at] = None;
            }
            if !has_only_words || !self.scopes[at].copy.removed.is_empty() {
                self.hear_generations(ScopeIndex(at as u16), &regions, now);
            }
        }
        self.peers[from].regions = regions;
        agreed
    }

    /// Raises the newest generation of each key of a scope. That may divide it into more regions.
    fn hear_generations(&mut self, scope: ScopeIndex, theirs: &Regions, now: Instant) {
        let (state, table) = (self.state(scope), &self.config.table);
        let newest = |prefix: &Prefix| {
            theirs
                .covering(prefix)
                .map(|of| of.newest)
                .unwrap_or_default()
        };
        let (old, own_prefix) = (&state.copy.removed, &state.record.prefix);
        let is_inner = |of: &&Prefix| *of != own_prefix && table.covering(of) == Some(scope);
        let mut prefixes: Vec<_> = theirs
            .iter()
            .map(|of| &of.prefix)
            .filter(is_inner)
            .collect();
        prefixes.extend(old.iter().map(|of| &of.prefix));
        prefixes.sort();
        prefixes.dedup();
        let mut room = MAX_SCOPES
            - self
                .scopes
                .iter()
                .map(|of| of.copy.removed.len())
                .sum::<usize>();
        let (mut rest, mut new) = (state.copy.state, Vec::<Region>::new());
        raise(&mut rest, newest(own_prefix));
        for prefix in prefixes {
            let own = covering(old, |of| &of.prefix, prefix);
            let whole = inherited(state.copy.state, state.blank || state.record.data.is_some());
            let mut region = Region::new(prefix.clone(), own.map_or(whole, |of| of.copy));
            raise(&mut region.copy, newest(prefix));
            let complete = theirs.covering(prefix).and_then(|of| of.complete);
            let is_distinct = covering(&new, |of| &of.prefix, prefix).is_some()
                || region.copy.newest != rest.newest
                || (complete >= Some(rest.newest) && rest.complete < Some(rest.newest));
            if own.is_some_and(|of| of.prefix == *prefix) {
                new.push(region);
            } else if is_distinct && room > 0 {
                room -= 1;
                new.push(region);
            } else if is_distinct {
                fold(&mut rest, &region.copy);
            }
        }
        if (rest, &new) != (state.copy.state, old) {
            let copy = &mut self.state_mut(scope).copy;
            (copy.state, copy.removed) = (rest, new);
            self.save(Mutation::None, now);
            self.say_soon();
        }
    }

    /// The newest term of the members in whose tables a scope has other keys.
    pub(super) fn term_in_other_tables(&self, scope: ScopeIndex) -> Option<Term> {
        let (table, prefix) = (&self.config.table, &self.state(scope).record.prefix);
        let peers = self.others().map(|at| &self.peers[at]);
        let silent = peers.filter(|peer| peer.words[scope.index()].is_none());
        let overlapping = silent.flat_map(|peer| {
            let scopes = || peer.regions.scopes();
            let inner = scopes().filter(|of| table.covering(&of.status.prefix) == Some(scope));
            inner.chain(covering(scopes(), |of| &of.status.prefix, prefix))
        });
        overlapping.filter_map(|of| of.term).max()
    }

    /// The member that writes the keys of a scope under another table, while nobody holds it under this one.
    pub(super) fn writer_in_other_table(&self, scope: ScopeIndex) -> Option<NodeId> {
        let record = &self.state(scope).record;
        if self.member(&record.holder).is_some() {
            return None;
        }
        let writers = self.others().filter_map(|at| {
            let peer = &self.peers[at];
            let theirs = covering(
                peer.regions.scopes(),
                |of| &of.status.prefix,
                &record.prefix,
            )?;
            let is_other = !peer.down && peer.words[scope.index()].is_none();
            (is_other && theirs.is_serving).then_some((theirs.term, self.config.members[at]))
        });
        writers.max().map(|(_, id)| id)
    }
}
