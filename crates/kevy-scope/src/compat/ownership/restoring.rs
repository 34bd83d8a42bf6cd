//! What a member's copies are worth at its start: from its own file of either format, from another member's, or from none.

use super::rules::StoredCopies;
use super::{Ownership, State};
use crate::table::nobody;
use crate::{Mutation, ScopeIndex};
use alloc::vec::Vec;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{CopyState, Generation, ScopeMemory, ScopeState, Term};
use kevy_proto::time::Instant;

impl Ownership {
    /// The file for an [`Effect::Persist`](crate::Effect::Persist) of a machine that replicates.
    pub fn stored(&self, version: u64, mut memory: ScopeMemory) -> ScopeState {
        let saving = self.saving.iter().filter(|(of, _)| *of == version);
        // It has every known record, because the next table may name other writers.
        let (mut scopes, mut copies) = (Vec::new(), Vec::new());
        for (record, copy, removed) in saving.flat_map(|(_, saved)| saved) {
            let is_known = !memory.forgotten || memory.scopes.contains(record);
            let regions = State::stored_regions(record, removed);
            for (record, copy) in [(record.clone(), *copy)].into_iter().chain(regions) {
                copies.push((record.prefix.clone(), copy));
                scopes.extend(is_known.then_some(record));
            }
        }
        memory.scopes = scopes;
        ScopeState {
            memory,
            prefixes: self.config.table.prefixes_checksum(),
            copies,
        }
    }

    /// The records are recalled from a file of `from`; `copies` is empty if it has format 1.
    pub(super) fn restore_copies(
        &mut self,
        from: NodeId,
        (is_changed, copies): StoredCopies,
        now: Instant,
    ) {
        for at in 0..self.scopes.len() {
            let scope = ScopeIndex(at as u16);
            let is_unscoped = self.is_unscoped(scope);
            let state = &mut self.scopes[at];
            match copies.iter().find(|(of, _)| *of == state.record.prefix) {
                Some((_, copy)) => state.copy.state = *copy,
                None if !state.blank => state.upgrade(is_unscoped),
                None => {}
            }
            if from != self.config.own {
                self.restore_foreign_copy(scope, from);
            }
        }
        for state in &mut self.scopes {
            state.copy.durable = state.copy.state;
            state.copy.durable_removed.clone_from(&state.copy.removed);
        }
        if is_changed {
            self.save(Mutation::None, now);
        }
    }

    /// The keys are those that `from` had when its directory was copied. Only of a scope that it held are they all that counts.
    fn restore_foreign_copy(&mut self, scope: ScopeIndex, from: NodeId) {
        let row = self.config.table.scope(scope);
        let is_writer = row.writer == self.config.own;
        let is_handed_back = is_writer && row.fallback == Some(from);
        let state = self.state_mut(scope);
        let copy = &mut state.copy.state;
        if state.blank || !is_writer {
            state.record.data = None;
            copy.complete = copy.complete.map(|_| Generation::default());
        }
        (copy.is_received, copy.is_unmerged, copy.is_copied_directory) = (true, false, true);
        copy.wants_back = is_handed_back;
    }

    /// The record of a scope was just learned from the others.
    pub(super) fn learn_copy(&mut self, scope: ScopeIndex) {
        let (own, row) = (self.config.own, self.config.table.scope(scope).clone());
        let is_unscoped = self.is_unscoped(scope);
        let state = self.state_mut(scope);
        let has_first_term = state.record.data.take().is_some();
        self.rank_elected_copies(scope);
        let state = self.state_mut(scope);
        let (record, copy) = (&mut state.record, &mut state.copy.state);
        let is_unopened = copy.newest == Generation::default() && !copy.is_copied_directory;
        copy.is_unmerged |= is_unscoped && is_unopened;
        if is_unopened && (is_unscoped || has_first_term) {
            record.data = has_first_term.then_some(Term(0));
            self.begin_empty(scope);
        } else {
            record.over = (record.holder == own).then_some(record.term);
            let is_near =
                [own, nobody()].contains(&record.holder) || Some(record.holder) == row.fallback;
            // Whoever takes it over offers it to its writer, which may learn of the scope only afterwards.
            let is_passed_on = record.holder == nobody() && !is_unscoped;
            copy.wants_back |= is_passed_on || (row.writer == own && is_near);
        }
    }
}

impl State {
    /// Derives the copy of a scope that the file says nothing about: it has format 1.
    fn upgrade(&mut self, is_unscoped: bool) {
        let record = &mut self.record;
        // Its source has kept the keys, and takes the scope back.
        record.staged = None;
        self.durable.staged = None;
        let given = record.over.filter(|_| record.leftover);
        let term = record.data.or(given).or(is_unscoped.then_some(Term(0)));
        let complete = term.map(|term| Generation { term, number: 0 });
        self.copy.state = CopyState {
            newest: complete.unwrap_or_default(),
            complete,
            is_received: given.is_some(),
            // A fallback of that format may have taken over without them.
            is_unmerged: is_unscoped || record.data.is_some(),
            ..CopyState::default()
        };
    }
}
