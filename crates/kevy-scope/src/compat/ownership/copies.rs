//! This member's copy of each scope, and the generations that say whose copy is good enough to take over.
//!
//! A holder announces a generation before it accepts writes, and a new one before it stops waiting for a standby. The generation
//! counts once a majority that upholds the holder remembers it. That majority meets the one of any later claim, and a member
//! upholds no claim whose copy is of an older generation than the newest that it knows.
//!
//! Its number also counts [losses](super::losses).

use super::losses::raise;
use super::{Heard, Ownership};
use crate::{Mutation, ScopeIndex};
use alloc::vec::Vec;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{CopyState, CopyStatus, Generation, Prefix, Term};
use kevy_proto::time::Instant;

/// What is known of this member's keys of one scope.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Copy {
    pub(super) state: CopyState,
    pub(super) durable: CopyState,
    /// The keys under removed prefixes, in their order. `state` is of the other keys.
    pub(super) removed: Vec<Region>,
    pub(super) durable_removed: Vec<Region>,
    /// No key was found here at the start.
    pub(super) is_empty: bool,
    /// The last generation that this run has announced as the holder.
    announced: Option<Generation>,
    /// The last of them that a majority remembers.
    established: Option<Generation>,
    /// A generation of which this member has every write, replicated or not.
    pub(super) has_all_of: Option<Generation>,
    /// The same holds for each current copy in `removed`.
    pub(super) has_all_removed: bool,
    /// The term for which the owner records writes.
    serves_in: Option<Term>,
    /// After an edit of the table: to whom the scope goes next, and until when clients wait for that.
    pub(super) in_transit: Option<(NodeId, Instant)>,
    invited: Option<NodeId>,
    pub(super) offset: u64,
    /// It lags too far behind to be read.
    pub(super) is_stale: bool,
    /// No restart and no asynchronous replication can have cost it an acknowledged write.
    pub(super) is_lossless: bool,
    /// The term that goes back to the writer, whatever the setting says.
    pub(super) returns_in: Option<Term>,
    /// An operator has made this member a candidate while this was the newest generation.
    pub(super) forced_in: Option<Generation>,
    /// The term that this member has resigned from. It is no candidate until it restarts.
    pub(super) resigned_in: Option<Term>,
    /// Since when the holder, or its successor, is up without the keys.
    pub(super) unfit_since: Option<Instant>,
}

/// The keys under a prefix that is not in the table, and has a history of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Region {
    pub(super) prefix: Prefix,
    pub(super) copy: CopyState,
}

impl Region {
    pub(super) fn new(prefix: Prefix, copy: CopyState) -> Self {
        Self { prefix, copy }
    }

    /// Whether these are its newest keys, or it has never opened.
    pub(super) fn is_current(&self) -> bool {
        self.copy.complete.unwrap_or_default() >= self.copy.newest
    }
}

fn has_keys(copy: &CopyState) -> bool {
    copy.complete.is_some() || copy.is_loading
}

/// Whether a resync has to save the keys that it replaces.
fn has_own_keys(copy: &CopyState) -> bool {
    has_keys(copy) && !copy.is_received
}

/// Makes one incomplete copy of two.
pub(super) fn fold(copy: &mut CopyState, other: &CopyState) {
    copy.newest = copy.newest.max(other.newest);
    copy.is_received &= !has_own_keys(other);
    (copy.is_loading, copy.complete) = (has_keys(copy) || has_keys(other), None);
}

impl Ownership {
    /// What this member remembers of its keys of a scope.
    pub fn copy(&self, scope: ScopeIndex) -> CopyState {
        self.state(scope).copy.state
    }

    /// Whether that is durable.
    pub fn is_copy_saved(&self, scope: ScopeIndex) -> bool {
        let state = self.state(scope);
        let copy = &state.copy;
        (copy.state, &copy.removed) == (copy.durable, &copy.durable_removed)
            && state.record.data == state.durable.data
    }

    /// What another member has last said of its keys of a scope, unless it is down.
    pub fn copy_of(&self, scope: ScopeIndex, id: &NodeId) -> Option<CopyStatus> {
        let heard = self.heard(scope, id).filter(|_| !self.is_down(id));
        heard.map(|heard| heard.copy)
    }

