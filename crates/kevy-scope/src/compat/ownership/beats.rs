//! Beats: what members say to each other, and what follows from what is heard.

use super::disagreement::Regions;
use super::{Heard, MAX_QUEUED_EFFECTS, Ownership};
use crate::moving::MoveSource;
use crate::{Mutation, Report, ScopeIndex};
use kevy_proto::election::NodeId;
use kevy_proto::lease::{Contact, Lease, Quorum};
use kevy_proto::scope::{
    Beat, BeatEnvelope, CopyStatus, Heartbeat, RegionStatus, Standing, Term, Word,
};
use kevy_proto::time::Instant;

impl Ownership {
    /// The next heartbeat, without the copies. Only durable state is announced, so there is none during a save.
    pub(super) fn next_beat(&mut self) -> Option<BeatEnvelope> {
        if !self.saving.is_empty() {
            return None;
        }
        let to = self.others().find(|index| self.peers[*index].due)?;
        self.peers[to].due = false;
        let scopes = (0..self.scopes.len()).map(|at| ScopeIndex(at as u16));
        let known = scopes.filter(|scope| !self.state(*scope).blank);
        let words = known.map(|scope| self.word(scope)).collect();
        Some(BeatEnvelope {
            from: self.config.own,
            to: self.config.members[to],
            table: self.config.members_checksum,
            beat: Beat {
                round: self.heartbeats.rounds().last(),
                echo: self.peers[to].heard,
                blank: self.is_blank(),
                words,
            },
        })
    }

    fn word(&self, scope: ScopeIndex) -> Word {
        let state = self.state(scope);
        let source = self.source.as_ref();
        let source = source.filter(|source| source.scope() == scope);
        let target = self.target.as_ref();
        let target = target.filter(|target| target.scope() == scope);
        let moving = source
            .map(MoveSource::id)
            .or(state.record.staged.map(|staged| staged.id))
            .or(target.map(|target| target.staged().id));
        Word {
            prefix: state.record.prefix.clone(),
            term: state.record.term,
            holder: state.record.holder,
            given: state.record.given,
            data: state.record.data,
            standing: state.standing(&self.config.own),
            moving,
        }
    }

    /// The next heartbeat to send. There is none while state is being made durable.
    pub fn poll_heartbeat(&mut self, now: Instant) -> Option<Heartbeat> {
        let envelope = self.next_beat()?;
        let known = self.config.table.iter().map(|(scope, _)| scope);
        let known = known.filter(|scope| !self.state(*scope).blank);
        let copies = known.map(|scope| self.status(scope, now)).collect();
        Some(Heartbeat { envelope, copies })
    }

    /// A heartbeat has come.
    pub fn handle_heartbeat(&mut self, heartbeat: &Heartbeat, now: Instant) {
        self.handle_heartbeat_with(heartbeat, &[], now);
    }

    /// A heartbeat has come, with its sender's [regions](Ownership::regions).
    pub fn handle_heartbeat_with(
        &mut self,
        heartbeat: &Heartbeat,
        regions: &[RegionStatus],
        now: Instant,
    ) {
        self.take_beat(&heartbeat.envelope, (&heartbeat.copies, regions), now);
    }

    /// Takes what keep-alives have shown of the member at this place. A host that echoes them must hand in all from before
    /// `now` ahead of any call with that time.
    pub fn handle_contact(&mut self, from: usize, contact: &Contact) {
        let (id, timing) = (self.config.members[from], self.config.timing);
        let renews = !self.mutated(Mutation::SkipLease);
        for state in &mut self.scopes {
            if state.record.holder == id {
                state.promise.extend(contact, timing.down_after);
            }
            state.lease.extend(from, contact, timing.lease);
            if state.lease.end().is_some() && renews {
                state.lease.renew(self.quorum, timing.lease);
            }
        }
    }

    /// The leases that this member has not given up, each with its scope's index and term, and who renews them.
    pub fn leases(&self) -> (impl Iterator<Item = ((usize, u64), &Lease)>, Quorum) {
        let all = self.scopes.iter().enumerate();
        let all = all.map(|(at, state)| ((at, state.record.term.0), &state.lease));
        (all.filter(|(_, lease)| lease.end().is_some()), self.quorum)
    }

    pub(super) fn take_beat(
        &mut self,
        envelope: &BeatEnvelope,
        (copies, regions): (&[CopyStatus], &[RegionStatus]),
        now: Instant,
    ) {
        if self.effects.len() >= MAX_QUEUED_EFFECTS {
            return;
        }
        let Some(from) = self.admit(envelope) else {
            return self.report(Report::Ignored {
                from: envelope.from,
            });
        };
        let beat = &envelope.beat;
        self.peers[from].heard = Some(beat.round);
        let after = beat
            .echo
            .and_then(|echo| self.heartbeats.acknowledge(from, echo));
        if after.is_some_and(|after| !self.heartbeats.is_starting(after)) {
            self.peers[from].witness = Some(beat.blank);
        }
        if beat.blank {
            // What it said before it lost its memory does not hold any more.
            self.peers[from].words.fill(None);
        }
        let agreed = self.hear_regions(from, Regions::new(beat, copies, regions), now);
        for (at, word) in beat.words.iter().enumerate() {
            let scope = self.config.table.find(word.prefix.as_bytes());
            if let Some(scope) = scope.filter(|scope| agreed[scope.index()]) {
                let heard = Heard {
                    word: word.clone(),
                    copy: copies.get(at).copied().unwrap_or_default(),
                    after,
                };
                self.hear(scope, from, &heard, now);
            }
        }
        self.finish(now);
    }

