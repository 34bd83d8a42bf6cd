//! Who sees all members in true time: what they say, what is on their disks, what they acknowledge. What must never happen is
//! looked for here, at every step.
//!
//! | check | what it looks at |
//! | --- | --- |
//! | `one_primary_per_epoch` | who says that it is primary of which epoch |
//! | `one_vote_per_epoch` | ballots on disks, over crashes: epochs do not go back, a vote is not replaced in its epoch |
//! | `fenced_acks_nothing` | acknowledgements at the moment at which they are sent: nobody has opened writes in a higher epoch |
//! | `what members say` | a primary that hears of another one of its epoch, a replica that finds what cannot be |

use super::Play;
use crate::checks::Violation;
use crate::marks::{Mark, Marks};
use crate::members::{Moment, Role, What, number_of};
use crate::trace::Trace;
use crate::turmoil_host::{OnReplaced, OnReply};
use crate::world::simulated_time;
use kevy_proto::election::{BALLOT_FILE, Ballot, Vote};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// What never comes of lost connections, crashes and cut links: only of a mistake.
const FAULTS: [&str; 6] = [
    "cannot be carried out",
    "cannot be used",
    "OffsetGap",
    "SnapshotDamaged",
    "as this member is",
    "FalseAcknowledgement",
];

/// Sees everything.
pub(super) struct Observer {
    trace: Rc<Trace>,
    marks: Rc<Marks>,
    seen: RefCell<Seen>,
}

#[derive(Default)]
struct Seen {
    roles: Vec<Role>,
    /// By member: the epoch in which it last opened writes.
    opened_by: Vec<u64>,
    /// By epoch: who opened writes, and when.
    opened: BTreeMap<u64, (usize, Duration)>,
    /// By member: the ballot on its disk.
    ballots: Vec<Option<Ballot>>,
    /// By member: it says that it has no copy that counts.
    hollow: Vec<bool>,
    /// By member: it says that its copy is a mixture.
    mixed: Vec<bool>,
    moments: Vec<Moment>,
    violation: Option<Violation>,
}