    pub(super) fn status(&self, scope: ScopeIndex, now: Instant) -> CopyStatus {
        let copy = &self.state(scope).copy;
        CopyStatus {
            newest: copy.state.newest,
            complete: copy.state.complete,
            offset: copy.offset,
            invited: copy.invited,
            is_serving: self.is_serving(scope),
            is_follower: self.wants_copy(scope),
            is_candidate: self.is_entitled(scope),
            is_free: self.is_unbound(scope, now),
            is_loading: copy.state.is_loading,
            wants_back: copy.state.wants_back,
        }
    }

    /// What a member that is up has said since this one last claimed the scope or gave it away.
    pub(super) fn fresh(&self, scope: ScopeIndex, id: &NodeId) -> Option<&Heard> {
        let held_from = self.state(scope).held_from;
        let heard = self.heard(scope, id).filter(|_| !self.is_down(id));
        heard.filter(|heard| heard.after.is_some_and(|after| after >= held_from))
    }

    pub(super) fn is_unscoped(&self, scope: ScopeIndex) -> bool {
        self.config.table.unscoped() == Some(scope)
    }

    // ---- as the holder -------------------------------------------------------------------------------------------------

    /// The generation under which this member may write a scope, once a majority remembers it.
    pub fn generation(&self, scope: ScopeIndex) -> Option<Generation> {
        let state = self.state(scope);
        let is_held =
            |of: &Generation| of.term == state.record.term && state.holds(&self.config.own);
        state.copy.established.filter(is_held)
    }

    /// Whether a newer generation than that waits for its majority.
    pub fn is_changing_generation(&self, scope: ScopeIndex) -> bool {
        let copy = &self.state(scope).copy;
        copy.announced != copy.established
    }

    /// Announces a generation of which no follower has a copy yet. Without a lease it does nothing.
    pub fn next_generation(&mut self, scope: ScopeIndex, now: Instant) {
        if self.generation(scope).is_some() && self.announce(scope, now) {
            self.save(Mutation::None, now);
        }
    }

    /// The owner records the writes of this term for followers, or of none. Until then the scope does not open.
    pub fn set_serving(&mut self, scope: ScopeIndex, term: Option<Term>, now: Instant) {
        let next = term.and_then(|_| self.next_writer(scope));
        let until = now + self.config.timing.down_after;
        let copy = &mut self.state_mut(scope).copy;
        (copy.serves_in, copy.in_transit) = (term, next.map(|id| (id, until)));
        self.say_soon();
        self.finish(now);
    }

    /// Whether this member holds a scope and records its writes.
    pub fn is_serving(&self, scope: ScopeIndex) -> bool {
        let term = self.generation(scope).map(|generation| generation.term);
        term.is_some() && term == self.state(scope).copy.serves_in
    }

    /// Asks a member to follow a scope that is to move there; none when the move is over.
    pub fn invite(&mut self, scope: ScopeIndex, target: Option<NodeId>) {
        self.state_mut(scope).copy.invited = target;
        self.say_soon();
    }

    /// Announces this run's first generation of the term, if that is due. The caller saves.
    pub(super) fn open_generation(&mut self, scope: ScopeIndex, now: Instant) -> bool {
        let state = self.state(scope);
        let announced_in = state.copy.announced.map(|generation| generation.term);
        let is_due = announced_in != Some(state.record.term) && state.record.data.is_some();
        is_due && self.has_all_keys(scope) && self.announce(scope, now)
    }

    /// Whether this member has the newest keys of a scope, those of removed prefixes included.
    pub(super) fn has_all_keys(&self, scope: ScopeIndex) -> bool {
        self.is_eligible(scope) && self.missing(scope).next().is_none()
    }