    /// The sender's place, if it is another member of the same table who speaks to this one.
    fn admit(&self, envelope: &BeatEnvelope) -> Option<usize> {
        let meant = envelope.to == self.config.own && envelope.from != self.config.own;
        let same = envelope.table == self.config.members_checksum;
        self.member(&envelope.from).filter(|_| meant && same)
    }

    fn hear(&mut self, scope: ScopeIndex, from: usize, heard: &Heard, now: Instant) {
        let (id, word, after) = (self.config.members[from], &heard.word, heard.after);
        self.peers[from].words[scope.index()] = Some(heard.clone());
        self.hear_generation(scope, heard.copy.newest, now);
        self.take_grant(scope, from, word, after, now);
        let (own, promise) = (self.config.own, self.heartbeats.promise(now));
        let state = self.state_mut(scope);
        // One that says it upholds another relies on nobody any more.
        let relies = word.holder == id && word.given.is_none();
        if state.record.holder == id && relies {
            state.promise = promise;
        }
        let other = word.term == state.seen.0 && word.holder != state.seen.1;
        let disputed = (state.record.term, state.record.holder) == (word.term, own);
        let settled = word.standing == Standing::Won;
        if word.term > state.seen.0 || (other && (settled || disputed)) {
            state.seen = (word.term, word.holder);
        }
        self.consider(scope, from, now);
        if self.is_released(scope) {
            // The successor's claim may have come before the word that releases this member.
            for other in self.others() {
                if !self.peers[other].down {
                    self.consider(scope, other, now);
                }
            }
        }
    }

    /// Upholds a member if its last word allows that.
    fn consider(&mut self, scope: ScopeIndex, from: usize, now: Instant) {
        let id = self.config.members[from];
        let heard = self.heard(scope, &id).filter(|_| !self.state(scope).blank);
        let heard = heard.filter(|heard| self.may_adopt(scope, &id, heard, now));
        if let Some(word) = heard.map(|heard| heard.word.clone()) {
            self.adopt(scope, &word, now);
            // It waits for the answer. Only this once: two that wait for each other would never stop.
            self.peers[from].due = true;
        }
    }

    /// A member says that it upholds this one, and which of this one's rounds it had: the send time of that round counts, not now.
    fn take_grant(
        &mut self,
        scope: ScopeIndex,
        from: usize,
        word: &Word,
        after: Option<Instant>,
        now: Instant,
    ) {
        let record = &self.state(scope).record;
        let own = self.config.own;
        if record.holder != own || (word.term, word.holder) != (record.term, own) {
            return;
        }
        let arrival = self.mutated(Mutation::LeaseFromArrival);
        if let Some(sent_at) = after {
            let counts_from = if arrival { now } else { sent_at };
            self.state_mut(scope).lease.grant(from, counts_from);
        }
    }

    /// Whether this member goes over to the newer term of the one that speaks.
    fn may_adopt(&self, scope: ScopeIndex, from: &NodeId, heard: &Heard, now: Instant) -> bool {
        let (record, word) = (&self.state(scope).record, &heard.word);
        let newer = word.term > record.term;
        let unlike = word.term == record.term && word.holder != record.holder;
        if word.holder != *from {
            return false;
        }
        match word.standing {
            Standing::Follows => false,
            Standing::Won => newer || unlike,
            Standing::Succeeds { .. } | Standing::Claims => {
                newer && self.rules.may_vote(self, scope, heard, now)
            }
        }
    }

    /// Whether this member upholds nobody who could still rely on it.
    pub(super) fn is_free(&self, scope: ScopeIndex, for_whom: &NodeId, now: Instant) -> bool {
        let state = self.state(scope);
        let bound = state.promise.is_active(now) && state.record.holder != *for_whom;
        let bound = bound && !self.mutated(Mutation::ForgetDownAfter);
        let leased = state.lease.is_valid(now);
        !self.heartbeats.is_starting(now) && !bound && !leased
    }

    /// Upholds the holder of a newer term, once that is durable.
    fn adopt(&mut self, scope: ScopeIndex, word: &Word, now: Instant) {
        let own = self.config.own;
        let promise = self.heartbeats.promise(now);
        let state = self.state_mut(scope);
        debug_assert!(!state.blank, "a member without its state does not vote");
        debug_assert!(word.term >= state.record.term, "terms only grow");
        debug_assert!(
            word.holder != own,
            "only a claim makes this member the holder"
        );
        let superseded = state.won && state.holds(&own);
        let record = &mut state.record;
        if (record.term, record.holder, record.data) == (word.term, own, Some(word.term)) {
            // Another member has won the term that this one claimed, and may have written in it.
            record.data = word.term.0.checked_sub(1).map(Term);
        }
        (record.term, record.holder) = (word.term, word.holder);
        if !record.leftover {
            (record.given, record.over) = (None, None);
        }
        (state.won, state.given_up) = (false, None);
        state.promise = promise;
        state.lease.reset();
        if word.standing == Standing::Won {
            // The contest is over, so there is nothing left to back off from.
            state.claim_from = state.claim_from.min(now);
        }
        if superseded {
            self.report(Report::Superseded {
                scope,
                by: word.holder,
                term: word.term,
            });
        }
        self.save(Mutation::ForgetGrant, now);
    }
}
