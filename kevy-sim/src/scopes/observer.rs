//! Who sees all members in true time: what they say, what they have made durable, what they acknowledge. What must never happen
//! is looked for here, at the moment at which it does.
//!
//! | check | what it looks at |
//! | --- | --- |
//! | `one_writer_per_prefix` | acknowledgements at the moment at which they are sent: nobody writes the scope in a higher term |
//! | `ingest_all_or_nothing` | the target of a move begins to write only with the source's last record |
//! | `in_sync_has_acked` | the in-sync set, when a client gets an acknowledgement, unless `min_replicas_to_write` is 0 |
//! | `what members say` | files that are damaged or that nobody knows |

use super::in_sync::InSyncSets;
use super::takeovers::{Takeovers, Wait};
use crate::events::is_bug;
use crate::marks::{Mark, Marks};
use crate::members::{Findings, Loss, What, name_of, number_of};
use crate::world::simulated_time;
use kevy_elect::scope::moving::{MovePhase, Outcome};
use kevy_elect::scope::{Event, MoveReport, ScopeTable, UNSCOPED};
use kevy_member::Notice;
use kevy_node::events::NodeEvent;
use kevy_proto::domain::{Ballot, InSync, Note, Position, State};
use kevy_proto::log::{Entries, Entry, split_effect};
use kevy_proto::scope::{StreamPosition, Term};
use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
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
    /// By scope.
    takeovers: Vec<Takeovers>,
    sets: Vec<InSyncSets>,
    /// By writer, key and value: the record in which a client's counter has last got that value.
    counts: BTreeMap<(usize, Vec<u8>, i64), StreamPosition>,
}

/// What one member is to one scope.
#[derive(Clone, Debug, Default)]
struct Stand {
    /// What is durable.
    ballot: Option<Ballot>,
    /// It says that it writes.
    is_open: bool,
    /// The newest term in which it did, and since when.
    opened: Option<(Term, Duration)>,
    /// The id of the last stream that it has begun.
    stream: u64,
}

impl Stand {
    fn in_sync(&self) -> Option<&InSync> {
        self.ballot.as_ref()?.in_sync.outer().as_ref()
    }
}