    fn announce(&mut self, scope: ScopeIndex, now: Instant) -> bool {
        let (own, writer) = (self.config.own, self.config.table.scope(scope).writer);
        let state = self.state_mut(scope);
        let (term, old) = (state.record.term, state.copy.state);
        let removed = state.copy.removed.iter().map(|region| region.copy.newest);
        let newest = removed.fold(old.newest, Generation::max);
        let is_leased = state.holds(&own) && state.lease.is_valid(now);
        if !is_leased || newest.term > term {
            return false;
        }
        let last = if newest.term == term {
            newest.number
        } else {
            0
        };
        let number = state.copy.number_after(last);
        let newest = Generation { term, number };
        (state.copy.announced, state.copy.has_all_of) = (Some(newest), Some(newest));
        state.copy.has_all_removed = true;
        state.copy.state = CopyState {
            newest,
            complete: Some(newest),
            is_loading: old.is_loading && old.complete.is_some(),
            wants_back: old.wants_back && writer != own,
            ..CopyState::default()
        };
        state.copy.removed.clear();
        self.say_soon();
        true
    }

    pub(super) fn tend_generation(&mut self, scope: ScopeIndex, now: Instant) {
        if self.open_generation(scope, now) {
            self.save(Mutation::None, now);
        }
        let (own, copy) = (self.config.own, &self.state(scope).copy);
        let Some(announced) = copy.announced.filter(|of| copy.durable.newest >= *of) else {
            return;
        };
        let remembers = |index: &usize| {
            let heard = self.peers[*index].words[scope.index()].as_ref();
            heard.is_some_and(|Heard { word, copy, .. }| {
                (word.term, word.holder) == (announced.term, own) && copy.newest >= announced
            })
        };
        if self.quorum.is_met(self.others().filter(remembers)) {
            self.state_mut(scope).copy.established = Some(announced);
        }
    }

    pub(super) fn hear_generation(&mut self, scope: ScopeIndex, newest: Generation, now: Instant) {
        let copy = &mut self.state_mut(scope).copy.state;
        if newest > copy.newest {
            raise(copy, newest);
            self.save(Mutation::ForgetGrant, now);
            // The holder waits for it.
            self.say_soon();
        }
    }

    // ---- as a follower -------------------------------------------------------------------------------------------------

    /// Whether this member should have a copy of a scope that another one holds.
    pub fn wants_copy(&self, scope: ScopeIndex) -> bool {
        let state = self.state(scope);
        let record = &state.record;
        if self.mutated(Mutation::TakeOverEmpty) && self.is_fallback(scope) {
            return false;
        }
        let reads = self.duties.reads.contains(&scope);
        // A former writer syncs once, to save what the scope has lost of its writes.
        let was_writer = record.data.is_some()
            || self.must_offer(scope)
            || state.copy.removed.iter().any(|of| has_own_keys(&of.copy));
        reads || self.is_candidate(scope) || self.is_move_target(scope) || was_writer
    }

    /// Whether the scope is on its way to this member.
    pub fn is_move_target(&self, scope: ScopeIndex) -> bool {
        let record = &self.state(scope).record;
        let heard = self.heard(scope, &record.holder);
        let is_invited = heard.is_some_and(|heard| heard.copy.invited == Some(self.config.own));
        is_invited || record.staged.is_some()
    }

    /// The holder that this member should follow, and its term.
    pub fn upstream(&self, scope: ScopeIndex) -> Option<(NodeId, Term)> {
        let state = self.state(scope);
        let record = &state.record;
        let follows = !state.blank && record.holder != self.config.own && self.wants_copy(scope);
        follows.then_some((record.holder, record.term))
    }

    /// An offset that the holder's stream has not passed before the given time.
    pub fn writer_offset(&self, scope: ScopeIndex) -> Option<(u64, Instant)> {
        let heard = self.heard(scope, &self.state(scope).record.holder)?;
        heard
            .after
            .filter(|_| heard.copy.is_serving)
            .map(|after| (heard.copy.offset, after))
    }

    /// Whether that holder accepts followers. A copy that a move has sealed must not be replaced.
    pub fn may_subscribe(&self, scope: ScopeIndex) -> bool {
        self.is_served_elsewhere(scope) && self.state(scope).record.staged.is_none()
    }

