use super::*;
use kevy_proto::domain::{self, Position, Preferences, Regions, Resignation};
use kevy_proto::election::NodeId;

const AT: Duration = Duration::from_secs(100);

fn name(member: usize) -> NodeId {
    NodeId::new(&format!("n{member}")).unwrap()
}

fn ballot(epoch: u64, vote: usize) -> Ballot {
    Ballot {
        epoch: Epoch(epoch),
        vote: Vote::For(name(vote)),
        hollow: false,
    }
}

/// The parts of a heartbeat that the checks look at.
#[derive(Clone, Copy)]
struct Said {
    epoch: u64,
    role: RoleName,
    round: u64,
    promise: Option<u64>,
    resigned: u64,
    offset: u64,
    gives_vote: bool,
}

fn heartbeat(epoch: u64, role: RoleName, round: u64, promise: Option<u64>) -> Said {
    Said {
        epoch,
        role,
        round,
        promise,
        resigned: 0,
        offset: 5,
        gives_vote: false,
    }
}

fn offer(epoch: u64, offset: u64) -> Said {
    Said {
        offset,
        ..heartbeat(epoch, RoleName::Candidate, 0, None)
    }
}

fn accept(epoch: u64, offset: u64) -> Said {
    Said {
        offset,
        gives_vote: true,
        ..heartbeat(epoch, RoleName::Follower, 0, None)
    }
}

impl Said {
    fn heartbeat(self, from: usize, to: usize) -> Heartbeat {
        let stem = "".into();
        let copy = domain::Copy {
            position: Some(Position {
                term: 1,
                offset: self.offset,
                branch: 0,
            }),
            ..domain::Copy::default()
        };
        let status = Status {
            ballot: domain::Ballot {
                term: self.epoch,
                ..domain::Ballot::lost(&stem)
            },
            role: self.role,
            promise: self.promise,
            is_free: false,
            resignation: Resignation {
                term: self.resigned,
                successor: None,
            },
            copies: Regions::uniform(&stem, copy),
            preferences: Preferences::default(),
        };
        Heartbeat {
            from: name(from),
            to: name(to),
            table: 0,
            round: self.round,
            echo: None,
            is_unhealthy: false,
            stream_port: None,
            domains: vec![status],
        }
    }
}

/// Three members.
struct Room(Words);

impl Room {
    fn new() -> Self {
        let tick = Duration::from_millis(5);
        Self(Words::new(Timing::default(), tick, &[0, 0, 100_000]))
    }

    /// `from` says something to `to` after so many seconds, and has this on its disk.
    fn say(
        &mut self,
        after: u64,
        from: usize,
        to: usize,
        ballot: Ballot,
        said: Said,
    ) -> &'static str {
        let word = Word {
            at: AT + Duration::from_secs(after),
            from,
            to,
            heartbeat: &said.heartbeat(from, to),
            gives_vote: said.gives_vote,
            ballot: Some(ballot),
        };
        self.0.hear(&word).err().map_or("", |wrong| wrong.check)
    }

    /// n0 is elected in epoch 1, and has a promise of n1.
    fn with_primary() -> Self {
        let mut room = Self::new();
        assert_eq!(room.say(0, 0, 1, ballot(1, 0), offer(1, 5)), "");
        assert_eq!(room.say(0, 1, 0, ballot(1, 0), accept(1, 5)), "");
        let primary = heartbeat(1, RoleName::Writer, 77, None);
        assert_eq!(room.say(0, 0, 1, ballot(1, 0), primary), "");
        let follower = heartbeat(1, RoleName::Follower, 88, Some(77));
        assert_eq!(room.say(0, 1, 0, ballot(1, 0), follower), "");
        room
    }
}

#[test]
fn an_election_and_the_next_one_pass() {
    let mut room = Room::with_primary();
    assert_eq!(room.say(6, 2, 1, ballot(2, 2), offer(2, 5)), "");
    assert_eq!(room.say(6, 1, 2, ballot(2, 2), accept(2, 5)), "");
    let elected = heartbeat(2, RoleName::Elected, 99, None);
    assert_eq!(room.say(6, 2, 1, ballot(2, 2), elected), "");
}

