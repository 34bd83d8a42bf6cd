//! A member starts with another table than it stopped with (decision 0024).
//!
//! A scope whose keys have changed inherits the terms and generations of all regions that it overlaps, and has no holder. Its followers
//! may lack writes that were accepted while the members disagreed, so only the last writer's copy stays current.

use super::copies::{Region, fold};
use super::{Ownership, State};
use crate::compat::region::{covering, has_same_keys};
use crate::table::nobody;
use crate::{Mutation, ScopeIndex, ScopeTable};
use alloc::vec::Vec;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{
    CopyState, Generation, MAX_SCOPES, Prefix, ScopeMemory, ScopeRecord, ScopeState, Term,
};
use kevy_proto::time::Instant;

/// What the file says of one region. It has no record if the member has lost that.
struct Stored {
    prefix: Prefix,
    record: Option<ScopeRecord>,
    copy: CopyState,
    /// This member was its writer, or was chosen to be.
    is_written: bool,
}

/// Translates a file to `table`. Also returns the regions of removed prefixes, by scope.
pub(super) fn translate(file: &ScopeState, table: &ScopeTable) -> (ScopeState, Vec<Vec<Region>>) {
    let old: Vec<_> = (file.copies.iter())
        .map(|(prefix, copy)| Stored::new(&file.memory, table, prefix, *copy))
        .collect();
    let old_prefixes: Vec<_> = old.iter().map(|of| &of.prefix).collect();
    let (mut new, mut removed) = (file.clone(), Vec::new());
    (new.memory.scopes, new.copies) = (Vec::new(), Vec::new());
    let mut room = MAX_SCOPES;
    for (scope, row) in table.iter() {
        let regions = removed.push_mut(Vec::new());
        let Some(outer) = covering(&old, |of| &of.prefix, &row.prefix) else {
            continue;
        };
        if has_same_keys(&row.prefix, &old_prefixes, &table.prefixes()) {
            new.memory.scopes.extend(outer.record.clone());
            new.copies.push((row.prefix.clone(), outer.copy));
            continue;
        }
        let is_inner =
            |of: &&Stored| of.prefix != row.prefix && table.covering(&of.prefix) == Some(scope);
        let inner: Vec<_> = old.iter().filter(is_inner).collect();
        let terms = inner.iter().chain([&outer]);
        let terms: Option<Vec<_>> = terms.map(|of| Some(of.record.as_ref()?.term)).collect();
        let term = terms.and_then(|terms| terms.into_iter().max());
        let is_known = term.is_some();
        let mut copy = outer.inherited(is_known);
        let is_distinct = is_known || inner.iter().any(|of| of.copy != outer.copy);
        for of in inner.into_iter().filter(|_| is_distinct) {
            if room > 0 {
                room -= 1;
                regions.push(Region::new(of.prefix.clone(), of.inherited(is_known)));
            } else {
                fold(&mut copy, &of.copy);
            }
        }
        regions.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        copy.wants_back = table.unscoped() != Some(scope);
        new.copies.push((row.prefix.clone(), copy));
        new.memory.scopes.extend(term.map(|term| ScopeRecord {
            data: outer.has_data().then_some(term),
            ..ScopeRecord::new(row.prefix.clone(), term, nobody())
        }));
    }
    (new, removed)
}

impl Stored {
    fn new(memory: &ScopeMemory, table: &ScopeTable, prefix: &Prefix, copy: CopyState) -> Self {
        let record = memory.scopes.iter().find(|record| record.prefix == *prefix);
        let record = record.cloned().or_else(|| {
            (!memory.forgotten).then(|| first_record(memory.node, table, prefix, &copy))
        });
        let is_written = record.as_ref().is_some_and(|of| {
            of.data.is_some() || of.leftover || (of.holder == memory.node && of.given.is_none())
        });
        Self {
            prefix: prefix.clone(),
            record,
            copy,
            is_written,
        }
    }