    /// Whether the member that this one upholds is up and records the writes of its term.
    pub(super) fn is_served_elsewhere(&self, scope: ScopeIndex) -> bool {
        let record = &self.state(scope).record;
        let heard = self.heard(scope, &record.holder);
        let serves =
            heard.is_some_and(|heard| heard.copy.is_serving && heard.word.term == record.term);
        serves && !self.is_down(&record.holder)
    }

    /// Whether this member has a copy that it does not need, and a writer has opened the scope since it got it.
    pub fn has_unwanted_copy(&self, scope: ScopeIndex) -> bool {
        let state = self.state(scope);
        let (record, copy) = (&state.record, &state.copy.state);
        let is_elsewhere = !state.blank && record.holder != self.config.own && !record.leftover;
        // Deleting nothing is how it forgets the removed prefixes.
        let has_keys = has_keys(copy) || self.has_removed_prefixes(scope);
        has_keys && is_elsewhere && !self.wants_copy(scope) && self.may_subscribe(scope)
    }

    /// The holder's stream continues this member's keys; or with `is_full` they are about to be replaced or deleted. They must
    /// not change before [`Ownership::is_copy_saved`].
    pub fn begin_following(&mut self, scope: ScopeIndex, is_full: bool, now: Instant) {
        let copy = &mut self.state_mut(scope).copy;
        copy.is_empty = true;
        if is_full && !copy.removed.is_empty() {
            for region in copy.removed.drain(..) {
                fold(&mut copy.state, &region.copy);
            }
            self.save(Mutation::None, now);
        }
        self.change_copy(scope, now, |copy, data| {
            (*data, copy.is_unmerged) = (None, false);
            if is_full {
                (copy.complete, copy.is_loading) = (None, true);
            } else {
                copy.is_received = true;
            }
        });
    }

    /// Nothing is here that would have to be saved before it is replaced.
    pub fn note_received(&mut self, scope: ScopeIndex, now: Instant) {
        self.change_copy(scope, now, |copy, _| copy.is_received = true);
    }

    /// The copy is complete and durable, as of a generation: the default one unless the writer waits for this member.
    pub fn note_complete(&mut self, scope: ScopeIndex, generation: Generation, now: Instant) {
        self.change_copy(scope, now, |copy, _| {
            copy.complete = copy.complete.max(Some(generation));
            copy.newest = copy.newest.max(generation);
            (copy.is_loading, copy.is_received, copy.is_copied_directory) = (false, true, false);
        });
    }

    /// The deletion of the copy is durable.
    pub fn note_deleted(&mut self, scope: ScopeIndex, now: Instant) {
        self.change_copy(scope, now, |copy, _| {
            (copy.is_loading, copy.is_received) = (false, false);
        });
    }

    /// The writer of `generation` has accepted this member as its follower. False if a newer one is known.
    pub fn accept_generation(&mut self, scope: ScopeIndex, of: Generation, now: Instant) -> bool {
        self.hear_generation(scope, of, now);
        self.copy(scope).newest.term == of.term
    }

    /// Tells how far the copy is: its offset in the writer's stream, whether it `is_lossless` (has every acknowledged write, if it is of
    /// the newest generation), and whether it `is_stale` (must not be read).
    pub fn note_progress(
        &mut self,
        scope: ScopeIndex,
        offset: u64,
        (is_lossless, is_stale): (bool, bool),
        now: Instant,
    ) {
        let copy = &mut self.state_mut(scope).copy;
        (copy.offset, copy.is_lossless) = (offset, is_lossless);
        if core::mem::replace(&mut copy.is_stale, is_stale) != is_stale {
            self.publish(now);
        }
    }

    pub(super) fn change_copy(
        &mut self,
        scope: ScopeIndex,
        now: Instant,
        change: impl FnOnce(&mut CopyState, &mut Option<Term>),
    ) {
        let state = self.state_mut(scope);
        let before = (state.copy.state, state.record.data);
        change(&mut state.copy.state, &mut state.record.data);
        if before != (state.copy.state, state.record.data) {
            self.save(Mutation::None, now);
            self.say_soon();
            self.finish(now);
        }
    }
}
