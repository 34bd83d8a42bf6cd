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
use crate::events::is_bug;
use crate::marks::{Mark, Marks};
use crate::members::{Findings, Role, What, number_of};
use crate::turmoil_host::{OnReplaced, OnReply};
use crate::world::simulated_time;
use kevy_elect::Event;
use kevy_node::events::NodeEvent;
use kevy_proto::election::{BALLOT_FILE, Ballot, Vote};
use kevy_replicate::SourceEvent;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Sees everything.
pub(super) struct Observer {
    marks: Rc<Marks>,
    seen: RefCell<Seen>,
    pub(super) findings: Findings,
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
    /// By member: its present disk has held a ballot that entitles it to vote.
    has_joined: Vec<bool>,
    /// By member: the simulator has destroyed a disk of it.
    was_wiped: Vec<bool>,
}

impl Observer {
    pub(super) fn new(members: usize, marks: &Rc<Marks>) -> Self {
        let seen = Seen {
            roles: vec![Role::default(); members],
            opened_by: vec![0; members],
            ballots: vec![None; members],
            has_joined: vec![false; members],
            was_wiped: vec![false; members],
            ..Seen::default()
        };
        Self {
            marks: Rc::clone(marks),
            seen: RefCell::new(seen),
            findings: Findings::default(),
        }
    }

    pub(super) fn role(&self, member: usize) -> Role {
        self.seen.borrow().roles[member]
    }

    /// When the first epoch after `at` was opened.
    pub(super) fn next_opening(&self, at: Duration) -> Option<Duration> {
        let seen = self.seen.borrow();
        seen.opened
            .values()
            .map(|(_, opened)| *opened)
            .find(|opened| *opened >= at)
    }

    /// Who opened writes in the newest epoch, and that epoch.
    pub(super) fn newest(&self) -> Option<(u64, usize)> {
        let seen = self.seen.borrow();
        let (epoch, (member, _)) = seen.opened.last_key_value()?;
        Some((*epoch, *member))
    }

    /// Whether this member is the primary as far as it knows.
    pub(super) fn believes_it_leads(&self, member: usize) -> bool {
        matches!(self.role(member), Role::Primary | Role::Fenced)
    }

    /// Whether this member opened writes last, and is primary still as far as it knows.
    pub(super) fn is_newest(&self, member: usize) -> bool {
        self.believes_it_leads(member) && self.newest().is_some_and(|(_, newest)| newest == member)
    }

    /// Who is primary of the newest epoch, if it says that it has a lease.
    pub(super) fn primary(&self) -> Option<usize> {
        let (_, member) = self.newest()?;
        (self.seen.borrow().roles[member] == Role::Primary).then_some(member)
    }

    /// Whether the simulator destroyed a disk without which there is no majority. It destroys only a minority, so this takes
    /// another member that never joined. What members think of their own copies does not count.
    pub(super) fn lost_a_needed_disk(&self) -> bool {
        let seen = self.seen.borrow();
        let members = 0..seen.roles.len();
        let half = members.len() / 2;
        let intact = members.clone().filter(|member| seen.has_joined[*member]);
        let with_wiped =
            members.filter(|member| seen.has_joined[*member] || seen.was_wiped[*member]);
        intact.count() <= half && with_wiped.count() > half
    }

    fn become_role(&self, member: usize, role: Role, epoch: u64) {
        self.become_role_at(simulated_time(), member, role, epoch);
    }

    fn become_role_at(&self, at: Duration, member: usize, role: Role, epoch: u64) {
        let before = std::mem::replace(&mut self.seen.borrow_mut().roles[member], role);
        if before != role {
            self.findings.note_at(at, member, What::Role(role, epoch));
        }
    }

    // ---- what members say --------------------------------------------------------------------------------------------

    pub(super) fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        if is_bug(event) {
            self.findings
                .accuse("what members say", &format!("{name}: {event:?}"));
        }
        let Some(member) = number_of(name) else {
            return;
        };
        if let NodeEvent::Election(event) = event {
            self.see_election(member, event);
        } else if let NodeEvent::Source(SourceEvent::Forked { .. }) = event {
            self.marks.meet(Mark::SuffixDiscarded);
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others change no role")]
    fn see_election(&self, member: usize, event: Event) {
        let is_candidate = self.seen.borrow().roles[member] == Role::Candidate;
        if let Some(mark) = mark_of(event) {
            self.marks.meet(mark);
        }
        let (role, epoch) = match event {
            Event::Stood(epoch) => (Role::Candidate, epoch),
            Event::Won(epoch) => (Role::Elected, epoch),
            Event::Opened(epoch) => {
                self.open(member, epoch);
                (Role::Primary, epoch)
            }
            Event::Fenced(epoch) => (Role::Fenced, epoch),
            Event::Unfenced(epoch) => (Role::Primary, epoch),
            Event::SteppedDown(epoch, _) | Event::Following(epoch, _) | Event::Lost(epoch, _) => {
                (Role::Follower, epoch)
            }
            Event::Voted(epoch, _) if !is_candidate => (Role::Follower, epoch),
            _ => return,
        };
        self.become_role(member, role, epoch);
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
            self.findings.accuse("one_primary_per_epoch", &what);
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
        self.findings.note(member, What::Acknowledged);
        // A `DEL` that found nothing was admitted as a write. It has written nothing, so its reply needs no lease.
        if number == b"0" {
            return;
        }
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
            self.findings.accuse("fenced_acks_nothing", &what);
        }
    }

