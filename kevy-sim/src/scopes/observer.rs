//! Who sees all members in true time: what they say, what they have made durable, what they acknowledge. What must never happen
//! is looked for here, at the moment at which it does.
//!
//! | check | what it looks at |
//! | --- | --- |
//! | `one_writer_per_prefix` | acknowledgements at the moment at which they are sent: nobody writes the scope in a higher term |
//! | `ingest_all_or_nothing` | what is remembered durably: a source gives a scope away only when its target has all of it; a target takes it only then, and then always |
//! | `what members say` | files that are damaged or that nobody knows |

use crate::checks::Violation;
use crate::marks::{Mark, Marks};
use crate::members::{Moment, What, name_of, number_of};
use crate::trace::Trace;
use crate::world::simulated_time;
use kevy_proto::scope::{MoveId, ScopeMemory, ScopeRecord, Term};
use kevy_scope::{Scope, ScopeTable};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Counters begin there for the first scope, at twice as much for the second, and so on: so an acknowledgement tells its scope.
pub(super) const COUNT_FROM: i64 = 1_000_000_000_000_000;

/// What never comes of lost connections, crashes and cut links: only of a mistake.
const FAULTS: [&str; 4] = [
    "cannot be carried out",
    "cannot be used",
    "is damaged",
    "of which nothing is known any more",
];

/// Sees everything.
pub(super) struct Observer {
    table: ScopeTable,
    trace: Rc<Trace>,
    marks: Rc<Marks>,
    seen: RefCell<Seen>,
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
    /// By scope: how often a fallback that had not received everything has accepted writes.
    lineages: Vec<u64>,
    moments: Vec<Moment>,
    violation: Option<Violation>,
}

/// What one member is to one scope.
#[derive(Clone, Debug)]
struct Stand {
    /// What is durable.
    record: ScopeRecord,
    /// It says that it writes.
    is_open: bool,
    /// The newest term in which it did, and since when.
    opened: Option<(Term, Duration)>,
    /// How often it began to delete what it had given away.
    leftovers: u64,
}

impl Observer {
    pub(super) fn new(
        table: ScopeTable,
        members: usize,
        trace: &Rc<Trace>,
        marks: &Rc<Marks>,
    ) -> Self {
        let stand = |member, scope| Stand {
            record: unwritten(member, scope),
            is_open: false,
            opened: None,
            leftovers: 0,
        };
        let stands = |member| table.iter().map(move |(_, scope)| stand(member, scope));
        let seen = Seen {
            lineages: vec![0; table.len()],
            stands: (0..members)
                .map(|member| stands(member).collect())
                .collect(),
            moving: vec![None; members],
            ..Seen::default()
        };
        Self {
            table,
            trace: Rc::clone(trace),
            marks: Rc::clone(marks),
            seen: RefCell::new(seen),
        }
    }

    /// The first thing that must not happen.
    pub(super) fn violation(&self) -> Option<Violation> {
        self.seen.borrow().violation.clone()
    }

    pub(super) fn moments(&self) -> Vec<Moment> {
        self.seen.borrow().moments.clone()
    }

    fn accuse(&self, check: &'static str, what: &str) {
        let mut seen = self.seen.borrow_mut();
        if seen.violation.is_none() {
            let at = simulated_time().as_secs_f64();
            seen.violation = Some(Violation::new(check, format!("at {at:.3} s {what}")));
        }
    }