    /// The source of a move keeps all keys until the target has them.
    fn has_data(&self) -> bool {
        (self.record.as_ref()).is_some_and(|of| of.data.is_some() || of.leftover)
    }

    /// `is_known`: the member has records of all regions of the new scope.
    fn inherited(&self, is_known: bool) -> CopyState {
        inherited(
            self.copy,
            self.record.is_none() || (self.is_written && is_known),
        )
    }
}

/// Release 0.1.0-2 stores no record of a scope that is in its first term.
fn first_record(own: NodeId, table: &ScopeTable, prefix: &Prefix, copy: &CopyState) -> ScopeRecord {
    let has_written = copy.complete > Some(Generation::default()) && !copy.is_received;
    let configured = table.find(prefix.as_bytes());
    let holder = match configured.map(|scope| table.scope(scope).writer) {
        Some(writer) => writer,
        None if has_written => own,
        None => nobody(),
    };
    ScopeRecord {
        data: (holder == own || has_written).then_some(Term(0)),
        ..ScopeRecord::new(prefix.clone(), Term(0), holder)
    }
}

/// What a copy is worth once its keys are divided anew.
pub(super) fn inherited(copy: CopyState, is_written: bool) -> CopyState {
    let outdated = copy.complete.map(|_| Generation::default());
    CopyState {
        complete: if is_written { copy.complete } else { outdated },
        wants_back: false,
        ..copy
    }
}

impl Ownership {
    /// The table names another writer for a scope than it did at the last start. The scope moves there.
    pub fn note_writer_changed(&mut self, scope: ScopeIndex, now: Instant) {
        self.change_copy(scope, now, |copy, _| copy.wants_back = true);
    }

    /// Who is about to write a scope that this member only passes on after an edit. A small scope then has no writer in between.
    pub(super) fn next_writer(&self, scope: ScopeIndex) -> Option<NodeId> {
        let (table, own) = (&self.config.table, self.config.own);
        let is_heard = |id: &NodeId| *id == own || self.copy_of(scope, id).is_some();
        if table.len() == 1 && self.is_unscoped(scope) {
            // It restarts as the primary of a group without scopes.
            return self.config.members.iter().all(is_heard).then_some(own);
        }
        let writer = table.scope(scope).writer;
        (self.copy(scope).wants_back && writer != own && is_heard(&writer)).then_some(writer)
    }

    /// The configured writer asks for a scope as soon as its holder has the same table, and until it writes it.
    pub(super) fn tend_configured_writer(&mut self, scope: ScopeIndex, now: Instant) {
        let (state, writer) = (self.state(scope), self.config.table.scope(scope).writer);
        let (holder, before) = (state.record.holder, state.copy.state);
        if state.blank {
            return;
        }
        let is_own = writer == self.config.own;
        let wants_back = if holder == writer {
            before.wants_back && !self.is_serving(scope) && !self.is_served_elsewhere(scope)
        } else {
            let is_offered = self.copy_of(scope, &holder).is_some_and(|of| of.wants_back);
            before.wants_back || (is_own && is_offered)
        };
        self.state_mut(scope).copy.state.wants_back = wants_back;
        // Its first writer was no member, so it never opened.
        let is_unopened = before.newest == Generation::default() && before.complete.is_none();
        if is_own && is_unopened && self.member(&holder).is_none() {
            self.begin_empty(scope);
        }
        if self.copy(scope) != before {
            self.save(Mutation::None, now);
            self.say_soon();
        }
    }
}

impl State {
    /// The records and copies of its removed prefixes, for the file.
    pub(super) fn stored_regions(
        record: &ScopeRecord,
        regions: &[Region],
    ) -> impl Iterator<Item = (ScopeRecord, CopyState)> {
        regions.iter().map(|Region { prefix, copy }| {
            let is_written = copy.complete > Some(Generation::default());
            let record = ScopeRecord {
                data: is_written.then_some(record.term),
                ..ScopeRecord::new(prefix.clone(), record.term, nobody())
            };
            (record, *copy)
        })
    }
}