impl Observer {
    pub(super) fn new(members: usize, trace: &Rc<Trace>, marks: &Rc<Marks>) -> Self {
        let seen = Seen {
            roles: vec![Role::default(); members],
            opened_by: vec![0; members],
            ballots: vec![None; members],
            hollow: vec![false; members],
            mixed: vec![false; members],
            ..Seen::default()
        };
        Self {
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
        self.accuse_at(simulated_time(), check, what);
    }

    fn accuse_at(&self, at: Duration, check: &'static str, what: &str) {
        let mut seen = self.seen.borrow_mut();
        if seen.violation.is_none() {
            let at = at.as_secs_f64();
            seen.violation = Some(Violation::new(check, format!("at {at:.3} s {what}")));
        }
    }

    fn note(&self, member: usize, what: What) {
        self.note_at(simulated_time(), member, what);
    }

    pub(super) fn note_at(&self, at: Duration, member: usize, what: What) {
        self.seen
            .borrow_mut()
            .moments
            .push(Moment { at, member, what });
    }

    /// Who opened writes in the newest epoch, and that epoch.
    pub(super) fn newest(&self) -> Option<(u64, usize)> {
        let seen = self.seen.borrow();
        let (epoch, (member, _)) = seen.opened.last_key_value()?;
        Some((*epoch, *member))
    }

    /// Whether this member opened writes last, and is primary still as far as it knows.
    pub(super) fn is_newest(&self, member: usize) -> bool {
        let role = self.seen.borrow().roles[member];
        matches!(role, Role::Primary | Role::Fenced)
            && self.newest().is_some_and(|(_, newest)| newest == member)
    }

    /// Who is primary of the newest epoch, if it says that it has a lease.
    pub(super) fn primary(&self) -> Option<usize> {
        let (_, member) = self.newest()?;
        (self.seen.borrow().roles[member] == Role::Primary).then_some(member)
    }

    /// Whether those that have a copy that counts, or none to lose, are no majority: then nobody can be elected, for ever.
    pub(super) fn needs_operator(&self) -> bool {
        let seen = self.seen.borrow();
        let members = seen.hollow.len();
        let whole = (0..members).filter(|member| !seen.hollow[*member] && !seen.mixed[*member]);
        // Mixtures alone are no reason: the primary that they came from can make them whole.
        seen.hollow.contains(&true) && whole.count() <= members / 2
    }

    fn become_role(&self, member: usize, role: Role, epoch: u64) {
        self.become_role_at(simulated_time(), member, role, epoch);
    }

    fn become_role_at(&self, at: Duration, member: usize, role: Role, epoch: u64) {
        let before = std::mem::replace(&mut self.seen.borrow_mut().roles[member], role);
        if before != role {
            self.note_at(at, member, What::Role(role, epoch));
        }
    }

    // ---- what members say --------------------------------------------------------------------------------------------

    pub(super) fn hear(&self, name: &str, text: &str) {
        let Some(member) = number_of(name) else {
            return;
        };
        self.trace.say(simulated_time(), name, text);
        if FAULTS.iter().any(|words| text.contains(words)) {
            self.accuse("what members say", &format!("{name}: {text}"));
        }
        if text.contains("discards them") {
            self.marks.meet(Mark::SuffixDiscarded);
        }
        if text.starts_with("refuses") && text.ends_with("Behind") {
            self.marks.meet(Mark::RefusedBehind);
        }
        if text.starts_with("there is no elect.meta") && simulated_time() > FIRST_START {
            self.marks.meet(Mark::BallotLost);
        }
        if text.starts_with("what this member had acknowledged is not known")
            || (text.starts_with("learned that epoch") && epoch_in(text) > 0)
        {
            self.seen.borrow_mut().hollow[member] = true;
        }
        if let Some(how) = text.strip_prefix("the copy is a mixture ") {
            self.seen.borrow_mut().mixed[member] = how.starts_with("for now");
        }
        if text.starts_with("the copy is whole again") {
            self.seen.borrow_mut().hollow[member] = false;
        }
        if text.starts_with("done=true the handover") || text.ends_with("is over done=true") {
            self.marks.meet(Mark::HandedOver);
        }
        self.hear_of_roles(member, text);
    }

    fn hear_of_roles(&self, member: usize, text: &str) {
        let epoch = epoch_in(text);
        if text.starts_with("stands for primary") {
            self.become_role(member, Role::Candidate, epoch);
        } else if text.starts_with("elected primary") {
            self.become_role(member, Role::Elected, epoch);
            if !text.contains("; 0 shards") {
                self.marks.meet(Mark::CaughtUp);
            }
        } else if text.contains("have to catch up before") {
            if !text.starts_with("0 shards") {
                self.marks.meet(Mark::CaughtUp);
            }
        } else if text.ends_with("writes are fenced until a majority answers") {
            self.marks.meet(Mark::LeaseRanOut);
            self.become_role(member, Role::Fenced, epoch);
        } else if text.starts_with("primary of epoch") {
            if !text.contains("again") {
                self.open(member, epoch);
            }
            self.become_role(member, Role::Primary, epoch);
        } else if ["no longer primary", "gives up", "follows", "votes for"]
            .iter()
            .any(|words| text.starts_with(words))
            || text.contains("are not enough")
        {
            let is_own_vote = text.starts_with("votes for");
            if !is_own_vote || self.seen.borrow().roles[member] != Role::Candidate {
                self.become_role(member, Role::Follower, epoch);
            }
        }
    }

    fn open(&self, member: usize, epoch: u64) {
        let mut seen = self.seen.borrow_mut();
        let newest = seen.opened.last_key_value().map(|(_, (member, _))| *member);
        let (other, _) = *seen
            .opened
            .entry(epoch)
            .or_insert((member, simulated_time()));
        seen.opened_by[member] = epoch;
        drop(seen);
        if newest.is_some_and(|newest| newest != member) {
            self.marks.meet(Mark::FailedOver);
        }
        if other != member {
            let what = format!("n{other} and n{member} are primary of epoch {epoch}");
            self.accuse("one_primary_per_epoch", &what);
        }
    }

    // ---- what they do ------------------------------------------------------------------------------------------------

    /// A member has sent these bytes to a client. Nothing but an acknowledged write is answered by a count.
    pub(super) fn see_reply(&self, member: usize, bytes: &[u8]) {
        // Longer replies come in pieces that may begin with anything.
        let Some(number) = bytes
            .strip_prefix(b":")
            .and_then(|rest| rest.strip_suffix(b"\r\n"))
        else {
            return;
        };
        if !number.iter().all(u8::is_ascii_digit) || super::expiry::is_deadline(number) {
            return;
        }
        self.note(member, What::Acknowledged);
        let seen = self.seen.borrow();
        let own = seen.opened_by[member];
        // Hosts take turns: one may be ahead of the one that speaks.
        let now = simulated_time();
        let mut higher = seen.opened.range(own + 1..);
        let higher = higher.find(|(_, (_, at))| *at <= now);
        let higher = higher.map(|(epoch, (other, _))| (*epoch, *other));
        drop(seen);
        if let Some((epoch, other)) = higher {
            let what = format!(
                "n{member}, primary of epoch {own}, acknowledges a write although n{other} writes in epoch {epoch}"
            );
            self.accuse("fenced_acks_nothing", &what);
        }
    }

    pub(super) fn crashed(&self, at: Duration, member: usize, is_wiped: bool) {
        self.become_role_at(at, member, Role::Down, 0);
        self.seen.borrow_mut().mixed[member] = false;
        if is_wiped {
            let mut seen = self.seen.borrow_mut();
            seen.hollow[member] = true;
            seen.ballots[member] = None;
        }
    }

    pub(super) fn started(&self, at: Duration, member: usize) {
        self.become_role_at(at, member, Role::Follower, 0);
    }

    /// The ballot on a member's disk.
    pub(super) fn ballot(&self, member: usize) -> Option<Ballot> {
        self.seen.borrow().ballots[member]
    }

    fn see_ballot(&self, at: Duration, member: usize, ballot: &Ballot) {
        let now = (ballot.epoch.0, ballot.vote);
        let before = self.seen.borrow_mut().ballots[member].replace(*ballot);
        let Some((epoch, vote)) = before.map(|before| (before.epoch.0, before.vote)) else {
            return;
        };
        if now.0 < epoch {
            let what = format!("n{member} goes back from epoch {epoch} to {}", now.0);
            self.accuse_at(at, "one_vote_per_epoch", &what);
        }
        if now.0 == epoch && vote != Vote::None && now.1 != vote {
            let what = format!(
                "n{member} replaces its vote {vote:?} in epoch {epoch} by {:?}",
                now.1
            );
            self.accuse_at(at, "one_vote_per_epoch", &what);
        }
    }
}

/// Shows each ballot that a member makes durable to the observer.
pub(super) fn on_replaced(play: &Rc<Play>, member: usize) -> OnReplaced {
    let play = Rc::clone(play);
    Rc::new(move |name, disk| {
        if name == BALLOT_FILE
            && let Some(ballot) = disk.look(name, |bytes| Ballot::decode(bytes?).ok())
        {
            play.observer.see_ballot(simulated_time(), member, &ballot);
        }
    })
}

/// Shows acknowledgements of a member to the observer.
pub(super) fn on_reply(play: &Rc<Play>, member: usize) -> OnReply {
    let play = Rc::clone(play);
    Rc::new(move |bytes| {
        // The audit asks for texts, of which a piece may look like a number, and writes nothing.
        if !play.quiet.get() {
            play.observer.see_reply(member, bytes);
        }
    })
}

/// The number behind the last "epoch".
fn epoch_in(text: &str) -> u64 {
    let mut words = text
        .split([' ', ';', ':'])
        .skip_while(|word| *word != "epoch");
    words
        .nth(1)
        .and_then(|number| number.parse().ok())
        .unwrap_or(0)
}

/// How long after the start nobody can have lost a ballot: there was none.
const FIRST_START: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn observer() -> Observer {
        Observer::new(3, &Rc::new(Trace::new(false)), &Rc::default())
    }

