//! What a member's copies are worth at its start: from its own file of either format, from another member's, or from none.

use super::rules::StoredCopies;
use super::{Ownership, State};
use crate::{Mutation, ScopeIndex};
use kevy_proto::election::NodeId;
use kevy_proto::scope::{CopyState, Generation, ScopeMemory, ScopeState, Term};
use kevy_proto::time::Instant;

impl Ownership {
    /// The file for an [`Effect::Persist`](crate::Effect::Persist) of a machine that replicates.
    pub fn stored(&self, version: u64, memory: ScopeMemory) -> ScopeState {
        let saving = self.saving.iter().filter(|(of, _)| *of == version);
        let copies = saving.flat_map(|(_, records)| records);
        let copies = copies.map(|(record, copy)| (record.prefix.clone(), *copy));
        ScopeState {
            memory,
            prefixes: self.config.table.prefixes_checksum(),
            copies: copies.collect(),
        }
    }

    /// The records are recalled from a file of `from`; `copies` is empty if it has format 1.
    pub(super) fn restore_copies(
        &mut self,
        from: NodeId,
        (prefixes, copies): StoredCopies,
        now: Instant,
    ) {
        let is_same_table = prefixes == self.config.table.prefixes_checksum();
        for at in 0..self.scopes.len() {
            let scope = ScopeIndex(at as u16);
            let is_unscoped = self.is_unscoped(scope);
            let state = &mut self.scopes[at];
            match copies.iter().find(|(of, _)| *of == state.record.prefix) {
                Some((_, copy)) => state.copy.state = *copy,
                None if !state.blank => state.upgrade(is_unscoped, copies.is_empty()),
                None => {}
            }
            // The scope may have gained keys that this member wrote under another prefix.
            state.copy.state.is_received &= is_same_table;
            if from != self.config.own {
                self.restore_foreign_copy(scope, from);
            }
        }
        for (prefix, copy) in &copies {
            let was_written = copy.complete.is_some() && !copy.is_received;
            if let (None, Some(outer)) = (
                self.config.table.find(prefix.as_bytes()),
                self.config.table.lookup(prefix.as_bytes()),
            ) {
                self.state_mut(outer).copy.state.is_unmerged |=
                    was_written && from == self.config.own;
            }
        }
        for state in &mut self.scopes {
            state.copy.durable = state.copy.state;
        }
        if !is_same_table {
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
        let is_new_cluster = self.others().all(|index| self.peers[index].was_blank);
        let state = self.state_mut(scope);
        let (record, copy) = (&mut state.record, &mut state.copy.state);
        let is_unopened = copy.newest == Generation::default() && !copy.is_copied_directory;
        if is_unopened && (is_unscoped || record.data.is_some()) {
            copy.complete = Some(Generation::default());
        } else {
            record.data = None;
            record.over = (record.holder == own).then_some(record.term);
            let is_near = record.holder == own || Some(record.holder) == row.fallback;
            copy.wants_back |= row.writer == own && is_near;
        }
        copy.is_unmerged |= is_unscoped && (is_unopened || is_new_cluster);
    }
}

impl State {
    /// Derives the copy of a scope that the file says nothing about: it has format 1, or the scope is new.
    fn upgrade(&mut self, is_unscoped: bool, is_format_1: bool) {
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
            is_unmerged: is_format_1 && (is_unscoped || record.data.is_some()),
            ..CopyState::default()
        };
    }
}