    pub(super) fn crashed(&self, at: Duration, member: usize, is_wiped: bool) {
        self.become_role_at(at, member, Role::Down, 0);
        if is_wiped {
            let mut seen = self.seen.borrow_mut();
            seen.has_joined[member] = false;
            seen.was_wiped[member] = true;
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
        self.seen.borrow_mut().has_joined[member] |= !ballot.needs_resync();
        let now = (ballot.epoch.0, ballot.vote);
        let before = self.seen.borrow_mut().ballots[member].replace(*ballot);
        let Some((epoch, vote)) = before.map(|before| (before.epoch.0, before.vote)) else {
            return;
        };
        if now.0 < epoch {
            let what = format!("n{member} goes back from epoch {epoch} to {}", now.0);
            self.findings.accuse_at(at, "one_vote_per_epoch", &what);
        }
        if now.0 == epoch && vote != Vote::None && now.1 != vote {
            let what = format!(
                "n{member} replaces its vote {vote:?} in epoch {epoch} by {:?}",
                now.1
            );
            self.findings.accuse_at(at, "one_vote_per_epoch", &what);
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
        if !play.shared.quiet.get() {
            play.observer.see_reply(member, bytes);
        }
    })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most events are no mark")]
fn mark_of(event: Event) -> Option<Mark> {
    Some(match event {
        Event::CatchingUp(_) => Mark::CaughtUp,
        Event::Fenced(_) => Mark::LeaseRanOut,
        Event::HandedOver(_) => Mark::HandedOver,
        Event::BallotLost if simulated_time() > FIRST_START => Mark::BallotLost,
        Event::Refused(..) => Mark::RefusedBehind,
        _ => return None,
    })
}

/// How long after the start nobody can have lost a ballot: there was none.
const FIRST_START: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::replication::Epoch;

    fn observer() -> Observer {
        Observer::new(3, &Rc::default())
    }

    fn check_name(observer: &Observer) -> Option<&'static str> {
        observer
            .findings
            .violation()
            .map(|violation| violation.check)
    }

    fn open(observer: &Observer, name: &str, epoch: u64) {
        observer.see_event(name, NodeEvent::Election(Event::Opened(epoch)));
    }

    #[test]
    fn only_a_destroyed_disk_that_was_needed_calls_for_an_operator() {
        let observer = observer();
        let store = |member, hollow| {
            let ballot = Ballot {
                epoch: Epoch(1),
                vote: Vote::None,
                hollow,
            };
            observer.see_ballot(Duration::ZERO, member, &ballot);
        };
        store(0, false);
        assert!(!observer.lost_a_needed_disk());
        store(1, false);
        observer.crashed(Duration::ZERO, 0, true);
        assert!(observer.lost_a_needed_disk());
        store(2, false);
        // A member that distrusts its intact disk is no excuse.
        store(1, true);
        assert!(!observer.lost_a_needed_disk());
    }

    #[test]
    fn two_primaries_of_an_epoch_are_found() {
        let observer = observer();
        open(&observer, "n0", 2);
        open(&observer, "n1", 3);
        assert_eq!(check_name(&observer), None);
        assert_eq!(observer.primary(), Some(1));
        open(&observer, "n2", 3);
        assert_eq!(check_name(&observer), Some("one_primary_per_epoch"));
    }

    #[test]
    fn an_acknowledgement_of_a_deposed_primary_is_found() {
        let observer = observer();
        open(&observer, "n0", 2);
        observer.see_reply(0, b":1\r\n");
        open(&observer, "n1", 3);
        observer.see_reply(1, b":2\r\n");
        observer.see_reply(0, b"-READONLY\r\n");
        observer.see_reply(0, b":0\r\n");
        assert_eq!(check_name(&observer), None);
        observer.see_reply(0, b":2\r\n");
        assert_eq!(check_name(&observer), Some("fenced_acks_nothing"));
    }

    #[test]
    fn two_votes_in_an_epoch_are_found_and_a_lost_ballot_is_none() {
        let vote = |epoch, name: &str| Ballot {
            epoch: Epoch(epoch),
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
