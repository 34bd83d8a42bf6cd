//! What a member knows when it starts, and how one that has lost its memory learns it from others.

use super::editing::translate;
use super::{Memory, Ownership, State};
use crate::table::nobody;
use crate::{Mutation, Report, ScopeIndex};
use alloc::vec::Vec;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{ScopeRecord, Standing, Term};
use kevy_proto::time::Instant;

impl Ownership {
    pub(super) fn recall(&mut self, memory: Memory, now: Instant) {
        let (memory, stored) = match memory {
            Memory::Known(memory) => (memory, (true, Vec::new())),
            Memory::Stored(file) if file.copies.is_empty() => (file.memory, (true, Vec::new())),
            Memory::Stored(file) => {
                let (translated, removed) = translate(&file, &self.config.table);
                for (state, removed) in self.scopes.iter_mut().zip(removed) {
                    state.copy.removed = removed;
                }
                let is_changed = translated != file;
                (translated.memory, (is_changed, translated.copies))
            }
            Memory::Lost => {
                self.forget();
                return self.report(Report::MemoryLost);
            }
        };
        let (from, own) = (memory.node, self.config.own);
        if memory.forgotten || from != own {
            self.forget();
        }
        for record in memory.scopes {
            match self.config.table.find(record.prefix.as_bytes()) {
                Some(scope) if from == own => {
                    let state = &mut self.scopes[scope.index()];
                    *state = State {
                        copy: core::mem::take(&mut state.copy),
                        ..State::new(record, self.peers.len(), now)
                    };
                }
                Some(scope) => self.recall_copy(scope.index(), record, from),
                None if from == own => self.unlisted.push(record),
                None => {}
            }
        }
        self.rules.restore(self, from, stored, now);
        if from != own {
            self.report(Report::MemoryCopied { from });
            self.save(Mutation::None, now);
        } else if self.is_blank() {
            self.report(Report::MemoryLost);
        }
    }

    fn forget(&mut self) {
        for state in &mut self.scopes {
            state.blank = true;
        }
    }

    /// Of a scope that the other member holds it knows everything: nobody is upheld in a newer term unless that one has given it up,
    /// or was copied before. And this member has its keys now. Of all else its own memory is lost.
    fn recall_copy(&mut self, at: usize, record: ScopeRecord, from: NodeId) {
        let holds = record.holder == from && record.given.is_none();
        if holds && record.data == Some(record.term) {
            let state = &mut self.scopes[at];
            state.blank = false;
            state.seen = (record.term, from);
            state.record = ScopeRecord {
                data: record.data,
                ..ScopeRecord::new(record.prefix, record.term, from)
            };
        }
    }

    /// A member that has lost its state adopts the newest terms that its peers report, once enough of them have.
    pub(super) fn learn(&mut self, now: Instant) {
        if !self.is_blank() {
            return;
        }
        let witnesses = self.peers.iter().enumerate();
        let have_state = witnesses.filter_map(|(index, peer)| Some((index, !peer.witness?)));
        if !self.heartbeats.can_recover(self.quorum, have_state, now) {
            return;
        }
        for at in 0..self.scopes.len() {
            if !self.scopes[at].blank {
                continue;
            }
            let record = self.learned(at);
            self.scopes[at].record = record;
            self.rules.learn(self, ScopeIndex(at as u16));
            let is_held = self.member(&self.scopes[at].record.holder).is_some();
            let state = &mut self.scopes[at];
            state.blank = false;
            state.learned_in = self.version + 1;
            state.seen = (state.record.term, state.record.holder);
            if is_held {
                state.promise = self.heartbeats.promise(now);
            }
        }
        self.save(Mutation::None, now);
        self.report(Report::MemoryLearned);
    }

    /// What the others know of a scope. What this member had of its keys does not count.
    fn learned(&self, at: usize) -> ScopeRecord {
        let old = &self.scopes[at].record;
        let prefix = old.prefix.clone();
        let heard = self
            .others()
            .filter_map(|index| self.peers[index].words[at].as_ref());
        // The table may name another writer than the one that held the first term.
        let newest = heard.max_by_key(|of| (of.word.term, of.word.standing == Standing::Won));
        let newest = newest.map(|heard| (heard.word.term, heard.word.holder));
        let (term, holder) = match self.term_in_other_tables(ScopeIndex(at as u16)) {
            Some(term) if newest.is_none_or(|(newest, _)| newest < term) => (term, nobody()),
            Some(_) | None => newest.unwrap_or((old.term, old.holder)),
        };
        let mut record = ScopeRecord::new(prefix, term, holder);
        let is_own = record.holder == self.config.own;
        if record.term == Term(0) && is_own {
            record.data = Some(Term(0));
        } else if is_own {
            // It held the scope and has lost it all: whoever has the keys may have it.
            record.over = Some(record.term);
        }
        record
    }
}
