//! Who sees all members in true time: what they say, what they have made durable, what they acknowledge. What must never happen
//! is looked for here, at the moment at which it does.
//!
//! | check | what it looks at |
//! | --- | --- |
//! | `one_writer_per_prefix` | acknowledgements at the moment at which they are sent: nobody writes the scope in a higher term |
//! | `ingest_all_or_nothing` | what is remembered durably: a source gives a scope away only when its target has all of it; a target takes it only then, and then always unless the scope was taken over |
//! | `what members say` | files that are damaged or that nobody knows |

use super::takeovers::Takeovers;
use crate::events::is_bug;
use crate::marks::{Mark, Marks};
use crate::members::{Findings, Loss, What, name_of, number_of};
use crate::world::simulated_time;
use kevy_member::Notice;
use kevy_node::events::NodeEvent;
use kevy_proto::scope::{MoveId, ScopeMemory, ScopeRecord, Term};
use kevy_scope::moving::{MovePhase, Outcome};
use kevy_scope::{Effect, MoveReport, Report, Scope, ScopeTable};
use std::cell::{Ref, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Counters begin there for the first scope, at twice as much for the second, and so on: so an acknowledgement tells its scope.
pub(super) const COUNT_FROM: i64 = 1_000_000_000_000_000;

/// Sees everything.
pub(super) struct Observer {
    table: ScopeTable,
    marks: Rc<Marks>,
    seen: RefCell<Seen>,
    pub(super) findings: Findings,
}

#[derive(Default)]
struct Seen {
    /// By member and scope.
    stands: Vec<Vec<Stand>>,
    /// By member: the scope that it moves, and where to.
    moving: Vec<Option<(usize, usize)>>,
    /// Moves of which the target has remembered that everything is there.
    staged: BTreeSet<MoveId>,
    /// Moves of which the source has remembered that the scope is given away.
    committed: BTreeSet<MoveId>,
    /// Moves whose keys the target has begun to put in place.
    applied: BTreeSet<MoveId>,
    /// Scopes, with the terms in which a holder has remembered that it writes.
    kept: BTreeSet<(usize, Term)>,
    /// By scope.
    takeovers: Vec<Takeovers>,
}

impl Seen {
    /// Whether a majority has left a term, and a later holder has remembered that it writes.
    fn is_taken_over(&self, scope: usize, term: Term) -> bool {
        let terms = self.stands.iter().map(|of| of[scope].highest_term);
        let later = terms.filter(|of| *of > term).count();
        let is_kept = self.kept.iter().any(|(of, at)| *of == scope && *at > term);
        is_kept && later > self.stands.len() / 2
    }
}

/// What one member is to one scope.
#[derive(Clone, Debug)]
struct Stand {
    /// What is durable.
    record: ScopeRecord,
    /// Of all that it has remembered. A vote stands although its member loses the file.
    highest_term: Term,
    /// It says that it writes.
    is_open: bool,
    /// The newest term in which it did, and since when.
    opened: Option<(Term, Duration)>,
}

impl Observer {
    pub(super) fn new(table: ScopeTable, members: usize, marks: &Rc<Marks>) -> Self {
        let stand = |member, scope| Stand {
            record: unwritten(member, scope),
            highest_term: Term(0),
            is_open: false,
            opened: None,
        };
        let stands = |member| table.iter().map(move |(_, scope)| stand(member, scope));
        let seen = Seen {
            takeovers: table.iter().map(|_| Takeovers::default()).collect(),
            stands: (0..members)
                .map(|member| stands(member).collect())
                .collect(),
            moving: vec![None; members],
            ..Seen::default()
        };
        Self {
            table,
            marks: Rc::clone(marks),
            seen: RefCell::new(seen),
            findings: Findings::default(),
        }
    }

    fn prefix(&self, scope: usize) -> &str {
        let mut scopes = self.table.iter();
        scopes.nth(scope).map_or("", |(_, row)| row.prefix.as_str())
    }

    // ---- what others want to know --------------------------------------------------------------------------------------

    /// Who writes a scope, by its own words; of several the one of the newest term.
    pub(super) fn writer(&self, scope: usize) -> Option<usize> {
        let seen = self.seen.borrow();
        let stands = seen.stands.iter().map(|of_member| &of_member[scope]);
        let open = stands.enumerate().filter(|(_, stand)| stand.is_open);
        let newest = open.max_by_key(|(_, stand)| stand.opened);
        newest.map(|(member, _)| member)
    }

    /// The writers that a scope has had.
    pub(super) fn takeovers(&self, scope: usize) -> Ref<'_, Takeovers> {
        Ref::map(self.seen.borrow(), |seen| &seen.takeovers[scope])
    }

    /// Why what members remember is not at rest; nothing if it is.
    pub(super) fn unrest(&self) -> Option<String> {
        let seen = self.seen.borrow();
        for scope in 0..self.table.len() {
            let records = || seen.stands.iter().map(|of_member| &of_member[scope].record);
            let first = &seen.stands[0][scope].record;
            let is_at_rest = |record: &ScopeRecord| {
                let held = (record.term, record.holder) == (first.term, first.holder);
                held && record.staged.is_none() && !record.leftover
            };
            if let Some(record) = records().find(|record| !is_at_rest(record)) {
                return Some(format!("{record:?}, where n0 has {first:?}"));
            }
        }
        None
    }

    // ---- what members say ----------------------------------------------------------------------------------------------

    pub(super) fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        let Some(member) = number_of(name) else {
            return;
        };
        if is_bug(event) {
            self.findings
                .accuse("what members say", &format!("{name}: {event:?}"));
        } else if let NodeEvent::Scope(effect) = event {
            self.see_effect(member, effect);
        } else if let NodeEvent::Member(notice) = event {
            self.see_notice(member, notice);
        } else if let NodeEvent::MoveBegan(scope, to) = event {
            self.findings.note(member, What::Says(format!("{event:?}")));
            self.seen.borrow_mut().moving[member] =
                number_of(to.as_str()).map(|to| (scope.index(), to));
        }
    }

    fn see_notice(&self, member: usize, notice: &Notice) {
        let (takeovers, now) = (&mut self.seen.borrow_mut().takeovers, simulated_time());
        match *notice {
            Notice::Wrote(scope, end) => {
                if takeovers[scope.index()].wrote(member, end, now)
                    && self.table.unscoped() == Some(scope)
                {
                    self.marks.meet(Mark::UnscopedTakenOver);
                }
            }
            Notice::Applied(scope, position) => {
                takeovers[scope.index()].applied(member, position, now);
            }
            Notice::Subscribed(scope, is_full) => {
                self.findings
                    .note(member, What::Says(format!("{notice:?}")));
                if is_full {
                    takeovers[scope.index()].began_full_sync(member);
                } else {
                    self.marks.meet(Mark::FollowerResumed);
                }
            }
            Notice::Diverged(scope) => {
                let prefix = &self.table.scope(scope).prefix;
                let what = format!("n{member} cannot apply a write to '{prefix}'");
                self.findings.accuse("followers_match", &what);
            }
            Notice::Effect(_) | Notice::MoveBegan(..) => {}
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the others are internal steps"
    )]
    fn see_effect(&self, member: usize, effect: &Effect) {
        match effect {
            Effect::Opened { scope, term } => self.open(member, scope.index(), *term),
            Effect::Closed { scope } => {
                self.seen.borrow_mut().stands[member][scope.index()].is_open = false;
            }
            Effect::ApplyStage { id, scope } => {
                let mut seen = self.seen.borrow_mut();
                seen.applied.insert(*id);
                seen.takeovers[scope.index()].moved(member);
            }
            Effect::MoveEnded { report } => self.end_move(member, report),
            Effect::Report(Report::GaveBack { .. }) => self.marks.meet(Mark::WriterReturned),
            Effect::Report(_) => {}
            _ => return,
        }
        self.findings
            .note(member, What::Says(format!("{effect:?}")));
    }

    fn end_move(&self, member: usize, report: &MoveReport) {
        self.seen.borrow_mut().moving[member] = None;
        self.marks.meet(match (&report.outcome, report.phase) {
            (Outcome::Committed, _) => Mark::MoveCommitted,
            (_, MovePhase::Quiescing) => Mark::MoveOffQuiescing,
            (_, MovePhase::Beginning) => Mark::MoveOffBeginning,
            (_, MovePhase::Reading | MovePhase::Sending { .. }) => Mark::MoveOffSending,
            (_, MovePhase::Sealing) => Mark::MoveOffSealing,
            (_, MovePhase::Committing) => return,
        });
    }

    fn open(&self, member: usize, scope: usize, term: Term) {
        let now = simulated_time();
        let mut seen = self.seen.borrow_mut();
        let others = seen.stands.iter().enumerate();
        let mut others = others.filter(|(other, _)| *other != member);
        let same = |stand: &Stand| stand.opened.is_some_and(|(of, _)| of == term);
        let other = others.find(|(_, of_member)| same(&of_member[scope]));
        let other = other.map(|(other, _)| other);
        let stand = &mut seen.stands[member][scope];
        stand.is_open = true;
        // It may open the same term again, after a time without a lease.
        if stand.opened.is_none_or(|(of, _)| of != term) {
            stand.opened = Some((term, now));
        }
        drop(seen);
        if let Some(other) = other {
            let prefix = self.prefix(scope);
            let what = format!("n{other} and n{member} write '{prefix}' in term {term}");
            self.findings.accuse("one_writer_per_prefix", &what);
        }
    }

    // ---- what they remember --------------------------------------------------------------------------------------------

    /// A member has made this durable.
    pub(super) fn see_memory(&self, member: usize, memory: &ScopeMemory) {
        for (scope, row) in self.table.iter() {
            let mut records = memory.scopes.iter();
            let record = records.find(|record| record.prefix == row.prefix);
            let record = record.cloned().unwrap_or_else(|| unwritten(member, row));
            self.see_record(member, scope.index(), &record);
        }
    }

    fn see_record(&self, member: usize, scope: usize, record: &ScopeRecord) {
        let mut seen = self.seen.borrow_mut();
        let stand = &mut seen.stands[member][scope];
        let before = std::mem::replace(&mut stand.record, record.clone());
        stand.highest_term = stand.highest_term.max(record.term);
        if record.holder.as_str() == name_of(member) && record.data == Some(record.term) {
            seen.kept.insert((scope, record.term));
        }
        if wrote_after_taking_over(member, record) && !wrote_after_taking_over(member, &before) {
            self.marks.meet(Mark::FallbackWrote);
        }
        drop(seen);
        if before == *record {
            return;
        }
        let text = format!("remembers {}", in_short(record));
        self.findings.note(member, What::Says(text));
        self.see_commit(member, scope, &before, record);
        self.see_stage(member, scope, &before, record);
    }

    fn see_commit(&self, member: usize, scope: usize, before: &ScopeRecord, record: &ScopeRecord) {
        let Some(given) = record.given.filter(|given| before.given != Some(*given)) else {
            return;
        };
        let Some(id) = given.by_move else {
            return;
        };
        let mut seen = self.seen.borrow_mut();
        seen.committed.insert(id);
        let is_staged = seen.staged.contains(&id);
        drop(seen);
        let (prefix, to) = (self.prefix(scope), given.to);
        if !is_staged {
            let what = format!("n{member} gives '{prefix}' to {to}, which has not all of it");
            self.findings.accuse("ingest_all_or_nothing", &what);
        }
        let row = self.table.iter().nth(scope).map(|(_, row)| row);
        let fallback = row.and_then(|row| row.fallback);
        let is_fallback = fallback.is_some_and(|id| id.as_str() == name_of(member));
        if is_fallback && row.is_some_and(|row| row.writer == to) {
            self.marks.meet(Mark::HandedBack);
        }
    }

    fn see_stage(&self, member: usize, scope: usize, before: &ScopeRecord, record: &ScopeRecord) {
        let mut seen = self.seen.borrow_mut();
        if let Some(staged) = record.staged {
            seen.staged.insert(staged.id);
        }
        let Some(staged) = before
            .staged
            .filter(|staged| record.staged != Some(*staged))
        else {
            return;
        };
        // Its data alone does not tell: it may have taken the scope over meanwhile, or in the same step.
        let is_taken = seen.applied.contains(&staged.id) && record.data >= Some(staged.term);
        let is_committed = seen.committed.contains(&staged.id);
        // After a take-over the audit of acknowledged writes answers for the keys, and the move has no term left to give.
        let is_void = !is_taken && seen.is_taken_over(scope, staged.term);
        drop(seen);
        if is_taken != is_committed && !is_void {
            let prefix = self.prefix(scope);
            let what = if is_taken {
                format!("n{member} takes '{prefix}', which was not given away")
            } else {
                format!("n{member} forgets '{prefix}', which was given to it")
            };
            self.findings.accuse("ingest_all_or_nothing", &what);
        }
    }

    // ---- what they do --------------------------------------------------------------------------------------------------

    /// A member has sent these bytes to a client. A number as high as that is the acknowledgement of an `INCR`.
    pub(super) fn see_reply(&self, member: usize, bytes: &[u8]) {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let numbers = lines.filter_map(|line| {
            let digits = line.strip_prefix(b":")?.strip_suffix(b"\r\n")?;
            std::str::from_utf8(digits).ok()?.parse::<i64>().ok()
        });
        for number in numbers.filter(|number| *number >= COUNT_FROM) {
            let scope = (number / COUNT_FROM) as usize - 1;
            if scope < self.table.len() {
                self.see_acknowledgement(member, scope);
            }
        }
    }

    fn see_acknowledgement(&self, member: usize, scope: usize) {
        // Hosts take turns: one may be ahead of the one that speaks.
        let now = simulated_time();
        self.findings.note_at(now, member, What::Acknowledged);
        let seen = self.seen.borrow();
        let own = seen.stands[member][scope].opened.map(|(term, _)| term);
        let higher = seen.stands.iter().enumerate().find_map(|(other, stands)| {
            let (term, at) = stands[scope].opened?;
            (Some(term) > own && at <= now).then_some((other, term))
        });
        drop(seen);
        if let Some((other, term)) = higher {
            let prefix = self.prefix(scope);
            let what = format!(
                "n{member} acknowledges a write to '{prefix}' in term {own:?} although n{other} writes in term {term}"
            );
            self.findings.accuse("one_writer_per_prefix", &what);
        }
    }

    /// `SCOPE TAKEOVER` is sent to this member. Returns the one that it was last sent to.
    pub(super) fn force(&self, scope: usize, member: Option<usize>) -> Option<usize> {
        self.seen.borrow_mut().takeovers[scope].force(member)
    }

    /// The operator has taken something from a member. `is_only_copy` says of a scope whether no other member has a copy.
    pub(super) fn lost(
        &self,
        at: Duration,
        member: usize,
        loss: Loss,
        is_only_copy: impl Fn(usize) -> bool,
    ) {
        let seen = &mut *self.seen.borrow_mut();
        for (scope, row) in self.table.iter() {
            let scope = scope.index();
            let is_holder = seen.stands.iter().any(|stands| {
                let record = &stands[scope].record;
                record
                    .given
                    .map_or(record.holder, |given| given.to)
                    .as_str()
                    == name_of(member)
            });
            let is_gone = loss != Loss::State && is_only_copy(scope);
            seen.takeovers[scope].lost_copy(member, at, is_holder, is_gone);
            let record = &mut seen.stands[member][scope].record;
            record.staged = None;
            if loss != Loss::Data {
                *record = unwritten(member, row);
            }
        }
    }

    pub(super) fn crashed(&self, member: usize) {
        let mut seen = self.seen.borrow_mut();
        for stand in &mut seen.stands[member] {
            stand.is_open = false;
        }
        let is_target = seen.moving.iter().flatten().any(|(_, to)| *to == member);
        let is_source = seen.moving[member].take().is_some();
        drop(seen);
        for (_, mark) in [
            (is_source, Mark::SourceCrashed),
            (is_target, Mark::TargetCrashed),
        ]
        .iter()
        .filter(|(is_met, _)| *is_met)
        {
            self.marks.meet(*mark);
        }
    }
}

/// What a member remembers of a scope when there is nothing to remember.
fn unwritten(member: usize, scope: &Scope) -> ScopeRecord {
    let mut record = ScopeRecord::new(scope.prefix.clone(), Term(0), scope.writer);
    let is_writer = scope.writer.as_str() == name_of(member);
    record.data = is_writer.then_some(Term(0));
    record
}

/// Whether a member holds a scope that it has taken over, and has accepted writes since.
fn wrote_after_taking_over(member: usize, record: &ScopeRecord) -> bool {
    let holds = record.holder.as_str() == name_of(member) && record.given.is_none();
    holds && record.over.is_some() && record.data == Some(record.term)
}

fn in_short(record: &ScopeRecord) -> String {
    let given = record.given.map(|given| (given.to, given.by_move));
    let staged = record.staged.map(|staged| (staged.id, staged.from));
    let (prefix, term, holder) = (&record.prefix, record.term, record.holder);
    let (data, over, leftover) = (record.data, record.over, record.leftover);
    format!(
        "'{prefix}' term {term} {holder} given {given:?} staged {staged:?} data {data:?} over {over:?} leftover {leftover}"
    )
}

#[cfg(test)]
mod tests;