impl Observer {
    pub(super) fn new(table: ScopeTable, members: usize, marks: &Rc<Marks>) -> Self {
        let seen = Seen {
            takeovers: table.iter().map(|_| Takeovers::default()).collect(),
            sets: table.iter().map(|_| InSyncSets::default()).collect(),
            stands: vec![vec![Stand::default(); table.len()]; members],
            moving: vec![None; members],
            counts: BTreeMap::new(),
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

    /// The record in which `writer` has set a client's counter to `count`.
    pub(super) fn record_of(&self, writer: usize, key: &str, count: i64) -> Option<StreamPosition> {
        let counts = &self.seen.borrow().counts;
        counts.get(&(writer, key.into(), count)).copied()
    }

    /// What the files of members call a scope.
    pub(super) fn stem(&self, scope: usize) -> &str {
        self.prefix(scope).trim_end_matches(UNSCOPED)
    }

    /// Whether the in-sync set of `writer` has a member that may take over.
    pub(super) fn has_standby(&self, scope: usize, writer: usize) -> bool {
        let (index, row) = self.table.iter().nth(scope).expect("it is in the table");
        let may_stand = |id| {
            self.table.unscoped() == Some(index) || row.writer == id || row.fallback == Some(id)
        };
        let seen = self.seen.borrow();
        let set = seen.stands[writer][scope].in_sync();
        set.is_some_and(|set| set.followers.iter().any(|(id, _)| may_stand(*id)))
    }

    /// Why what members remember is not at rest; nothing if it is.
    pub(super) fn unrest(&self) -> Option<String> {
        let seen = self.seen.borrow();
        let held = |stand: &Stand| Some((stand.ballot.as_ref()?.term, stand.in_sync()?.writer));
        for scope in 0..self.table.len() {
            let all: Vec<_> = seen
                .stands
                .iter()
                .map(|states| held(&states[scope]))
                .collect();
            if all.iter().any(|copy| copy.is_none() || *copy != all[0]) {
                return Some(format!(
                    "the terms and writers of '{}' are {all:?}",
                    self.prefix(scope)
                ));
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
        } else if let NodeEvent::Scope(change) = event {
            self.see_change(member, change);
        } else if let NodeEvent::Member(notice) = event {
            self.see_notice(member, notice);
        } else if let NodeEvent::Logged(Note::Written(records), entry) = event {
            for (_, position) in records {
                self.see_record(member, in_stream(*position), entry);
            }
        } else if let NodeEvent::MoveBegan(scope, to) = event {
            self.findings.note(member, What::Says(format!("{event:?}")));
            self.seen.borrow_mut().moving[member] =
                number_of(to.as_str()).map(|to| (scope.index(), to));
        }
    }

    /// A writer has logged `entry`, which may also hold writes to its other scopes.
    fn see_record(&self, member: usize, record: StreamPosition, entry: &[u8]) {
        let seen = &mut *self.seen.borrow_mut();
        let Some(scope) = seen.takeovers.iter().position(|of| of.has_stream(record)) else {
            return;
        };
        if seen.takeovers[scope].wrote(record, simulated_time()) {
            self.marks.meet(Mark::FallbackWrote);
        }
        for entry in Entries::of(entry) {
            let Ok(Entry::Effects(effects)) = entry else {
                continue;
            };
            // The effect of `INCR` is a `SET`, and a counter's value tells its scope.
            effects.for_each(|effect| {
                let (_, effect) = split_effect(effect);
                if effect.get(0) == Some(b"SET")
                    && let Some(count) = effect.get(2).and_then(parse_number)
                    && count / COUNT_FROM == scope as i64 + 1
                {
                    (seen.counts).insert((member, effect.at(1).to_vec(), count), record);
                }
            });
        }
    }

    fn see_notice(&self, member: usize, notice: &Notice) {
        let Seen {
            takeovers,
            sets,
            stands,
            ..
        } = &mut *self.seen.borrow_mut();
        let now = simulated_time();
        match *notice {
            Notice::Wrote(scope, start) if !takeovers[scope.index()].has_stream(start) => {
                stands[member][scope.index()].stream = start.stream;
                let takeovers = &mut takeovers[scope.index()];
                if let Some(missed) = takeovers.missed_by_target(member, start) {
                    let what = format!(
                        "n{member} takes '{}' without {missed:?}",
                        self.prefix(scope.index())
                    );
                    self.findings.accuse("ingest_all_or_nothing", &what);
                }
                if takeovers.begin(member, start, now) && self.table.unscoped() == Some(scope) {
                    self.marks.meet(Mark::UnscopedTakenOver);
                }
            }
            Notice::Applied(scope, position) => {
                takeovers[scope.index()].applied(member, position, now);
                sets[scope.index()].note_applied(member, position);
            }
            Notice::Synced(scope, position) => sets[scope.index()].note_synced(member, position),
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
            Notice::Scope(_) | Notice::MoveBegan(..) | Notice::Wrote(..) => {}
        }
    }

    fn see_change(&self, member: usize, change: &Event) {
        match change {
            Event::Opened { scope, term } => self.open(member, scope.index(), *term),
            Event::Closed { scope } => {
                self.seen.borrow_mut().stands[member][scope.index()].is_open = false;
            }
            Event::MovedHere { scope } => {
                self.seen.borrow_mut().takeovers[scope.index()].moved(member);
            }
            Event::MoveEnded { report } => self.end_move(member, report),
            Event::GaveBack { .. } => self.marks.meet(Mark::WriterReturned),
            Event::TakingOver { .. } => {}
        }
        self.findings
            .note(member, What::Says(format!("{change:?}")));
    }

    fn end_move(&self, member: usize, report: &MoveReport) {
        if let Some((scope, to)) = self.seen.borrow_mut().moving[member].take()
            && let Some((_, row)) = self.table.iter().nth(scope)
            && report.outcome == Outcome::Committed
            && row.writer.as_str() == name_of(to)
            && row
                .fallback
                .is_some_and(|id| id.as_str() == name_of(member))
        {
            self.marks.meet(Mark::HandedBack);
        }
        self.marks.meet(match (&report.outcome, report.phase) {
            (Outcome::Committed, _) => Mark::MoveCommitted,
            (_, MovePhase::Quiescing) => Mark::MoveOffQuiescing,
            (_, MovePhase::Sending) => Mark::MoveOffSending,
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
    pub(super) fn see_memory(&self, member: usize, state: &State) {
        let Seen { stands, sets, .. } = &mut *self.seen.borrow_mut();
        for (scope, stand) in stands[member].iter_mut().enumerate() {
            let ballot = state
                .ballots
                .iter()
                .find(|ballot| **ballot.in_sync.stem() == *self.stem(scope));
            let before = std::mem::replace(&mut stand.ballot, ballot.cloned());
            if let Some(set) = stand.in_sync() {
                sets[scope].note_stored(member, set);
            }
            let Some(ballot) = ballot.filter(|ballot| before.as_ref() != Some(ballot)) else {
                continue;
            };
            let text = format!("remembers '{}' {}", self.prefix(scope), in_short(ballot));
            if before.is_some_and(|before| before.term > ballot.term) {
                self.findings.accuse(
                    "one_writer_per_prefix",
                    &format!("n{member} goes back, and {text}"),
                );
            }
            self.findings.note(member, What::Says(text));
        }
    }

    // ---- what they do --------------------------------------------------------------------------------------------------

    /// A member has sent these bytes to a client. A number as high as that is the acknowledgement of an `INCR`.
    pub(super) fn see_reply(&self, member: usize, bytes: &[u8]) {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let numbers =
            lines.filter_map(|line| parse_number(line.strip_prefix(b":")?.strip_suffix(b"\r\n")?));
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

    /// `member`, whose replies wait for followers, has acknowledged the write in `record`.
    pub(super) fn see_replicated_write(
        &self,
        member: usize,
        scope: usize,
        record: StreamPosition,
        wait: Wait,
    ) {
        let seen = self.seen.borrow();
        let (stand, sets) = (&seen.stands[member][scope], &seen.sets[scope]);
        let accuse = |absent: &str| {
            let prefix = self.prefix(scope);
            let what = format!("n{member} acknowledges {record:?} of '{prefix}' without {absent}");
            self.findings.accuse("in_sync_has_acked", &what);
        };
        if wait.follower && !sets.is_replicated(record, member) {
            accuse("any follower");
        }
        // The set of a term that has ended no longer matters. Events count terms from 0, and ballots from 1.
        if let Some((term, _)) = stand.opened
            && stand.is_open
            && stand.stream == record.stream
            && let Some(follower) =
                sets.follower_without(record, term.0 + 1, seen.stands.len() / 2 + 1, wait.syncs)
        {
            accuse(name_of(follower));
        }
    }

    /// `SCOPE TAKEOVER` is sent to this member. Returns the one that it was last sent to.
    pub(super) fn force(&self, scope: usize, member: Option<usize>) -> Option<usize> {
        self.seen.borrow_mut().takeovers[scope].force(member)
    }

    /// See [`Takeovers::lost_power`].
    pub(super) fn lost_power(
        &self,
        member: usize,
        scope: usize,
        kept: Option<StreamPosition>,
        synced_until: Duration,
    ) {
        self.seen.borrow_mut().takeovers[scope].lost_power(member, kept, synced_until);
    }

    /// The operator has taken something from a member. `has_copy` says whether a member's disk has keys of a scope.
    pub(super) fn lost(&self, member: usize, loss: Loss, has_copy: impl Fn(usize, usize) -> bool) {
        let seen = &mut *self.seen.borrow_mut();
        for (scope, takeovers) in seen.takeovers.iter_mut().enumerate() {
            let mut sets = seen
                .stands
                .iter()
                .filter_map(|stands| stands[scope].in_sync());
            let is_holder = sets.any(|set| set.writer.as_str() == name_of(member));
            takeovers.distrust(member, is_holder);
            if loss != Loss::State {
                takeovers.lost_data(member);
                // A member deletes the copy of a scope that it no longer follows, and reports nothing.
                let empty = (0..seen.stands.len()).filter(|other| !has_copy(*other, scope));
                empty.for_each(|other| takeovers.dropped_copy(other));
            }
            if loss != Loss::Data {
                seen.stands[member][scope].ballot = None;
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

pub(super) fn in_stream(position: Position) -> StreamPosition {
    StreamPosition {
        stream: position.branch,
        offset: position.offset,
    }
}

fn parse_number(digits: &[u8]) -> Option<i64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn in_short(ballot: &Ballot) -> String {
    let set = ballot.in_sync.outer().as_ref().map(|set| {
        let followers: Vec<_> = set.followers.iter().map(|(id, _)| id.as_str()).collect();
        format!(
            ", set {}.{} of {} with {followers:?} at {}",
            set.start.term, set.version, set.writer, set.end.offset
        )
    });
    let trust = if ballot.is_trusted { "" } else { ", untrusted" };
    format!(
        "term {}, vote {:?}{trust}{}",
        ballot.term,
        ballot.vote,
        set.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests;