    fn check_name(observer: &Observer) -> Option<&'static str> {
        observer.violation().map(|violation| violation.check)
    }

    #[test]
    fn epochs_are_read() {
        assert_eq!(epoch_in("primary of epoch 7"), 7);
        assert_eq!(
            epoch_in("elected primary of epoch 12; 0 shards have to"),
            12
        );
        assert_eq!(epoch_in("follows n1, primary of epoch 3"), 3);
        assert_eq!(epoch_in("learned that epoch 2 is the newest"), 2);
        assert_eq!(epoch_in("member n1 is up"), 0);
    }

    #[test]
    fn two_primaries_of_an_epoch_are_found() {
        let observer = observer();
        observer.hear("n0", "primary of epoch 2");
        observer.hear("n1", "primary of epoch 3");
        assert_eq!(check_name(&observer), None);
        assert_eq!(observer.primary(), Some(1));
        observer.hear("n2", "primary of epoch 3");
        assert_eq!(check_name(&observer), Some("one_primary_per_epoch"));
    }

    #[test]
    fn an_acknowledgement_of_a_deposed_primary_is_found() {
        let observer = observer();
        observer.hear("n0", "primary of epoch 2");
        observer.see_reply(0, b":1\r\n");
        observer.hear("n1", "primary of epoch 3");
        observer.see_reply(1, b":2\r\n");
        observer.see_reply(0, b"-READONLY\r\n");
        assert_eq!(check_name(&observer), None);
        observer.see_reply(0, b":2\r\n");
        assert_eq!(check_name(&observer), Some("fenced_acks_nothing"));
    }

    #[test]
    fn two_votes_in_an_epoch_are_found_and_a_lost_ballot_is_none() {
        let vote = |epoch, name: &str| Ballot {
            epoch: kevy_proto::replication::Epoch(epoch),
            vote: Vote::For(kevy_proto::election::NodeId::new(name).unwrap()),
            hollow: false,
        };
        let observer = observer();
        observer.see_ballot(Duration::ZERO, 0, &vote(1, "n1"));
        observer.see_ballot(Duration::ZERO, 0, &vote(2, "n2"));
        observer.crashed(Duration::ZERO, 0, true);
        observer.see_ballot(Duration::ZERO, 0, &vote(1, "n1"));
        assert_eq!(check_name(&observer), None);
        observer.see_ballot(Duration::ZERO, 0, &vote(1, "n2"));
        assert_eq!(check_name(&observer), Some("one_vote_per_epoch"));
    }
}