#[test]
fn what_is_not_durable_is_found() {
    let mut room = Room::with_primary();
    let before = ballot(1, 0);
    assert_eq!(
        room.say(6, 2, 1, before, offer(2, 5)),
        "durable_before_said"
    );
    assert_eq!(
        room.say(6, 1, 2, before, accept(2, 5)),
        "durable_before_said"
    );
    // The epoch is on the disk, but with a vote for somebody else.
    let other = ballot(2, 0);
    assert_eq!(room.say(6, 2, 1, other, offer(2, 5)), "durable_before_said");
    assert_eq!(
        room.say(6, 1, 2, other, accept(2, 5)),
        "durable_before_said"
    );
    let news = heartbeat(2, RoleName::Follower, 1, None);
    assert_eq!(room.say(6, 1, 2, before, news), "durable_before_said");
}

#[test]
fn two_votes_in_an_epoch_are_found() {
    let mut room = Room::with_primary();
    let twice = accept(1, 5);
    assert_eq!(room.say(6, 1, 2, ballot(2, 2), twice), "one_vote_per_epoch");
}

#[test]
fn a_minority_is_found() {
    let mut room = Room::with_primary();
    let elected = heartbeat(1, RoleName::Elected, 3, None);
    assert_eq!(
        room.say(6, 2, 1, ballot(1, 2), elected),
        "majority_of_the_table"
    );
}

#[test]
fn a_vote_for_one_that_is_behind_is_found() {
    let mut room = Room::with_primary();
    assert_eq!(room.say(6, 2, 1, ballot(2, 2), offer(2, 4)), "");
    let vote = accept(2, 5);
    assert_eq!(room.say(6, 1, 2, ballot(2, 2), vote), "vote_for_behind");
}

#[test]
fn a_repeated_vote_is_judged_by_the_position_at_which_it_was_cast() {
    let mut room = Room::with_primary();
    assert_eq!(room.say(6, 2, 1, ballot(2, 2), offer(2, 5)), "");
    assert_eq!(room.say(6, 1, 2, ballot(2, 2), accept(2, 5)), "");
    assert_eq!(room.say(7, 1, 2, ballot(2, 2), accept(2, 8)), "");
}

#[test]
fn a_broken_promise_is_found_and_a_clock_that_gains_is_excused() {
    let mut room = Room::with_primary();
    assert_eq!(
        room.say(4, 1, 2, ballot(2, 2), accept(2, 5)),
        "promise_kept"
    );
    let mut room = Room::with_primary();
    let follower = heartbeat(1, RoleName::Follower, 66, Some(77));
    assert_eq!(room.say(0, 2, 0, ballot(1, 0), follower), "");
    // 5 s of a clock that gains a tenth are 4.55 s.
    assert_eq!(room.say(5, 2, 1, ballot(2, 2), offer(2, 5)), "");
}

#[test]
fn a_promise_to_an_epoch_that_was_given_up_binds_nobody() {
    let mut room = Room::with_primary();
    let mut resigns = heartbeat(1, RoleName::Follower, 78, None);
    resigns.resigned = 1;
    assert_eq!(room.say(1, 0, 1, ballot(1, 0), resigns), "");
    assert_eq!(room.say(1, 1, 2, ballot(2, 2), accept(2, 5)), "");
}

#[test]
fn a_promise_to_a_lower_epoch_is_found() {
    let mut room = Room::with_primary();
    let news = heartbeat(2, RoleName::Follower, 89, None);
    assert_eq!(room.say(6, 1, 2, ballot(2, 2), news), "");
    let late = heartbeat(1, RoleName::Writer, 79, None);
    assert_eq!(room.say(7, 0, 1, ballot(1, 0), late), "");
    let answer = heartbeat(2, RoleName::Follower, 90, Some(79));
    assert_eq!(
        room.say(7, 1, 0, ballot(2, 2), answer),
        "lower_epoch_changes_nothing"
    );
}

#[test]
fn a_vote_after_a_lost_disk_is_found_unless_there_is_a_copy_again() {
    let mut room = Room::with_primary();
    room.0.forget(1);
    let vote = accept(2, 0);
    assert_eq!(
        room.say(6, 1, 2, ballot(2, 2), vote),
        "lost_copy_does_not_vote"
    );
    let mut room = Room::with_primary();
    room.0.forget(1);
    let primary = heartbeat(1, RoleName::Writer, 79, None);
    assert_eq!(room.say(1, 0, 1, ballot(1, 0), primary), "");
    assert_eq!(room.say(7, 1, 2, ballot(2, 2), accept(2, 5)), "");
}