    pub(super) fn note_at(&self, at: Duration, member: usize, what: What) {
        let moment = Moment { at, member, what };
        self.seen.borrow_mut().moments.push(moment);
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

    /// Changes when what was acknowledged before may be gone.
    pub(super) fn lineage(&self, scope: usize) -> u64 {
        self.seen.borrow().lineages[scope]
    }

    /// Changes while keys of the scope are deleted at a member; and whether they are now.
    pub(super) fn leftovers(&self, member: usize, scope: usize) -> (u64, bool) {
        let stand = &self.seen.borrow().stands[member][scope];
        (stand.leftovers, stand.record.leftover)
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

    pub(super) fn hear(&self, name: &str, text: &str) {
        let Some(member) = number_of(name) else {
            return;
        };
        let now = simulated_time();
        self.trace.say(now, name, text);
        if FAULTS.iter().any(|words| text.contains(words)) {
            self.accuse("what members say", &format!("{name}: {text}"));
        }
        let scope = text.split('\'').nth(1);
        let scope = scope.and_then(|prefix| self.table.find(prefix.as_bytes()));
        if let Some(scope) = scope {
            self.note_at(now, member, What::Says(text.to_owned()));
            self.hear_of_scope(member, scope.index(), text);
        }
    }

    fn hear_of_scope(&self, member: usize, scope: usize, text: &str) {
        if text.starts_with("writes '") {
            let term = last_number(text);
            self.open(member, scope, Term(term));
        } else if text.starts_with("does not write '") {
            self.seen.borrow_mut().stands[member][scope].is_open = false;
        } else if text.starts_with("moves '") {
            let to = text
                .split(' ')
                .find_map(|word| number_of(word.trim_end_matches(':')));
            self.seen.borrow_mut().moving[member] = to.map(|to| (scope, to));
        } else if text.contains("'s now: ") {
            self.end_move(member, Mark::MoveCommitted);
        } else if text.contains("' was not moved to ") {
            let phases = [
                ("quiescing", Mark::MoveOffQuiescing),
                ("beginning", Mark::MoveOffBeginning),
                ("sending", Mark::MoveOffSending),
                ("sealing", Mark::MoveOffSealing),
            ];
            let said = |(phase, _): &&(&str, Mark)| text.contains(&format!("it was {phase}"));
            if let Some((_, mark)) = phases.iter().find(said) {
                self.end_move(member, *mark);
            }
        } else if text.starts_with("gives '") {
            self.marks.meet(Mark::WriterReturned);
        }
    }

    fn end_move(&self, member: usize, mark: Mark) {
        self.seen.borrow_mut().moving[member] = None;
        self.marks.meet(mark);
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
            self.accuse("one_writer_per_prefix", &what);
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
        stand.leftovers += u64::from(record.leftover && !before.leftover);
        if wrote_after_taking_over(member, record) && !wrote_after_taking_over(member, &before) {
            seen.lineages[scope] += 1;
            self.marks.meet(Mark::FallbackWrote);
        }
        drop(seen);
        if before == *record {
            return;
        }
        let text = format!("remembers {}", in_short(record));
        self.note_at(simulated_time(), member, What::Says(text));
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
            self.accuse("ingest_all_or_nothing", &what);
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
        let is_taken = record.data >= Some(staged.term);
        let is_committed = seen.committed.contains(&staged.id);
        drop(seen);
        if is_taken != is_committed {
            let prefix = self.prefix(scope);
            let what = if is_taken {
                format!("n{member} takes '{prefix}', which was not given away")
            } else {
                format!("n{member} forgets '{prefix}', which was given to it")
            };
            self.accuse("ingest_all_or_nothing", &what);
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
        self.note_at(now, member, What::Acknowledged);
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
            self.accuse("one_writer_per_prefix", &what);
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

/// Whether a member holds a scope that it has taken over without its keys, and has accepted writes since.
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

/// The number at the end.
fn last_number(text: &str) -> u64 {
    let last = text.rsplit(' ').next();
    last.and_then(|word| word.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::election::NodeId;
    use kevy_proto::scope::{Given, Staged};

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn observer() -> Observer {
        let members = ["n0", "n1", "n2"].map(id);
        let table = ScopeTable::parse("a:=n0|n1, b:=n1", &members);
        let table = table.unwrap().unwrap();
        Observer::new(table, 3, &Rc::new(Trace::new(false)), &Rc::default())
    }

    fn check_name(observer: &Observer) -> Option<&'static str> {
        observer.violation().map(|violation| violation.check)
    }

    fn record(observer: &Observer, member: usize, change: impl Fn(&mut ScopeRecord)) {
        let mut record = observer.seen.borrow().stands[member][0].record.clone();
        change(&mut record);
        let memory = ScopeMemory {
            scopes: vec![record],
            ..ScopeMemory::empty(id(name_of(member)))
        };
        observer.see_memory(member, &memory);
    }

    const MOVE: MoveId = MoveId(7);

    fn stage(record: &mut ScopeRecord) {
        let (from, term) = (id("n0"), Term(0));
        record.staged = Some(Staged {
            id: MOVE,
            from,
            term,
        });
    }

    fn give(record: &mut ScopeRecord) {
        let by_move = Some(MOVE);
        record.given = Some(Given {
            to: id("n2"),
            by_move,
        });
    }

    fn take(record: &mut ScopeRecord) {
        (record.staged, record.data) = (None, Some(Term(0)));
    }

    #[test]
    fn an_acknowledgement_of_a_former_writer_is_found() {
        let observer = observer();
        let bytes = format!(":0\r\n:{}\r\n", COUNT_FROM + 5);
        observer.hear("n0", "writes 'a:' since now, term 0");
        observer.hear("n1", "writes 'b:' since now, term 0");
        observer.see_reply(0, bytes.as_bytes());
        observer.hear("n1", "writes 'a:' since now, term 1");
        observer.see_reply(1, bytes.as_bytes());
        assert_eq!(observer.writer(0), Some(1));
        assert_eq!(check_name(&observer), None);
        observer.see_reply(0, bytes.as_bytes());
        assert_eq!(check_name(&observer), Some("one_writer_per_prefix"));
    }

    #[test]
    fn a_move_is_given_when_it_is_there_and_taken_when_it_is_given() {
        let observer = observer();
        record(&observer, 2, stage);
        record(&observer, 0, give);
        record(&observer, 2, take);
        assert_eq!(check_name(&observer), None);
    }

    #[test]
    fn what_was_given_before_it_was_there_is_found() {
        let observer = observer();
        record(&observer, 0, give);
        assert_eq!(check_name(&observer), Some("ingest_all_or_nothing"));
    }

    #[test]
    fn what_was_taken_and_not_given_is_found_and_the_other_way_round() {
        let taken = observer();
        record(&taken, 2, stage);
        record(&taken, 2, take);
        assert_eq!(check_name(&taken), Some("ingest_all_or_nothing"));
        let forgotten = observer();
        record(&forgotten, 2, stage);
        record(&forgotten, 0, give);
        record(&forgotten, 2, |record| record.staged = None);
        assert_eq!(check_name(&forgotten), Some("ingest_all_or_nothing"));
    }

    #[test]
    fn a_fallback_that_writes_begins_anew() {
        let observer = observer();
        record(&observer, 1, |record| {
            (record.term, record.holder, record.over) = (Term(1), id("n1"), Some(Term(0)));
        });
        assert_eq!(observer.lineage(0), 0);
        record(&observer, 1, |record| record.data = Some(Term(1)));
        assert_eq!(observer.lineage(0), 1);
    }
}
